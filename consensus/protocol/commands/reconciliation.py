"""Commands that reconcile work done in a minority partition after the network partition heals."""

from typing import Annotated

import msgspec

from quorate.consensus.protocol.bounds import Index
from quorate.consensus.protocol.commands.entry import LogStruct
from quorate.consensus.protocol.commands.tasks import FinishOp
from quorate.scheduling.model.limits import ConflictResolution
from quorate.scheduling.model.task import NewTask
from quorate.scheduling.model.types import Count, FencingToken, HlcTimestamp, Ms, TaskId

RESULTS_MAX = 1_000
"""The maximum number of offline results per command."""
ATTEMPTS_MAX = 10_000_000
"""The maximum number of attempts that an uploaded result can report, so that the task's total cannot overflow."""


class PartitionEpisode(LogStruct, frozen=True):
    """One network partition as observed by one peer."""

    peer: str
    started_ms: Ms
    """The peer's wall-clock time at its last contact with a quorum.

    Together with `peer`, it identifies the network partition.
    """
    healed_ms: Ms
    seen: tuple[str, ...] = ()
    """The sorted IDs of the peers that were reachable during the network partition, including this one."""


class OfflineResult(LogStruct, frozen=True):
    """The outcome of a task that ran without a quorum."""

    task: TaskId
    new: NewTask | None
    """The task, if it was submitted without a quorum, or None if it was claimed before the network partition."""
    fence: FencingToken
    """The fencing token of the claimed attempt, or 0 if the task started without a quorum."""
    peer: str
    """The peer that ran the task."""
    attempts: Annotated[int, msgspec.Meta(ge=0, le=ATTEMPTS_MAX)]
    """The number of attempts made without a quorum."""
    started_stamp: HlcTimestamp
    ended_stamp: HlcTimestamp
    ops: tuple[FinishOp, ...]
    """The outcome of the task: either its return value and the side effects to commit with it, or an error."""
    record: bytes = b""
    """The msgpack history record of a finished task that has this task's ID or idempotency key, if there is one.

    The state machine needs the record to detect a conflict, because it keeps finished tasks only briefly.
    """


class Reconcile(LogStruct, frozen=True, tag="reconcile"):
    """Upload the task results that a peer produced during one network partition, in order.

    Results that were already uploaded are ignored.

    See `Submit` for `lookup_index`. Result: one status per processed offline result. If the list is shorter than
    `results`, the peer must look up and upload the remainder again.
    """

    episode: PartitionEpisode
    first: Count
    """The zero-based position of the first of these results among all results from the network partition."""
    results: Annotated[tuple[OfflineResult, ...], msgspec.Meta(max_length=RESULTS_MAX)]
    last: bool
    """Whether this is the final batch of results from the network partition."""
    lookup_index: Index = 0


class ResolveConflict(LogStruct, frozen=True, tag="resolve"):
    """Apply an operator's decision to a task that has conflicting results from two sides of a network partition.

    Result: the conflict's new phase and its outcome.
    """

    conflict: Count
    resolution: ConflictResolution
    principal: str = ""
