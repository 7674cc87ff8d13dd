"""Measure this peer's load, rank the peers that could run a task, and explain that ranking to users.

Invariants:

- The explanation is computed by the same code that chooses and validates claims, so it matches what the peers do.
- Load only influences which peer is preferred for a task. It never decides a task's state.
"""

import math
from collections import deque
from collections.abc import Mapping, Sequence

import msgspec
from msgspec.structs import replace

from quorate.consensus.fsm import PeerEligibility, StateMachine
from quorate.consensus.fsm.records.core import PeerSession
from quorate.consensus.fsm.records.resources import RolloutRecord
from quorate.consensus.fsm.store.capacity import SlotUsage, is_suitable
from quorate.scheduling.model.options import DEFAULT_OPTIONS
from quorate.scheduling.model.rollout import select_variant
from quorate.scheduling.model.task import AttemptOutcome, Failed, State, Succeeded, Task
from quorate.scheduling.placement.constraints import satisfies
from quorate.scheduling.placement.resources import free_resources
from quorate.scheduling.placement.score import Candidate, PeerLoad, PlacementRequest, Score, score_candidates
from quorate.scheduling.placement.strategies import SPREAD, PlacementPolicy, by_affinity

NEARBY_RTT_MS = 10
"""The longest round trip to the leader at which a peer counts as nearby."""
NO_LOAD = PeerLoad()
"""The load of a peer that has not reported yet."""


def is_distant(load: PeerLoad) -> bool:
    """Return whether moving a task to this peer would add wide-area round trips to the task's latency."""
    return load.leader_rtt_ms > NEARBY_RTT_MS


def strategy_of(task: Task, policy: PlacementPolicy) -> str:
    """Return the task's placement strategy if it is installed on this peer, otherwise the default."""
    named = task.options.strategy if task.options is not None else ""
    return named if policy.has_strategy(named) else policy.default


def placement_policy_for(task: Task, rollouts: Mapping[str, RolloutRecord], policy: PlacementPolicy) -> PlacementPolicy:
    """Return the placement policy for a task, which can differ while a new placement strategy is being rolled out."""
    for rollout in rollouts.values():
        if (
            rollout.kind == "strategy"
            and select_variant(rollout, task, "") == rollout.new
            and policy.has_strategy(rollout.new)
        ):
            return replace(policy, default=rollout.new)
    return policy


def is_spread(task: Task, policy: PlacementPolicy) -> bool:
    """Return whether only the load of the suitable peers decides where the task runs."""
    return strategy_of(task, policy) == SPREAD and (task.options is None or not task.options.prefer)


def rank_peers(
    task: Task,
    sessions: Mapping[str, PeerSession],
    held: Mapping[str, Mapping[str, int]],
    usage: Mapping[str, SlotUsage],
    policy: PlacementPolicy,
    loads: Mapping[str, PeerLoad],
) -> tuple[str, ...]:
    """Rank the peers that can run a task, best first.

    Args:
        task: The task to place.
        sessions: The session of each peer.
        held: The resources in use on each peer.
        usage: The slots of each peer for the task's kind of handler.
        policy: The installed placement strategies and the name of the default one.
        loads: The load that each peer last reported.
    """
    suitable = [session for session in sessions.values() if is_suitable(session, task)]
    if is_spread(task, policy):
        return by_affinity(task.id, [session.peer for session in suitable])
    candidates = [candidate_of(session, held.get(session.peer, {}), usage[session.peer], loads) for session in suitable]
    return policy.rank(strategy_of(task, policy), placement_request_of(task), candidates)


def find_sticky_peer(machine: StateMachine, task: Task, ranked: Sequence[str]) -> str:
    """Return the peer that goes before all the `ranked` ones because it has cached the workflow, or "" if none does.

    The cache takes precedence over the placement strategy, but not over the task's own preferences.
    """
    peer = machine.workflows.caching_peer(task.id)
    if peer not in ranked:
        return ""
    session = machine.sessions[peer]
    if session.missed_claim or not session.slots or not machine.takes_tasks(peer):
        return ""
    if task.handler not in session.info.handlers:
        return ""
    preferences = (task.options or DEFAULT_OPTIONS).prefer

    def count_met(other: str) -> int:
        return sum([satisfies(other, machine.sessions[other].info, preference) for preference in preferences])

    return "" if preferences and count_met(peer) < count_met(ranked[0]) else peer


def candidate_of(
    session: PeerSession, held: Mapping[str, int], usage: SlotUsage, loads: Mapping[str, PeerLoad]
) -> Candidate:
    """Build the summary of a peer that a placement strategy uses to rank it."""
    info = session.info
    return Candidate(
        peer=session.peer,
        region=info.region,
        capabilities=info.capabilities,
        labels=info.labels,
        resources=info.resources,
        free=free_resources(info.resources, held),
        cost=info.cost,
        slots=usage.total,
        running=usage.running,
        load=loads.get(session.peer, NO_LOAD),
    )


def placement_request_of(task: Task) -> PlacementRequest:
    options = task.options or DEFAULT_OPTIONS
    return PlacementRequest(
        id=task.id,
        seq=task.seq,
        handler=task.current_handler,
        namespace=task.namespace,
        queue=task.queue,
        priority=task.priority,
        requires=options.requires,
        where=options.where,
        prefer=options.prefer,
        origin=options.origin,
    )


UNSUITABLE = frozenset({"no_handler", "no_suitable_peer"})


