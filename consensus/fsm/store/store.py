"""All there is: the stored tables, what is derived from them, and what the current entry has brought about.

Law: whatever changes a task goes through `attach`, `detach` and `moves.py`, so that derived tables can never disagree
with the stored ones. Nothing iterates a dictionary where the order could show: decisions follow `seq`, `end_seq` or
names.
"""

from bisect import bisect_left, insort
from collections import deque
from sys import intern

import msgspec

from quorate.consensus.fsm.records.barriers import BarrierIndex
from quorate.consensus.fsm.records.breakers import BreakerIndex
from quorate.consensus.fsm.records.checkpoints import CheckpointIndex
from quorate.consensus.fsm.records.conflicts import ConflictIndex
from quorate.consensus.fsm.records.core import IdempotencyRecord, NotifyState, StateCounters, Tombstone
from quorate.consensus.fsm.records.groups import GroupMember, WorkItem
from quorate.consensus.fsm.records.kv import KvIndex
from quorate.consensus.fsm.records.locks import LockIndex, LockTicket
from quorate.consensus.fsm.records.peer_failures import PeerFailure
from quorate.consensus.fsm.records.schedules import ScheduleIndex, ScheduleRecord
from quorate.consensus.fsm.records.sort_keys import SortedInts
from quorate.consensus.fsm.records.sorted_index import SortedIndex, UniqueSortedIndex
from quorate.consensus.fsm.records.votes import VoteIndex, VoteRecord
from quorate.consensus.fsm.store.capacity import ResourceUsage
from quorate.consensus.fsm.store.group_index import GroupIndex
from quorate.consensus.fsm.store.ready_queue import ReadyQueue
from quorate.consensus.fsm.store.tables import Tables
from quorate.consensus.fsm.store.throttles import ThrottleIndex, key_of
from quorate.consensus.fsm.store.timers import TaskTimers
from quorate.consensus.protocol.commands import Limits
from quorate.consensus.protocol.events import Event
from quorate.consensus.protocol.levels import OLDEST
from quorate.scheduling.model.hlc import wall_ms_of
from quorate.scheduling.model.task import State, Task, TaskId, total_args_bytes

READY = State.READY
RUNNING = State.RUNNING
SCHEDULED = State.SCHEDULED


class NamespaceCounts(msgspec.Struct, gc=False):
    """The tasks of a namespace that have not ended, and those of them that run."""

    live: int = 0
    running: int = 0


