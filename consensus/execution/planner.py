"""Tasks taken in here that stand before all that is ready: they have the next place that becomes free here.

Law: a hint. They are claimed right behind their submission, without waiting for the claim that is on its way; the state
decides as ever, and a peer that has a free place may be sooner.

Which ready tasks should this peer claim now?

Law: every peer computes the same deal from the same replica, so peers rarely collide; the compare-and-set claim makes
it safe when they do. The strategy of a task, usually affinity, ranks the peers for it. A ready task that its favourite
does not take is open to the peer ranked k-th after k x `claim_patience`, so a frozen favourite delays nobody for long.
What requires more than is free anywhere is passed over, not for ever: a peer makes room for it (`machine/room.py`).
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
"""Those beyond are claimed as all others are."""


class UrgentQueue:
    def __init__(self) -> None:
        self._tasks: deque[TaskId] = deque()

    def __bool__(self) -> bool:
        return bool(self._tasks)

    def add(self, urgent: Iterable[NewTask], machine: StateMachine, session: PeerSession, now_ms: int) -> None:
        """Those of them that come before the first ready task, which is of the same queue: between queues it is a
        matter of shares, and the state knows whose turn it is."""
        head = next(iter(machine.assignment_candidates(session, 1)), None)
        if head is None:
            return
        stands_ms = wall_ms_of(head.ready_stamp) - priority_offset_of(head)
        for task in urgent:
            is_first = now_ms - task.priority * PRIORITY_STEP_MS < stands_ms
            if (
                is_first
                and (task.namespace, task.queue) == (head.namespace, head.queue)
                and len(self._tasks) < MAX_URGENT
            ):
                self._tasks.append(task.id)

    def take(self, machine: StateMachine, places: int) -> list[TaskId]:
        """Up to so many that nobody has claimed yet, as far as is known here; one on its way to the log is not."""
        taken: list[TaskId] = []
        while self._tasks and len(taken) < places:
            task = self._tasks.popleft()
            known = machine.tasks.get(task)
            if known is None or (known.state is State.READY and not known.attempt):
                taken.append(task)
        return taken


NEVER = float("inf")
NO_RESOURCES: Mapping[str, int] = {}
LOOK_AHEAD = 64
"""Ready tasks looked at beyond what should be enough, so that tasks waiting for patience do not hide others."""


class ObservedTask(NamedTuple):
    """A ready task at the head that is another peer's to take."""

    since: float
    """When this replica first saw it so."""
    ranked: tuple[PeerId, ...]
    """The peers that suit it, its favourite first."""


class CapacityLedger:
    """What each peer has left as tasks are dealt out. `free`: our own places; `promised`: what we have claimed."""

    def __init__(
        self,
        machine: StateMachine,
        offered: Mapping[PeerId, frozenset[str]],
        me: PeerId,
        free: int,
        promised: Collection[Mapping[str, int]],
    ) -> None:
        self._sessions = machine.sessions
        self._offered = offered
        self.free_slots = {peer: session.slots - session.running for peer, session in machine.sessions.items()}
        self.free_slots[me] = free
        self.held = {peer: dict(machine.held_by(peer)) for peer in machine.sessions}
        self._reserved: dict[PeerId, frozenset[str]] = {}
        """Resources that a peer gives to nobody else, until the task has room that stands before all others there."""
        for requires in promised:
            self._hold(me, requires)

    def assign(self, peer: PeerId, requires: Mapping[str, int]) -> None:
        self.free_slots[peer] -= 1
        if requires:
            self._hold(peer, requires)

    def eligible_peers(self, handler: str, requires: Mapping[str, int], peers: Collection[PeerId]) -> list[PeerId]:
        """Those of the peers that could take such a task now."""
        places, offered = self.free_slots, self._offered
        able = [peer for peer in peers if places[peer] > 0 and handler in offered[peer]]
        return [peer for peer in able if self._has_free(peer, requires)] if requires else able

    def reserve(self, peer: PeerId, requires: Mapping[str, int]) -> list[PeerId]:
        """The peer makes room for such a task, if it does not for another ("": nobody does). Nobody takes it now."""
        if peer and peer not in self._reserved:
            self._reserved[peer] = frozenset([name for name in requires if self._lacks(peer, name, requires[name])])
        return []

    def _has_free(self, peer: PeerId, requires: Mapping[str, int]) -> bool:
        kept = self._reserved.get(peer, ())
        return not any(self._lacks(peer, name, amount) or name in kept for name, amount in requires.items() if amount)

    def _lacks(self, peer: PeerId, name: str, amount: int) -> bool:
        return self._sessions[peer].info.resources.get(name, 0) - self.held[peer].get(name, 0) < amount

    def _hold(self, peer: PeerId, requires: Mapping[str, int]) -> None:
        held = self.held[peer]
        for name, amount in requires.items():
            held[name] = held.get(name, 0) + amount