class RecommendedPeer(msgspec.Struct, frozen=True):
    """A peer that is suitable for a task. `eligibility` says why the task cannot start there now, if it cannot."""

    eligibility: PeerEligibility
    region: str
    score: Score
    free_slots: int


class PlacementAdvice(msgspec.Struct, frozen=True):
    strategy: str
    recommended: tuple[RecommendedPeer, ...]
    """The suitable peers, best first."""
    unsuitable: tuple[PeerEligibility, ...]
    """The peers that cannot run the task, each with the task's requirements that it does not meet."""
    run_ms: int
    """The typical run time of the handler, or 0 if it is unknown."""
    ahead: int | None
    """The number of ready tasks ahead in the same queue, or None if the task is not ready."""
    starts_in_ms: int | None
    """The estimated wait if no other task overtakes this one, or None if it is unknown."""


def explain_placement(
    machine: StateMachine, task: Task, policy: PlacementPolicy, loads: Mapping[str, PeerLoad]
) -> PlacementAdvice:
    policy = placement_policy_for(task, machine.rollouts, policy)
    eligibility = {entry.peer: entry for entry in machine.peer_eligibility(task)}
    suitable = {
        peer: session
        for peer, session in machine.sessions.items()
        if eligibility[peer].blocking_reason not in UNSUITABLE
    }
    handler = task.current_handler
    usage = {peer: machine.slot_usage(session, machine.is_async(handler, peer)) for peer, session in suitable.items()}
    held = {peer: machine.held_by(peer) for peer in suitable}
    candidates = [candidate_of(session, held[peer], usage[peer], loads) for peer, session in suitable.items()]
    score = score_candidates(placement_request_of(task), candidates, policy.weights)
    ranked = rank_peers(task, suitable, held, usage, policy, loads)
    if is_spread(task, policy):
        ranked = tuple(sorted(ranked, key=lambda peer: usage[peer].running / max(1, usage[peer].workers)))
    if sticky := find_sticky_peer(machine, task, ranked):
        ranked = (sticky, *[peer for peer in ranked if peer != sticky])
    recommended = [
        RecommendedPeer(eligibility[peer], suitable[peer].info.region, score[peer], max(0, usage[peer].free))
        for peer in ranked
    ]
    run_ms = machine.expected_ms(task.current_handler)
    ahead = machine.explain(task).ahead if task.state is State.READY else None
    return PlacementAdvice(
        strategy_of(task, policy),
        tuple(recommended),
        tuple([eligibility[peer] for peer in sorted(eligibility) if peer not in suitable]),
        run_ms,
        ahead,
        _starts_in_ms(recommended, sum(slots.total for slots in usage.values()), ahead, run_ms),
    )


def _starts_in_ms(recommended: list[RecommendedPeer], slots: int, ahead: int | None, run_ms: int) -> int | None:
    """Estimate how long a ready task will wait before it starts, or return None if that is unknown.

    The tasks ahead of it are assumed to run in batches of `slots`, each taking `run_ms`. If no slot is free now, one
    more batch is added.
    """
    if ahead is None or not slots:
        return None
    is_free = any(not peer.eligibility.blocking_reason for peer in recommended)
    if is_free and ahead == 0:
        return 0
    return (ahead // slots + (not is_free)) * run_ms if run_ms else None


DECAY_S = 60.0
PERMILLE = 1_000
RTT_SAMPLES = 10
"""The number of round trips that are retained. Their minimum excludes the time that a busy peer takes to respond."""


class LoadMeter:
    """Keeps exponential moving averages over about one minute, which a peer reports to the leader every second."""

    def __init__(self, now: float) -> None:
        self._decayed_at = now
        self._ended = 0.0
        self._failed = 0.0
        self._ran_ms = 0.0
        self._cpu = 0
        self._memory = 0
        self._rtt_leader: str | None = None
        self._rtts_ms: deque[int] = deque(maxlen=RTT_SAMPLES)

    def record_attempt(self, outcome: AttemptOutcome) -> None:
        """Count a finished attempt. Requeued, snoozed and suspended attempts are ignored."""
        if not isinstance(outcome, Succeeded | Failed):
            return
        self._ended += 1.0
        self._failed += isinstance(outcome, Failed)
        self._ran_ms += outcome.ran_ms

    def record_host_usage(self, cpu: float, memory: float) -> None:
        """Record the host's CPU and memory utilization, each from 0 to 1."""
        self._cpu, self._memory = _permille(cpu), _permille(memory)

    def record_round_trip(self, leader: str, rtt_s: float) -> None:
        """Record the duration of a round trip to the leader."""
        if leader != self._rtt_leader:
            self._rtt_leader = leader
            self._rtts_ms.clear()
        self._rtts_ms.append(max(0, round(rtt_s * 1000)))

    def load(self, now: float, leader: str | None = None) -> PeerLoad:
        rtt_ms = min(self._rtts_ms, default=0) if leader == self._rtt_leader else 0
        decay = math.exp(-max(0.0, now - self._decayed_at) / DECAY_S)
        self._decayed_at = now
        self._ended = self._ended * decay
        self._failed = self._failed * decay
        self._ran_ms = self._ran_ms * decay
        load = PeerLoad(cpu=self._cpu, memory=self._memory, leader_rtt_ms=rtt_ms)
        if self._ended < 0.01:
            return load
        failed = _permille(self._failed / self._ended)
        mean_ms = max(1, round(self._ran_ms / self._ended))
        return replace(load, per_minute=round(self._ended), failed=failed, mean_ms=mean_ms)


def _permille(share: float) -> int:
    return max(0, min(PERMILLE, round(share * PERMILLE)))
