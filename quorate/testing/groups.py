"""Task groups in a simulated cluster. Requests pass the same validation as `POST /v1/groups`."""

import itertools
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Unpack

import msgspec

from quorate.api import groups as groups_api
from quorate.api.groups import GroupInfo, GroupMemberInfo, GroupRequest
from quorate.client.protocol.groups import (
    GroupOptions,
    TaskObject,
    TaskTemplate,
    build_group_request,
    build_template,
    encode_members,
)
from quorate.client.protocol.tasks import encode_tasks
from quorate.consensus.peer import Peer
from quorate.netsim.world.world import World
from quorate.node.admission import groups
from quorate.node.admission.decode import decode
from quorate.node.admission.errors import ProblemError, invalid_field
from quorate.node.http.resources.group_info import render_group, render_member
from quorate.node.http.serialization import encode
from quorate.scheduling.model.task import TaskId
from quorate.testing.client import FixtureClient, Reply, as_error, run_inline, submission_context
from quorate.testing.handle import DEFAULT_TIMEOUT_S

MAX_MEMBERS = 10_000
SETTLED_PHASES = frozenset({"ended", "parked"})
_read_member = msgspec.json.Decoder(GroupMemberInfo).decode


class SimulatedGroupHandle:
    """A reference to a group in a simulated cluster.

    Attributes:
        id: Group ID.
    """

    __slots__ = ("_groups", "id")

    def __init__(self, groups: "SimulatedGroups", group: TaskId) -> None:
        self.id = group
        self._groups = groups

    def info(self) -> GroupInfo:
        """Return the group's details, without advancing time."""
        return self._groups.get(self.id)

    def members(self) -> list[GroupMemberInfo]:
        """Return the group's tasks in submission order, including compensations, without advancing time."""
        return self._groups.members(self.id)

    def wait(self, timeout: float = DEFAULT_TIMEOUT_S) -> GroupInfo:
        """Advance time until the group ends, or until it is stuck and needs manual intervention.

        Args:
            timeout: Virtual seconds to wait.

        Returns:
            The group's details.

        Raises:
            TimeoutError: The group is still running.
        """
        return self._groups.wait(self.id, timeout)

    def __repr__(self) -> str:
        return f"<handle of group {self.id}>"


