"""What the state keeps of groups and their members.

Law: the record of a group and those of its members say all that is to follow, so that a restored state goes on where
the old one was; they outlive the members' own records and stubs. Field order is the storage format: append only.
"""

import msgspec

from quorate.scheduling.model.group import GroupOutcome, GroupPhase, MaxParallel, MemberOutcome, Mode, Percent
from quorate.scheduling.model.options import Compensation
from quorate.scheduling.model.task import Count, HlcTimestamp, Instant, Ms, TaskId
from quorate.scheduling.model.types import Priority


class GroupRecord(msgspec.Struct, array_like=True):
    id: TaskId
    seq: Count
    """Order of acceptance."""
    mode: Mode
    namespace: str
    name: str
    key: str
    digest: bytes
    principal: str
    config: str
    max_parallel: MaxParallel
    tolerance_percent: Percent
    open: bool
    labels: dict[str, str] | None
    submitted_stamp: HlcTimestamp
    phase: GroupPhase = "running"
    outcome: GroupOutcome = ""
    cause: str = ""
    """Why it is cancelled or undone, or what it is parked on."""
    members: Count = 0
    """Accepted so far, without compensations."""
    succeeded: Count = 0
    failed: Count = 0
    cancelled: Count = 0
    failovers: Count = 0
    """Attempts that were lost with their peer."""
    ran_ms: Ms = 0
    """Of the members that succeeded, together."""
    by_peer: dict[str, tuple[Count, Count]] = {}
    """Members that succeeded and that failed there."""
    last: Count = 0
    """Number of the member or compensation accepted last."""
    compensation_task: TaskId = TaskId("")
    """The compensation that runs, or that failed and waits for a person."""
    compensated: Count = 0
    resolved: Count = 0
    """Steps a person has undone by hand."""
    ended_stamp: HlcTimestamp = 0
    ended_elapsed: Instant = 0
    """0 of one that has ended: it is being forgotten before its time."""
    items: Count = 0
    """Put into its bag so far."""
    items_done: Count = 0


class WorkItem(msgspec.Struct, array_like=True, gc=False):
    """Of a worker pool's bag; one that is done is gone."""

    group: TaskId
    number: Count
    value: bytes
    worker: TaskId = TaskId("")
    """The worker whose attempt holds it; "": it waits."""


class GroupMember(msgspec.Struct, array_like=True, gc=False):
    """A task that belongs, or belonged, to a group."""

    task: TaskId
    group: TaskId
    number: Count
    stage: str
    ref: str
    handler: str
    after: tuple[TaskId, ...]
    compensation: Compensation | None = None
    outcome: MemberOutcome = ""
    attempt: Count = 0
    peer: str = ""
    ran_ms: Ms = 0
    end_seq: Count = 0
    error: str = ""
    result: bytes | None = None
    """JSON; kept for steps of a saga only, whose compensations need it, until it has ended."""
    compensation_state: str = ""
    """"" while there is nothing to undo, then `owed`, and `undone` or `resolved`."""
    compensates: TaskId = TaskId("")
    """Of a compensation: the step."""
    effects_unknown: bool = False
    """Of a step: an attempt of it ended so that what it did may stand, whatever a later one says."""
    priority: Priority = 0
    labels: dict[str, str] | None = None
    """Of a step that can be undone: its compensation has the same."""
