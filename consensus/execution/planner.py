"""Choose the ready tasks that this peer should claim.

Invariants:

- All peers compute the same assignment from the same state, so they rarely compete. Claims are compare-and-set, so
  competing is safe.
- The placement strategy ranks the peers for each task. The peer at rank k may claim it after k times `steal_delay_s`,
  so a frozen peer delays tasks only briefly.
- A task that fits nowhere is skipped at first. One peer later reserves capacity for it, so it does not starve.
"""

from collections import deque
from collections.abc import Callable, Collection, Iterable, Mapping
from functools import cache
from typing import NamedTuple

from quorate.consensus.execution.placement import placement_policy_for, rank_peers
from quorate.consensus.fsm import PeerSession, StateMachine
from quorate.consensus.fsm.records.sort_keys import priority_offset_of
from quorate.consensus.protocol.commands import PeerDescriptor
from quorate.consensus.protocol.ports import PeerId
from quorate.scheduling.model.hlc import wall_ms_of
from quorate.scheduling.model.task import NewTask, State, Task, TaskId
from quorate.scheduling.placement.strategies import SPREAD, PlacementPolicy
from quorate.scheduling.policy.priority import PRIORITY_STEP_MS

MAX_URGENT = 64
"""The capacity of `UrgentQueue`. High-priority tasks that do not fit are claimed in the normal way."""


class UrgentQueue:
    """High-priority tasks submitted through this peer, which get its next free worker slots.

    A peer normally waits for its previous claim to be answered before it claims more. These tasks skip that wait. This
    is only an optimization, and another peer may still claim them first.
    """

    def __init__(self) -> None:
        self._tasks: deque[TaskId] = deque()

    def __bool__(self) -> bool:
        return bool(self._tasks)

    def add(self, urgent: Iterable[NewTask], machine: StateMachine, session: PeerSession, now_ms: int) -> None:
        """Remember the new tasks whose priority puts them ahead of the ready task that this peer would claim next.

        Only tasks in the same queue as that ready task qualify, because the order between different queues is decided
        by fair sharing and not by priority.
        """
        head = next(iter(machine.assignment_candidates(session, 1)), None)
        if head is None:
            return
        head_rank_ms = wall_ms_of(head.ready_stamp) - priority_offset_of(head)
        for task in urgent:
            is_first = now_ms - task.priority * PRIORITY_STEP_MS < head_rank_ms
            if (
                is_first
                and (task.namespace, task.queue) == (head.namespace, head.queue)
                and len(self._tasks) < MAX_URGENT
            ):
                self._tasks.append(task.id)

    def take(self, machine: StateMachine, limit: int) -> list[TaskId]:
        """Remove and return up to `limit` unclaimed tasks, including those whose submission is not yet committed."""
        taken: list[TaskId] = []
        while self._tasks and len(taken) < limit:
            task = self._tasks.popleft()
            known = machine.tasks.get(task)
            if known is None or (known.state is State.READY and not known.attempt):
                taken.append(task)
        return taken


NEVER = float("inf")
NO_RESOURCES: Mapping[str, int] = {}
LOOK_AHEAD = 64
"""How many more ready tasks a peer inspects than it has free slots, since some will be left to other peers."""


class ObservedTask(NamedTuple):
    """A ready task that this peer does not claim yet, because a better-ranked peer is expected to claim it."""

    since: float
    """The time at which this peer first saw the task."""
    ranked: tuple[PeerId, ...]
    """The suitable peers, best first."""


