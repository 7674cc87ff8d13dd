"""What `AsyncClient` has by subject, each in a class of its own.

The client for programs that have an event loop.

Law: the same names as `quorate.Client`; what blocks there is awaited here. A client belongs to one event loop, and to
any number of its tasks.
"""

import asyncio
from collections.abc import AsyncIterator, Coroutine, Iterable, Mapping, Sequence
from datetime import datetime
from types import TracebackType
from typing import Any, ParamSpec, Self, TypeVar, Unpack, overload

from quorate.client.aio_handle import AsyncHandle, as_completed, gather, make_batch_handles
from quorate.client.coordination.aio_clients import AsyncCoordinating
from quorate.client.core import CONNECT_TIMEOUT_S, TIMEOUT_S, ClientCore
from quorate.client.protocol import completion_token
from quorate.client.protocol.filters import Consistency, StreamFilters, TaskFilters, build_query
from quorate.client.protocol.responses import Event, TaskInfo
from quorate.client.protocol.settings import resolve_settings
from quorate.client.protocol.tasks import RequestFactory, TaskOptions, TypedHandler, build_task_request
from quorate.client.resources.breakers import BreakerInfo, breakers, reset_breaker
from quorate.client.resources.bulk import AsyncBulk
from quorate.client.resources.cluster import AsyncOperations
from quorate.client.resources.configs import AsyncConfigs
from quorate.client.resources.groups import AsyncGroups
from quorate.client.resources.kv import AsyncKeyValues, CheckpointInfo, checkpoints, restore
from quorate.client.resources.members import MemberChange, MemberRole, remove_member, set_member
from quorate.client.resources.namespaces import AsyncNamespaces, PauseInfo, PauseKind, pause, pauses, resume
from quorate.client.resources.outbox import AsyncOutboxEntries
from quorate.client.resources.reconciliation import AsyncReconciliations
from quorate.client.resources.rollouts import AsyncRollouts
from quorate.client.resources.schedules import AsyncSchedules


class AsyncSections:
    _core: ClientCore

    @property
    def operations(self) -> AsyncOperations:
        """Who leads, and what peers take on: `await client.operations.transfer_leadership("b")`."""
        return AsyncOperations(self._core.transport)

    @property
    def configs(self) -> AsyncConfigs:
        """Named configurations: `await client.configs.put("nightly", max_parallel=4, retries=3)`."""
        return AsyncConfigs(self._core.transport)

    @property
    def rollouts(self) -> AsyncRollouts:
        """Canaries: `await client.rollouts.start("orders.charge", "2", percent=5)`."""
        return AsyncRollouts(self._core.transport)

    @property
    def kv(self) -> AsyncKeyValues:
        """Kept values: `await client.values.put("rate", 5)`, `(await client.values.get("rate")).value`."""
        return AsyncKeyValues(self._core.transport)

    @property
    def outbox(self) -> AsyncOutboxEntries:
        """Work that the peer beside you takes in while it reaches no majority: `await client.outbox.put(task)`."""
        return AsyncOutboxEntries(self._core.transport)

    @property
    def reconciliations(self) -> AsyncReconciliations:
        """What peers that had been cut off have brought back: `await client.reconciliations.list()`."""
        return AsyncReconciliations(self._core.transport)


P = ParamSpec("P")
R = TypeVar("R")
T = TypeVar("T")

__all__ = ["AsyncClient", "AsyncHandle", "AsyncSubmitter", "as_completed", "gather"]