class Store(Tables):
    """The state in use."""

    def __init__(self) -> None:
        super().__init__()
        self.now = StateCounters()
        self.counters.put("", self.now)
        self.bounds = Limits()
        self.limits.put("", self.bounds)
        # Derived: by sequence, by key, by dependency, by peer; ready order, timers, sums.
        self.by_seq: dict[int, Task] = {}
        self.seqs: SortedInts = SortedIndex()
        self.keys: dict[tuple[str, str], TaskId] = {}
        self.dependants: dict[TaskId, list[int]] = {}
        """For each task the sorted `seq` of the live tasks that name it in `after`."""
        self.running: dict[str, dict[TaskId, Task]] = {}
        self.resource_usage = ResourceUsage()
        self.counts: dict[str, int] = {}
        """Live tasks by state and queue, the two names joined (no state's name begins with another's)."""
        self.namespace_counts: dict[str, NamespaceCounts] = {}
        """By the name of each namespace that has live tasks."""
        self.ready = ReadyQueue(self.shares, self.weight_of)
        self.throttle_index = ThrottleIndex(self.throttles, self.ready, self.by_seq)
        self.timers = TaskTimers()
        self.schedule_index = ScheduleIndex()
        self.live_bytes = 0
        self.tombstone_expiry: deque[tuple[int, TaskId, int]] = deque()
        """Stubs in the order in which they may go: (elapsed, id, end_seq)."""
        self.notify_queue: deque[tuple[TaskId, int]] = deque()
        """Stubs that still owe their dependants word, in the order of their ends: (id, end_seq)."""
        self.value_index = KvIndex()
        self.checkpoint_index = CheckpointIndex()
        self.group_index = GroupIndex()
        self.lock_index = LockIndex()
        self.barrier_index = BarrierIndex()
        self.vote_index = VoteIndex()
        self.breaker_index = BreakerIndex()
        self.idempotency_expiry: deque[tuple[int, int, str]] = deque()
        """What was remembered by a key, the oldest first: (number, elapsed ms until which, key)."""
        self.limiter_expiry: UniqueSortedIndex[tuple[int, tuple[str, str]]] = UniqueSortedIndex()
        """Rate limiters by when they are at rest."""
        self.conflict_index = ConflictIndex()
        self.recovering: dict[TaskId, int] = {}
        """Tasks that were running on a peer that failed, and do not run again yet: the number of that failure."""
        # Of the current entry.
        self.level: int = OLDEST
        """The feature level by which it is carried out: that of the cluster when it began. So versions that do not know
        the level to which it raises the cluster agree on all of it."""
        self.events: list[Event] = []
        self.rows: list[Task] = []
        self.newly_purged: list[int] = []
        """The `end_seq` of what it forgot."""
        self.stale_priorities: dict[TaskId, None] = {}
        """On which less may press by now: `relieving.py` looks at them when all of it is done."""

    def weight_of(self, namespace: str, queue: str) -> int:
        """The weight of a namespace (queue: ""), or of a queue in it."""
        known = self.namespaces.records.get(namespace)
        if known is None:
            return 1
        return known.queues.get(queue, 1) if queue else known.weight

    def live_in(self, namespace: str) -> int:
        tally = self.namespace_counts.get(namespace)
        return 0 if tally is None else tally.live

    def running_in(self, namespace: str) -> int:
        tally = self.namespace_counts.get(namespace)
        return 0 if tally is None else tally.running

    @property
    def wall_ms(self) -> int:
        return wall_ms_of(self.now.stamp)

    # --- live tasks -----------------------------------------------------------------------------------------------
    def attach(self, task: Task) -> None:
        """A record enters the table of live tasks; `enter` follows when its state is known."""
        task.handler, task.namespace, task.queue = intern(task.handler), intern(task.namespace), intern(task.queue)
        self.by_seq[task.seq] = task
        self.seqs.add(task.seq)
        tally = self.namespace_counts.get(task.namespace)
        if tally is None:
            tally = self.namespace_counts[task.namespace] = NamespaceCounts()
        tally.live += 1
        if task.key:
            self.keys[task.namespace, task.key] = task.id
        if task.options is None:
            self.live_bytes += len(task.args)
        else:
            self.live_bytes += total_args_bytes(task)
            self.throttle_index.attach(task)
            self.timers.watch(task)
            if task.options.schedule:
                self.schedule_index.begin(task, task.options.schedule, self.schedules.records)
            if task.options.group:
                self.group_index.begin(TaskId(task.options.group), task.seq)
        if self.conflict_index.awaiting:
            self.conflict_index.mark_live(task.id)
        for dependency in task.after:
            waiting = self.dependants.get(dependency)
            if waiting is None:
                self.dependants[dependency] = [task.seq]
            elif waiting[-1] < task.seq:
                waiting.append(task.seq)
            else:
                insort(waiting, task.seq)

    def detach(self, task: Task) -> None:
        """A record has left the table of live tasks. Its key stays taken by its stub."""
        del self.by_seq[task.seq]
        self.seqs.remove(task.seq)
        tally = self.namespace_counts[task.namespace]
        tally.live -= 1
        if not tally.live:
            del self.namespace_counts[task.namespace]
        if task.options is None:
            self.live_bytes -= len(task.args)
        else:
            self.live_bytes -= total_args_bytes(task)
            self.throttle_index.detach(task)
            self.timers.unwatch(task)
            if task.options.schedule:
                self.schedule_index.end(task, task.options.schedule, self.schedules.records)
            if task.options.group:
                self.group_index.end(TaskId(task.options.group), task.seq)
        if self.conflict_index.awaiting:
            self.conflict_index.mark_ended(task.id)
        for dependency in task.after:
            waiting = self.dependants[dependency]
            del waiting[bisect_left(waiting, task.seq)]
            if not waiting:
                del self.dependants[dependency]

    def enter(self, task: Task) -> None:
        """Derived tables of its state."""
        state = task.state
        name = state + task.queue
        self.counts[name] = self.counts.get(name, 0) + 1
        if task.options is not None and task.options.group:
            self.group_index.enter(TaskId(task.options.group), state)
        if state is READY:
            if task.options is None:
                self.ready.add(task)
            else:
                self._enter_ready(task)
        elif state is RUNNING:
            self.namespace_counts[task.namespace].running += 1
            self.running.setdefault(task.peer, {})[task.id] = task
            if task.options is not None:
                self._enter_running(task)
            if task.due_ms:
                self.timers.add(task)
        elif state is SCHEDULED:
            self.timers.add(task)

    def leave(self, task: Task) -> None:
        """The reverse of `enter`, before the record changes."""
        state = task.state
        name = state + task.queue
        if task.options is not None and task.options.group:
            self.group_index.leave(TaskId(task.options.group), state)
        left = self.counts[name] - 1
        if left:
            self.counts[name] = left
        else:
            del self.counts[name]
        if state is READY:
            if task.options is None:
                self.ready.remove(task)
            else:
                self._leave_ready(task)
        elif state is RUNNING:
            self.namespace_counts[task.namespace].running -= 1
            held = self.running[task.peer]
            del held[task.id]
            if not held:
                del self.running[task.peer]
            if task.options is not None:
                self._leave_running(task)
            if task.due_ms:
                self.timers.remove(task)
        elif state is SCHEDULED:
            self.timers.remove(task)

    def _enter_ready(self, task: Task) -> None:
        """One with terms, as the following ones."""
        line = key_of(task)
        if line is None:
            self.ready.add(task)
        else:
            self.throttle_index.enter_ready(task, line)

    def _leave_ready(self, task: Task) -> None:
        line = key_of(task)
        if line is None:
            self.ready.remove(task)
        else:
            self.throttle_index.leave_ready(task, line)

    def _enter_running(self, task: Task) -> None:
        self.resource_usage.allocate(task)
        line = key_of(task)
        if line is not None:
            self.throttle_index.enter_running(line)

    def _leave_running(self, task: Task) -> None:
        self.resource_usage.release(task)
        line = key_of(task)
        if line is not None:
            self.throttle_index.leave_running(line)

    def attach_item(self, item: WorkItem) -> None:
        self.live_bytes += len(item.value)
        self.group_index.add_item(item)

    def attach_member(self, member: GroupMember) -> None:
        self.live_bytes += len(member.result or b"")
        self.group_index.attach_member(member)

    def attach_failure(self, failure: PeerFailure) -> None:
        self.recovering.update(dict.fromkeys(failure.open, failure.number))

    # --- places ---------------------------------------------------------------------------------------------------
    def attach_ticket(self, place: LockTicket) -> None:
        self.live_bytes += len(place.data)
        self.lock_index.attach(place, self.primitives.records[place.address].limit)

    def detach_ticket(self, place: LockTicket) -> None:
        """The reverse, before the record changes."""
        self.live_bytes -= len(place.data)
        self.lock_index.detach(place, self.primitives.records[place.address].limit)

    def attach_vote(self, vote: VoteRecord) -> None:
        self.live_bytes += vote.size
        self.vote_index.add(vote)

    def detach_vote(self, vote: VoteRecord) -> None:
        """The reverse, before the record goes."""
        self.live_bytes -= vote.size
        self.vote_index.remove(vote)

    def lease_in_use(self, life: str) -> bool:
        """Whether anything hangs on it."""
        return life in self.lock_index.by_lease or life in self.value_index.by_lease

    def orphan(self, life: str) -> bool:
        """A session or attempt has ended, and what hangs on it will follow. False: there is nothing."""
        places, values = self.lock_index.by_lease.get(life, ()), self.value_index.by_lease.get(life, ())
        self.lock_index.orphans.update(places)
        self.value_index.orphans.update(values)
        return bool(places or values)

    # --- schedules ------------------------------------------------------------------------------------------------
    def attach_schedule(self, schedule: ScheduleRecord) -> None:
        """A record has come, or has changed."""
        self.live_bytes += len(schedule.spec.task.args)
        self.schedule_index.add(schedule)

    def detach_schedule(self, schedule: ScheduleRecord) -> None:
        """The reverse, before the record changes."""
        self.live_bytes -= len(schedule.spec.task.args)
        self.schedule_index.remove(schedule)

    # --- stubs ----------------------------------------------------------------------------------------------------
    def attach_tombstone(self, stub: Tombstone) -> None:
        self.live_bytes += stub.size
        if stub.key:
            self.keys[stub.namespace, stub.key] = stub.id
        if stub.end_seq:
            self.tombstone_expiry.append((stub.until_elapsed, stub.id, stub.end_seq))
            self.timers.expect(stub.until_elapsed)
        if stub.notify_state is NotifyState.PENDING:
            self.notify_queue.append((stub.id, stub.end_seq))

    def detach_tombstone(self, stub: Tombstone) -> None:
        self.live_bytes -= stub.size
        if stub.key:
            del self.keys[stub.namespace, stub.key]

    def attach_idempotency_record(self, record: IdempotencyRecord) -> None:
        self.idempotency_expiry.append((record.number, record.until, record.key))

    def sort_queues(self) -> None:
        """After a restore, in which records came in any order."""
        self.idempotency_expiry = deque(sorted(self.idempotency_expiry))
        self.tombstone_expiry = deque(sorted(self.tombstone_expiry, key=lambda waiting: waiting[2]))
        self.notify_queue = deque(sorted(self.notify_queue, key=lambda waiting: waiting[1]))
