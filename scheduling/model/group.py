"""What a group of tasks is: the words, and what is told of how it goes.

Law: a group has no states beside those of its tasks; what it has is a phase (what is done with its members now), an
outcome (once all have ended) and a verdict (what a person should think of it), and the last follows from the others.
"""

from collections.abc import Sequence
from typing import Annotated, Literal

import msgspec

from quorate.scheduling.model.task import NewTask
from quorate.scheduling.model.types import Count, TaskId

Mode = Literal["sequential", "parallel", "pipelined", "map_reduce", "worker_pool", "saga"]
GroupPhase = Literal["running", "cancelling", "undoing", "parked", "ended"]
"""`cancelling`: what still lives is cancelled; `undoing`: a saga runs its compensations; `parked`: one of them failed
for good, and a person has to decide."""
GroupOutcome = Literal["", "done", "failed", "cancelled", "undone"]
GroupVerdict = Literal["healthy", "degraded", "failing", "done", "failed", "needs_person"]
MemberOutcome = Literal["", "succeeded", "failed", "cancelled"]
"""Of a member: "" while it lives."""

Percent = Annotated[int, msgspec.Meta(ge=0, le=100)]
MaxParallel = Annotated[int, msgspec.Meta(ge=0, le=100)]
"""Members that may run at once; 0: no such limit."""

MEMBERS_MAX = 100_000
"""Of one group, those added later included."""
COMPENSATION_STAGE = "compensation"
GROUP_KEY_PREFIX = "\x1f"
"""Before the key of a group it makes that of its first task: no user's key has a control character."""


class NewGroup(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True, forbid_unknown_fields=True):
    """A group as it is taken in together with its first tasks, which name it in `terms.group`."""

    id: TaskId
    mode: Mode
    namespace: str = "default"
    name: str = ""
    key: str = ""
    digest: bytes = b""
    principal: str = ""
    config: str = ""
    max_parallel: MaxParallel = 0
    tolerance_percent: Percent = 0
    open: bool = False
    """Further tasks may be added until it is closed."""
    labels: dict[str, str] | None = None


def attach_group_key(group: NewGroup, tasks: Sequence[NewTask]) -> tuple[NewTask, ...]:
    """The tasks, the first of which carries the key of their group: history knows keys of tasks, and longer than the
    record of a group is kept."""
    if not group.key or not tasks:
        return tuple(tasks)
    return (msgspec.structs.replace(tasks[0], key=first_task_key(group.key), digest=group.digest), *tasks[1:])


def first_task_key(key: str) -> str:
    """Of the first task of a group with this key; "": of one without."""
    return GROUP_KEY_PREFIX + key if key else ""


def user_key(key: str) -> str:
    """Of a task, as its user knows it: "" where it is that of a group."""
    return "" if key.startswith(GROUP_KEY_PREFIX) else key


def exceeds_tolerance(failed: Count, members: Count, tolerance_percent: int) -> bool:
    """Whether more of a group has failed than it tolerates."""
    return failed * 100 > tolerance_percent * members


def verdict_of(phase: GroupPhase, outcome: GroupOutcome, troubles: int) -> GroupVerdict:
    """`troubles`: failures within the tolerance, failovers, and members that wait for a person."""
    if phase == "parked":
        return "needs_person"
    if phase == "ended":
        return "done" if outcome == "done" else "failed"
    if phase in ("cancelling", "undoing"):
        return "failing"
    return "degraded" if troubles else "healthy"
