"""Throttles: of all tasks of a namespace that name a key, so many at once, and so many starts in any span of time.

Law: ready tasks of a throttle stand in its own line, by the key of the ready order. The first of them, as many as
there is room for, stand in their lanes as well and may be granted; nobody else looks at the others. So the limits hold
at every grant: what is inside, runs, or started within the span is never more than they say.

Stored are the limits and the starts that count, also those under a higher limit than now: so limits that change to and
fro let in no more than the highest (a time without such a limit counts nothing). Line, what is inside and what runs are
derived. A start that counts no longer is dropped by a timer only if that lets somebody in.
"""

from collections.abc import Sequence

from quorate.consensus.fsm.records.namespaces import ThrottleKey, ThrottleState
from quorate.consensus.fsm.records.sort_keys import SortedInts, order_key, seq_in
from quorate.consensus.fsm.records.sorted_index import SortedIndex
from quorate.consensus.fsm.store.ready_queue import ReadyQueue
from quorate.consensus.fsm.store.tables import StateTable
from quorate.consensus.protocol.commands import Refused
from quorate.scheduling.model.options import Throttle
from quorate.scheduling.model.task import NewTask, Task

MAX_STARTS = 1_000
"""Starts that are remembered: more in one span are not counted, so a limit above this is taken as this."""
MAX_ADMITTED = 100
"""Of one throttle in their lanes: so that no change of a limit moves more than these at once."""


THROTTLES_MAX = 100_000
"""Of which a task lives, or a start counts: a throttle outlives its tasks by its span, which may be days."""


class ThrottleQueue:
    """The live tasks of one throttle."""

    __slots__ = ("admitted", "due", "live", "running", "waiting")

    def __init__(self) -> None:
        self.waiting: SortedInts = SortedIndex()
        """The keys of the ready ones."""
        self.admitted = 0
        """The first so many of them stand in their lanes."""
        self.running = 0
        self.live = 0
        self.due: int | None = None
        """Elapsed ms of its timer."""


