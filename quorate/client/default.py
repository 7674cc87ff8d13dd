"""The default client, which `f.submit`, `f.asubmit`, `f.handle` and `f.ahandle` use outside a handler.

It is one blocking `Client`. Async callers reach it through threads, so it belongs to no event loop and has nothing to
close when a loop ends.

Invariant: a process can fork at any moment, because no lock stays held in the child.
"""

import asyncio
import functools
import importlib
import os
import sys
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from typing import Any, TypedDict, TypeVar, Unpack, cast

from quorate.api.tasks import TaskInfo
from quorate.client.aio_handle import AsyncHandle
from quorate.client.core import ClientCore
from quorate.client.handle import Handle
from quorate.client.pipelining import find_pipeline, flush_pipeline_async
from quorate.client.protocol.filters import Consistency
from quorate.client.protocol.messages import namespace_of
from quorate.client.protocol.tasks import FindOptions
from quorate.client.runner import Run
from quorate.client.sync import Client
from quorate.client.threads import call_cancellably, call_in_thread, follow
from quorate.connections.callers import EMBEDDED_PEERS
from quorate.connections.unix import locate_peer
from quorate.conversion.converter import Converter
from quorate.conversion.durations import Duration
from quorate.errors import NotFoundError
from quorate.platforms import LAZY_IMPORT_LOCK
from quorate.scheduling.model.addresses import build_address
from quorate.scheduling.model.hooks import Hook

R = TypeVar("R")
T = TypeVar("T")
ClientFinder = Callable[[], tuple[Client, Mapping[str, str]] | None]


class ClientOptions(TypedDict, total=False):
    """The keyword arguments of `Client`."""

    token: str | None
    ca: str | None
    cert: str | None
    key: str | None
    insecure_discovery: bool | None
    shard: str | None
    timeout: Duration
    connect_timeout: Duration
    middleware: Iterable[Hook]


simulated_clusters: list[Client] = []
test_modes: list[Callable[[], Client | None]] = []
"""For each enclosing test mode, a function that returns its simulated cluster, or None if the mode is "off"."""
_configured: Client | None = None
_django_finder: ClientFinder | None = None


def configure(endpoints: str | Sequence[str] | None = None, **options: Unpack[ClientOptions]) -> Client:
    """Set the default client, which `f.submit` uses outside a handler. This does not contact the cluster.

    Without this call, the default client follows the first of these that exists: a Quorate backend in Django's `TASKS`
    setting, `QUORATE_ENDPOINTS`, the peer of this process or worker, the lone peer in the directory `QUORATE_DATA`, and
    ports 8101-8103 on 127.0.0.1. The `cluster` fixture and the test modes take precedence over all of them and over
    this call.

    Args:
        endpoints: Peer addresses, as for `Client`.
        **options: The other arguments of `Client`, with the same defaults.

    Returns:
        The client, which all threads, event loops and forked children share. It need not be closed.

    Raises:
        ValueError: An endpoint, the token or a TLS file is invalid.
    """
    global _configured  # noqa: PLW0603 - one default for the process
    client = _configured = Client(endpoints, **options)
    return client


def find_client() -> tuple[Client, Mapping[str, str]]:
    """Return the default client, and the fields that it adds to a task request that lacks them."""
    if simulated_clusters:
        return simulated_clusters[-1], {}
    if _configured is not None:
        return find_test_client() or _configured, {}
    if (from_django := _find_django_client()) is not None:
        return from_django
    if (simulated := find_test_client()) is not None:
        return simulated, {}
    if not (endpoints := os.environ.get("QUORATE_ENDPOINTS")):
        for peer in EMBEDDED_PEERS[-1:]:
            return _create_client(peer.endpoints, peer.ca), {}
        if data := os.environ.get("QUORATE_DATA"):
            return _create_client((locate_peer(data),), None), {}
    return _create_client(endpoints or None, None), {}


def find_test_client() -> Client | None:
    """Return the simulated cluster that replaces the application's own during a test, if there is one."""
    if simulated_clusters:
        return simulated_clusters[-1]
    return test_modes[-1]() if test_modes else None


def list_configured_middleware() -> tuple[Hook, ...]:
    return () if _configured is None else tuple(_configured._core.middleware)


@functools.lru_cache(maxsize=1)
def _create_client(endpoints: str | tuple[str, ...] | None, ca: str | None) -> Client:
    return Client(endpoints, ca=ca)


def register_django_finder(finder: ClientFinder) -> None:
    """Set the function that finds the client in Django's settings. The backend calls this when it is imported."""
    global _django_finder  # noqa: PLW0603 - one default for the process
    _django_finder = finder


def _find_django_client() -> tuple[Client, Mapping[str, str]] | None:
    settings = getattr(sys.modules.get("django.conf"), "settings", None)
    if settings is None or not (settings.configured or os.environ.get("DJANGO_SETTINGS_MODULE")):
        return None
    # Django 6 sets `TASKS` by default, and an older project may use the name for something else.
    backends = getattr(settings, "TASKS", None)
    if not isinstance(backends, Mapping) or "BACKEND" not in str(backends):
        return None
    for backend in backends.values():
        if _django_finder is None:  # Django imports a backend only when it is first used.
            with LAZY_IMPORT_LOCK:
                importlib.import_module(backend["BACKEND"].rpartition(".")[0])
    return None if _django_finder is None else _django_finder()


