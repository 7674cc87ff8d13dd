"""Run a standalone peer process (`quorate peer`).

Invariants:
- A startup failure produces a readable error and leaves the data unchanged.
- SIGTERM and SIGINT cause a graceful shutdown, even during startup. A further SIGINT terminates the process
  immediately, and so does either signal before the peer has opened or started anything.
- SIGHUP reloads the application. During startup, the reload waits until the peer has started.
- systemd is told that the peer is ready when it listens. That needs no quorum, which the first peer cannot have.
"""

import asyncio
import signal
from asyncio import FIRST_COMPLETED
from collections.abc import Callable, Coroutine
from contextlib import ExitStack
from pathlib import Path
from typing import Any, NamedTuple

import structlog

from quorate.connections.tls_errors import UntrustedCertificateError
from quorate.consensus.compatibility.startup import IncompatibleDataDirError
from quorate.consensus.fsm.snapshot import CorruptStateError
from quorate.consensus.raft.core.identity import ForeignDataDirError
from quorate.consensus.raft.core.pysyncobj_adapter import UnauditedEngineError
from quorate.consensus.raft.core.recovery import MissingSnapshotError
from quorate.consensus.storage.snapshot import InvalidSnapshotError
from quorate.consensus.storage.wal_recovery import CorruptWalError, ForeignWalError
from quorate.node.admin import rollback_copy
from quorate.node.config import ClusterConfig
from quorate.node.disk.directory import DirectoryInUseError
from quorate.node.handlers.registry import HandlerModuleError
from quorate.node.history.database import HistoryError
from quorate.node.installation import SelfTestError
from quorate.node.reloader import Reloader
from quorate.node.server import BaseNode, Node
from quorate.node.settings import file_budget
from quorate.node.system import reload_socket
from quorate.node.system.logs import DEFAULT_LOGGING, LogSettings
from quorate.node.system.plugins import PluginError
from quorate.node.system.tuning import collect_replaced_state, start_heap_trimmer, tune_gc
from quorate.platforms.systemd import ServiceNotifier
from quorate.termination import ensure_sigterm_exits

EXIT_FATAL = 70
"""Exit code (EX_SOFTWARE) after a fatal error. The first error in the log is the cause."""
MIN_OPEN_FILES = 4_096
"""The soft open-file limit is raised to at least this value, as far as the hard limit allows."""
MACOS_OPEN_MAX = 10_240
"""macOS reports no hard limit on open files, but may reject a soft limit above this value."""

DATA_DIRECTORY_ERRORS = (
    IncompatibleDataDirError,
    CorruptWalError,
    ForeignWalError,
    ForeignDataDirError,
    MissingSnapshotError,
    InvalidSnapshotError,
    CorruptStateError,
    DirectoryInUseError,
    HistoryError,
    SelfTestError,
    rollback_copy.RollbackError,
)
ENVIRONMENT_ERRORS = (HandlerModuleError, PluginError, UnauditedEngineError, UntrustedCertificateError, OSError)

log = structlog.get_logger("quorate.peer")


class StartupError(Exception):
    """The peer could not start. `hint` suggests a fix."""

    def __init__(self, subject: str, reason: str, hint: str) -> None:
        super().__init__(f"{subject} cannot start: {reason}")
        self.hint = hint


def run(
    config: ClusterConfig,
    peer_id: str,
    logging: LogSettings = DEFAULT_LOGGING,
    *,
    bootstrap: bool = False,
    require_worker: bool = False,
    on_loaded: Callable[[], None] = tune_gc,
) -> int:
    """Run a peer until it is signalled or fails, and return the exit code. Raises StartupError.

    See `Node.start` for `require_worker` and `on_loaded`, which tunes the garbage collector by default.
    """

    async def serve_once() -> int:
        signals = await Signals.install()
        node = Node(config, peer_id, logging=logging, bootstrap=bootstrap)
        return 0 if await serve(node, signals, on_loaded, require_worker=require_worker) is None else EXIT_FATAL

    try:
        return run_in_event_loop(config, peer_id, serve_once)
    except DATA_DIRECTORY_ERRORS as error:
        data = config.peer(peer_id).data
        hint = f"The log and snapshots in {data} were not modified."
        is_incompatible = isinstance(error, IncompatibleDataDirError | HistoryError)
        if is_incompatible and rollback_copy.find_writer(data / rollback_copy.DIRECTORY_NAME):
            hint += " To return to the data from before the last upgrade, see `quorate snapshot rollback --help`."
        raise StartupError(f"peer {peer_id}", str(error), hint) from error
    except ENVIRONMENT_ERRORS as error:
        hint = "Fix the error and restart the peer. No data was modified."
        if isinstance(error, HandlerModuleError) and config.source.lines:
            hint += f" The cluster file is {Path(config.source.file).absolute()}."
        raise StartupError(f"peer {peer_id}", format_error(error), hint) from error


