"""`quorate.Peer`, a peer embedded in an application.

Invariants:
- An embedded peer behaves like a `quorate peer` process, but leaves the application's signal handlers, logging
  handlers, event loop policy and garbage collector unchanged.
- After a fatal error, it releases everything and starts again from its data directory. No process manager would restart
  it, because the application keeps running.
- A peer that has no other members never restarts or takes over by itself once its data has disappeared.
"""

import asyncio
import contextvars
import errno
import threading
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from contextlib import ExitStack, suppress
from functools import partial
from os import PathLike
from pathlib import Path

import structlog

from quorate.connections.callers import EMBEDDED_PEERS, EmbeddedPeer
from quorate.node.config import ClusterConfig, load, validate
from quorate.node.disk.directory import DirectoryInUseError, DirectoryLock
from quorate.node.handlers.registry import Definition
from quorate.node.server import Node, contains_data
from quorate.node.settings import local_endpoints
from quorate.node.system.logs import configure_embedded_logging, embedded_log_queue
from quorate.node.system.private_files import create_private_directory
from quorate.platforms import require_posix
from quorate.platforms.streams import open_closed_streams

HOST_LOCK_DIRECTORY = "host"
"""Subdirectory of the data directory whose lock selects the process that hosts a shared peer."""
TAKEOVER_INTERVAL_S = 0.2
RESTART_DELAY_S = 2.0
"""Seconds between a fatal error or a failed start and the next start."""

log = structlog.get_logger("quorate.peer")