class AsyncSubmitter:
    """Ways to submit, under the same options."""

    def __init__(self, client: "AsyncClient", options: TaskOptions) -> None:
        self._client = client
        self._options = options

    @overload
    async def submit(
        self, handler: TypedHandler[P, Coroutine[Any, Any, R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> AsyncHandle[R]: ...
    @overload
    async def submit(self, handler: TypedHandler[P, R], /, *args: P.args, **kwargs: P.kwargs) -> AsyncHandle[R]: ...
    @overload
    async def submit(self, handler: RequestFactory[P], /, *args: P.args, **kwargs: P.kwargs) -> AsyncHandle[Any]: ...
    @overload
    async def submit(self, handler: str, /, *args: Any, **kwargs: Any) -> AsyncHandle[Any]: ...
    async def submit(self, handler: Any, /, *args: Any, **kwargs: Any) -> AsyncHandle[Any]:
        """A task for a handler, by name or by the function under `@quorate.task`; a majority has it on disk then.

        Raises Refused (with the field), NoQuorum, CannotConnect, or Unknown; TypeError if the arguments do not fit.
        """
        return await self._client.submit_task(build_task_request(handler, args, kwargs, self._options))

    @overload
    async def run(
        self, handler: TypedHandler[P, Coroutine[Any, Any, R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> R: ...
    @overload
    async def run(self, handler: TypedHandler[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R: ...
    @overload
    async def run(self, handler: RequestFactory[P], /, *args: P.args, **kwargs: P.kwargs) -> Any: ...
    @overload
    async def run(self, handler: str, /, *args: Any, **kwargs: Any) -> Any: ...
    async def run(self, handler: Any, /, *args: Any, **kwargs: Any) -> Any:
        """Submit and wait for the result, in one request where it comes soon.

        Raises as `submit`, and TaskFailed, TaskCancelled.
        """
        return await self._client.run_task(build_task_request(handler, args, kwargs, self._options))

    @overload
    def map(self, handler: TypedHandler[[T], Coroutine[Any, Any, R]], items: Iterable[T], /) -> AsyncIterator[R]: ...
    @overload
    def map(self, handler: TypedHandler[[T], R], items: Iterable[T], /) -> AsyncIterator[R]: ...
    @overload
    def map(self, handler: RequestFactory[[T]], items: Iterable[T], /) -> AsyncIterator[Any]: ...
    @overload
    def map(self, handler: str, items: Iterable[Any], /) -> AsyncIterator[Any]: ...
    async def map(self, handler: Any, items: Iterable[Any], /) -> AsyncIterator[Any]:
        """One task per item, each with the item as its one argument; the results in the order of the items.

        All are submitted by the first step, in batches of which each task stands for itself. Raises as `submit`; and
        TaskFailed or TaskCancelled where the result of such a task would come.
        """
        handles = await self._client.submit_stream(
            build_task_request(handler, (item,), {}, self._options) for item in items
        )
        for handle in handles:
            yield await handle.result()


class AsyncClient(AsyncSubmitter, AsyncCoordinating, AsyncSections):
    """endpoints: `host:port` or URLs, the first is asked first (else QUORATE_ENDPOINTS, else the example's). Who names
    more than one stays with the cluster when its machines are replaced; who names one means that peer alone.

    token, ca, cert, key: who asks, and PEM files (else QUORATE_TOKEN, QUORATE_CA, QUORATE_CERT, QUORATE_KEY). timeout:
    seconds for each call, over all peers it is tried on. connect_timeout: the same once all were
    tried and none was reached. Raises ValueError.
    """

    def __init__(
        self,
        endpoints: str | Sequence[str] | None = None,
        *,
        token: str | None = None,
        ca: str | None = None,
        cert: str | None = None,
        key: str | None = None,
        timeout: float = TIMEOUT_S,
        connect_timeout: float = CONNECT_TIMEOUT_S,
    ) -> None:
        super().__init__(self, {})
        self._settings = resolve_settings(endpoints, token=token, ca=ca, cert=cert, key=key)
        self._core = ClientCore(self._settings, timeout, connect_timeout)

    @property
    def endpoints(self) -> tuple[str, ...]:
        """As `Client.endpoints`."""
        return self._core.transport.endpoints

    @property
    def island(self) -> tuple[str, ...]:
        """As `Client.island`."""
        return self._core.transport.island

    # --- submitting ---------------------------------------------------------------------------------------------------

    def options(self, **options: Unpack[TaskOptions]) -> AsyncSubmitter:
        """`await client.options(priority=5, after=[first]).submit(...)`: how tasks submitted through it are run."""
        return AsyncSubmitter(self, options)

    async def submit_task(self, task: Mapping[str, Any]) -> AsyncHandle[Any]:
        """One task object, as `POST /v1/tasks` takes it. Raises as `submit`."""
        return (await self.submit_many([task]))[0]

    async def submit_many(self, tasks: Iterable[Mapping[str, Any]]) -> list[AsyncHandle[Any]]:
        """Up to 10,000 task objects (`charge.request("o-1", 999)` makes one), all or none. Raises as `submit`."""
        prepared = self._core.prepare(tasks)
        return make_batch_handles(self, await self._core.submit(prepared), prepared.keys)

    async def submit_stream(self, tasks: Iterable[Mapping[str, Any]]) -> list[AsyncHandle[Any]]:
        """Any number of task objects, each for itself. The first refusal is raised; those before it are accepted."""
        prepared = self._core.prepare(tasks)
        return make_batch_handles(self, await self._core.submit_stream(prepared), prepared.keys)

    async def run_task(self, task: Mapping[str, Any]) -> Any:
        """Submit one task object and wait for its result. Raises as `run`."""
        ended = await self._core.run(self._core.prepare([task]))
        if failure := ended.failure():
            raise failure
        return ended.result

    # --- tasks --------------------------------------------------------------------------------------------------------

    def handle(self, token: str) -> AsyncHandle[Any]:
        """The handle whose `token` this is, made by whichever process. Raises ValueError if it is none."""
        return AsyncHandle(self, *completion_token.decode(token))

    async def task(self, task: str, consistency: Consistency = "linearizable") -> TaskInfo:
        """Raises NotFound for an id that never was, or that history no longer keeps."""
        return await self._core.transport.task(task, query={"consistency": consistency})

    async def tasks(self, **filters: Unpack[TaskFilters]) -> AsyncIterator[TaskInfo]:
        """Live ones and history, newest first, fetched page by page."""
        query = build_query(filters)
        while True:
            page = await self._core.transport.page(query)
            for task in page.tasks:
                yield task
            if not page.cursor:
                return
            query = {**query, "cursor": page.cursor}

    async def timeline(self, task: str) -> list[dict[str, Any]]:
        """What happened to it, oldest first: `kind`, `at`, `attempt`, `peer`, `detail`."""
        return await self._core.transport.timeline(task)

    async def why(self, task: str) -> dict[str, Any]:
        """Why it is where it is: `why` in words, and the same as fields (`docs/guide/why.md`)."""
        return await self._core.transport.why(task)

    async def placement(self, task: str) -> dict[str, Any]:
        """Which peers should run it: `recommended` with scores, `unsuitable` with what each lacks, `expected_start`."""
        return await self._core.transport.placement(task)

    async def ready(self, task: str, not_before: datetime | str | None = None) -> TaskInfo:
        """Let a held task go, perhaps with another earliest time (with a zone). Raises Conflict if it is not held."""
        return await self._core.transport.ready(task, not_before)

    async def cancel(self, task: str, reason: str = "") -> TaskInfo:
        """Raises Conflict if it has ended otherwise; cancelled again it is as before."""
        return await self._core.transport.cancel(task, reason)

    async def retry(self, task: str) -> TaskInfo:
        """A fresh round of attempts for a failed task. Raises Conflict if it has not failed."""
        return await self._core.transport.retry(task)

    @property
    def bulk(self) -> AsyncBulk:
        """`await client.bulk.cancel(queue="slow")`: one action on everything that a filter matches."""
        return AsyncBulk(self._core.transport)

    @property
    def groups(self) -> AsyncGroups:
        """Tasks that belong together: `await client.groups.map_reduce(days, map=sales, reduce=total)`."""
        return AsyncGroups(self._core.transport)

    @property
    def namespaces(self) -> AsyncNamespaces:
        """Tenants: `await client.namespaces.set("shop", weight=3, running=100)`."""
        return AsyncNamespaces(self._core.transport)

    async def pauses(self) -> list[PauseInfo]:
        """What is paused, by kind and name."""
        return await pauses(self._core.transport)

    async def pause(self, kind: PauseKind, name: str = "", *, reason: str = "") -> PauseInfo:
        """Start nothing more of it; what runs goes on. A queue is named `namespace/queue`, the cluster not at all."""
        return await pause(self._core.transport, kind, name, reason)

    async def resume(self, kind: PauseKind, name: str = "") -> None:
        """End a pause, whether or not it is there."""
        await resume(self._core.transport, kind, name)

    @property
    def schedules(self) -> AsyncSchedules:
        """Recurring tasks: `await client.schedules.set("nightly", "30 2 * * *", report, zone="Europe/Berlin")`."""
        return AsyncSchedules(self._core.transport, lambda task, key: AsyncHandle(self, task, key))

    async def checkpoints(self, task: str) -> list[CheckpointInfo]:
        """What a task has saved of its progress, newest first."""
        return await checkpoints(self._core.transport, task)

    async def restore(self, task: str, checkpoint: int) -> list[CheckpointInfo]:
        """The next attempt begins from that checkpoint. Raises NotFound naming those there are."""
        return await restore(self._core.transport, task, checkpoint)

    # --- the cluster --------------------------------------------------------------------------------------------------

    async def cluster(self) -> dict[str, Any]:
        """Peers, leader, term, commit index, as one peer sees them."""
        return await self._core.transport.cluster()

    async def add_member(self, peer: str, role: MemberRole = "voter", raft: str = "") -> MemberChange:
        """Make a peer a member, or change its role or address. raft: `host:port` for other peers."""
        return await set_member(self._core.transport, peer, role, raft)

    async def remove_member(self, peer: str) -> MemberChange:
        """Raises NotFound if it is none."""
        return await remove_member(self._core.transport, peer)

    async def breakers(self) -> list[BreakerInfo]:
        """Circuit breakers that are not at rest."""
        return await breakers(self._core.transport)

    async def reset_breaker(self, kind: str, name: str) -> None:
        """Close the breaker of a `handler` or a `peer` now. Raises NotFound if it has none."""
        await reset_breaker(self._core.transport, kind, name)

    async def openapi(self) -> dict[str, Any]:
        """What the peers accept and answer (OpenAPI)."""
        return await self._core.transport.openapi()

    async def events(self, after: str = "", **filters: Unpack[StreamFilters]) -> AsyncIterator[Event]:
        """What happens from now on, or from behind the event with the id `after`; endless, across peers that fail.

        Raises CannotConnect or NoQuorum when for `timeout` seconds no peer would send any.
        """
        stream = self._core.transport.events(after, build_query(filters))
        try:
            async for events in stream:
                for event in events:
                    yield event
        finally:
            await stream.aclose()

    # --- the connections behind ---------------------------------------------------------------------------------------

    def watch(self, futures: Sequence[tuple[str, "asyncio.Future[TaskInfo]"]]) -> None:
        """For handles: settle each future with the end of its task."""
        self._core.watch(futures)

    async def close(self) -> None:
        """Ends the waits that are under way; the tasks go on."""
        await self._core.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await self.close()

    def __repr__(self) -> str:
        return f"<client of {', '.join(self.endpoints)}>"