class ThrottleIndex:
    def __init__(
        self, table: StateTable[ThrottleKey, ThrottleState], ready: ReadyQueue, by_seq: dict[int, Task]
    ) -> None:
        self._table = table
        self._ready = ready
        self._by_seq = by_seq
        self._queues: dict[ThrottleKey, ThrottleQueue] = {}
        self.timers: SortedIndex[tuple[int, ThrottleKey]] = SortedIndex()
        """(elapsed ms, key) of the lines that wait for one."""
        self._loading = False

    def check_capacity(self, tasks: Sequence[NewTask]) -> Refused | None:
        """Whether these name more throttles than there may be."""
        named = {
            (task.namespace, task.options.throttle.key) for task in tasks if task.options and task.options.throttle
        }
        known = self._table.records
        fresh = sum([key not in known for key in named])
        if not fresh or len(known) + fresh <= THROTTLES_MAX:
            return None
        detail = f"{fresh} more would be over the limit of {THROTTLES_MAX:,} throttles; name fewer, or shorter spans"
        return Refused("too_many_throttles", detail, "throttle")

    # --- tasks come and go
    def attach(self, task: Task) -> None:
        """It is live; when it is accepted, its throttle gets the limits that it says."""
        key = key_of(task)
        if key is None or task.options is None or task.options.throttle is None:
            return
        line = self._queue(key)
        line.live += 1
        if not self._loading:
            self._set_limits(key, task.options.throttle)
            self._rebalance(key, line)

    def _set_limits(self, key: ThrottleKey, asked: Throttle) -> None:
        starts = min(asked.starts, MAX_STARTS) if asked.per_ms else 0
        state = self._table.records.get(key)
        if state is None:
            self._table.put(key, ThrottleState(*key, asked.running, starts, asked.per_ms, []))
        elif (state.running, state.starts, state.per_ms) != (asked.running, starts, asked.per_ms):
            self._table.touch(key)
            state.running, state.starts, state.per_ms = asked.running, starts, asked.per_ms
            if not starts:
                state.recent.clear()

    def detach(self, task: Task) -> None:
        """It has left its state before."""
        key = key_of(task)
        if key is None:
            return
        line = self._queues[key]
        line.live -= 1
        self._rebalance(key, line)

    def enter_ready(self, task: Task, key: ThrottleKey) -> None:
        line = self._queue(key)
        place = order_key(task)
        line.waiting.add(place)
        if self._loading:
            return
        if line.waiting.bisect_left(place) < line.admitted:
            self._ready.add(task)
            line.admitted += 1
        self._rebalance(key, line)

    def leave_ready(self, task: Task, key: ThrottleKey) -> None:
        line = self._queues[key]
        place = order_key(task)
        if line.waiting.bisect_left(place) < line.admitted:
            self._ready.remove(task)
            line.admitted -= 1
        line.waiting.remove(place)
        self._rebalance(key, line)

    def enter_running(self, key: ThrottleKey) -> None:
        line = self._queue(key)
        line.running += 1
        self._rebalance(key, line)

    def leave_running(self, key: ThrottleKey) -> None:
        line = self._queues[key]
        line.running -= 1
        self._rebalance(key, line)

    def start(self, task: Task, elapsed: int) -> None:
        """It is being granted, and that counts."""
        key = key_of(task)
        state = self._table.records.get(key) if key is not None else None
        if key is None or state is None or not state.starts:
            return
        self._table.touch(key)
        _drop_old_starts(state, elapsed)
        state.recent.append(elapsed)

    def is_waiting(self, task: Task) -> bool:
        """Whether a ready task stands in the line, outside."""
        key = key_of(task)
        if key is None:
            return False
        line = self._queues[key]
        return line.waiting.bisect_left(order_key(task)) >= line.admitted

    def ahead_of(self, task: Task) -> int:
        """Tasks before it in the line of its throttle."""
        key = key_of(task)
        return 0 if key is None else self._queues[key].waiting.bisect_left(order_key(task))

    # --- time
    def wake_one(self, elapsed: int) -> bool:
        """One unit: the next line whose oldest start counts no longer."""
        timers = self.timers.head
        if not timers or timers[0][0] > elapsed:
            return False
        key = timers[0][1]
        self._table.touch(key)
        _drop_old_starts(self._table.records[key], elapsed)
        self._rebalance(key, self._queue(key))
        return True

    # --- the line
    def _rebalance(self, key: ThrottleKey, line: ThrottleQueue) -> None:
        """As many inside as there is room for; then the timer. A throttle that nobody names is forgotten."""
        if self._loading:
            return
        state = self._table.records[key]
        room = _capacity(state, line)
        while line.admitted > room:
            line.admitted -= 1
            self._ready.remove(self._by_seq[seq_in(line.waiting[line.admitted])])
        while line.admitted < room:
            self._ready.add(self._by_seq[seq_in(line.waiting[line.admitted])])
            line.admitted += 1
        is_idle = not line.live
        due = None
        if state.recent and (is_idle or line.admitted < len(line.waiting)):
            # There are more than `starts` when the limit was higher: until enough are old nobody is let in.
            first = 0 if is_idle else max(0, len(state.recent) - state.starts)
            due = state.recent[first] + state.per_ms
        if due != line.due:
            self._retime(key, line, due)
        if is_idle and not state.recent:
            self._table.drop(key)
            self._queues.pop(key, None)

    def _retime(self, key: ThrottleKey, line: ThrottleQueue, due: int | None) -> None:
        if line.due is not None:
            self.timers.remove((line.due, key))
        if due is not None:
            self.timers.add((due, key))
        line.due = due

    def _queue(self, key: ThrottleKey) -> ThrottleQueue:
        line = self._queues.get(key)
        if line is None:
            line = self._queues[key] = ThrottleQueue()
        return line

    def waiting(self) -> int:
        """Ready tasks that stand outside."""
        return sum([len(line.waiting) - line.admitted for line in self._queues.values()])

    def dump(self) -> dict[ThrottleKey, tuple[int, int, int, int, int | None]]:
        """Of each line: waiting, inside, running, live, timer; for comparing."""
        return {
            key: (len(line.waiting), line.admitted, line.running, line.live, line.due)
            for key, line in self._queues.items()
        }

    # --- restore
    def begin_loading(self) -> None:
        self._loading = True

    def end_loading(self) -> None:
        self._loading = False
        for key in sorted(self._table.records):
            self._rebalance(key, self._queue(key))


def key_of(task: Task) -> ThrottleKey | None:
    if task.options is None or task.options.throttle is None:
        return None
    return task.namespace, task.options.throttle.key


def _capacity(state: ThrottleState, line: ThrottleQueue) -> int:
    room = min(MAX_ADMITTED, len(line.waiting))
    if state.running:
        room = min(room, state.running - line.running)
    if state.starts:
        room = min(room, state.starts - len(state.recent))
    return max(0, room)


def _drop_old_starts(state: ThrottleState, elapsed: int) -> None:
    recent = state.recent
    counted = next((at for at, start in enumerate(recent) if start + state.per_ms > elapsed), len(recent))
    del recent[:counted]