class Peer:
    """A cluster member that runs inside your application.

    With `async with`, the peer runs on the current event loop. With `with`, it runs in a background thread. Entering
    either block raises the same exceptions as `start`.

    While it runs, `f.submit` uses this peer, unless the application has configured another default client. After a
    fatal error, such as a full disk, the peer stops and then tries to start again every two seconds.

    The peer logs to the `quorate` logger. If the cluster file lists `modules`, the file's directory is added to
    `sys.path`.

    Args:
        config: Path of the cluster file, or a `ClusterConfig`.
        peer_id: ID of this peer in the cluster file.
        handlers: `@quorate.task` functions and hooks to serve in addition to those in the file's `modules`.
        processes: Run handlers in worker processes, as `quorate peer` does. They must then be defined at the top level
            of an importable module. By default, handlers run in threads of this process and share its memory, so a
            handler that crashes or holds the GIL also stops the application and the peer.
        interrupt: Raise `quorate.Interrupted` in a synchronous handler that runs in this process when its attempt times
            out or is cancelled. The exception can leave a library that the application shares in an inconsistent state.
            Handlers in worker processes are always interrupted.
        bootstrap: Form a new cluster without waiting for every listed peer.
        shared: Let several processes on this machine, such as the workers of a web server, start the same peer. One of
            them hosts it. In the others, `start` returns immediately, and one takes over when the host stops or dies.

    Raises:
        ConfigError: The configuration is invalid.
        QuorateError: The system is Windows, where peers cannot run.

    Example:
        ```python
        with quorate.Peer("cluster.yaml", "a", handlers=[charge]):
            receipt = charge.submit("o-1", 999).result()
        ```
    """

    def __init__(
        self,
        config: ClusterConfig | str | PathLike[str],
        peer_id: str,
        handlers: Iterable[Definition] = (),
        *,
        processes: bool = False,
        interrupt: bool = False,
        bootstrap: bool = False,
        shared: bool = False,
    ) -> None:
        require_posix()
        open_closed_streams()
        self.config = validate(config, peer_id) if isinstance(config, ClusterConfig) else load(Path(config), peer_id)
        self.id = peer_id
        self._create_node = partial(
            Node,
            self.config,
            peer_id,
            tuple(handlers),
            in_process=not processes,
            interrupt=interrupt,
            bootstrap=bootstrap,
        )
        self._shared = shared
        self._has_seen_data = False
        self._host_lock = ExitStack()
        self._supervisor: asyncio.Task[None] | None = None
        self._stopping: asyncio.Task[None] | None = None
        """The shutdown of the latest node, which must finish even if the supervisor is cancelled."""
        self._next_failure: asyncio.Future[BaseException] | None = None
        self._node: Node | None = None
        self._default: EmbeddedPeer | None = None

    @property
    def url(self) -> str:
        """This peer's endpoint for `quorate.Client`: its socket (`unix:/path`) or else the base URL of its port."""
        return self.config.local_url_of(self.config.peer(self.id))

    @property
    def is_host(self) -> bool:
        """Whether the peer is running in this process. With `shared=True`, it may be running in another one."""
        return self._node is not None

    # --- On the application's event loop ---

    async def start(self) -> None:
        """Start the peer on the running event loop. This does not wait for a quorum.

        A corrupt data directory raises an error that names the affected file. If this build of Quorate cannot continue
        from the directory, the error names the log index and the build that wrote it, and no file is changed.

        Raises:
            OSError: The data directory or a port is unavailable.
            DirectoryInUseError: Another peer is using the data directory.
            HandlerModuleError: A module in `modules` cannot be imported or has no handlers, or a start hook failed.
                Only a peer without data raises this. Any other peer starts, logs the error and keeps trying.
            ValueError: A worker process needs a handler or hook that it cannot import.
            PluginError: An installed plugin is invalid.
        """
        configure_embedded_logging()
        self._has_seen_data = False
        await self._try_to_host()
        self._next_failure = asyncio.get_running_loop().create_future()
        self._supervisor = asyncio.create_task(self._supervise())
        ca = None if self.config.tls is None else str(self.config.tls.ca)
        self._default = EmbeddedPeer(asyncio.get_running_loop(), local_endpoints(self.config, self.id), ca)
        EMBEDDED_PEERS.append(self._default)

    async def _try_to_host(self) -> None:
        """Start the peer unless another process hosts it."""
        self._check_data()
        with ExitStack() as host_lock:
            if self._shared:
                directory = self.config.peer(self.id).data / HOST_LOCK_DIRECTORY
                create_private_directory(directory)
                try:
                    host_lock.callback(DirectoryLock(directory).release)
                except DirectoryInUseError:
                    return
            node = self._create_node()
            await node.start()
            self._node = node
            self._host_lock = host_lock.pop_all()
            self._has_seen_data = True

    def _check_data(self) -> None:
        """Raise FileNotFoundError if the only copy of the data is gone, for example because a volume is unmounted."""
        data = self.config.peer(self.id).data
        if contains_data(data):
            self._has_seen_data = True
        elif self._has_seen_data and len(self.config.group_of(self.id)) == 1:
            reason = "the peer's data has disappeared; put it back, or restart the application to begin without it"
            raise FileNotFoundError(errno.ENOENT, reason, str(data))

    async def _supervise(self) -> None:
        """Start the peer whenever no process hosts it, and stop it when it fails."""
        while True:
            if self._node is not None:
                await self._stop_after_failure(self._node)
            await asyncio.sleep(TAKEOVER_INTERVAL_S)
            try:
                await self._try_to_host()
            # The application is already serving requests, and the cause, such as a port in use, may be temporary.
            except Exception:
                log.exception("restart_failed", peer=self.id, retry_in_s=RESTART_DELAY_S)
                await asyncio.sleep(RESTART_DELAY_S)

    async def _stop_after_failure(self, node: Node) -> None:
        error = await node.wait_for_failure()
        log.warning("restarting", peer=self.id, retry_in_s=RESTART_DELAY_S)
        assert self._next_failure is not None
        self._next_failure.set_result(error)
        self._next_failure = asyncio.get_running_loop().create_future()
        self._node, self._stopping = None, asyncio.create_task(self._stop_node(node))
        try:
            await asyncio.shield(self._stopping)
        except Exception:  # The cause of the failure can also make the shutdown fail.
            log.exception("stop_failed", peer=self.id)
        self._stopping = None
        await asyncio.sleep(RESTART_DELAY_S)

    async def _stop_node(self, node: Node) -> None:
        with self._host_lock:
            await node.stop()
        await asyncio.to_thread(embedded_log_queue.drain)

    async def stop(self) -> None:
        """Shut down gracefully. Running handlers get `timeouts.shutdown_s`. Does nothing if the peer is not running."""
        EMBEDDED_PEERS[:] = [peer for peer in EMBEDDED_PEERS if peer is not self._default]
        supervisor = self._supervisor
        self._supervisor = None
        if supervisor is not None and supervisor.cancel():
            await asyncio.wait([supervisor])
        node = self._node
        stopping = self._stopping
        self._node = self._stopping = self._next_failure = None
        if stopping is not None:
            await stopping
        if node is not None:
            await self._stop_node(node)

    async def wait_for_failure(self) -> BaseException:
        """Wait for the peer's next fatal error, such as a disk failure. The peer then restarts by itself.

        A shared peer reports the error only in the process that hosts it.

        Returns:
            The fatal error.

        Raises:
            RuntimeError: The peer is not running.
        """
        if self._next_failure is None:
            raise RuntimeError("the peer is not running; call start() first")
        return await asyncio.shield(self._next_failure)

    async def __aenter__(self) -> "Peer":
        await self.start()
        return self

    async def __aexit__(self, *_exception: object) -> None:
        await self.stop()

    # --- In a background thread ---

    def __enter__(self) -> "Peer":
        started: Future[Callable[[], object]] = Future()
        # Handlers start from the context variables that the application has set so far.
        run = partial(contextvars.copy_context().run, asyncio.run, self._serve(started))
        self._thread = threading.Thread(target=run, name=f"quorate-{self.id}", daemon=True)
        self._thread.start()
        if started.exception() is not None:
            self._thread.join()
        self._request_stop = started.result()
        return self

    def __exit__(self, *_exception: object) -> None:
        with suppress(RuntimeError):  # The event loop has already closed.
            self._request_stop()
        self._thread.join()

    async def _serve(self, started: Future[Callable[[], object]]) -> None:
        """Run the peer until it is stopped. `started` receives the function that stops it."""
        try:
            await self.start()
        except BaseException as error:  # noqa: BLE001 - re-raised by `__enter__`
            started.set_exception(error)
            return
        stop_requested = asyncio.Event()
        started.set_result(partial(asyncio.get_running_loop().call_soon_threadsafe, stop_requested.set))
        await stop_requested.wait()
        await self.stop()
