"""Choose the ready tasks that this peer should claim.

Invariants:

- All peers compute the same assignment from the same state, so they rarely compete. Claims are compare-and-set, so
  competing is safe.
- The placement strategy ranks the peers for each task. The peer at rank k may claim it after k times `steal_delay_s`,
  so a frozen peer delays tasks only briefly.
- The `spread` strategy ranks the least loaded peers first. Sync and async handlers have separate slots and loads.
- The peer that has cached a workflow ranks first for it. The others wait longer for it, even while its slots are
  full, because a replay would add to the load that has made it late.
- Workflows that their timers have woken are claimed as fast as they wake, and leave a tenth of each peer's workers.
  Thousands of them would otherwise fill all async slots at once, and a new task would wait until the first had ended.
- A task that fits nowhere is skipped at first. One peer later reserves capacity for it, so it does not starve.
- A task is claimed in advance, before it is ready, only for a pool of slots that no claimable task is waiting for.
  Tasks that cannot run, or that wait for other pools, do not prevent that (see `fsm/queries/claimable.py`).
"""

from collections import Counter, deque
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import cache
from heapq import merge
from math import inf

import msgspec

from quorate.consensus.execution.assignment import (
    CapacityLedger,
    Loads,
    ObservedTask,
    SlotLedger,
    WorkerCheck,
    check_worker,
    find_claim_time,
    lacks_woken_room,
    list_eligible_peers,
    order_peers,
)
from quorate.consensus.execution.placement import (
    find_sticky_peer,
    is_spread,
    placement_policy_for,
    rank_peers,
)
from quorate.consensus.fsm import PeerSession, StateMachine
from quorate.consensus.fsm.records.sort_keys import sort_priority, start_key
from quorate.consensus.fsm.records.sorted_index import Counts
from quorate.consensus.fsm.store.capacity import SlotPool
from quorate.consensus.fsm.store.throttles import queue_key_of
from quorate.consensus.protocol.commands import PeerDescriptor
from quorate.consensus.protocol.members import is_temporary
from quorate.consensus.protocol.ports import PeerId
from quorate.scheduling.model.journal import Suspend
from quorate.scheduling.model.task import NewTask, State, Task, TaskId, has_failure_handler
from quorate.scheduling.placement.strategies import SPREAD, PlacementPolicy, by_affinity
from quorate.scheduling.policy.priority import PROMOTION_AGE_MS

MAX_URGENT = 64
"""The capacity of `UrgentQueue`. High-priority tasks that do not fit are claimed in the normal way."""


class UrgentQueue:
    """High-priority tasks submitted through this peer, which get its next free worker slots.

    A peer normally waits for its previous claim to be answered before it claims more. These tasks skip that wait. This
    is only an optimization, and another peer may still claim them first.
    """

    def __init__(self) -> None:
        self._tasks: deque[NewTask] = deque()

    def __bool__(self) -> bool:
        return bool(self._tasks)

    def add(self, urgent: Iterable[NewTask], machine: StateMachine, session: PeerSession, elapsed: int) -> None:
        """Remember the new tasks whose priority puts them ahead of the ready task that this peer would claim next.

        Only tasks in the same queue as that ready task qualify, because the order between different queues is decided
        by fair sharing and not by priority. No task qualifies once the ready task has waited for long, because a
        stream of them would take every free slot before a promoted task could.
        """
        head = next(iter(machine.assignment_candidates(session, session.info.handlers, 1)), None)
        if head is None or elapsed - head.ready_elapsed >= PROMOTION_AGE_MS:
            return
        for task in urgent:
            if (
                task.priority > sort_priority(head)
                and (task.namespace, task.queue) == (head.namespace, head.queue)
                and len(self._tasks) < MAX_URGENT
            ):
                self._tasks.append(task)

    def take(self, machine: StateMachine, limit: int, free_for: Callable[[str], int]) -> list[NewTask]:
        """Remove and return up to `limit` unclaimed tasks, including those whose submission is not yet committed.

        `free_for` returns the free slots for a handler. A task that has no slot stays in the queue.
        """
        taken: list[NewTask] = []
        for _ in range(len(self._tasks)):
            task = self._tasks.popleft()
            known = machine.tasks.get(task.id)
            if known is not None and (known.state is not State.READY or known.attempt):
                continue
            if len(taken) < limit and len(taken) < free_for(task.handler):
                taken.append(task)
            else:
                self._tasks.append(task)
        return taken