def run_in_event_loop(config: ClusterConfig, peer_id: str, main: Callable[[], Coroutine[None, None, int]]) -> int:
    """Prepare this process to host a peer, and run `main`."""
    import uvloop

    _raise_open_file_limit(config, peer_id)
    try:
        with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
            return runner.run(main())
    finally:
        ensure_sigterm_exits()  # Closing the loop has removed its handlers.


class Signals(NamedTuple):
    """What this process exchanges with its supervisor."""

    stop: asyncio.Future[None]
    """Completes at the first SIGTERM or SIGINT."""
    hangup: asyncio.Event
    notifier: ServiceNotifier

    @classmethod
    async def install(cls) -> "Signals":
        signals = cls(asyncio.ensure_future(_wait_for_stop_signal()), asyncio.Event(), ServiceNotifier())
        asyncio.get_running_loop().add_signal_handler(signal.SIGHUP, signals.hangup.set)
        await asyncio.sleep(0)  # Let the task install its handlers.
        return signals


async def serve(
    node: BaseNode, signals: Signals, on_loaded: Callable[[], None] = tune_gc, *, require_worker: bool = False
) -> BaseException | None:
    """Start a node, and stop it when it is signalled or fails. Return its fatal error, if any."""
    stop_requested, hangup, notifier = signals
    node.on_state_replaced = collect_replaced_state
    reloader = node.enable_reloads()
    # `systemctl reload` cannot print the cause, and on a busy peer it soon leaves the log lines of `systemctl status`.
    reloader.on_finished = lambda problem: notifier.show_status(problem and f"The last reload failed: {problem}")
    starting = asyncio.ensure_future(node.start(on_loaded, require_worker=require_worker))
    await asyncio.wait([starting, stop_requested], return_when=FIRST_COMPLETED)
    if stop_requested.done() and starting.cancel():
        await asyncio.wait([starting])
        return None
    await starting
    start_heap_trimmer()
    failed: asyncio.Future[Any] = asyncio.ensure_future(node.wait_for_failure())
    with ExitStack() as reload_requests:
        reload_requests.callback(asyncio.ensure_future(_reload_on_hangup(hangup, reloader)).cancel)
        try:
            if reload_socket.is_supported():
                reload_requests.callback((await reload_socket.serve_reloads(reloader.request)).close)
        except OSError as error:
            log.warning("reload_socket_failed", error=str(error), hint="`quorate cluster reload --pid` will not work")
        notifier.send("READY=1")
        await asyncio.wait([failed, stop_requested], return_when=FIRST_COMPLETED)
    if stop_requested.done():
        notifier.send("STOPPING=1")
    await node.stop()
    return failed.result() if failed.done() else None


async def _reload_on_hangup(hangup: asyncio.Event, reloader: Reloader) -> None:
    while await hangup.wait():
        hangup.clear()
        reloader.request()


async def _wait_for_stop_signal() -> None:
    loop = asyncio.get_running_loop()
    first: asyncio.Future[signal.Signals] = loop.create_future()

    def on_signal(number: signal.Signals) -> None:
        if not first.done():
            first.set_result(number)

    for number in (signal.SIGINT, signal.SIGTERM):
        loop.add_signal_handler(number, on_signal, number)
    received = await first
    loop.remove_signal_handler(signal.SIGINT)
    log.info("stopping", signal=received.name, hint="press Ctrl-C to exit immediately; acknowledged writes are safe")


def _raise_open_file_limit(config: ClusterConfig, peer_id: str) -> None:
    """Raise the soft open-file limit to cover `limits.connections` and the peer's own files."""
    import resource

    needed = file_budget(config, peer_id).required(config.limits.connections)
    wanted = max(needed, MIN_OPEN_FILES)
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY or soft >= wanted:
        return
    limit = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, limit), hard))
    except (OSError, ValueError):
        limit = max(soft, min(limit, MACOS_OPEN_MAX))
        resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))
    if limit < needed:
        log.warning(
            "open_file_limit_low", limit=limit, needed=needed, hint="raise `ulimit -Hn` or lower `limits.connections`"
        )


def format_error(error: BaseException) -> str:
    if not isinstance(error, OSError):
        return str(error)
    prefix = f"{error.filename}: " if error.filename else ""
    return f"{prefix}{error.strerror or error}"