def find_blocking_client() -> tuple[Client, Mapping[str, str]]:
    """Like `find_client`, but raise `RuntimeError` if a blocking call would keep the peer from answering it."""
    client, fields = find_client()
    for peer in tuple(EMBEDDED_PEERS):
        if peer.loop and peer.loop is asyncio._get_running_loop() and peer.endpoints[0] in client.endpoints:
            raise RuntimeError(
                "a blocking call would stop the embedded peer, which runs on this event loop; use "
                "`await f.asubmit(...)` or `f.ahandle(id)` instead"
            )
    return client, fields


def submit(request: Mapping[str, Any]) -> Handle[Any]:
    client, fields = find_blocking_client()
    return client.submit({**fields, **request})


async def submit_async(request: Mapping[str, Any]) -> AsyncHandle[Any]:
    client, fields = find_client()
    runner, request = client._runner, {**fields, **request}
    if (pipeline := find_pipeline(is_async=True)) is None:
        return ThreadedHandle(await _submit_in_thread(client, request))
    await asyncio.sleep(0)  # If the sender's thread keeps up, nothing else in the block lets the event loop run.
    pending = await pipeline.submit_async(
        runner.core, lambda operation: call_in_thread(runner, lambda: runner.run(operation)), runner.call, request
    )
    return ThreadedHandle(Handle._for_pipeline(runner, pending))


async def _submit_in_thread(client: Client, request: Mapping[str, Any]) -> Handle[Any]:
    runner = client._runner
    if runner.is_simulated:
        return client._submit([request])[0]

    def send(run: Run) -> Handle[Any]:
        with runner.core.prepare([request]) as prepared:
            ids = run(lambda core: core.submit(prepared, is_atomic=True))
        return cast("Handle[Any]", Handle._for_batch(runner, ids, prepared)[0])

    return await call_cancellably(runner, send)


def find(handler: Any, keys: FindOptions) -> Handle[Any]:
    client, fields = find_blocking_client()
    keys.setdefault("namespace", namespace_of(fields))
    return client.find(handler, **keys)


async def find_async(converter: Converter, keys: FindOptions) -> AsyncHandle[Any]:
    client, fields = find_client()
    keys.setdefault("namespace", namespace_of(fields))
    address = build_address(converter.name, **keys)
    await flush_pipeline_async()
    found = await call_cancellably(client._runner, lambda run: run(lambda core: core.find(address, converter.name)))
    return ThreadedHandle(Handle._for_address(client._runner, found, converter))


class CheckedHandle(Handle[T]):
    """The handle that `f.handle` returns. Its ID may come from a visitor, so it ignores the tasks of other handlers."""

    __slots__ = ()

    def _read(self, consistency: Consistency, run: Run) -> TaskInfo:
        return _check_handler(super()._read(consistency, run), self._converter)

    def _call(self, operation: Callable[[ClientCore, str], Coroutine[Any, Any, R]], run: Run | None = None) -> R:
        self._read("linearizable", run or self._runner.run)
        return super()._call(operation, run)

    def _wait(self, timeout: float | None) -> TaskInfo:
        return _check_handler(super()._wait(timeout), self._converter)


def _check_handler(info: TaskInfo, converter: Converter | None) -> TaskInfo:
    if converter is not None and info.handler != converter.name:
        detail = f"task {info.id!r} is not a task of the handler {converter.name!r}; use `client.task` for any task"
        raise NotFoundError(404, {"type": "urn:quorate:problem:not_found", "field": "id", "detail": detail})
    return info


class ThreadedHandle(AsyncHandle[T]):
    """The async form of a blocking handle. It works on any event loop."""

    __slots__ = ("_handle", "_source")

    def __init__(self, handle: Handle[T]) -> None:
        super().__init__(handle._runner.core, handle._id, handle.key, handle._converter)
        self._handle, self._pending = handle, handle._pending

    async def info(self, consistency: Consistency = "linearizable") -> TaskInfo:
        return await call_cancellably(self._handle._runner, lambda run: self._handle._read(consistency, run))

    async def _call(self, operation: Callable[[ClientCore, str], Coroutine[Any, Any, R]]) -> R:
        return await call_cancellably(self._handle._runner, lambda run: self._handle._call(operation, run))

    async def _wait(self, timeout: float | None) -> TaskInfo:  # noqa: ASYNC109
        if self._handle._runner.is_simulated:
            return self._handle._wait(timeout)
        return _check_handler(await super()._wait(timeout), self._converter)

    def _find_ended(self) -> TaskInfo | None:
        return self._handle._find_ended()

    def _forget(self) -> None:
        self._handle._forget()

    async def _confirm_failure(self, core: ClientCore, timeout_s: float | None) -> None:
        await self._handle._confirm_failure(core, timeout_s)

    def _can_wait_directly(self, _timeout_s: float | None) -> bool:
        return False  # A poll of its own would need a thread.

    def _needs_watch(self) -> bool:
        is_outdated = super()._needs_watch() or self._source is not self._handle._future or self._handle._needs_watch()
        return is_outdated or self._future.get_loop() is not asyncio.get_running_loop()

    def _watch(self) -> None:
        source = self._source = self._handle.future()
        self._future, self._pid = follow(source), os.getpid()
        if self._handle._runner.is_simulated:  # Virtual time advances only while a caller blocks.
            asyncio.get_running_loop().call_soon(source.exception)
