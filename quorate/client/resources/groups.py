"""Submit, await and manage task groups."""

from collections.abc import Iterable, Sequence
from functools import partial
from typing import Any, Unpack

from quorate.api import groups as groups_api
from quorate.api import tasks as tasks_api
from quorate.api.groups import AddItemsRequest, AddTasksRequest, GroupInfo, GroupMemberInfo
from quorate.api.tasks import CancelRequest
from quorate.api.types import MAX_PAGE_SIZE
from quorate.client.core import AsyncResource, ClientCore
from quorate.client.protocol.groups import (
    GroupOptions,
    TaskObject,
    TaskTemplate,
    build_group_request,
    build_template,
    encode_group,
    encode_items,
    encode_members,
    find_converters,
    group_error,
    group_tasks,
    select_result_members,
)
from quorate.client.protocol.messages import build_request, format_seconds, namespace_of
from quorate.client.protocol.responses import task_result
from quorate.client.protocol.tasks import ensure_key
from quorate.client.transport.deadlocks import WaitInHandlerError
from quorate.client.transport.http import LONG_POLL_S
from quorate.client.transport.streams import AsyncStream, collect
from quorate.conversion.converter import Converter
from quorate.conversion.durations import Duration, to_seconds


class AsyncGroupHandle(AsyncResource):
    """A reference to a task group. It holds no connection and works through any peer.

    Attributes:
        id: Group ID.
    """

    def __init__(self, core: ClientCore, group: str, converters: dict[str, Converter] | None = None) -> None:
        super().__init__(core)
        self.id = group
        self._converters = {} if converters is None else converters

    def __repr__(self) -> str:
        return f"<handle of group {self.id}>"

    async def info(self) -> GroupInfo:
        """Return the group's current details."""
        return await self._transport.call(groups_api.GET, self.id)

    async def progress(self) -> float:
        """Return the percentage of the group's work that has finished."""
        return (await self.info()).progress

    async def wait(self, timeout: Duration | None = None) -> GroupInfo:  # noqa: ASYNC109
        """Wait until the group ends, or until it is stuck and needs manual intervention.

        Args:
            timeout: Seconds to wait, or None to wait indefinitely.

        Returns:
            The group's details.

        Raises:
            TimeoutError: The group is still running.
        """
        timeout = to_seconds(timeout)
        deadline = self._backend.deadline_after(timeout)
        guard = self._core.deadlock_guard
        may_wait = not (guard.detect_handler() and await guard.is_own_cluster())
        while True:
            wait_s = max(0.0, min(LONG_POLL_S if may_wait else 0.0, deadline - self._backend.now()))
            info = await AsyncGroups(self._core).get(self.id, wait_s)
            if info.has_ended or info.phase == "parked":
                return info
            if not may_wait:
                raise WaitInHandlerError
            if self._backend.now() >= deadline:
                raise TimeoutError(f"group {self.id} did not finish within {timeout} s; it is {info.phase}")

    async def result(self, timeout: Duration | None = None) -> Any:  # noqa: ASYNC109
        """Wait for the group to finish and return its result.

        Args:
            timeout: Seconds to wait, or None to wait indefinitely.

        Returns:
            The result of the last step of a sequence or saga, or of the reduce task. For the other modes, a list of the
            successful results. A result has its annotated type if a decorated function built the task and this is the
            handle that submitted it.

        Raises:
            GroupFailedError: The group failed, was cancelled or compensated, or needs intervention.
            TimeoutError: The group is still running.
        """
        info = await self.wait(to_seconds(timeout))
        if error := group_error(info):
            raise error
        members = select_result_members(info.mode, await self.members())
        succeeded = [member.id for member in members if member.state == "succeeded"]
        tasks = await self._backend.gather([partial(self._transport.call, tasks_api.GET, task) for task in succeeded])
        results = [task_result(task, self._converters.get(task.handler)) for task in tasks]
        return results[-1] if info.mode in ("sequential", "saga", "map_reduce") and results else results

    async def members(self) -> Sequence[GroupMemberInfo]:
        """Return the group's tasks in submission order, including compensations."""
        query = {"limit": MAX_PAGE_SIZE}
        return await collect(self._transport.paginate(groups_api.MEMBERS, lambda page: page.tasks, query, self.id))

    async def graph(self) -> str:
        """Return the dependency graph as a Mermaid diagram."""
        response = await self._transport.send(build_request(groups_api.GRAPH, self.id, query={"format": "mermaid"}))
        return response.body.decode(errors="replace")

    async def cancel(self, reason: str = "") -> GroupInfo:
        """Cancel the group's unfinished tasks. A saga also compensates its completed steps.

        Args:
            reason: Explanation to record with the group.

        Returns:
            The updated group.
        """
        return await self._transport.call(
            groups_api.CANCEL, self.id, body=CancelRequest(reason), key=self._backend.new_key()
        )

    async def add(self, tasks: Iterable[TaskObject]) -> GroupInfo:
        """Add tasks atomically to a group that was created with `open=True` and has not been closed.

        Args:
            tasks: Task requests, such as `charge.request("o-1", 999)`.

        Returns:
            The updated group.

        Raises:
            ConflictError: The group is not open.
        """
        async with self._core.intercept(tasks) as requests:
            body = AddTasksRequest(encode_members(requests))
            self._converters.update(find_converters(requests))
            return await self._transport.call(groups_api.ADD_TASKS, self.id, body=body, key=self._backend.new_key())

    async def add_items(self, items: Iterable[Any]) -> GroupInfo:
        """Add work items atomically to a worker-pool group that was created with `open=True` and is not yet closed.

        Args:
            items: Plain JSON values for the workers.

        Returns:
            The updated group.

        Raises:
            ConflictError: The group is not open.
            OutcomeUnknownError: The items may have been added. Calling this method again may add them twice.
        """
        return await self._transport.call(
            groups_api.ADD_ITEMS, self.id, body=AddItemsRequest(encode_items(items)), key=self._backend.new_key()
        )

    async def close(self) -> GroupInfo:
        """Close the group to new tasks and work items, so that it ends once its remaining tasks have finished.

        Returns:
            The updated group.
        """
        return await self._transport.call(groups_api.CLOSE, self.id, key=self._backend.new_key())

    async def retry(self) -> GroupInfo:
        """Retry the group's failed and cancelled tasks. If a saga is stuck at a failed compensation, retry that.

        Returns:
            The updated group.
        """
        return await self._transport.call(groups_api.RETRY, self.id, key=self._backend.new_key())

    async def resolve(self) -> GroupInfo:
        """Report that an operator has manually undone the saga step whose compensation failed.

        The saga then continues to undo its remaining steps.

        Returns:
            The updated group.
        """
        return await self._transport.call(groups_api.RESOLVE, self.id, key=self._backend.new_key())


