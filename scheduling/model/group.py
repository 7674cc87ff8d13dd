"""Task groups: modes, phases, outcomes and health verdicts.

A group has a phase (its current activity) and, once all members have finished, an outcome. Its verdict summarizes both
for operators and is always derived from them.
"""

from collections.abc import Sequence
from typing import Annotated, Literal

import msgspec

from quorate.scheduling.model.task import NewTask
from quorate.scheduling.model.types import Count, TaskId

Mode = Literal["sequential", "parallel", "pipelined", "map_reduce", "worker_pool", "saga"]
GroupPhase = Literal["running", "cancelling", "compensating", "parked", "ended"]
"""What a task group is currently doing.

A group is `cancelling` while it cancels its unfinished tasks. A saga is `compensating` while it undoes its steps, and
`parked` if a compensation has failed permanently and an operator must intervene.
"""
GroupOutcome = Literal["", "done", "failed", "cancelled", "compensated"]
GroupVerdict = Literal["healthy", "degraded", "failing", "done", "failed", "needs_intervention"]
MemberOutcome = Literal["", "succeeded", "failed", "cancelled"]
"""The terminal state of a member, or "" if it has not finished."""

Percent = Annotated[int, msgspec.Meta(ge=0, le=100)]
MaxParallel = Annotated[int, msgspec.Meta(ge=0, le=100)]
"""Maximum number of members that run concurrently. 0 means unlimited."""

MEMBERS_MAX = 100_000
"""Maximum size of a group, including members added later."""
COMPENSATION_STAGE = "compensation"
GROUP_KEY_PREFIX = "\x1f"
"""The prefix under which a group's idempotency key is stored on its first task.

It cannot collide with users' keys, because those cannot contain control characters.
"""


class NewGroup(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True, forbid_unknown_fields=True):
    """A validated group submission. Its initial tasks refer to it in `options.group`."""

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
    """Whether clients can add more tasks after submitting the group, until they explicitly close it."""
    labels: dict[str, str] | None = None


def attach_group_key(group: NewGroup, tasks: Sequence[NewTask]) -> tuple[NewTask, ...]:
    """Return the tasks with the group's idempotency key stored on the first one.

    The task history is kept longer than the group's record, so a duplicate submission can be detected for longer.
    """
    if not group.key or not tasks:
        return tuple(tasks)
    return (msgspec.structs.replace(tasks[0], key=first_task_key(group.key), digest=group.digest), *tasks[1:])


def first_task_key(key: str) -> str:
    """Return the idempotency key for a group's first task, or "" if the group has no key."""
    return GROUP_KEY_PREFIX + key if key else ""


def user_key(key: str) -> str:
    """Return the idempotency key to show for a task, or "" if the task only stores the key on behalf of its group."""
    return "" if key.startswith(GROUP_KEY_PREFIX) else key


def exceeds_tolerance(failed: Count, members: Count, tolerance_percent: int) -> bool:
    """Return whether more members have failed than the group tolerates."""
    return failed * 100 > tolerance_percent * members


def verdict_of(phase: GroupPhase, outcome: GroupOutcome, problems: int) -> GroupVerdict:
    """Summarize a group's health in one word.

    `problems` is the total of failed tasks, attempts interrupted by peer failures and tasks that need an operator. A
    running group with any problems is `degraded`.
    """
    if phase == "parked":
        return "needs_intervention"
    if phase == "ended":
        return "done" if outcome == "done" else "failed"
    if phase in ("cancelling", "compensating"):
        return "failing"
    return "degraded" if problems else "healthy"
