"""The events that the state machine emits, one per change.

Invariant: every peer emits the same events in the same order. An event is identified everywhere by its log index and
its position within the entry.
"""

import msgspec

from quorate.scheduling.messages import Detail
from quorate.scheduling.model.task import State, Task, TaskId


class TaskEvent(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """An event for a change to a task. `kind` names the change as it appears in the task's timeline.

    The state machine keeps modifying `record` until the task ends, so do not store the record of an unfinished task.
    """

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
    detail: Detail
    record: Task


class SessionEvent(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """An event for a change to a peer's session.

    `kind` is `opened`, `renewed` (the peer updated what it advertises), `closed`, `expired` or `replaced` (the peer
    restarted).
    """

    kind: str
    peer: str
    incarnation: int
    stamp: int


class PeerFailureEvent(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """An event that reports progress in recovering from a peer failure. `number` identifies the failure.

    `kind` is `assessed` (the affected tasks are known), `recovered` (all of them have restarted or ended) or `returned`
    (the peer has a new session).
    """

    kind: str
    number: int
    peer: str
    incarnation: int
    stamp: int


class BreakerEvent(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A `handler` or `peer` circuit breaker changed state. `kind` is `opened`, `half_open`, `closed` or `reset`."""

    kind: str
    breaker: str
    name: str
    stamp: int


class RolloutEvent(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """An event for a rollout that was `started`, `changed`, `promoted`, `rolled_back` or `deleted`.

    The `rollout` field says what is being rolled out, such as a handler version. `principal` is the user who made the
    change, or empty if the change was automatic or unauthenticated.
    """

    kind: str
    rollout: str
    name: str
    new: str
    principal: str
    detail: Detail
    stamp: int


class OccurrenceEvent(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """An event for one or more scheduled runs that did not take place.

    `kind` is `skipped` if an earlier run was unfinished or the new task was rejected. It is `missed` if the scheduled
    time passed and the run was not made up later. The event carries the scheduled time of the first affected run, or 0
    if the run was triggered manually.
    """

    kind: str
    namespace: str
    schedule: str
    occurrence_ms: int
    count: int
    stamp: int


class ClientSessionEvent(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A client session was `opened`, `closed` or `expired`."""

    kind: str
    session: str
    label: str
    stamp: int


class LockEvent(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A holder or waiter of a lock, semaphore, election or membership changed.

    `kind` is `granted`, `proclaimed` (its data changed) or the reason why it ended, such as `released`, `lost` or
    `deadlock`. Locks that were requested together share one `request` number, and `last` marks the final one.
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
    detail: Detail
    stamp: int


class BarrierEvent(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A barrier generation or vote ended.

    `kind` is `passed`, `broken`, `timed_out` or `cleared` for a barrier, and `accepted`, `rejected` or
    `undecided` for a vote. `present` is the number of parties that arrived or voted.
    """

    kind: str
    primitive: str
    namespace: str
    name: str
    number: int
    present: int
    parties: int
    detail: Detail
    stamp: int


class ValueEvent(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A key was `put`, `deleted` or `expired`. `value` is JSON, or empty if the value is large or was removed."""

    kind: str
    namespace: str
    name: str
    version: int
    value: bytes
    stamp: int

    @property
    def primitive(self) -> str:
        """The kind of resource that changed, so that watchers can filter this event like a `LockEvent`."""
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
    | OccurrenceEvent
    | ValueEvent
)
