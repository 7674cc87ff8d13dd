"""The default client, which `f.submit`, `f.asubmit`, `f.handle` and `f.ahandle` use outside a handler.

It is one blocking `Client`. Async callers reach it through threads, so it belongs to no event loop and has nothing to
close when a loop ends.

Invariant: a process can fork at any moment, because no lock stays held in the child.
"""

import asyncio
import functools
import importlib
import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, TypedDict, TypeVar, Unpack, cast

from quorate.client.aio_handle import AsyncHandle
from quorate.client.default_handles import CheckedHandle, ThreadedHandle
from quorate.client.handle import Handle
from quorate.client.pipelining import Operation, find_pipeline, flush_pipeline_async
from quorate.client.protocol.messages import namespace_of
from quorate.client.protocol.settings import find_default_endpoints
from quorate.client.protocol.tasks import FindOptions
from quorate.client.runner import BlockingRunner, Run
from quorate.client.sync import Client
from quorate.client.threads import call_cancellably, call_in_thread
from quorate.client.transactional.handles import AsyncTransactionalHandle, ImplicitTransactions, TransactionalHandle
from quorate.connections.callers import EMBEDDED_PEERS, TEST_MODES
from quorate.connections.django_settings import find_django_settings
from quorate.conversion.converter import Converter
from quorate.conversion.durations import Duration
from quorate.platforms import LAZY_IMPORT_LOCK
from quorate.scheduling.model.addresses import build_address, is_submission_id
from quorate.scheduling.model.hooks import Hook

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
_configured: Client | None = None
_django_finder: ClientFinder | None = None
transaction_finders: list[Callable[[], ImplicitTransactions | None]] = []
"""Django adds a function that tells whether the submissions of the default client are transactional."""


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
    """Return the default client, and the default values for the fields of its task requests.

    `configure` describes the order of the sources. Only Django's settings provide a default value, the namespace.
    """
    if simulated_clusters:
        return simulated_clusters[-1], {}
    if _configured is not None:
        return find_test_client() or _configured, {}
    if (from_django := _find_django_client()) is not None:
        return from_django  # During a test, Django's backend has already substituted the test client.
    if (simulated := find_test_client()) is not None:
        return simulated, {}
    return _create_client(*find_default_endpoints(os.environ)), {}


def find_runner() -> BlockingRunner:
    return find_client()[0]._runner


def find_test_client() -> Client | None:
    """Return the simulated cluster that replaces the application's own during a test, if there is one."""
    if simulated_clusters:
        return simulated_clusters[-1]
    return cast("Client | None", TEST_MODES[-1].get_cluster()) if TEST_MODES else None


def list_configured_middleware() -> tuple[Hook, ...]:
    return () if _configured is None else tuple(_configured._core.middleware)


@functools.lru_cache(maxsize=1)
def _create_client(endpoints: str | tuple[str, ...], ca: str) -> Client:
    """Return the client of a process that has not configured one. It is replaced if its endpoints change."""
    return Client(endpoints, ca=ca or None)


def register_django_finder(finder: ClientFinder) -> None:
    """Set the function that finds the client in Django's settings. The backend calls this when it is imported."""
    global _django_finder  # noqa: PLW0603 - one default for the process
    _django_finder = finder


def _find_django_client() -> tuple[Client, Mapping[str, str]] | None:
    """Return the client of the Quorate backend in Django's `TASKS` setting, if there is one."""
    backends = getattr(find_django_settings(), "TASKS", None)
    # Django 6 sets `TASKS` by default, and an older project may use the name for something else. The setting therefore
    # counts only if it is a mapping whose entries name a `BACKEND`.
    if not isinstance(backends, Mapping) or "BACKEND" not in str(backends):
        return None
    # Django imports a backend only when it is first used, so the modules are imported here. If one of them is Quorate's
    # backend, its import sets `_django_finder`.
    for backend in backends.values():
        if _django_finder is None:
            with LAZY_IMPORT_LOCK:
                module_name, _, _class_name = backend["BACKEND"].rpartition(".")
                importlib.import_module(module_name)
    return None if _django_finder is None else _django_finder()


def find_blocking_client() -> tuple[Client, Mapping[str, str]]:
    """Like `find_client`, but raise `RuntimeError` if the caller is on the event loop of the client's embedded peer.

    A blocking call would stop that loop, so the peer could never answer it.
    """
    client, defaults = find_client()
    for peer in tuple(EMBEDDED_PEERS):
        is_on_this_loop = peer.loop and peer.loop is asyncio._get_running_loop()
        if is_on_this_loop and peer.endpoints[0] in client.endpoints:
            raise RuntimeError(
                "a blocking call would stop the embedded peer, which runs on this event loop; use "
                "`await f.asubmit(...)` or `f.ahandle(id)` instead"
            )
    return client, defaults


def find_implicit_transactions() -> ImplicitTransactions | None:
    """Return the framework that makes the default client's submissions transactional, if there is one."""
    return next(filter(None, (find() for find in transaction_finders)), None)