class SimulatedGroups:
    """The simulated counterpart of `client.groups`, available as `cluster.groups`."""

    def __init__(
        self, world: World, client: FixtureClient, advance: Callable[[Callable[[], bool], float], bool]
    ) -> None:
        self._world = world
        self._client = client
        self._advance = advance
        self._keys = itertools.count(1)

    def sequential(self, steps: Iterable[TaskObject], **options: Unpack[GroupOptions]) -> SimulatedGroupHandle:
        """Submit tasks that run one after another.

        Args:
            steps: Task requests. An argument of `{"$result": "previous"}` receives the previous step's result.
            **options: See `GroupOptions`.

        Returns:
            A handle for the group.
        """
        return self.submit(build_group_request("sequential", {"steps": encode_members(steps)}, options))

    def parallel(self, tasks: Iterable[TaskObject], **options: Unpack[GroupOptions]) -> SimulatedGroupHandle:
        """Submit tasks that run concurrently, subject to their `after` dependencies.

        Args:
            tasks: Task requests, such as `charge.request("o-1", 999)`.
            **options: See `GroupOptions`.

        Returns:
            A handle for the group.
        """
        return self.submit(build_group_request("parallel", {"tasks": encode_members(tasks)}, options))

    def saga(self, steps: Iterable[TaskObject], **options: Unpack[GroupOptions]) -> SimulatedGroupHandle:
        """Submit steps that run in order, and that are compensated in reverse order if one fails.

        Args:
            steps: Steps built with `quorate.step`.
            **options: See `GroupOptions`.

        Returns:
            A handle for the group.
        """
        return self.submit(build_group_request("saga", {"steps": encode_members(steps)}, options))

    def pipelined(
        self, items: Iterable[Any], stages: Sequence[TaskTemplate], *, buffer: int = 10, **options: Unpack[GroupOptions]
    ) -> SimulatedGroupHandle:
        """Submit a pipeline that passes each item through a series of stages.

        Args:
            items: Input values.
            stages: Handlers. The first receives an item, and each later one receives the previous stage's result.
            buffer: Number of items that may wait between two stages.
            **options: See `GroupOptions`.

        Returns:
            A handle for the group.
        """
        fields = {"items": list(items), "stages": [build_template(stage) for stage in stages], "buffer": buffer}
        return self.submit(build_group_request("pipelined", fields, options))

    def worker_pool(
        self, worker: TaskTemplate, items: Iterable[Any], *, workers: int = 1, **options: Unpack[GroupOptions]
    ) -> SimulatedGroupHandle:
        """Submit long-running workers that consume a shared work queue.

        Args:
            worker: Handler that iterates over `quorate.current().work_items()`.
            items: Initial items of the work queue.
            workers: Number of worker tasks.
            **options: See `GroupOptions`.

        Returns:
            A handle for the group.
        """
        fields = {"worker": build_template(worker), "workers": workers, "items": list(items)}
        return self.submit(build_group_request("worker_pool", fields, options))

    def submit(self, group: TaskObject) -> SimulatedGroupHandle:
        """Submit a prepared group request.

        Args:
            group: A request body for `POST /v1/groups`.

        Returns:
            A handle for the group.
        """
        self._advance(lambda: True, 0.0)
        keyed = group if group.get("key") else {**group, "key": f"auto-group-{next(self._keys)}"}
        try:
            request = decode(next(iter(encode_tasks([keyed]))), GroupRequest)
            if request.config is not None:
                raise invalid_field("config", "a simulated cluster does not support task configs; omit this field")
            found = groups.plan_group(request)
            tasks = run_inline(groups.expand_tasks(request, found))
            samples = list(groups.sample_tasks(found, tasks))
            self._client.check_handlers([task for _, task in samples], [f"{where}." for where, _ in samples])
        except ProblemError as problem:
            raise as_error(problem) from None
        key = groups.build_key(request, request.key or "")

        def start(peer: Peer, deadline: float, reply: Reply) -> None:
            context, peers = submission_context(peer), sorted(peer.machine.sessions)
            submission = run_inline(groups.build_group(request, found, tasks, key, context, peers, peer.new_id, None))
            peer.intake.groups.submit(submission.group, submission.tasks, submission.items, deadline, reply)

        return SimulatedGroupHandle(self, TaskId(self._client.send(start, None)[0]))

    def get(self, group: str) -> GroupInfo:
        """Read a group, without advancing time.

        Args:
            group: Group ID.

        Returns:
            The group's details.

        Raises:
            NotFoundError: The group does not exist.
        """
        machine = self._client.latest_state()
        return groups_api.GET.decode(encode(render_group(self._client.group(TaskId(group)), machine)))

    def members(self, group: str) -> list[GroupMemberInfo]:
        """List a group's tasks, without advancing time.

        Args:
            group: Group ID.

        Returns:
            The tasks, in submission order.
        """
        machine = self._client.latest_state()
        found = machine.groups.members(TaskId(group), 0, MAX_MEMBERS)
        return [_read_member(encode(render_member(member, machine))) for member in found]

    def wait(self, group: str, timeout: float) -> GroupInfo:
        """Advance time until a group ends, or until it is stuck and needs manual intervention.

        Args:
            group: Group ID.
            timeout: Virtual seconds to wait.

        Returns:
            The group's details.

        Raises:
            TimeoutError: The group is still running.
        """

        def settled() -> bool:
            return any(
                host.peer is not None
                and (known := host.peer.machine.groups.get(TaskId(group))) is not None
                and known.phase in SETTLED_PHASES
                for host in self._world.live()
            )

        if not self._advance(settled, timeout):
            info = self.get(group)
            raise TimeoutError(f"group {group} did not finish within {timeout:g} virtual seconds: it is {info.phase}")
        return self.get(group)