class CapacityLedger:
    """Tracks the remaining slots and resources of each peer during one planning pass.

    `free` is this peer's free slot count, and `pending` lists the resources of its uncommitted claims.
    """

    def __init__(
        self,
        machine: StateMachine,
        handlers: Mapping[PeerId, frozenset[str]],
        me: PeerId,
        free: int,
        pending: Collection[Mapping[str, int]],
    ) -> None:
        self._sessions = machine.sessions
        self._handlers = handlers
        self.free_slots = {peer: session.slots - session.running for peer, session in machine.sessions.items()}
        self.free_slots[me] = free
        self.held = {peer: dict(machine.held_by(peer)) for peer in machine.sessions}
        self._reserved: dict[PeerId, frozenset[str]] = {}
        """The resources that each peer is reserving for a starved task."""
        for requires in pending:
            self._hold(me, requires)

    def assign(self, peer: PeerId, requires: Mapping[str, int]) -> None:
        self.free_slots[peer] -= 1
        if requires:
            self._hold(peer, requires)

    def eligible_peers(self, handler: str, requires: Mapping[str, int], peers: Collection[PeerId]) -> list[PeerId]:
        """Return the peers that have the handler, a free slot and the required resources."""
        free_slots, handlers = self.free_slots, self._handlers
        eligible = [peer for peer in peers if free_slots[peer] > 0 and handler in handlers[peer]]
        return [peer for peer in eligible if self._has_free(peer, requires)] if requires else eligible

    def reserve(self, peer: PeerId, requires: Mapping[str, int]) -> list[PeerId]:
        """Set aside resources on `peer` for a task that has waited too long, so that smaller tasks do not take them.

        A peer reserves resources for only one task at a time. The return value is the list of peers that can start the
        task now, which is always empty.
        """
        if peer and peer not in self._reserved:
            self._reserved[peer] = frozenset([name for name in requires if self._lacks(peer, name, requires[name])])
        return []

    def _has_free(self, peer: PeerId, requires: Mapping[str, int]) -> bool:
        reserved = self._reserved.get(peer, ())
        return not any(
            self._lacks(peer, name, amount) or name in reserved for name, amount in requires.items() if amount
        )

    def _lacks(self, peer: PeerId, name: str, amount: int) -> bool:
        return self._sessions[peer].info.resources.get(name, 0) - self.held[peer].get(name, 0) < amount

    def _hold(self, peer: PeerId, requires: Mapping[str, int]) -> None:
        held = self.held[peer]
        for name, amount in requires.items():
            held[name] = held.get(name, 0) + amount