NO_RESOURCES: Mapping[str, int] = {}
NO_POOLS: frozenset[SlotPool] = frozenset()
AVOID_S = 30.0
LOOK_AHEAD = 64
"""How many more ready tasks a peer inspects than it has free slots, since some will be left to other peers."""
MAX_WAKING = 32
"""How many workflows that their timers have woken may be on a peer before they have recorded that."""
SPARED_SHARE = 10
"""Workflows that their timers have woken leave one in this many workers to other tasks."""


class PendingClaim(msgspec.Struct, frozen=True, gc=False):
    """The peer and the kind of slot that an uncommitted claim of this peer will use."""

    peer: PeerId
    is_async: bool


class Planner:
    def __init__(
        self, me: PeerId, steal_delay_s: float, policy: PlacementPolicy, slots_for: Callable[[str], int], loads: Loads
    ) -> None:
        self._me = me
        self._steal_delay_s = steal_delay_s
        self._policy = policy
        self._slots_for = slots_for
        self._loads = loads
        self._seen: dict[TaskId, ObservedTask] = {}
        """The tasks that the last planning pass has left for later."""
        self._avoided: dict[TaskId, float] = {}
        """The tasks that this peer does not claim, each with the time at which that ends."""
        self._infos: dict[PeerId, PeerDescriptor] = {}
        """The handlers and capacity that each peer advertised when the cached peer rankings were computed."""
        self._rollouts: dict[str, int] = {}
        """The revision of each rollout at the time when the cached peer rankings were computed."""
        self._pending_resources: dict[TaskId, Mapping[str, int]] = {}
        """The resources of chosen tasks whose claims are not yet applied."""
        self._claiming: dict[TaskId, PendingClaim] = {}
        self._superseded: Counts[TaskId] = Counts()
        """The number of unresolved claims for each task that a later claim has replaced in `_claiming`."""
        self._claim_counts: Counter[PendingClaim] = Counter()
        self._backlogged: frozenset[SlotPool] = frozenset()
        self._backlog_inputs: tuple[int, int] | None = None
        """The log index and the `check_count` of the claimable tasks when `_backlogged` was computed."""
        self.claiming = 0
        """The number of uncommitted claims for this peer's own slots."""
        self._last_chosen: dict[PeerId, int] = {}
        """For each peer, the value of `_choices` when it last got a new task. Equally loaded peers take turns."""
        self._choices = 0
        self._handlers: dict[PeerId, frozenset[str]] = {}
        self._kinds: dict[bool, frozenset[str]] = {}
        """This peer's handlers, keyed by whether they are async."""
        self.due = inf
        """The earliest time at which this peer may claim a task that a better-ranked peer has left unclaimed."""
        self._last_empty_plan: tuple[int, int, int, int] | None = None
        """The inputs of the last planning pass that found nothing to claim.

        While the inputs stay the same, planning is skipped until the time `due`.
        """

    def avoid(self, task: TaskId, now: float) -> None:
        """Leave a task to the other peers for a while."""
        self._avoided = {other: until for other, until in self._avoided.items() if until > now}
        self._avoided[task] = now + AVOID_S

    def _is_avoided(self, task: TaskId, now: float) -> bool:
        """Return whether to leave a task to the other peers. If so, plan again when that ends."""
        until = self._avoided.get(task, now)
        if until > now:
            self.due = min(self.due, until)
        return until > now

    def find_backlogged(self, machine: StateMachine) -> frozenset[SlotPool]:
        """Return the pools for which a task is claimable that this peer is not already claiming."""
        claimable = machine.claimable
        if not claimable.counts:
            return NO_POOLS
        inputs = (machine.index, claimable.check_count)
        if inputs != self._backlog_inputs:
            unclaimed = dict(claimable.counts)
            if min(unclaimed.values()) <= len(self._claiming):  # Otherwise, the claims cannot empty any pool.
                for task in filter(None, map(machine.tasks.get, self._claiming)):
                    for pool in claimable.pools_of(task):
                        unclaimed[pool] = unclaimed.get(pool, 0) - 1
            self._backlogged = frozenset([pool for pool, count in unclaimed.items() if count > 0])
            self._backlog_inputs = inputs
        return self._backlogged

    def has_backlog(self, machine: StateMachine, peer: PeerId, handler: str) -> bool:
        """Return whether a claim for a new task of `handler` on `peer` would overtake a claimable task."""
        backlogged = self.find_backlogged(machine)
        return bool(backlogged) and machine.pool_of(machine.sessions[peer], handler) in backlogged

    def has_backlog_everywhere(self, machine: StateMachine, handler: str) -> bool:
        """Return whether `has_backlog` is true for every peer that has a handler."""
        return bool(machine.claimable.counts) and all(
            self.has_backlog(machine, peer, handler)
            for peer, session in machine.sessions.items()
            if handler in session.info.handlers
        )

    def is_idle(self, machine: StateMachine) -> bool:
        """Return True, and clear the caches, if this peer is already claiming every task that is claimable for it."""
        backlogged = self.find_backlogged(machine)
        if backlogged and any(pool.peer == self._me for pool in backlogged):
            return False
        self.due = inf
        self._last_empty_plan = None
        self._seen.clear()
        return True

    def choose(self, machine: StateMachine, held: Collection[TaskId], free: int, now: float) -> list[Task]:
        """Return up to `free` tasks to claim, in order.

        Tasks in `held` are skipped because an earlier attempt still occupies a worker. The caller reports each claim
        through `on_claim_sent` and `on_claim_resolved`.
        """
        # Plan at least once per second, because the workers' capacity for a handler can change without a log entry.
        inputs = (machine.index, free, len(held), int(now))
        if inputs == self._last_empty_plan and now < self.due:
            return []
        self.due = inf
        session = machine.sessions.get(self._me)
        if session is None:
            self._seen.clear()
        # A busy peer remembers when it first saw each task, so the wait before it may claim another peer's task keeps
        # running.
        chosen = self._plan(machine, session, held, free, now) if session is not None and free > 0 else []
        self._last_empty_plan = inputs if free > 0 and not chosen else None
        return chosen

    def _plan(
        self, machine: StateMachine, session: PeerSession, held: Collection[TaskId], free: int, now: float
    ) -> list[Task]:
        """Visit the ready tasks in order, and assign each one to the peer that is expected to claim it."""
        self._refresh_peers(machine)
        me = self._me
        capacity = CapacityLedger(machine, me, self._pending_resources.values())
        candidates, ledgers = self._find_candidates(machine, session, held, free)
        async_handlers = self._kinds.get(True, ())
        slots_for = cache(self._slots_for)
        taken = {is_async: len(held) + self._claim_counts[PendingClaim(me, is_async)] for is_async in ledgers}
        chosen: list[Task] = []
        seen: dict[TaskId, ObservedTask] = {}
        for task in candidates:
            is_async = task.current_handler in async_handlers
            slots = ledgers.get(is_async)
            if slots is None or task.id in self._claiming or task.id in held or self._is_avoided(task.id, now):
                continue
            observed = self._observe(task, machine, capacity, slots, now)
            if lacks_woken_room(task, slots):
                seen[task.id] = observed
                continue

            requires = NO_RESOURCES if task.options is None else task.options.requires
            eligible = list_eligible_peers(task, observed, slots, capacity, self._handlers)
            if requires and not eligible:
                capacity.reserve(machine.reserving_peer(task), requires)
            if me not in eligible:
                continue

            ordered = order_peers(observed, eligible, slots)
            claim_at = find_claim_time(me, observed, ordered, self._steal_delay_s)
            if now < claim_at:  # The first peer is expected to claim it, which affects the tasks behind it.
                slots.assign(ordered[0])
                capacity.hold(ordered[0], requires)
                seen[task.id] = observed
                self.due = min(self.due, claim_at)
                continue

            worker = check_worker(task, me, slots, taken[is_async], slots_for)
            if worker is WorkerCheck.MISSING:
                seen[task.id] = observed
                continue
            if worker is WorkerCheck.AVAILABLE:
                chosen.append(task)
                taken[is_async] += 1
                self._assign_to_self(task, requires, slots, capacity)
            if worker is WorkerCheck.BUSY or not slots.free[me]:
                del ledgers[is_async]  # This peer takes no further task of this kind.
            if not ledgers or len(chosen) == free:
                break
        self._seen = seen
        return chosen

    def _assign_to_self(
        self, task: Task, requires: Mapping[str, int], slots: SlotLedger, capacity: CapacityLedger
    ) -> None:
        slots.assign(self._me)
        if task.is_woken_by_timer:
            slots.woken_room -= 1
        if requires:
            capacity.hold(self._me, requires)
            self._pending_resources[task.id] = requires

    def _find_candidates(
        self, machine: StateMachine, session: PeerSession, held: Collection[TaskId], free: int
    ) -> tuple[Iterable[Task], dict[bool, SlotLedger]]:
        """Return the ready tasks to consider, and a ledger for each kind of handler that this peer has slots for.

        Each kind is looked up separately, so that a backlog of one kind does not hide the tasks of the other.
        """
        peer_count = len(self._handlers)
        found: list[list[Task]] = []
        ledgers: dict[bool, SlotLedger] = {}
        for is_async, names in self._kinds.items():
            own_free = self._own_free_slots(machine, session, is_async, free)
            if own_free <= 0:
                continue
            # The tasks hash evenly to the peers, so only one in `peer_count` has this peer as its first choice.
            limit = own_free * peer_count + len(self._claiming) + LOOK_AHEAD
            woken_room = 0
            if machine.woken_count:
                woken_room = min(own_free, self._find_woken_room(machine, session, held, is_async))
            woken_limit = woken_room * peer_count + LOOK_AHEAD if woken_room > 0 else 0
            tasks = machine.assignment_candidates(session, names, limit, woken_limit)
            if not tasks:
                continue
            found.append(tasks)
            slots = ledgers[is_async] = self._slot_ledger(machine, is_async)
            slots.free[self._me] = own_free
            slots.woken_room = woken_room
            if len(tasks) < limit:  # These are all the ready tasks, so they may be too few to fill every peer.
                wanted = {task.current_handler for task in tasks}
                peers = [peer for peer, served in self._handlers.items() if not served.isdisjoint(wanted)]
                unclaimed = sum([task.id not in self._claiming for task in tasks])
                slots.balance(peers, unclaimed)
        candidates = found[0] if len(found) == 1 else merge(*found, key=start_key)
        return candidates, ledgers

    def _find_woken_room(
        self, machine: StateMachine, session: PeerSession, held: Collection[TaskId], is_async: bool
    ) -> int:
        """Return how many workflows of one kind that their timers have woken this peer may add to the `held` tasks."""
        usage = machine.slot_usage(session, is_async)
        running = filter(None, map(machine.tasks.get, held))
        woken = [task for task in running if task.is_woken_by_timer and task.handler in self._kinds[is_async]]
        waking = sum([not machine.workflows.has_written(task.id) for task in woken])
        usable_slots = usage.total - usage.workers // SPARED_SHARE
        return min(MAX_WAKING - waking, usable_slots - len(woken))

    def free_slots_for(self, machine: StateMachine, free: int, handler: str) -> int:
        """Return how many of this peer's `free` slots a task of `handler` can use."""
        return self._own_free_slots(machine, machine.sessions[self._me], machine.is_async(handler, self._me), free)

    def _own_free_slots(self, machine: StateMachine, session: PeerSession, is_async: bool, free: int) -> int:
        """Return how many of this peer's `free` slots are for one kind of handler, or an upper bound.

        The replicated count of a kind still includes the attempts that have just finished, so the other kind's free
        slots are subtracted instead.
        """
        if not session.info.async_slots:
            return free
        other = (
            machine.slot_usage(session, not is_async).free - self._claim_counts[PendingClaim(self._me, not is_async)]
        )
        own = machine.slot_usage(session, is_async).free - self._claim_counts[PendingClaim(self._me, is_async)]
        return min(free, max(own, free - max(0, other)))

    def _slot_ledger(self, machine: StateMachine, is_async: bool) -> SlotLedger:
        """Return the slots of all peers for one kind of handler, after the claims that this peer has sent."""
        slots = SlotLedger(machine, is_async, self._loads)
        for claim, count in self._claim_counts.items():
            if claim.is_async == is_async and claim.peer in slots.free:
                slots.assign(claim.peer, count)
        return slots

    def _observe(
        self, task: Task, machine: StateMachine, capacity: CapacityLedger, slots: SlotLedger, now: float
    ) -> ObservedTask:
        """Rank the peers for a task, unless this peer has done so since the task became ready."""
        known = self._seen.get(task.id)
        if known is not None and known.fence == task.fence:
            return known
        is_plain = (
            task.options is None and task.runtime is None and not machine.rollouts and self._policy.default == SPREAD
        )
        if is_plain and not machine.router.is_mixed(task.handler):
            # Such a task needs only the hash order. `list_eligible_peers` removes the peers that lack its handler.
            return ObservedTask(now, task.fence, by_affinity(task.id, machine.sessions), spread=True)
        policy = placement_policy_for(task, machine.rollouts, self._policy)
        spread = is_spread(task, policy)
        usage = {} if spread else slots.usage()
        sessions = machine.router.sessions_for(task)
        ranked = rank_peers(task, sessions, capacity.held, usage, policy, self._loads)
        return ObservedTask(now, task.fence, ranked, spread, find_sticky_peer(machine, task, ranked))

    def place_new(
        self, machine: StateMachine, tasks: Iterable[NewTask], others: Sequence[PeerId], held: int, free: int
    ) -> dict[PeerId, list[NewTask]]:
        """Choose the least loaded peer for each task that is being submitted, while any peer has an idle worker.

        Args:
            machine: The local state.
            tasks: The tasks, most urgent first.
            others: The other peers for which this peer may make claims.
            held: The number of attempts that this peer's workers hold.
            free: The number of tasks that this peer can claim for itself.
        """
        me = self._me
        last_chosen = self._last_chosen
        peers = [me, *others] if free > 0 else others
        ledgers: dict[bool, SlotLedger] = {}
        own = {is_async: held + self._claim_counts[PendingClaim(me, is_async)] for is_async in (False, True)}
        placed: dict[PeerId, list[NewTask]] = {}
        full: set[str] = set()
        for task in tasks:
            handler = task.handler
            if handler in full:
                continue
            serving = self._list_open_peers(machine, peers, handler)
            is_async = bool(serving) and machine.is_async(handler, serving[0])
            slots = ledgers.get(is_async)
            if slots is None:
                slots = ledgers[is_async] = self._slot_ledger(machine, is_async)
            # Only a peer itself knows how many tasks of a handler it can prefetch without delaying them.
            may_prefetch = serving == [me] and machine.takes_tasks(me)
            idle = serving if may_prefetch else [peer for peer in serving if slots.has_idle_worker(peer)]
            if me in idle and (len(placed.get(me, ())) >= free or own[is_async] >= self._slots_for(handler)):
                idle.remove(me)
            if not idle:
                full.add(handler)
                continue
            peer = min(idle, key=lambda peer: (slots.load(peer), last_chosen.get(peer, 0)))
            if peer not in last_chosen:  # Temporary peers would otherwise accumulate here.
                for departed in [each for each in last_chosen if is_temporary(each) and each not in machine.sessions]:
                    del last_chosen[departed]
            self._choices += 1
            last_chosen[peer] = self._choices
            slots.assign(peer)
            own[is_async] += peer == me
            placed.setdefault(peer, []).append(task)
        return placed

    def _list_open_peers(self, machine: StateMachine, peers: Iterable[PeerId], handler: str) -> list[PeerId]:
        """Return those of `peers` that have a handler, and no backlog for the slots that it uses."""
        serving = [peer for peer in peers if handler in machine.sessions[peer].info.handlers]
        if not machine.claimable.counts:
            return serving
        return [peer for peer in serving if not self.has_backlog(machine, peer, handler)]

    def place_successors(
        self, machine: StateMachine, tasks: Sequence[Task | NewTask], preferred: Sequence[PeerId], finishing: int
    ) -> dict[PeerId, Task | NewTask]:
        """Choose a different peer for each task that an uncommitted command is about to make ready.

        That is the peer on which a workflow is cached or still running, and otherwise the least loaded peer.
        If any of the tasks cannot be placed in this way, none is placed, so that the ready queue decides their order.

        Args:
            machine: The local state.
            tasks: The tasks, most urgent first.
            preferred: The peers for which this peer may make claims. Among equally loaded peers, the first is chosen.
            finishing: The number of this peer's attempts that have ended, but that the state still lists as running.
        """
        if self._me not in machine.sessions:  # A peer still accepts signals after its session has ended.
            return {}
        rank = {peer: position for position, peer in enumerate(preferred)}
        placed: dict[PeerId, Task | NewTask] = {}
        for task in tasks:
            serving = [peer for peer, session in machine.sessions.items() if task.handler in session.info.handlers]
            if not serving or not self.can_claim_immediately(task, machine):
                return {}
            slots = self._slot_ledger(machine, machine.is_async(task.handler, serving[0]))
            slots.assign(self._me, -min(finishing, slots.running[self._me]))
            for peer in placed:
                slots.assign(peer)
            idle = self._list_open_peers(machine, self._find_idle_peers(machine, task, serving, slots), task.handler)
            best = min(idle, key=lambda peer: (slots.load(peer), rank.get(peer, len(rank))), default="")
            if best not in rank or best in placed:
                return {}
            placed[best] = task
        return placed

    def _find_idle_peers(
        self, machine: StateMachine, task: Task | NewTask, serving: Sequence[PeerId], slots: SlotLedger
    ) -> list[PeerId]:
        """Return the peers that can start a successor at once. A workflow stays on the peer that has its function."""
        if isinstance(task, Task) and task.state is State.RUNNING:
            # The next attempt takes over the slot of the current one.
            return [task.peer] if task.peer in serving and machine.takes_tasks(task.peer) else []
        sticky = find_sticky_peer(machine, task, serving) if isinstance(task, Task) else ""
        if sticky == self._me:
            return [sticky] if slots.free[sticky] > 0 else []  # Only a peer itself may prefetch.
        return [peer for peer in ([sticky] if sticky else serving) if slots.has_idle_worker(peer)]

    def _refresh_peers(self, machine: StateMachine) -> None:
        """Rebuild the caches if a rollout, or the handlers or capacity that any peer advertises, has changed."""
        infos = {peer: session.info for peer, session in machine.sessions.items()}
        rollouts = {name: rollout.steps for name, rollout in machine.rollouts.items()}
        is_redescribed = any(info is not self._infos.get(peer) for peer, info in infos.items())
        if is_redescribed or len(infos) != len(self._infos) or rollouts != self._rollouts:
            self._infos = infos
            self._rollouts = rollouts
            self._seen.clear()
            self._handlers = {peer: frozenset(info.handlers) for peer, info in infos.items()}
            async_names = frozenset([name for name in self._handlers[self._me] if machine.is_async(name, self._me)])
            kinds = {False: self._handlers[self._me] - async_names, True: async_names}
            self._kinds = {is_async: names for is_async, names in kinds.items() if names}

    def can_claim_immediately(self, task: Task | NewTask, machine: StateMachine) -> bool:
        """Return whether only the load of the peers decides where a task runs, so it can be placed in advance."""
        options = task.options
        if options is not None and (options.requires or options.where or options.prefer or options.strategy):
            return False
        if options is not None and (options.expires_in_ms or options.expires_at_ms):
            return False  # A claim ends the expiry, but one that is made in advance may be withdrawn.
        if machine.claimable.is_held_back(task):
            return False
        in_rollout = any(
            rollout.kind == "strategy" or name == task.handler for name, rollout in machine.rollouts.items()
        )
        return self._policy.default == SPREAD and not in_rollout and not machine.router.is_mixed(task.handler)

    def is_claiming(self, task: TaskId) -> bool:
        return task in self._claiming

    def on_claim_sent(self, task: TaskId, peer: PeerId, is_async: bool) -> None:
        if task in self._claiming:
            self._superseded.adjust(task, 1)
        self._forget_claim(task)
        claim = self._claiming[task] = PendingClaim(peer, is_async)
        self._claim_counts[claim] += 1
        self.claiming += peer == self._me

    def on_claim_resolved(self, task: TaskId) -> None:
        if task in self._superseded:
            self._superseded.adjust(task, -1)
            return
        self._forget_claim(task)
        self._pending_resources.pop(task, None)

    def _forget_claim(self, task: TaskId) -> None:
        self._last_empty_plan = self._backlog_inputs = None
        if (claim := self._claiming.pop(task, None)) is not None:
            self._claim_counts[claim] -= 1
            if not self._claim_counts[claim]:
                del self._claim_counts[claim]
            self.claiming -= claim.peer == self._me


