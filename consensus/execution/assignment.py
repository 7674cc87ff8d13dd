"""Decide whether this peer claims one ready task, given what the earlier tasks of a planning pass have used.

The planner asks these questions in order: `lacks_woken_room`, `list_eligible_peers`, `order_peers`, `find_claim_time`
and `check_worker`.

Invariant: the functions change nothing. Only the planner enters their answers in the ledgers.
"""

import enum
from collections.abc import Callable, Collection, Container, Iterable, Mapping
from math import inf

import msgspec

from quorate.consensus.execution.placement import is_distant
from quorate.consensus.fsm import StateMachine
from quorate.consensus.fsm.store.capacity import SlotUsage
from quorate.consensus.protocol.ports import ISOLATED_TASK, PeerId
from quorate.scheduling.model.task import Task
from quorate.scheduling.placement.score import PeerLoad
from quorate.scheduling.placement.strategies import load_bound

Loads = Mapping[PeerId, PeerLoad]
STICKY_RANKS = 4
"""The peer that has cached a workflow is ahead of the next one by this many further ranks."""


class ObservedTask(msgspec.Struct, frozen=True, gc=False):
    """A ready task that this peer does not claim yet, because a better-ranked peer is expected to claim it."""

    since: float
    """The time at which this peer first saw the task."""
    fence: int
    """The task's fencing token then. If it has changed, the task has run and become ready again in the meantime."""
    ranked: tuple[PeerId, ...]
    """The suitable peers, best first."""
    spread: bool
    """Whether the ranking is only the hash order, which gives way to the load of the peers."""
    sticky: PeerId = ""
    """The peer that goes before all others because it has cached the workflow, if any."""


class SlotLedger:
    """Tracks the slots of each peer for one kind of handler, sync or async, while tasks are assigned."""

    def __init__(self, machine: StateMachine, for_async: bool, loads: Loads) -> None:
        usage = {peer: machine.slot_usage(session, for_async) for peer, session in machine.sessions.items()}
        self.free = {peer: slots.free if machine.takes_tasks(peer) else 0 for peer, slots in usage.items()}
        self.running = {peer: slots.running for peer, slots in usage.items()}
        self.workers = {peer: slots.workers for peer, slots in usage.items()}
        self._avoided = {peer for peer, session in machine.sessions.items() if session.missed_claim}
        self._distant = {peer for peer, load in loads.items() if is_distant(load)}
        self.bound = inf
        """A peer whose load exceeds this value gets a task only if no other peer can take it."""
        self.woken_room = 0
        """How many more workflows that their timers have woken the planning peer may choose."""

    def assign(self, peer: PeerId, count: int = 1) -> None:
        self.free[peer] -= count
        self.running[peer] += count

    def has_idle_worker(self, peer: PeerId) -> bool:
        return self.free[peer] > 0 and self.running[peer] < self.workers[peer]

    def load(self, peer: PeerId) -> float:
        return self.running[peer] / (self.workers[peer] or 1)

    def usage(self) -> dict[PeerId, SlotUsage]:
        return {peer: SlotUsage(self.running[peer], free, self.workers[peer]) for peer, free in self.free.items()}

    def balance(self, peers: Iterable[PeerId], tasks: int) -> None:
        """Set the bound so that `tasks` new attempts even out the load of `peers`, unless they fill all the slots."""
        available = [peer for peer in peers if self.free[peer] > 0 and peer not in self._avoided]
        if len(available) > 1 and tasks < sum([self.free[peer] for peer in available]):
            self.bound = load_bound([(self.running[peer], self.workers[peer]) for peer in available], tasks)

    def by_load(self, peers: list[PeerId]) -> list[PeerId]:
        """Reorder a hash ranking: peers within the bound come first, and the others follow, least loaded first.

        A distant peer keeps the tasks that hash to it, but is the last resort for the others. So is a peer that has
        just missed a claim.
        """
        if self.bound == inf and not self._avoided:
            return peers
        last_resorts = self._avoided
        if self._distant:
            last_resorts = last_resorts | (self._distant - {peers[0]})
        return sorted(peers, key=lambda peer: (peer in last_resorts, max(self.load(peer), self.bound)))