class AsyncGroups(AsyncResource):
    """Task groups, available as `client.groups`. Each group is submitted atomically."""

    async def sequential(self, steps: Iterable[TaskObject], **options: Unpack[GroupOptions]) -> AsyncGroupHandle:
        """Submit tasks that run one after another.

        Args:
            steps: Task requests. An argument of `{"$result": "previous"}` receives the previous step's result.
            **options: See `GroupOptions`.

        Returns:
            A handle for the group.
        """
        return await self.submit(build_group_request("sequential", {"steps": list(steps)}, options))

    async def parallel(self, tasks: Iterable[TaskObject], **options: Unpack[GroupOptions]) -> AsyncGroupHandle:
        """Submit tasks that run concurrently, subject to their `after` dependencies.

        Args:
            tasks: Task requests, such as `charge.request("o-1", 999)`.
            **options: See `GroupOptions`.

        Returns:
            A handle for the group.
        """
        return await self.submit(build_group_request("parallel", {"tasks": list(tasks)}, options))

    async def saga(self, steps: Iterable[TaskObject], **options: Unpack[GroupOptions]) -> AsyncGroupHandle:
        """Submit steps that run in order, and that are compensated in reverse order if one fails.

        Args:
            steps: Steps built with `quorate.step`.
            **options: See `GroupOptions`.

        Returns:
            A handle for the group.
        """
        return await self.submit(build_group_request("saga", {"steps": list(steps)}, options))

    async def pipelined(
        self, items: Iterable[Any], stages: Sequence[TaskTemplate], *, buffer: int = 10, **options: Unpack[GroupOptions]
    ) -> AsyncGroupHandle:
        """Submit a pipeline that passes each item through a series of stages.

        Args:
            items: Input values.
            stages: Handlers. The first receives an item, and each later one receives the previous stage's result.
            buffer: Number of items that may wait between two stages.
            **options: See `GroupOptions`.

        Returns:
            A handle for the group.
        """
        templates = [build_template(stage) for stage in stages]
        fields = {"items": encode_items(items, next(iter(templates), None)), "stages": templates, "buffer": buffer}
        return await self.submit(build_group_request("pipelined", fields, options))

    async def map_reduce(
        self,
        items: Iterable[Any],
        *,
        map: TaskTemplate,  # noqa: A002
        reduce: TaskTemplate,
        combine: TaskTemplate | None = None,
        chunk: int = 100,
        **options: Unpack[GroupOptions],
    ) -> AsyncGroupHandle:
        """Submit a map-reduce job.

        Args:
            items: Input values.
            map: Handler to run for each item.
            reduce: Handler that receives the list of intermediate results and computes the final one.
            combine: Optional handler that aggregates each chunk of map results before `reduce`.
            chunk: Number of results per `combine` task.
            **options: See `GroupOptions`.

        Returns:
            A handle for the group.
        """
        fields: dict[str, Any] = {"map": build_template(map), "reduce": build_template(reduce)}
        fields["items"] = encode_items(items, fields["map"])
        if combine is not None:
            fields |= {"combine": build_template(combine), "chunk": chunk}
        return await self.submit(build_group_request("map_reduce", fields, options))

    async def worker_pool(
        self, worker: TaskTemplate, items: Iterable[Any] = (), *, workers: int = 1, **options: Unpack[GroupOptions]
    ) -> AsyncGroupHandle:
        """Submit long-running workers that consume a shared work queue.

        Args:
            worker: Handler that iterates over `quorate.current().work_items()`.
            items: Initial items of the work queue, as plain JSON values.
            workers: Number of worker tasks.
            **options: See `GroupOptions`.

        Returns:
            A handle for the group.
        """
        fields: dict[str, Any] = {"worker": build_template(worker), "workers": workers}
        if initial := encode_items(items):
            fields["items"] = initial
        return await self.submit(build_group_request("worker_pool", fields, options))

    async def submit(self, group: TaskObject) -> AsyncGroupHandle:
        """Submit a prepared group request.

        Args:
            group: A request body for `POST /v1/groups`.

        Returns:
            A handle for the group.
        """
        async with self._core.intercept(group_tasks(group)) as requests:
            body = ensure_key(encode_group(group, requests), self._backend.new_key)
            info = await self._transport.call(groups_api.SUBMIT, body=body, namespace=namespace_of(body))
        return AsyncGroupHandle(self._core, info.id, find_converters(requests))

    def handle(self, group: str) -> AsyncGroupHandle:
        """Create a handle for an existing group, without contacting the cluster.

        Args:
            group: Group ID.

        Returns:
            A handle for the group.
        """
        return AsyncGroupHandle(self._core, group)

    async def get(self, group: str, wait: Duration = 0.0) -> GroupInfo:
        """Get a group.

        Args:
            group: Group ID.
            wait: Seconds to wait for the group to end before returning its current state.

        Returns:
            The group's details.

        Raises:
            NotFoundError: The group does not exist.
        """
        wait = to_seconds(wait)
        return await self._transport.call(groups_api.GET, group, query={"wait": format_seconds(wait)}, wait_s=wait)

    def list(self, namespace: str = "") -> AsyncStream[GroupInfo]:
        """List groups, fetching pages as needed.

        Args:
            namespace: Namespace to list. Defaults to all namespaces.

        Returns:
            An iterator over the groups, newest first.
        """
        return self._transport.paginate(groups_api.LIST, lambda page: page.groups, {"namespace": namespace or None})
