"""Records for task groups, their members and work queue items.

Invariant: these records alone determine a group's next step, so a restored state continues at the same point. They
outlive the members' task records. Field order is the storage format, so only append fields.
"""

import msgspec

from quorate.scheduling.model.group import GroupOutcome, GroupPhase, MaxParallel, MemberOutcome, Mode, Percent
from quorate.scheduling.model.options import Compensation
from quorate.scheduling.model.task import Count, HlcTimestamp, Instant, Lineage, Ms, TaskId
from quorate.scheduling.model.types import Priority


class GroupRecord(msgspec.Struct, array_like=True):
    id: TaskId
    seq: Count
    """Sequence number in submission order."""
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
    """Why the group was cancelled, is compensating or needs intervention."""
    members: Count = 0
    """Number of members accepted so far, excluding compensations."""
    succeeded: Count = 0
    failed: Count = 0
    cancelled: Count = 0
    failovers: Count = 0
    """Number of attempts lost to peer failures."""
    ran_ms: Ms = 0
    """Total run time of the successful members."""
    by_peer: dict[str, tuple[Count, Count]] = {}
    """(succeeded, failed) member counts for each peer."""
    last: Count = 0
    """Sequence number, within the group, of the most recently added task. Compensations are numbered too."""
    compensation_task: TaskId = TaskId("")
    """The compensation that is running, or that failed and needs an operator."""
    compensated: Count = 0
    resolved: Count = 0
    """Number of steps that an operator compensated manually."""
    ended_stamp: HlcTimestamp = 0
    ended_elapsed: Instant = 0
    """Cluster monotonic time (ms) at which the group ended. Set to 0 to delete the group early and free memory."""
    items: Count = 0
    """Number of items ever added to the work queue."""
    items_done: Count = 0


class WorkItem(msgspec.Struct, array_like=True, gc=False):
    """An unfinished item in a worker pool's work queue."""

    group: TaskId
    number: Count
    value: bytes
    worker: TaskId = TaskId("")
    """ID of the worker task that is processing this item, or "" while the item is queued."""


class GroupMember(msgspec.Struct, array_like=True, gc=False):
    """An active or finished task of a group."""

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
    """JSON result of a saga step, retained for its compensation until the saga ends."""
    compensation_state: str = ""
    """The compensation status of a saga step.

    It is empty while there is nothing to undo, `pending` once the step may have had side effects, and finally
    `compensated`, or `resolved` if an operator undid the step manually.
    """
    compensates: TaskId = TaskId("")
    """If this task is a compensation, the ID of the saga step that it undoes."""
    effects_unknown: bool = False
    """Whether an attempt of this saga step was interrupted, for example by a timeout.

    The step may then have had side effects, whatever later attempts report.
    """
    priority: Priority = 0
    labels: dict[str, str] | None = None
    """Labels of a saga step, which its compensation inherits."""
    principal: str = ""
    """The principal of a saga step, on whose behalf its compensation runs."""
    compensation_lineage: Lineage | None = None

    @property
    def saga_bytes(self) -> int:
        """The size of the result and compensation arguments, which a saga step retains until its saga has ended."""
        return len(self.result or b"") + (0 if self.compensation is None else len(self.compensation.args))
