"""The peers that may run a task, as a placement strategy is shown them, and their order.

Law: from the replicated state alone. Tasks that ask for nothing are ranked by affinity, at once.

Where a task should run, as this peer sees it: recommended peers with their scores, or what each of them lacks.

Law: told from the replicated state, and changes nothing. The recommendation is the planner's own ranking; what keeps
the task from a peer is asked of the gates that decide.
"""

from collections.abc import Mapping
from typing import Protocol

import msgspec
from msgspec.structs import replace

from quorate.consensus.fsm import PeerEligibility, TaskExplanation
from quorate.consensus.fsm.records.core import PeerSession
from quorate.consensus.fsm.records.rollouts import RolloutRecord
from quorate.consensus.fsm.store.capacity import is_suitable
from quorate.scheduling.model.rollout import select_variant
from quorate.scheduling.model.task import State, Task
from quorate.scheduling.placement.affinity import by_affinity
from quorate.scheduling.placement.candidate import Candidate, PlacementRequest
from quorate.scheduling.placement.resources import free_resources
from quorate.scheduling.placement.score import Score, score_candidates
from quorate.scheduling.placement.strategies import SPREAD, PlacementPolicy


def strategy_of(task: Task, placing: PlacementPolicy) -> str:
    """By name: what the task names, if this peer has it, else the default."""
    named = task.options.strategy if task.options is not None else ""
    return named if placing.has_strategy(named) else placing.default


def placement_policy_for(
    task: Task, rollouts: Mapping[str, RolloutRecord], placing: PlacementPolicy
) -> PlacementPolicy:
    """With the strategy that a rollout gives the task, if this peer knows it."""
    for rollout in rollouts.values():
        if (
            rollout.kind == "strategy"
            and select_variant(rollout, task, "") == rollout.new
            and placing.has_strategy(rollout.new)
        ):
            return replace(placing, default=rollout.new)
    return placing


def rank_peers(
    task: Task,
    sessions: Mapping[str, PeerSession],
    held: Mapping[str, Mapping[str, int]],
    places: Mapping[str, int],
    placing: PlacementPolicy,
) -> tuple[str, ...]:
    """The peers that suit the task, best first. `held`: resources in use; `places`: free ones, by peer."""
    terms = task.options
    if terms is None and placing.default == SPREAD:
        return by_affinity(task.id, sessions)
    strategy = strategy_of(task, placing)
    suitable = [session for session in sessions.values() if is_suitable(session, task)]
    if strategy == SPREAD and (terms is None or not terms.prefer):
        return by_affinity(task.id, [session.peer for session in suitable])
    shown = [candidate_of(session, held.get(session.peer, {}), places[session.peer]) for session in suitable]
    return placing.rank(strategy, placement_request_of(task), shown)


def candidate_of(session: PeerSession, held: Mapping[str, int], places: int) -> Candidate:
    """`places`: how many more attempts it may take."""
    info = session.info
    return Candidate(
        peer=session.peer,
        region=info.region,
        capabilities=info.capabilities,
        labels=info.labels,
        resources=info.resources,
        free=free_resources(info.resources, held),
        cost=info.cost,
        slots=session.slots,
        running=session.slots - places,
        load=session.load,
    )


def placement_request_of(task: Task) -> PlacementRequest:
    terms = task.options
    return PlacementRequest(
        id=task.id,
        seq=task.seq,
        handler=task.current_handler,
        namespace=task.namespace,
        queue=task.queue,
        priority=task.priority,
        requires=terms.requires if terms is not None else {},
        where=terms.where if terms is not None else (),
        prefer=terms.prefer if terms is not None else (),
        origin=terms.origin if terms is not None else "",
    )


UNSUITABLE = frozenset({"no_handler", "no_suitable_peer"})


class PlacementState(Protocol):
    """What is looked at of the machine."""

    @property
    def sessions(self) -> Mapping[str, PeerSession]: ...

    @property
    def rollouts(self) -> Mapping[str, RolloutRecord]: ...

    def peer_eligibility(self, task: Task) -> tuple[PeerEligibility, ...]: ...

    def explain(self, task: Task) -> TaskExplanation: ...

    def held_by(self, peer: str) -> Mapping[str, int]: ...

    def expected_ms(self, handler: str) -> int: ...


class RecommendedPeer(msgspec.Struct, frozen=True):
    """`obstacle`: what keeps it from taking the task just now; "": nothing."""

    peer: str
    region: str
    score: Score
    free_slots: int
    blocking_reason: str
    missing: tuple[str, ...]


class PlacementAdvice(msgspec.Struct, frozen=True):
    strategy: str
    recommended: tuple[RecommendedPeer, ...]
    """Every suitable peer, best first."""
    unsuitable: tuple[PeerEligibility, ...]
    """The others, each with what it lacks."""
    run_ms: int
    """How long attempts of its handler take; 0: not known yet."""
    ahead: int | None
    """Ready tasks of its queue that stand before it; None: it is not ready."""
    starts_in_ms: int | None
    """From now, if nothing is added before it; None: nobody can say."""


def explain_placement(machine: PlacementState, task: Task, placing: PlacementPolicy) -> PlacementAdvice:
    placing = placement_policy_for(task, machine.rollouts, placing)
    standings = {standing.peer: standing for standing in machine.peer_eligibility(task)}
    suitable = {
        peer: session for peer, session in machine.sessions.items() if standings[peer].blocking_reason not in UNSUITABLE
    }
    places = {peer: session.slots - session.running for peer, session in suitable.items()}
    held = {peer: machine.held_by(peer) for peer in suitable}
    shown = [candidate_of(session, held[peer], places[peer]) for peer, session in suitable.items()]
    score = score_candidates(placement_request_of(task), shown, placing.weights)
    recommended = [
        RecommendedPeer(
            peer,
            suitable[peer].info.region,
            score[peer],
            max(0, places[peer]),
            standings[peer].blocking_reason,
            standings[peer].missing,
        )
        for peer in rank_peers(task, suitable, held, places, placing)
    ]
    run_ms = machine.expected_ms(task.current_handler)
    ahead = machine.explain(task).ahead if task.state is State.READY else None
    return PlacementAdvice(
        strategy_of(task, placing),
        tuple(recommended),
        tuple([standings[peer] for peer in sorted(standings) if peer not in suitable]),
        run_ms,
        ahead,
        _starts_in_ms(recommended, sum(session.slots for session in suitable.values()), ahead, run_ms),
    )


def _starts_in_ms(recommended: list[RecommendedPeer], slots: int, ahead: int | None, run_ms: int) -> int | None:
    """A ready task waits for as many rounds as fill the places before it, and one more if none is free."""
    if ahead is None or not slots:
        return None
    is_free = any(not peer.blocking_reason for peer in recommended)
    if is_free and ahead == 0:
        return 0
    return (ahead // slots + (not is_free)) * run_ms if run_ms else None
