"""`client.groups`: tasks that belong together, submitted, awaited and steered as one.

Law: whatever is submitted carries a key, so that repeating it is safe; a handle holds an id and no connection. What
blocks in `Groups` is awaited in `AsyncGroups`.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Iterator, Sequence
from typing import Any, Protocol, TypeVar, Unpack
from urllib.parse import quote

import msgspec

from quorate.client.core import ClientCore
from quorate.client.protocol.groups import (
    GroupInfo,
    GroupOptions,
    MemberInfo,
    TaskObject,
    TaskTemplate,
    build_group_request,
    build_template,
    encode_members,
    read_group,
    read_groups,
    read_members,
    select_result_members,
)
from quorate.client.protocol.messages import ClientRequest, Effect
from quorate.client.protocol.tasks import KeyGenerator
from quorate.client.transport.http import LONG_POLL_S, HttpTransport

T = TypeVar("T")

PAGE = 1_000
_make_key = KeyGenerator()


class _Run(Protocol):
    def __call__(self, call: Callable[[ClientCore], Coroutine[Any, Any, T]]) -> T: ...


class AsyncGroupHandle:
    """A group submitted through an `AsyncClient`."""

    __slots__ = ("_groups", "id")

    def __init__(self, groups: "AsyncGroups", group: str) -> None:
        self._groups = groups
        self.id = group

    async def info(self) -> GroupInfo:
        """Everything the cluster tells of it now."""
        return await self._groups.get(self.id)

    async def progress(self) -> float:
        """In percent."""
        return (await self.info()).progress

    async def wait(self, timeout: float | None = None) -> GroupInfo:  # noqa: ASYNC109  # as in concurrent.futures
        """When it has ended, or needs a person. Raises TimeoutError."""
        return await self._groups.wait(self.id, timeout)

    async def result(self, timeout: float | None = None) -> Any:  # noqa: ASYNC109  # as in concurrent.futures
        """Of the last step, or of the reduce; a list of results in the other modes, without those that failed within
        the tolerance. Raises GroupFailed, TimeoutError.
        """
        return await self._groups.result(self.id, timeout)

    async def members(self) -> Sequence[MemberInfo]:
        """In the order of acceptance, compensations included."""
        return await self._groups.members(self.id)

    async def graph(self) -> str:
        """As a Mermaid diagram."""
        return await self._groups.graph(self.id)

    async def cancel(self, reason: str = "") -> GroupInfo:
        """What lives is cancelled; of a saga, what was done is undone."""
        return await self._groups.cancel(self.id, reason)

    async def add(self, tasks: Iterable[TaskObject]) -> GroupInfo:
        """All or none, as long as it is open."""
        return await self._groups.add(self.id, tasks)

    async def add_items(self, items: Iterable[Any]) -> GroupInfo:
        """Into the bag of an open worker pool. Repeated after `Unknown`, they may be there twice."""
        return await self._groups.add_items(self.id, items)

    async def close(self) -> GroupInfo:
        """Nothing more is added: it ends with its last member."""
        return await self._groups.close(self.id)

    async def retry(self) -> GroupInfo:
        """What failed or was cancelled, again; of a parked saga, the compensation."""
        return await self._groups.retry(self.id)

    async def resolve(self) -> GroupInfo:
        """A person has undone the step that a saga is parked on."""
        return await self._groups.resolve(self.id)

    def __repr__(self) -> str:
        return f"<handle of group {self.id}>"


class AsyncGroups:
    """Raises Refused with the field, NotFound, Conflict, NoQuorum, CannotConnect, Unknown."""

    def __init__(self, calls: HttpTransport) -> None:
        self._calls = calls

    # --- submitting ---------------------------------------------------------------------------------------------------

    async def sequential(self, steps: Iterable[TaskObject], **options: Unpack[GroupOptions]) -> AsyncGroupHandle:
        """One after the other; `{"$result": "previous"}` in the arguments is what the step before returned."""
        return await self.submit(build_group_request("sequential", {"steps": encode_members(steps)}, options))

    async def parallel(self, tasks: Iterable[TaskObject], **options: Unpack[GroupOptions]) -> AsyncGroupHandle:
        """All at once, but for what they say `after`."""
        return await self.submit(build_group_request("parallel", {"tasks": encode_members(tasks)}, options))

    async def saga(self, steps: Iterable[TaskObject], **options: Unpack[GroupOptions]) -> AsyncGroupHandle:
        """Steps in turn (`quorate.step` makes one); if one fails, what was done is undone in reverse order."""
        return await self.submit(build_group_request("saga", {"steps": encode_members(steps)}, options))

    async def pipelined(
        self, items: Iterable[Any], stages: Sequence[TaskTemplate], *, buffer: int = 10, **options: Unpack[GroupOptions]
    ) -> AsyncGroupHandle:
        """Items stream through stages, each handed what the stage before made of the item."""
        described = {"items": list(items), "stages": [build_template(work) for work in stages], "buffer": buffer}
        return await self.submit(build_group_request("pipelined", described, options))

    async def map_reduce(
        self,
        items: Iterable[Any],
        *,
        map: TaskTemplate,  # noqa: A002  # as the field is called everywhere
        reduce: TaskTemplate,
        combine: TaskTemplate | None = None,
        chunk: int = 100,
        **options: Unpack[GroupOptions],
    ) -> AsyncGroupHandle:
        """`map` for each item, `combine` for each chunk of results if named, `reduce` for all that came of it."""
        described: dict[str, Any] = {"items": list(items), "map": build_template(map), "reduce": build_template(reduce)}
        if combine is not None:
            described |= {"combine": build_template(combine), "chunk": chunk}
        return await self.submit(build_group_request("map_reduce", described, options))

    async def worker_pool(
        self, worker: TaskTemplate, items: Iterable[Any] = (), *, workers: int = 1, **options: Unpack[GroupOptions]
    ) -> AsyncGroupHandle:
        """Workers that live as long as there may be items; the handler says `for item in quorate.current().bag():`."""
        described: dict[str, Any] = {"worker": build_template(worker), "workers": workers}
        if bag := list(items):
            described["items"] = bag
        return await self.submit(build_group_request("worker_pool", described, options))

    async def submit(self, group: TaskObject) -> AsyncGroupHandle:
        """A group as `POST /v1/groups` takes it."""
        keyed = group if group.get("key") else {**group, "key": _make_key()}
        call = ClientRequest("POST", "/v1/groups", Effect.SAFE, body=msgspec.json.encode(keyed))
        return AsyncGroupHandle(self, read_group((await self._calls.send(call)).body).id)

    # --- looking ------------------------------------------------------------------------------------------------------

    def handle(self, group: str) -> AsyncGroupHandle:
        """Of a group by its id, whoever submitted it."""
        return AsyncGroupHandle(self, group)

    async def get(self, group: str, wait_s: float = 0.0) -> GroupInfo:
        """wait_s: how long to wait for its end; then the group as it is."""
        query = {"wait": f"{wait_s:g}"} if wait_s else {}
        call = ClientRequest("GET", _path(group), Effect.READ, query=query, wait_s=wait_s)
        return read_group((await self._calls.send(call)).body)

    async def wait(self, group: str, timeout: float | None = None) -> GroupInfo:  # noqa: ASYNC109
        """When it has ended, or needs a person. Raises TimeoutError."""
        until = None if timeout is None else time.monotonic() + timeout
        while True:
            left_s = LONG_POLL_S if until is None else min(LONG_POLL_S, until - time.monotonic())
            info = await self.get(group, max(0.0, left_s))
            if info.has_ended or info.phase == "parked":
                return info
            if until is not None and time.monotonic() >= until:
                raise TimeoutError(f"group {group} has not ended within {timeout} s; it is {info.phase}")

    async def result(self, group: str, timeout: float | None = None) -> Any:  # noqa: ASYNC109
        info = await self.wait(group, timeout)
        if failure := info.failure():
            raise failure
        asked = [
            one.id for one in select_result_members(info.mode, await self.members(group)) if one.state == "succeeded"
        ]
        results = [task.result for task in await asyncio.gather(*map(self._calls.task, asked))]
        return results[-1] if info.mode in ("sequential", "saga", "map_reduce") and results else results

    async def members(self, group: str) -> Sequence[MemberInfo]:
        found: list[MemberInfo] = []
        query = {"limit": str(PAGE)}
        while True:
            call = ClientRequest("GET", _path(group, "tasks"), Effect.READ, query=query)
            page = read_members((await self._calls.send(call)).body)
            found += page.tasks
            if not page.cursor:
                return found
            query = {**query, "cursor": page.cursor}

    async def graph(self, group: str) -> str:
        call = ClientRequest("GET", _path(group, "graph"), Effect.READ, query={"format": "mermaid"})
        return (await self._calls.send(call)).body.decode()

    async def list(self, namespace: str = "") -> AsyncIterator[GroupInfo]:
        """Newest first, fetched page by page."""
        query = {"namespace": namespace} if namespace else {}
        while True:
            page = read_groups(
                (await self._calls.send(ClientRequest("GET", "/v1/groups", Effect.READ, query=query))).body
            )
            for group in page.groups:
                yield group
            if not page.cursor:
                return
            query = {**query, "cursor": page.cursor}

    # --- steering -----------------------------------------------------------------------------------------------------

    async def cancel(self, group: str, reason: str = "") -> GroupInfo:
        return await self._act(group, "cancel", Effect.SAFE, {"reason": reason} if reason else {})

    async def close(self, group: str) -> GroupInfo:
        return await self._act(group, "close", Effect.SAFE, {})

    async def retry(self, group: str) -> GroupInfo:
        return await self._act(group, "retry", Effect.ONCE, {})

    async def resolve(self, group: str) -> GroupInfo:
        return await self._act(group, "resolve", Effect.SAFE, {})

    async def add(self, group: str, tasks: Iterable[TaskObject]) -> GroupInfo:
        headers = {"Idempotency-Key": _make_key()}
        body = msgspec.json.encode({"tasks": encode_members(tasks)})
        call = ClientRequest("POST", _path(group, "tasks"), Effect.SAFE, body=body, headers=headers)
        return read_group((await self._calls.send(call)).body)

    async def add_items(self, group: str, items: Iterable[Any]) -> GroupInfo:
        headers = {"Idempotency-Key": _make_key()}
        body = msgspec.json.encode({"items": list(items)})
        call = ClientRequest("POST", _path(group, "items"), Effect.SAFE, body=body, headers=headers)
        return read_group((await self._calls.send(call)).body)

    async def _act(self, group: str, verb: str, effect: Effect, body: dict[str, str]) -> GroupInfo:
        headers = {"Idempotency-Key": _make_key()}
        call = ClientRequest("POST", _path(group, verb), effect, body=msgspec.json.encode(body), headers=headers)
        return read_group((await self._calls.send(call)).body)


def _path(group: str, *more: str) -> str:
    return "/".join(["/v1/groups", quote(group, safe=""), *more])


class GroupHandle:
    """A group submitted through a `Client`. Safe from any thread."""

    __slots__ = ("_groups", "id")

    def __init__(self, groups: "Groups", group: str) -> None:
        self._groups = groups
        self.id = group

    def info(self) -> GroupInfo:
        """Everything the cluster tells of it now."""
        return self._groups.get(self.id)

    def progress(self) -> float:
        """In percent."""
        return self.info().progress

    def wait(self, timeout: float | None = None) -> GroupInfo:
        """When it has ended, or needs a person. Raises TimeoutError."""
        return self._groups.run(lambda groups: groups.wait(self.id, timeout))

    def result(self, timeout: float | None = None) -> Any:
        """Of the last step, or of the reduce; a list of results in the other modes, without those that failed within
        the tolerance. Raises GroupFailed, TimeoutError.
        """
        return self._groups.run(lambda groups: groups.result(self.id, timeout))

    def members(self) -> Sequence[MemberInfo]:
        """In the order of acceptance, compensations included."""
        return self._groups.run(lambda groups: groups.members(self.id))

    def graph(self) -> str:
        """As a Mermaid diagram."""
        return self._groups.run(lambda groups: groups.graph(self.id))

    def cancel(self, reason: str = "") -> GroupInfo:
        """What lives is cancelled; of a saga, what was done is undone."""
        return self._groups.run(lambda groups: groups.cancel(self.id, reason))

    def add(self, tasks: Iterable[TaskObject]) -> GroupInfo:
        """All or none, as long as it is open."""
        return self._groups.run(lambda groups: groups.add(self.id, tasks))

    def add_items(self, items: Iterable[Any]) -> GroupInfo:
        """Into the bag of an open worker pool. Repeated after `Unknown`, they may be there twice."""
        return self._groups.run(lambda groups: groups.add_items(self.id, items))

    def close(self) -> GroupInfo:
        """Nothing more is added: it ends with its last member."""
        return self._groups.run(lambda groups: groups.close(self.id))

    def retry(self) -> GroupInfo:
        """What failed or was cancelled, again; of a parked saga, the compensation."""
        return self._groups.run(lambda groups: groups.retry(self.id))

    def resolve(self) -> GroupInfo:
        """A person has undone the step that a saga is parked on."""
        return self._groups.run(lambda groups: groups.resolve(self.id))

    def __repr__(self) -> str:
        return f"<handle of group {self.id}>"


class Groups:
    """As `AsyncGroups`, for programs without an event loop."""

    def __init__(self, run: _Run) -> None:
        self._run = run

    def run(self, call: Callable[[AsyncGroups], Coroutine[Any, Any, T]]) -> T:
        return self._run(lambda talk: call(AsyncGroups(talk.transport)))

    def sequential(self, steps: Iterable[TaskObject], **options: Unpack[GroupOptions]) -> GroupHandle:
        """One after the other; `{"$result": "previous"}` in the arguments is what the step before returned."""
        return self._submitted(lambda groups: groups.sequential(steps, **options))

    def parallel(self, tasks: Iterable[TaskObject], **options: Unpack[GroupOptions]) -> GroupHandle:
        """All at once, but for what they say `after`."""
        return self._submitted(lambda groups: groups.parallel(tasks, **options))

    def saga(self, steps: Iterable[TaskObject], **options: Unpack[GroupOptions]) -> GroupHandle:
        """Steps in turn (`quorate.step` makes one); if one fails, what was done is undone in reverse order."""
        return self._submitted(lambda groups: groups.saga(steps, **options))

    def pipelined(
        self, items: Iterable[Any], stages: Sequence[TaskTemplate], *, buffer: int = 10, **options: Unpack[GroupOptions]
    ) -> GroupHandle:
        """Items stream through stages, each handed what the stage before made of the item."""
        return self._submitted(lambda groups: groups.pipelined(items, stages, buffer=buffer, **options))

    def map_reduce(
        self,
        items: Iterable[Any],
        *,
        map: TaskTemplate,  # noqa: A002  # as the field is called everywhere
        reduce: TaskTemplate,
        combine: TaskTemplate | None = None,
        chunk: int = 100,
        **options: Unpack[GroupOptions],
    ) -> GroupHandle:
        """`map` for each item, `combine` for each chunk of results if named, `reduce` for all that came of it."""
        return self._submitted(
            lambda groups: groups.map_reduce(items, map=map, reduce=reduce, combine=combine, chunk=chunk, **options)
        )

    def worker_pool(
        self, worker: TaskTemplate, items: Iterable[Any] = (), *, workers: int = 1, **options: Unpack[GroupOptions]
    ) -> GroupHandle:
        """Workers that live as long as there may be items; the handler says `for item in quorate.current().bag():`."""
        return self._submitted(lambda groups: groups.worker_pool(worker, items, workers=workers, **options))

    def submit(self, group: TaskObject) -> GroupHandle:
        """A group as `POST /v1/groups` takes it."""
        return self._submitted(lambda groups: groups.submit(group))

    def _submitted(self, call: Callable[[AsyncGroups], Coroutine[Any, Any, AsyncGroupHandle]]) -> GroupHandle:
        return GroupHandle(self, self.run(call).id)

    def handle(self, group: str) -> GroupHandle:
        """Of a group by its id, whoever submitted it."""
        return GroupHandle(self, group)

    def get(self, group: str) -> GroupInfo:
        """Everything the cluster tells of it now."""
        return self.run(lambda groups: groups.get(group))

    def list(self, namespace: str = "") -> Iterator[GroupInfo]:
        """Newest first, fetched page by page."""
        found = self._run(lambda talk: _listed(AsyncGroups(talk.transport), namespace))
        return iter(found)


async def _listed(groups: AsyncGroups, namespace: str) -> list[GroupInfo]:
    return [group async for group in groups.list(namespace)]
