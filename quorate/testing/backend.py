"""The backends of a simulated client, which wait in virtual time and derive keys and jitter from the seed.

A client has two backends, because skipping idle time affects its timers differently. The timeouts that a caller passes
count the skipped time. The timers of long polls and failover do not, like those of the peers.
"""

import asyncio
import itertools
import re
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager, nullcontext
from functools import partial
from typing import Any, Final

from quorate.api import cluster as cluster_api
from quorate.api import credentials as credentials_api
from quorate.api.endpoint import Endpoint
from quorate.api.locks import MAX_QUEUE_WAIT_S
from quorate.client.protocol.messages import ClientRequest, ResponseStream
from quorate.client.protocol.settings import ConnectionSettings
from quorate.client.sessions.session import KeepaliveSession
from quorate.client.transport.asyncio_backend import AsyncioBackend
from quorate.client.transport.backend import BackgroundTask
from quorate.client.transport.discovery import EndpointDiscovery
from quorate.client.transport.frozen import FrozenPeerDetector
from quorate.client.transport.http import STREAM_READ_TIMEOUT_S
from quorate.connections import UnreachableError
from quorate.errors import QuorateError
from quorate.netsim.world.world import World
from quorate.testing.idle.clients import ClientActivity, PendingRequest
from quorate.testing.process_loop import ProcessLoop
from quorate.testing.server import Exchange, SimulatedServers
from quorate.testing.transcript import GENERATED_KEY_PREFIX

UNSUPPORTED: Final[Mapping[str, Endpoint[Any]]] = {
    "operations.add_member": cluster_api.ADD_MEMBER,
    "operations.remove_member": cluster_api.REMOVE_MEMBER,
    "operations.create_join_token": credentials_api.CREATE_JOIN_TOKEN,
    "operations.reload": cluster_api.RELOAD,
}
"""The client operations that a simulated cluster rejects, because its peers and their code are fixed."""


class UnsupportedOperationError(QuorateError, NotImplementedError):
    """A client operation would change the set of peers or their code, which are fixed in a simulated cluster."""


class ClientLoop(ProcessLoop):
    """The event loop of all clients. Only the timers that are set inside `periodic_timers` are periodic."""

    _sets_periodic_timers = False

    def is_periodic(self, _callback: Callable[..., object]) -> bool:
        return self._sets_periodic_timers

    @contextmanager
    def periodic_timers(self) -> Iterator[None]:
        self._sets_periodic_timers = True
        try:
            yield
        finally:
            self._sets_periodic_timers = False


class ClientHost:
    """The simulated host on which all clients of a cluster run. It never fails."""

    def __init__(self, world: World, servers: SimulatedServers) -> None:
        self.world = world
        self.servers = servers
        self.loop = ClientLoop(world, None)
        self.activity = ClientActivity(world, self.loop.clock)
        self.entropy = world.stream("client")
        self.key_numbers = itertools.count(1)
        self.client_numbers = itertools.count(1)
        self.timeouts_s: dict[asyncio.Task[Any] | None, float] = {}
        """The longest timeout that each operation in progress has set."""
        first = self.entropy.below(len(world.ids))
        self.all_peers = world.ids[first:] + world.ids[:first]
        """All peer IDs, starting with one that the seed selects."""


class CallerBackend(AsyncioBackend):
    """The backend of a client's operations. Its clocks and timers count skipped time."""

    has_channels = False

    def __init__(self, host: ClientHost, settings: ConnectionSettings, number: int) -> None:
        super().__init__(settings)
        self._host = host
        self._number = number

    def now(self) -> float:
        return self._host.world.now

    def lease_time(self) -> float:
        return self._host.world.now

    def new_key(self) -> str:
        return f"{GENERATED_KEY_PREFIX}{next(self._host.key_numbers)}"

    def random_token(self, size_bytes: int) -> str:
        return self._host.entropy.getrandbits(8 * size_bytes).to_bytes(size_bytes).hex()

    def jitter(self) -> float:
        return self._host.entropy.random()

    def process_id(self) -> int:
        return self._number

    def process_label(self) -> str:
        return f"test client {self._number}"

    def deadline_after(self, timeout_s: float | None) -> float:
        self._record_timeout(timeout_s)
        deadline = super().deadline_after(timeout_s)
        self._host.activity.record_deadline(deadline)
        return deadline

    def timeout(self, seconds: float | None) -> AbstractAsyncContextManager[object]:  # type: ignore[override]
        self._record_timeout(seconds)
        return super().timeout(seconds)

    def _record_timeout(self, timeout_s: float | None) -> None:
        task = asyncio.current_task()
        timeouts_s = self._host.timeouts_s
        # An unlimited wait for a lock has a timeout of about `MAX_QUEUE_WAIT_S`.
        if task in timeouts_s and timeout_s is not None and timeout_s < MAX_QUEUE_WAIT_S / 2:
            timeouts_s[task] = max(timeouts_s[task], timeout_s)

    def notify(self, callback: Callable[[], None]) -> None:
        self._host.world.after(0.0, callback)