def _choose_transactions(request: Mapping[str, Any]) -> ImplicitTransactions | None:
    # The caller of an update waits for its reply, so it cannot wait for a commit as well.
    return None if "update" in request else find_implicit_transactions()


def submit(request: Mapping[str, Any]) -> Handle[Any]:
    """Implement `f.submit` outside a handler.

    If a framework such as Django makes submissions transactional, write the task as a row in the caller's database
    transaction, for a relay to deliver. Otherwise, send it to the cluster.
    """
    client, defaults = find_blocking_client()
    if (framework := _choose_transactions(request)) is not None:
        # `locate` returns the relay and the calling thread's transaction.
        return TransactionalHandle.submit(*framework.locate(), {**defaults, **request}, framework)
    return client.submit({**defaults, **request})


async def submit_async(request: Mapping[str, Any]) -> AsyncHandle[Any]:
    """Implement `f.asubmit` outside a handler: in the caller's transaction, through its pipeline, or directly."""
    client, defaults = find_client()
    runner = client._runner
    request = {**defaults, **request}
    if (framework := _choose_transactions(request)) is not None:
        # `locate` returns the relay and the calling thread's transaction. `call_async` therefore runs it, and the write
        # of the row, in the thread that has this coroutine's transaction.
        handle = await framework.call_async(lambda: TransactionalHandle.submit(*framework.locate(), request, framework))
        return AsyncTransactionalHandle(handle)
    if (pipeline := find_pipeline(is_async=True)) is None:
        return ThreadedHandle(await _submit_in_thread(client, request))
    # A pipelined submission waits only if the pipeline is full. Without this pause, a loop of submissions could
    # therefore keep all other asyncio tasks from running.
    await asyncio.sleep(0)

    async def run_in_thread(operation: Operation) -> None:
        await call_in_thread(runner, lambda: runner.run(operation))

    # The core belongs to a blocking client, so the pipeline must use it through the runner. It passes operations, which
    # may wait, to `run_in_thread`, and functions that never wait to `runner.call`.
    pending = await pipeline.submit_async(runner.core, run_in_thread, runner.call, request)
    return ThreadedHandle(Handle._for_pipeline(runner, pending))


async def _submit_in_thread(client: Client, request: Mapping[str, Any]) -> Handle[Any]:
    """Submit a task from a thread, which stops retrying if the calling asyncio task is cancelled."""
    runner = client._runner
    if runner.is_simulated:  # A simulated submission waits only in virtual time, so it needs no thread.
        return client._submit([request])[0]

    def send(run: Run) -> Handle[Any]:
        with runner.core.prepare([request]) as prepared:
            # `run` is like `runner.run`, but stops the operation if the caller is cancelled. For a single task,
            # `is_atomic` selects the path on which it can share a request with concurrent calls.
            ids = run(lambda core: core.submit(prepared, is_atomic=True))
        return cast("Handle[Any]", Handle._for_batch(runner, ids, prepared)[0])

    return await call_cancellably(runner, send)


def find(handler: Any, keys: FindOptions) -> Handle[Any]:
    """Implement `f.find`."""
    client, defaults = find_blocking_client()
    keys.setdefault("namespace", namespace_of(defaults))
    return _add_transactions(client.find(handler, **keys))


async def find_async(converter: Converter, keys: FindOptions) -> AsyncHandle[Any]:
    """Implement `f.afind`: return a handle of the task of `f` that has the given idempotency key or unique key."""
    client, defaults = find_client()
    keys.setdefault("namespace", namespace_of(defaults))
    address = build_address(converter.name, **keys)
    await flush_pipeline_async()  # The task may still be waiting in the caller's pipeline.
    # The default client is a blocking one, so the lookup runs in a thread.
    found = await call_cancellably(client._runner, lambda run: run(lambda core: core.find(address, converter.name)))
    # If a framework such as Django makes submissions transactional, `_add_transactions` makes the signals that are sent
    # through this handle commit with the caller's database transaction too.
    return to_async(_add_transactions(Handle._for_address(client._runner, found, converter)))


def _add_transactions(found: Handle[T]) -> Handle[T]:
    """Make the signals of a handle from `find` transactional, if those of other handles are."""
    framework = find_implicit_transactions()
    return found if framework is None else TransactionalHandle.from_found(found, framework)


def open_handle(client: Client, task: str, converter: Converter) -> Handle[Any]:
    """Return the handle of `f.handle`, which checks that the task belongs to `f`.

    The handle is transactional if its signals must join the caller's transaction, or if `task` is the ID of a
    transactional submission, which may not have reached the cluster yet.
    """
    framework = find_implicit_transactions()
    if framework is None and not is_submission_id(task):
        return CheckedHandle(client._runner, task, "", converter)  # The task's idempotency key is unknown.
    return TransactionalHandle(client._runner, task, converter, framework)


def to_async(handle: Handle[T]) -> AsyncHandle[T]:
    return AsyncTransactionalHandle(handle) if isinstance(handle, TransactionalHandle) else ThreadedHandle(handle)
