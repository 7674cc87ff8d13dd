"""What `apply` tells: one event per change, in order, the same on every peer.

Law: an event's address is (log index, n-th of the entry); whoever keeps events (stream, waiters, history) keeps that
address.
"""

import msgspec

from quorate.scheduling.model.task import State, Task, TaskId


class TaskEvent(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A task came to `state`. `kind` as in `Moment.kind`. `record`: the task as it stands in the table (live, do not
    keep) or, when it ended, its last record (yours to keep)."""

    kind: str
    task: TaskId
    namespace: str
    queue: str
    handler: str
    state: State
    stamp: int
    attempt: int
    fence: int
    peer: str
    incarnation: int
    detail: str
    record: Task


class SessionEvent(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """kind: `opened`, `renewed` (only when info changed), `closed` (in peace), `expired`, `replaced` (by a newer
    incarnation)."""

    kind: str
    peer: str
    incarnation: int
    stamp: int


class PeerFailureEvent(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Of a peer. kind: `assessed`, `recovered` (all it was running runs again or has ended), `returned` (it has a
    session again). number: of the record."""

    kind: str
    number: int
    peer: str
    incarnation: int
    stamp: int


class GroupEvent(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """kind: `submitted`, `cancelling`, `undoing`, `parked` (a person has to decide), `resumed`, `ended`, `reopened`."""

    kind: str
    group: TaskId
    namespace: str
    name: str
    phase: str
    outcome: str
    stamp: int


class BreakerEvent(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """kind: `opened`, `half_open`, `closed`, `reset` (by a person). breaker: `handler` or `peer`."""

    kind: str
    breaker: str
    name: str
    stamp: int


class RolloutEvent(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """kind: `started`, `changed`, `promoted`, `rolled_back`, `deleted`. rollout: its kind. principal: empty if its own
    rule did it, or nobody had logged in."""

    kind: str
    rollout: str
    name: str
    new: str
    principal: str
    detail: str
    stamp: int


class OccurrenceEvent(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Occasions of a recurring task that created no task. kind: `skipped` (one of an earlier occasion was in the way,
    or the task could not be taken in), `missed` (nobody fired it in time, and it is not caught up). occasion_ms: the
    occasion that was decided, 0 for one that was triggered; of those missed, the first."""

    kind: str
    namespace: str
    schedule: str
    occasion_ms: int
    count: int
    stamp: int


class ClientSessionEvent(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Of an outside client. kind: `opened`, `closed` (in peace), `expired`."""

    kind: str
    session: str
    label: str
    stamp: int


class LockEvent(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Somebody's place at a lock, a semaphore, an election ...

    kind: `granted`, `proclaimed` (its data changed), and the ends `released`, `lost` (its session or attempt is gone),
    `given_up` (its time to wait was over), `overdue` (its time to hold was), `deadlock`, `broken` (by a person).
    `request`: what was asked for together has one number; `last`: this is the last of it.
    """

    kind: str
    primitive: str
    namespace: str
    name: str
    number: int
    request: int
    last: bool
    lease: str
    owner: str
    fence: int
    data: bytes
    detail: str
    stamp: int


class BarrierEvent(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A round at a barrier or a latch is over, for all its parties at once: `passed`, `broken`, `timed_out`, `cleared`
    (what had passed once for all is forgotten). Or a vote: `accepted`, `rejected`, `undecided`. number: of the round or
    vote. present: how many of the parties were there, or have voted."""

    kind: str
    primitive: str
    namespace: str
    name: str
    number: int
    present: int
    parties: int
    detail: str
    stamp: int


class ValueEvent(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Of a kept value. kind: `put`, `deleted`, `expired` (its time was over, or its session ended). version: of what is
    told of. value: JSON, empty if it is gone or large."""

    kind: str
    namespace: str
    name: str
    version: int
    value: bytes
    stamp: int

    @property
    def primitive(self) -> str:
        """As those have that are watched beside it."""
        return "value"


Event = (
    ClientSessionEvent
    | BarrierEvent
    | LockEvent
    | TaskEvent
    | SessionEvent
    | PeerFailureEvent
    | BreakerEvent
    | RolloutEvent
    | GroupEvent
    | OccurrenceEvent
    | ValueEvent
)
