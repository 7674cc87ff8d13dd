"""Rank the peers that could run a task, and explain that ranking to users.

Invariant: these functions only read their arguments. The explanation is computed by the same code that chooses and
validates claims, so it matches what the peers actually do.
"""

from collections.abc import Mapping
from typing import Protocol

import msgspec
from msgspec.structs import replace

from quorate.consensus.fsm import PeerEligibility, TaskExplanation
from quorate.consensus.fsm.records.core import PeerSession
from quorate.consensus.fsm.records.resources import RolloutRecord
from quorate.consensus.fsm.store.capacity import SlotUsage, is_suitable
from quorate.scheduling.model.rollout import select_variant
from quorate.scheduling.model.task import State, Task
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
    options = task.options
    return PlacementRequest(
        id=task.id,
        seq=task.seq,
        handler=task.current_handler,
        namespace=task.namespace,
        queue=task.queue,
        priority=task.priority,
        requires=options.requires if options is not None else {},
        where=options.where if options is not None else (),
        prefer=options.prefer if options is not None else (),
        origin=options.origin if options is not None else "",
    )


UNSUITABLE = frozenset({"no_handler", "no_suitable_peer"})


class PlacementState(Protocol):
    """The state machine queries that are needed to explain which peers can run a task."""

    @property
    def sessions(self) -> Mapping[str, PeerSession]: ...

    @property
    def rollouts(self) -> Mapping[str, RolloutRecord]: ...

    def peer_eligibility(self, task: Task) -> tuple[PeerEligibility, ...]: ...

    def explain(self, task: Task) -> TaskExplanation: ...

    def held_by(self, peer: str) -> Mapping[str, int]: ...

    def expected_ms(self, handler: str) -> int: ...

    def is_async(self, handler: str, peer: str) -> bool: ...

    def slot_usage(self, session: PeerSession, for_async: bool) -> SlotUsage: ...


class RecommendedPeer(msgspec.Struct, frozen=True):
    """A peer that is suitable for a task. `blocking_reason` says why the task cannot start there now, if it cannot."""

    peer: str
    region: str
    score: Score
    free_slots: int
    blocking_reason: str
    missing: tuple[str, ...]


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
    machine: PlacementState, task: Task, policy: PlacementPolicy, loads: Mapping[str, PeerLoad]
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
    recommended = [
        RecommendedPeer(
            peer,
            suitable[peer].info.region,
            score[peer],
            max(0, usage[peer].free),
            eligibility[peer].blocking_reason,
            eligibility[peer].missing,
        )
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
    is_free = any(not peer.blocking_reason for peer in recommended)
    if is_free and ahead == 0:
        return 0
    return (ahead // slots + (not is_free)) * run_ms if run_ms else None