class TransportBackend(CallerBackend):
    """The backend of a client's transport and sessions. Its request timeouts do not count skipped time."""

    def __init__(self, host: ClientHost, settings: ConnectionSettings) -> None:
        super().__init__(host, settings, next(host.client_numbers))
        self._maintenance: dict[object, KeepaliveSession | EndpointDiscovery | FrozenPeerDetector] = {}
        """The tasks that renew a session, refresh the peer addresses or probe peers, each with its owner."""
        self.caller = CallerBackend(host, settings, self._number)
        self.caller._tasks = self._tasks  # Closing the transport cancels the background tasks of both backends.

    def now(self) -> float:
        return self._host.loop.time()

    def spawn(self, operation: Callable[[], Coroutine[Any, Any, None]]) -> BackgroundTask:
        task = super().spawn(operation)
        owner = getattr(operation, "__self__", None)
        if isinstance(owner, KeepaliveSession | EndpointDiscovery | FrozenPeerDetector) and isinstance(
            task, asyncio.Task
        ):
            self._maintenance[task] = owner
            task.add_done_callback(self._maintenance.pop)
        return task

    async def sleep(self, seconds: float) -> None:
        owner = self._maintenance.get(asyncio.current_task())
        if owner is None:
            await super().sleep(seconds)
            return
        loop = self._host.loop
        is_over = asyncio.Event()

        def set_timer(delay_s: float) -> asyncio.TimerHandle:
            with loop.periodic_timers():
                return loop.call_later(delay_s, is_over.set)

        with self._host.activity.track_pause(owner, seconds, set_timer):
            await is_over.wait()

    def timeout(self, seconds: float | None) -> AbstractAsyncContextManager[object]:  # type: ignore[override]
        is_maintenance = asyncio.current_task() in self._maintenance
        if seconds is None or (seconds > STREAM_READ_TIMEOUT_S and not is_maintenance):
            return super().timeout(seconds)  # Only a caller's wait for a lock or a permit is this long.
        return self._periodic_timeout(seconds)

    @asynccontextmanager
    async def _periodic_timeout(self, seconds: float) -> AsyncIterator[asyncio.Timeout]:
        loop = self._host.loop
        async with asyncio.timeout(None) as timeout:
            with loop.periodic_timers():
                timeout.reschedule(loop.time() + seconds)
            yield timeout

    async def resolve(self, host: str) -> set[str]:
        return {host}

    async def open(self, endpoint: str, request: ClientRequest) -> ResponseStream:
        for name, route in UNSUPPORTED.items():
            if request.method == route.method and re.fullmatch(re.sub("{.*}", "[^/]+", route.path), request.path):
                raise UnsupportedOperationError(
                    f"{name} is not available in a simulated cluster, whose peers are fixed; choose their number "
                    "with @pytest.mark.quorate(peers=N), and stop one with cluster.kill(...)"
                )
        # The client sends an event stream or a long poll again when it times out.
        is_repeated = request.wait_s > 0 or request.headers.get("Accept") == "text/event-stream"
        pending = PendingRequest(endpoint.removeprefix("http://"), is_repeated)
        is_maintenance = asyncio.current_task() in self._maintenance  # No caller waits for such a request.
        exchange = Exchange(nullcontext if is_maintenance else partial(self._host.activity.track_request, pending))
        self._host.servers.send(pending.peer, request, exchange)
        try:
            await exchange.wait_until(lambda: exchange.status)
        except ConnectionRefusedError as error:
            raise UnreachableError(str(error)) from None
        except BaseException:
            exchange.close()
            raise
        return exchange
