"""Groups as they are asked for and told.

Law: as elsewhere in this package: whether a field is acceptable is for the cluster to say; what it tells is read
tolerantly.
"""

from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any, Protocol, TypedDict, runtime_checkable

import msgspec

from quorate.client.protocol.tasks import build_compensation, encode_tasks
from quorate.errors import QuorateError

TaskObject = Mapping[str, Any]
"""As `charge.request("o-1")` makes it, or as the HTTP interface takes it."""


@runtime_checkable
class HasTemplate(Protocol):
    """A function under `@quorate.task`, perhaps with options."""

    def template(self) -> dict[str, Any]: ...


TaskTemplate = str | TaskObject | HasTemplate
"""What is run for each of many items: a handler's name, a function under `@quorate.task`, or a task object."""


class GroupOptions(TypedDict, total=False):
    """How a group is to be run. `failure_tolerance` in percent."""

    name: str
    key: str
    namespace: str
    config: str
    max_parallel: int
    failure_tolerance: int
    open: bool
    labels: Mapping[str, str]


class GroupFailedError(QuorateError):
    """The awaited group did not do what was asked: it failed, was cancelled or undone, or waits for a person."""

    def __init__(self, group: "GroupInfo") -> None:
        self.group = group
        outcome = group.outcome or group.phase
        super().__init__(f"group {group.id} is {outcome}" + (f": {group.cause}" if group.cause else ""))


class GroupInfo(msgspec.Struct, frozen=True):
    """A group as a peer told it. `progress` in percent; `saga`: what is undone, and what it is parked on."""

    id: str
    mode: str
    verdict: str
    phase: str
    name: str = ""
    namespace: str = "default"
    outcome: str | None = None
    cause: str | None = None
    progress: float = 0.0
    members: int = 0
    counts: dict[str, int] = {}
    peers: dict[str, dict[str, int]] = {}
    failovers: int = 0
    mean_run_s: float | None = None
    estimated_end_at: datetime | None = None
    max_parallel: int | None = None
    failure_tolerance: int = 0
    open: bool = False
    config: str | None = None
    labels: dict[str, str] = {}
    key: str | None = None
    principal: str = ""
    submitted_at: datetime | None = None
    ended_at: datetime | None = None
    saga: dict[str, Any] | None = None
    bag: dict[str, int] | None = None
    """Of a worker pool: items so far, and how many are done."""

    @property
    def has_ended(self) -> bool:
        return self.phase == "ended"

    def failure(self) -> GroupFailedError | None:
        """None as long as it may still be done, and when it is."""
        return GroupFailedError(self) if self.verdict in ("failed", "needs_intervention") else None


class MemberInfo(msgspec.Struct, frozen=True):
    id: str
    number: int
    ref: str
    stage: str
    handler: str
    state: str
    attempt: int = 0
    peer: str | None = None
    error: str | None = None
    undo: str | None = None
    undoes: str | None = None


class Members(msgspec.Struct, frozen=True):
    tasks: list[MemberInfo]
    cursor: str | None = None


class GroupPage(msgspec.Struct, frozen=True):
    groups: list[GroupInfo]
    cursor: str | None = None


read_group = msgspec.json.Decoder(GroupInfo).decode
read_members = msgspec.json.Decoder(Members).decode
read_groups = msgspec.json.Decoder(GroupPage).decode


def step(task: TaskObject, *, compensate: TaskObject | None = None, ref: str = "") -> dict[str, Any]:
    """A step of a saga: what it does, how that is undone, and what others call it.

    `step(charge.request("o-1", 999), undo=refund.request("o-1"), ref="charge")`.
    """
    made = dict(task)
    if ref:
        made["ref"] = ref
    if compensate is not None:
        made["compensate"] = build_compensation(compensate)
    return made


def build_template(work: TaskTemplate) -> dict[str, Any]:
    """A task object without arguments: those come with each item."""
    if isinstance(work, str):
        return {"handler": work}
    if isinstance(work, HasTemplate):
        return work.template()
    return dict(work)


def build_group_request(mode: str, described: Mapping[str, Any], options: GroupOptions) -> dict[str, Any]:
    return {"mode": mode, **described, **options}


def encode_members(tasks: Iterable[TaskObject]) -> list[Any]:
    """Task objects as they are sent. Raises TypeError or ValueError naming the one that is not JSON."""
    return [msgspec.Raw(task) for task in encode_tasks(tasks)]


def select_result_members(mode: str, members: Sequence[MemberInfo]) -> list[MemberInfo]:
    """The members whose results are those of the group, in order."""
    ordinary = [one for one in members if one.stage != "compensation"]
    if mode in ("sequential", "saga"):
        return [one for one in ordinary if one.stage == "step"][-1:]
    if mode == "map_reduce":
        return [one for one in ordinary if one.stage == "reduce"]
    if mode == "pipelined":
        last = max((one.ref.rpartition(".stage-")[2] for one in ordinary if one.stage == "stage"), key=int)
        return [one for one in ordinary if one.ref.endswith(f".stage-{last}")]
    return ordinary
