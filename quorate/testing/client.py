"""The production client, connected to a simulated cluster.

Only the backend differs from `quorate.Client`. It sends requests to the simulated peers, waits in virtual time, and
derives keys and jitter from the seed, so every operation has the production signature, validation and errors.
"""

import asyncio
import itertools
import re
import threading
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from concurrent.futures import Future
from typing import Any, Final, TypeVar

from quorate.api import cluster as cluster_api
from quorate.api import join_tokens as join_tokens_api
from quorate.api.endpoint import Endpoint
from quorate.api.locks import MAX_QUEUE_WAIT_S
from quorate.client.core import ClientCore
from quorate.client.handle import Handle
from quorate.client.protocol.messages import ClientRequest
from quorate.client.protocol.settings import ConnectionSettings
from quorate.client.runner import BlockingRunner
from quorate.client.sync import Client
from quorate.client.transport.asyncio_backend import AsyncioBackend
from quorate.client.transport.backend import ResponseStream, UnreachableError
from quorate.errors import QuorateError, RequestRejectedError
from quorate.netsim.world.world import World
from quorate.testing.driver import Driver
from quorate.testing.futures import attach_future
from quorate.testing.process_loop import ProcessLoop
from quorate.testing.server import TOKEN, Exchange, SimulatedServers
from quorate.testing.transcript import GENERATED_KEY_PREFIX

T = TypeVar("T")

UNSUPPORTED: Final[Mapping[str, Endpoint[Any]]] = {
    "add_member": cluster_api.ADD_MEMBER,
    "remove_member": cluster_api.REMOVE_MEMBER,
    "operations.create_join_token": join_tokens_api.CREATE,
}
"""The client operations that a simulated cluster rejects, because its set of peers is fixed."""
TIMEOUT_MARGIN_S = 60.0
"""Virtual seconds by which a call may outlast its own timeout, for example to fail over, before it counts as stuck."""

_UNSUPPORTED_REQUESTS: Final = {
    name: re.compile(f"{endpoint.method} {re.sub('{.*}', '[^/]+', endpoint.path)}")
    for name, endpoint in UNSUPPORTED.items()
}


class UnsupportedOperationError(QuorateError, NotImplementedError):
    """A client operation would change the set of peers, which is fixed in a simulated cluster."""


class ClientHost:
    """The simulated host on which all clients of a cluster run. It never fails."""

    def __init__(self, world: World, servers: SimulatedServers, driver: Driver) -> None:
        self.world = world
        self.servers = servers
        self.driver = driver
        self.loop = ProcessLoop(world, None)
        self.entropy = world.stream("client")
        self.key_numbers = itertools.count(1)
        self.client_numbers = itertools.count(1)
        self._first_peer = self.entropy.below(len(world.ids))

    @property
    def all_peers(self) -> Sequence[str]:
        """All peer IDs, starting with one that the seed selects."""
        return self.world.ids[self._first_peer :] + self.world.ids[: self._first_peer]


class SimulatedClient(Client):
    """A client of the given simulated peers. `options` are the keyword arguments of `Client`."""

    def __init__(self, host: ClientHost, peers: Sequence[str], **options: Any) -> None:
        self._host = host
        super().__init__([f"http://{peer}" for peer in peers], token=TOKEN, ca="", cert="", key="", **options)

    def submit_many(self, tasks: Iterable[Mapping[str, Any]]) -> list[Handle[Any]]:
        return self._record_submissions(super().submit_many, list(tasks))

    def submit_stream(self, tasks: Iterable[Mapping[str, Any]]) -> list[Handle[Any]]:
        return self._record_submissions(super().submit_stream, list(tasks))

    def _record_submissions(
        self, submit: Callable[[list[Mapping[str, Any]]], list[Handle[Any]]], tasks: list[Mapping[str, Any]]
    ) -> list[Handle[Any]]:
        """Submit tasks and add them to the transcript."""
        handles, world = submit(tasks), self._host.world
        for task, handle in zip(tasks, handles, strict=True):
            world.trace.record(world.now, "submit", "", task=handle.id, key=handle.key, handler=task.get("handler", ""))
        return handles

    def _make_runner(self, timeout_s: float, connect_s: float) -> BlockingRunner:
        backend = _Backend(self._host, self._settings)
        return _Runner(self._host, ClientCore(backend, self._settings, timeout_s, connect_s), backend)


