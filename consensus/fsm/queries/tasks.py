"""Which tasks somebody means: by what they say of themselves, and by when they came or ended.

Law: a filter asks the record alone, so live tasks, stubs and history are filtered by one rule; only the reason of a
ready task is not in its record (`reason_of` in `reads.py`).

Reads of the live tasks.

Law: bounded: a selection looks at no more tasks than it was allowed to, and says where to go on.
"""

from collections.abc import Iterator
from typing import Literal

import msgspec

from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks.eligibility import blocking_reason
from quorate.scheduling.model.task import TERMINAL_STATES, Ms, State, Task, TaskId

LAST_SEQ = 1 << 62
"""Above every `seq`."""


class TaskFilter(msgspec.Struct, frozen=True):
    """All that is said must hold; None or empty: any."""

    namespace: str | None = None
    queue: str | None = None
    state: State | None = None
    handler: str | None = None
    labels: tuple[tuple[str, str], ...] = ()
    group: str | None = None
    schedule: str | None = None
    """As `namespace/name`."""
    reason: str | None = None
    error: str | None = None
    """The type of the last error."""
    submitted_before_ms: Ms | None = None
    submitted_after_ms: Ms | None = None
    ended_before_ms: Ms | None = None
    """Wall ms, not included; also `ended_after_ms`: a task that lives matches neither."""
    ended_after_ms: Ms | None = None
    ids: frozenset[TaskId] | None = None

    def matches(self, task: Task) -> bool:
        """But for the reason, which the state knows better than the record."""
        return (
            (self.namespace is None or self.namespace == task.namespace)
            and (self.queue is None or self.queue == task.queue)
            and (self.state is None or self.state is task.state)
            and (self.handler is None or self.handler == task.handler)
            and (self.is_simple or self._matches_extended(task))
        )

    @property
    def is_simple(self) -> bool:
        """Nothing is asked but the four that are in every event."""
        return not (
            self.labels
            or self.group is not None
            or self.schedule is not None
            or self.error is not None
            or self.ids is not None
            or self.submitted_before_ms is not None
            or self.submitted_after_ms is not None
            or self.ended_before_ms is not None
            or self.ended_after_ms is not None
        )

    def _matches_extended(self, task: Task) -> bool:
        terms, labels = task.options, task.labels or {}
        submitted_ms, ended_ms = task.submitted_stamp >> 16, task.ended_stamp >> 16
        return (
            all(labels.get(name) == value for name, value in self.labels)
            and (self.group is None or (terms is not None and terms.group == self.group))
            and (self.schedule is None or (terms is not None and terms.schedule == self.schedule))
            and (self.error is None or (task.error is not None and task.error.type == self.error))
            and (self.ids is None or task.id in self.ids)
            and (self.submitted_before_ms is None or submitted_ms < self.submitted_before_ms)
            and (self.submitted_after_ms is None or submitted_ms > self.submitted_after_ms)
            and (self.ended_before_ms is None or 0 < ended_ms < self.ended_before_ms)
            and (self.ended_after_ms is None or ended_ms > self.ended_after_ms)
        )


class SeqRange(msgspec.Struct, frozen=True):
    """Tasks with `above < seq < below`, in which order."""

    above: int = 0
    below: int = LAST_SEQ
    order: Literal["newest", "oldest"] = "newest"

    def after(self, seq: int) -> "SeqRange":
        """What comes after that task."""
        if self.order == "newest":
            return SeqRange(self.above, seq, "newest")
        return SeqRange(seq, self.below, "oldest")


class TaskSelection(msgspec.Struct, frozen=True):
    """`tasks` in the order asked for. `stopped_at`: the `seq` looked at last, if there may be more beyond it."""

    tasks: list[Task]
    stopped_at: int | None


def select(store: Store, wanted: TaskFilter, seqs: Iterator[int], limit: int, scan: int) -> TaskSelection:
    """The first `limit` wanted ones along `seqs`, after looking at `scan` of them at most."""
    chosen: list[Task] = []
    for looked_at, seq in enumerate(seqs, start=1):
        task = store.by_seq[seq]
        if wanted.matches(task) and (wanted.reason is None or wanted.reason == reason_of(store, task)):
            chosen.append(task)
        if len(chosen) == limit or looked_at == scan:
            return TaskSelection(chosen, seq)
    return TaskSelection(chosen, None)


def reason_of(store: Store, task: Task) -> str:
    """Why a live task stays where it is, in a stable word; "" if there is nothing to say."""
    if task.reason or task.state is not State.READY:
        return task.reason
    return blocking_reason(store, task, None)


def counts(store: Store) -> dict[str, dict[State, int]]:
    """Live tasks by queue and state, zeros left out."""
    by_queue: dict[str, dict[State, int]] = {}
    live = [state for state in State if state not in TERMINAL_STATES]
    for name in sorted(store.counts):
        state = next(state for state in live if name.startswith(state))
        by_queue.setdefault(name[len(state) :], {})[state] = store.counts[name]
    return by_queue