class Planner:
    def __init__(
        self, me: PeerId, steal_delay_s: float, policy: PlacementPolicy, slots_for: Callable[[str], int]
    ) -> None:
        self._me = me
        self._steal_delay_s = steal_delay_s
        self._policy = policy
        self._slots_for = slots_for
        self._seen: dict[TaskId, ObservedTask] = {}
        self._infos: dict[PeerId, PeerDescriptor] = {}
        """The handlers and capacity that each peer advertised when the cached peer rankings were computed."""
        self._rollouts: dict[str, int] = {}
        """The revision of each rollout at the time when the cached peer rankings were computed."""
        self._pending_resources: dict[TaskId, Mapping[str, int]] = {}
        """The resources of chosen tasks whose claims are not yet applied."""
        self._claiming: set[TaskId] = set()
        self._handler_cache: dict[PeerId, tuple[PeerDescriptor, frozenset[str]]] = {}
        self.due = NEVER
        """The earliest time at which this peer may claim a task that a better-ranked peer has left unclaimed."""
        self._last_empty_plan: tuple[int, int, int] | None = None
        """The inputs of the last planning pass that found nothing to claim.

        While the inputs stay the same, planning is skipped until the time `due`.
        """

    def is_idle(self, machine: StateMachine) -> bool:
        """Return True, and clear the caches, if every ready task is already being claimed."""
        if machine.ready_count > len(self._claiming):
            return False
        self.due = NEVER
        self._last_empty_plan = None
        self._seen.clear()
        return True

    def choose(self, machine: StateMachine, held: Collection[TaskId], free: int, now: float) -> list[Task]:
        """Return up to `free` tasks to claim, in order.

        Tasks in `held` are skipped because an earlier attempt still occupies a worker. The caller reports each claim
        through `on_claim_sent` and `on_claim_resolved`.
        """
        inputs = (machine.index, free, len(held))
        if inputs == self._last_empty_plan and now < self.due:
            return []
        self.due = NEVER
        chosen = self._plan(machine, held, free, now)
        self._last_empty_plan = inputs if free > 0 and not chosen else None
        return chosen

    def _plan(self, machine: StateMachine, held: Collection[TaskId], free: int, now: float) -> list[Task]:
        session = machine.sessions.get(self._me)
        if session is None:
            self._seen.clear()
            return []
        if free <= 0:
            # Remember when each task was first seen, so that the wait before this peer may claim another peer's task
            # keeps running while this peer is busy.
            return []
        infos = self._refresh_peers(machine)
        handlers = {peer: self._handlers_of(peer, info) for peer, info in infos.items()}
        me = self._me
        ledger = CapacityLedger(machine, handlers, me, free, self._pending_resources.values())
        free_slots = ledger.free_slots
        slots_for = cache(self._slots_for)
        taken = len(held) + len(self._claiming)
        limit = free * len(infos) + len(self._claiming) + LOOK_AHEAD
        chosen: list[Task] = []
        seen: dict[TaskId, ObservedTask] = {}
        for task in machine.assignment_candidates(session, limit):
            if task.id in self._claiming or task.id in held:
                continue
            observed = self._seen.get(task.id) or self._observe(task, machine, ledger, now)
            if task.options is None:
                requires, handler = NO_RESOURCES, task.handler
                eligible = [peer for peer in observed.ranked if free_slots[peer] > 0 and handler in handlers[peer]]
            else:
                requires = task.options.requires
                eligible = ledger.eligible_peers(task.current_handler, requires, observed.ranked) or ledger.reserve(
                    machine.reserving_peer(task), requires
                )
                if me not in eligible:
                    continue  # Earlier tasks in this pass used up the resources.
            open_at = observed.since + self._steal_delay_s * eligible.index(me)
            if now >= open_at:
                if taken + len(chosen) >= slots_for(task.current_handler):
                    break  # The task would start sooner on a peer with a free worker.
                chosen.append(task)
                ledger.assign(me, requires)
                if requires:
                    self._pending_resources[task.id] = requires
                if len(chosen) == free:
                    break
            else:
                ledger.assign(eligible[0], requires)
                seen[task.id] = observed
                self.due = min(self.due, open_at)
        self._seen = seen
        return chosen

    def _observe(self, task: Task, machine: StateMachine, ledger: CapacityLedger, now: float) -> ObservedTask:
        policy = placement_policy_for(task, machine.rollouts, self._policy)
        return ObservedTask(now, rank_peers(task, machine.with_version(task), ledger.held, ledger.free_slots, policy))

    def _refresh_peers(self, machine: StateMachine) -> dict[PeerId, PeerDescriptor]:
        """Return the handlers and capacity that each peer advertises.

        If these or any rollout have changed since the last call, also discard the cached peer rankings.
        """
        infos = {peer: session.info for peer, session in machine.sessions.items()}
        rollouts = {name: rollout.steps for name, rollout in machine.rollouts.items()}
        if infos != self._infos or rollouts != self._rollouts:
            self._infos, self._rollouts = infos, rollouts
            self._seen.clear()
        return infos

    def can_claim_immediately(self, task: NewTask, machine: StateMachine) -> bool:
        """Return whether the peer that received a task may claim it right away, without ranking the other peers."""
        in_rollout = any(
            rollout.kind == "strategy" or name == task.handler for name, rollout in machine.rollouts.items()
        )
        return task.options is None and self._policy.default == SPREAD and not in_rollout

    def _handlers_of(self, peer: PeerId, info: PeerDescriptor) -> frozenset[str]:
        known = self._handler_cache.get(peer)
        if known is None or known[0] is not info:
            known = self._handler_cache[peer] = (info, frozenset(info.handlers))
        return known[1]

    def on_claim_sent(self, task: TaskId) -> None:
        self._last_empty_plan = None
        self._claiming.add(task)

    def on_claim_resolved(self, task: TaskId) -> None:
        self._last_empty_plan = None
        self._claiming.discard(task)
        self._pending_resources.pop(task, None)

    @property
    def claiming(self) -> int:
        return len(self._claiming)