class CapacityLedger:
    """Tracks the remaining resources of each peer during one planning pass.

    `pending` lists the resources of this peer's uncommitted claims.
    """

    def __init__(self, machine: StateMachine, me: PeerId, pending: Collection[Mapping[str, int]]) -> None:
        self._sessions = machine.sessions
        self.held = {peer: dict(machine.held_by(peer)) for peer in machine.sessions}
        self._reserved: dict[PeerId, frozenset[str]] = {}
        """The resources that each peer is reserving for a starved task."""
        for requires in pending:
            self.hold(me, requires)

    def reserve(self, peer: PeerId, requires: Mapping[str, int]) -> None:
        """Set aside resources on `peer` for a task that has waited too long, so that smaller tasks do not take them.

        A peer reserves resources for only one task at a time. `peer` is "" if the task has not waited long enough.
        """
        if peer and peer not in self._reserved:
            self._reserved[peer] = frozenset([name for name in requires if self._lacks(peer, name, requires[name])])

    def has_free(self, peer: PeerId, requires: Mapping[str, int]) -> bool:
        reserved = self._reserved.get(peer, ())
        return not any(
            self._lacks(peer, name, amount) or name in reserved for name, amount in requires.items() if amount
        )

    def _lacks(self, peer: PeerId, name: str, amount: int) -> bool:
        return self._sessions[peer].info.resources.get(name, 0) - self.held[peer].get(name, 0) < amount

    def hold(self, peer: PeerId, requires: Mapping[str, int]) -> None:
        held = self.held[peer]
        for name, amount in requires.items():
            held[name] = held.get(name, 0) + amount


def lacks_woken_room(task: Task, slots: SlotLedger) -> bool:
    """Return whether a workflow that a timer has woken must wait, because this peer has enough of them."""
    return slots.woken_room <= 0 and task.is_woken_by_timer


def list_eligible_peers(
    task: Task,
    observed: ObservedTask,
    slots: SlotLedger,
    capacity: CapacityLedger,
    handlers: Mapping[PeerId, Container[str]],
) -> list[PeerId]:
    """Return the ranked peers that have the handler of a task, a free slot and the required resources.

    The peer that has cached a workflow needs no free slot. The others still wait for it, which saves a replay.
    """
    handler = task.current_handler
    peers = [
        peer
        for peer in observed.ranked
        if (slots.free[peer] > 0 or peer == observed.sticky) and handler in handlers[peer]
    ]
    if task.options is None or not task.options.requires:
        return peers
    return [peer for peer in peers if capacity.has_free(peer, task.options.requires)]


def order_peers(observed: ObservedTask, eligible: list[PeerId], slots: SlotLedger) -> list[PeerId]:
    """Return the eligible peers in the order in which they may claim a task."""
    ordered = slots.by_load(eligible) if observed.spread else eligible
    if not observed.sticky:
        return ordered
    return sorted(ordered, key=lambda peer: peer != observed.sticky)


def find_claim_time(peer: PeerId, observed: ObservedTask, ordered: list[PeerId], steal_delay_s: float) -> float:
    """Return the time from which a peer may claim a task. It waits one steal delay for each peer ahead of it."""
    rank = ordered.index(peer)
    if rank > 0 and ordered[0] == observed.sticky:
        rank += STICKY_RANKS  # Under load, a claim often takes longer than one steal delay.
    return observed.since + steal_delay_s * rank


class WorkerCheck(enum.Enum):
    """Whether the workers of this peer can take a task."""

    AVAILABLE = enum.auto()
    BUSY = enum.auto()
    """The task would start sooner on another peer. The tasks behind it must not overtake it here."""
    MISSING = enum.auto()
    """The task waits for a kind of worker, so the tasks behind it may use the free slots."""


def check_worker(task: Task, me: PeerId, slots: SlotLedger, taken: int, slots_for: Callable[[str], int]) -> WorkerCheck:
    """Decide whether this peer has a worker for a task that it may claim.

    Args:
        task: The task.
        me: This peer.
        slots: The ledger for the task's kind of handler.
        taken: The number of attempts that this peer holds, is claiming or has chosen in this pass.
        slots_for: Returns how many attempts of a handler this peer can hold, or 0 if no worker can run it.
    """
    limit = slots_for(task.current_handler)
    if not limit:
        return WorkerCheck.MISSING
    # After a crash beside 1,000 async attempts, the peer would otherwise claim all of them, and return most.
    is_isolated = task.runtime is not None and task.runtime.group_size == 1
    if is_isolated and taken >= slots_for(ISOLATED_TASK):
        return WorkerCheck.MISSING
    if taken >= limit:
        return WorkerCheck.BUSY
    if task.can_expire and not slots.has_idle_worker(me):
        return WorkerCheck.BUSY  # A claim ends the expiry, so a prefetched task could start too late.
    return WorkerCheck.AVAILABLE