MAX_INSPECTED = 64
"""The successors of a task with more dependents and children than this are left to the planners."""


def find_successors(machine: StateMachine, task: TaskId, children: Sequence[NewTask]) -> list[Task | NewTask]:
    """Return the tasks that become ready when `task` succeeds and submits `children`, highest priority first.

    The list is empty unless these tasks may start at once, and the end of `task` lets no earlier task start. The peer
    that ran the attempt proposes claims for them directly after its `Finish` command. Both normally share one log
    entry, so each link of a chain needs one Raft commit instead of two.

    A wrong prediction is harmless. The state machine checks these claims like any other, and the planners claim the
    tasks that were missed. That allows a claim for a parent that is still running, whose suspension may be committed
    first. `may_wake_at_once` covers the opposite order.
    """
    if (record := machine.tasks.get(task)) is None:
        return []
    parent = None if record.lineage is None else machine.workflows.waiting_parent(record)
    candidate_count = machine.dependent_count(task) + len(children) + (parent is not None)
    if not 0 < candidate_count <= MAX_INSPECTED:
        return []
    if machine.claimable.is_awaited(record):
        return []
    unblocked = [
        dependent
        for dependent in machine.dependents_of(task)
        if dependent.state is State.BLOCKED and dependent.pending_dependencies == 1
    ]
    if any(dependent.attempt for dependent in unblocked):
        return []  # After a manual retry, an earlier attempt may still occupy a worker.
    siblings = {child.id for child in children}
    startable = [
        child
        for child in children
        if not (child.held or child.delay_ms)
        and not any(other != task and (other in siblings or other in machine.tasks) for other in child.after)
    ]
    successors: list[Task | NewTask] = [*unblocked, *startable]
    # A guess must not take a peer from the tasks that are certain to become ready.
    if parent is not None and not (successors and parent.state is State.RUNNING):
        successors.append(parent)
    if any(successor.not_before_ms > machine.scheduling_ms for successor in successors):
        return []
    if any(map(has_failure_handler, successors)):
        return []  # If `task` fails after all, the claim would start a failure handler that the peer may not have.
    return sorted(successors, key=lambda successor: -successor.priority)


def find_woken(machine: StateMachine, task: TaskId) -> list[Task]:
    """Return the workflow that an uncommitted signal or suspension may make ready, as its only successor."""
    workflow = machine.workflows.wakeable(task)
    if workflow is None or queue_key_of(workflow) is not None or has_failure_handler(workflow):
        return []
    return [workflow]


def may_wake_at_once(machine: StateMachine, task: TaskId, outcome: Suspend) -> bool:
    """Return whether a workflow may be ready in the log entry that suspends it, as it is if a child has just ended."""
    record = machine.workflows.get(task)
    if record is None or outcome.hold:
        return False
    is_due = outcome.wake_at_ms is not None and outcome.wake_at_ms <= machine.scheduling_ms
    return is_due or bool(record.children) or record.length > outcome.status.seen