class _Runner(BlockingRunner):
    """Runs each client operation on the clients' event loop, and waits for it in virtual time."""

    def __init__(self, host: ClientHost, core: ClientCore, backend: "_Backend") -> None:
        # The base class would close the client from another thread when it is garbage-collected, and at exit.
        self.core = core
        self._is_closed = False
        self._host = host
        self._timeouts_s = backend.timeouts_s
        self._owner_numbers = itertools.count(1)
        self._thread = threading.local()

    def run(self, operation: Callable[[ClientCore], Coroutine[Any, Any, T]]) -> T:
        if self._host.loop.is_closed():
            raise RuntimeError("the simulated cluster is closed; create a new one")
        self._host.driver.wait(lambda: True, 0.0)  # This starts the cluster and checks the calling thread.
        try:
            return super().run(operation)
        except RequestRejectedError as error:
            if "allow_unknown_handler" in error.detail:
                error.add_note("In a test, register the handler with cluster.register(...).")
            raise

    def _drive(self, coroutine: Coroutine[Any, Any, T]) -> T:
        loop, driver = self._host.loop, self._host.driver
        task, started = loop.create_task(coroutine), driver.now
        self._timeouts_s[task] = 0.0
        try:
            loop.run_pending()
            waited_s = 0.0
            while not task.done():
                limit_s = max(driver.wait_limit_s, self._timeouts_s[task] + TIMEOUT_MARGIN_S)
                if waited_s >= limit_s:
                    raise driver.limit_error(waited_s)
                driver.wait(task.done, started + limit_s - driver.now)
                waited_s = limit_s
            return task.result()
        finally:
            del self._timeouts_s[task]
            task.cancel()

    def prepare_future(self, future: Future[Any]) -> None:
        attach_future(future, self._host.driver)

    def thread_owner(self) -> str:
        if not hasattr(self._thread, "owner"):
            self._thread.owner = f"thread #{next(self._owner_numbers)}"
        return str(self._thread.owner)

    def close(self) -> None:
        if not self._is_closed and not self._host.loop.is_closed():
            self.run(ClientCore.close)
        self._is_closed = self.core.backend.is_closed = True


class _Backend(AsyncioBackend):
    def __init__(self, host: ClientHost, settings: ConnectionSettings) -> None:
        super().__init__(settings)
        self.timeouts_s: dict[asyncio.Task[Any] | None, float] = {}
        """The longest timeout that each operation in progress has set."""
        self._host = host
        self._number = next(host.client_numbers)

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
        return super().deadline_after(timeout_s)

    def timeout(self, seconds: float | None) -> asyncio.Timeout:
        self._record_timeout(seconds)
        return super().timeout(seconds)

    def _record_timeout(self, timeout_s: float | None) -> None:
        task = asyncio.current_task()
        # An unlimited wait for a lock has a timeout of about `MAX_QUEUE_WAIT_S`.
        if task in self.timeouts_s and timeout_s is not None and timeout_s < MAX_QUEUE_WAIT_S / 2:
            self.timeouts_s[task] = max(self.timeouts_s[task], timeout_s)

    def notify(self, callback: Callable[[], None]) -> None:
        self._host.world.after(0.0, callback)

    async def resolve(self, host: str) -> set[str]:
        return {host}

    async def open(self, endpoint: str, request: ClientRequest) -> ResponseStream:
        for name, pattern in _UNSUPPORTED_REQUESTS.items():
            if pattern.fullmatch(f"{request.method} {request.path}"):
                raise UnsupportedOperationError(
                    f"{name} is not available in a simulated cluster, whose peers are fixed; choose their number "
                    "with @pytest.mark.quorate(peers=N), and stop one with cluster.kill(...)"
                )
        changed = asyncio.Event()
        peer = endpoint.removeprefix("http://")
        exchange = self._host.servers.send(
            peer, request.method, request.target, request.headers, request.body, changed.set
        )
        response = _Response(exchange, changed)
        try:
            await response.wait_until(lambda: exchange.status)
        except ConnectionRefusedError as error:
            raise UnreachableError(str(error)) from None
        except BaseException:
            response.close()
            raise
        return response


class _Response:
    def __init__(self, exchange: Exchange, changed: asyncio.Event) -> None:
        self._exchange = exchange
        self._changed = changed

    @property
    def status(self) -> int:
        return self._exchange.status

    @property
    def headers(self) -> Mapping[str, str]:
        return self._exchange.headers

    async def wait_until(self, condition: Callable[[], object]) -> None:
        while not condition():
            if self._exchange.error is not None:
                raise self._exchange.error
            self._changed.clear()
            await self._changed.wait()

    async def read(self) -> bytes:
        exchange = self._exchange
        await self.wait_until(lambda: exchange.chunks or exchange.is_complete)
        return exchange.chunks.popleft() if exchange.chunks else b""

    def close(self) -> None:
        if not self._exchange.is_complete:
            self._exchange.close()