class Planner:
    def __init__(
        self, me: PeerId, patience_s: float, placing: PlacementPolicy, places_for: Callable[[str], int]
    ) -> None:
        """`places_for`: as that of `ports.Work`."""
        self._me = me
        self._steal_delay_s = patience_s
        self._policy = placing
        self._slots_for = places_for
        self._seen: dict[TaskId, ObservedTask] = {}
        self._infos: dict[PeerId, PeerDescriptor] = {}
        """Of the peers ranked in what was seen."""
        self._rollouts: dict[str, int] = {}
        """Steps of each, as of then."""
        self._pending_resources: dict[TaskId, Mapping[str, int]] = {}
        """What tasks chosen here will hold once their claim is applied."""
        self._claiming: set[TaskId] = set()
        self._handler_cache: dict[PeerId, tuple[PeerDescriptor, frozenset[str]]] = {}
        self.due = NEVER
        """When a task that is another peer's to take will be open to this one."""
        self._last_empty_plan: tuple[int, int, int] | None = None
        """What the last look that chose nothing went by: the same gives nothing again before `due`."""

    def is_idle(self, machine: StateMachine) -> bool:
        """Nothing is ready beyond what is being claimed; the planner then has nothing to remember."""
        if machine.ready_count > len(self._claiming):
            return False
        self.due = NEVER
        self._last_empty_plan = None
        self._seen.clear()
        return True

    def choose(self, machine: StateMachine, held: Collection[TaskId], free: int, now: float) -> list[Task]:
        """Up to `free` tasks to claim now, in order. The caller reports each by `claimed` and `settled`. `held`: an
        earlier attempt of these is still in a thread here; a new one is for others, or for later.
        """
        goes_by = (machine.index, free, len(held))
        if goes_by == self._last_empty_plan and now < self.due:
            return []
        self.due = NEVER
        chosen = self._plan(machine, held, free, now)
        self._last_empty_plan = goes_by if free > 0 and not chosen else None
        return chosen

    def _plan(self, machine: StateMachine, held: Collection[TaskId], free: int, now: float) -> list[Task]:
        mine = machine.sessions.get(self._me)
        if mine is None:
            self._seen.clear()
            return []
        if free <= 0:
            return []  # what was seen stays seen: a frozen favourite's tasks grow older while we are busy
        infos = self._refresh_peers(machine)
        offered = {peer: self._handlers_of(peer, info) for peer, info in infos.items()}
        me = self._me
        deal = CapacityLedger(machine, offered, me, free, self._pending_resources.values())
        places = deal.free_slots
        places_for = cache(self._slots_for)
        taken = len(held) + len(self._claiming)
        look = free * len(infos) + len(self._claiming) + LOOK_AHEAD
        chosen: list[Task] = []
        seen: dict[TaskId, ObservedTask] = {}
        for task in machine.assignment_candidates(mine, look):
            if task.id in self._claiming or task.id in held:
                continue
            sight = self._seen.get(task.id) or self._observe(task, machine, deal, now)
            if task.options is None:
                requires, handler = NO_RESOURCES, task.handler
                able = [peer for peer in sight.ranked if places[peer] > 0 and handler in offered[peer]]
            else:
                requires = task.options.requires
                able = deal.eligible_peers(task.current_handler, requires, sight.ranked) or deal.reserve(
                    machine.reserving_peer(task), requires
                )
                if me not in able:
                    continue  # what was dealt before has taken what it requires
            open_at = sight.since + self._steal_delay_s * able.index(me)
            if now >= open_at:
                if taken + len(chosen) >= places_for(task.current_handler):
                    break  # it would wait here behind others, for longer than where a thread is free
                chosen.append(task)
                deal.assign(me, requires)
                if requires:
                    self._pending_resources[task.id] = requires
                if len(chosen) == free:
                    break
            else:
                deal.assign(able[0], requires)
                seen[task.id] = sight
                self.due = min(self.due, open_at)
        self._seen = seen
        return chosen

    def _observe(self, task: Task, machine: StateMachine, deal: CapacityLedger, now: float) -> ObservedTask:
        placing = placement_policy_for(task, machine.rollouts, self._policy)
        return ObservedTask(now, rank_peers(task, machine.with_version(task), deal.held, deal.free_slots, placing))

    def _refresh_peers(self, machine: StateMachine) -> dict[PeerId, PeerDescriptor]:
        """What the peers say of themselves. When it changes, or a rollout does, so may everybody's favourites."""
        infos = {peer: session.info for peer, session in machine.sessions.items()}
        rollouts = {name: rollout.steps for name, rollout in machine.rollouts.items()}
        if infos != self._infos or rollouts != self._rollouts:
            self._infos, self._rollouts = infos, rollouts
            self._seen.clear()
        return infos

    def can_claim_immediately(self, task: NewTask, machine: StateMachine) -> bool:
        """Whether the peer that takes the task in may claim it in the same batch, without a look at the others."""
        is_tried = any(one.kind == "strategy" or name == task.handler for name, one in machine.rollouts.items())
        return task.options is None and self._policy.default == SPREAD and not is_tried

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
