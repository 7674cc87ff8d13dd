"""The production client, connected to a simulated cluster.

Only the backend differs from `quorate.Client`. It sends requests to the simulated peers, waits in virtual time, and
derives keys and jitter from the seed, so every operation has the production signature, validation and errors.
"""

import itertools
import threading
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from concurrent.futures import Future
from contextlib import AbstractContextManager
from typing import Any, TypeVar

from quorate.client.core import ClientCore
from quorate.client.handle import Handle
from quorate.client.runner import BlockingRunner
from quorate.client.sync import Client
from quorate.errors import RequestRejectedError
from quorate.testing.backend import ClientHost, TransportBackend
from quorate.testing.driver import Driver
from quorate.testing.futures import attach_future
from quorate.testing.server import TOKEN

T = TypeVar("T")

TIMEOUT_MARGIN_S = 60.0
"""Virtual seconds by which a call may outlast its own timeout, for example to fail over, before it counts as stuck."""


class SimulatedClient(Client):
    """A client of the given simulated peers. `options` are the keyword arguments of `Client`."""

    def __init__(self, host: ClientHost, driver: Driver, peers: Sequence[str], **options: Any) -> None:
        self._host = host
        self._driver = driver
        self._peers = peers
        super().__init__([f"http://{peer}" for peer in peers], token=TOKEN, ca="", cert="", key="", **options)

    def _submit(self, tasks: Iterable[Mapping[str, Any]], *, is_atomic: bool = True) -> list[Handle[Any]]:
        """Submit tasks and add them to the transcript."""
        tasks = list(tasks)
        handles = super()._submit(tasks, is_atomic=is_atomic)
        world = self._host.world
        for task, handle in zip(tasks, handles, strict=True):
            world.record("submit", "", task=handle.id, key=handle.key, handler=task.get("handler", ""))
        return handles

    def _make_runner(self, timeout_s: float, connect_s: float) -> BlockingRunner:
        backend = TransportBackend(self._host, self._settings)
        core = ClientCore(backend, self._settings, timeout_s, connect_s)
        core.backend = backend.caller
        self._host.activity.add_client(core.sessions, self._peers)
        return _Runner(self._host, self._driver, core)


class _Runner(BlockingRunner):
    """Runs each client operation on the clients' event loop, and waits for it in virtual time."""

    is_simulated = True

    def __init__(self, host: ClientHost, driver: Driver, core: ClientCore) -> None:
        # The base class would close the client from another thread when it is garbage-collected, and at exit.
        self.core = core
        core.owner = self._thread_owner
        self._is_closed = False
        self._host = host
        self._driver = driver
        self._owner_numbers = itertools.count(1)
        self._thread = threading.local()

    def run(self, operation: Callable[[ClientCore], Coroutine[Any, Any, T]]) -> T:
        if self._host.loop.is_closed():
            raise RuntimeError("the simulated cluster is closed; create a new one")
        try:
            with self._driver.take_turn():
                self._driver.wait(lambda: True, 0.0)  # This starts the cluster and checks the calling thread.
                return super().run(operation)
        except RequestRejectedError as error:
            if "allow_unknown_handler" in error.detail:
                error.add_note("In a test, register the handler with cluster.register(...).")
            raise

    def _drive(self, coroutine: Coroutine[Any, Any, T]) -> T:
        loop = self._host.loop
        driver = self._driver
        timeouts_s = self._host.timeouts_s
        task = loop.create_task(coroutine)
        started = driver.world.now
        timeouts_s[task] = 0.0
        try:
            loop.run_pending()
            if not task.done():
                driver.wait_up_to_limit(task.done)
            waited_s = driver.world.now - started
            while not task.done():
                limit_s = timeouts_s[task] + TIMEOUT_MARGIN_S
                if waited_s >= limit_s:
                    raise driver.limit_error(waited_s)
                driver.wait(task.done, started + limit_s - driver.world.now)
                waited_s = limit_s
            return task.result()
        finally:
            del timeouts_s[task]
            task.cancel()

    def defer_inline_tasks(self) -> AbstractContextManager[None]:
        return self._driver.take_turn()

    def prepare_future(self, future: Future[Any]) -> None:
        attach_future(future, self._driver)

    def _thread_owner(self) -> str:
        if not hasattr(self._thread, "owner"):
            self._thread.owner = f"thread #{next(self._owner_numbers)}"
        return str(self._thread.owner)

    def close(self) -> None:
        if not self._is_closed and not self._host.loop.is_closed():
            self.run(ClientCore.close)
        self._is_closed = self.core.transport.backend.is_closed = True
