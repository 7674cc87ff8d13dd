"""Inject a seeded random mix of temporary faults.

Each seed enables only a few kinds of fault, because one kind can mask the bugs that another exposes (Groce et al.,
"Swarm Testing", ISSTA 2012).
"""

from collections.abc import Sequence

from quorate.netsim.scenario.scenario import Fault
from quorate.netsim.world.faults.base import ActiveFault
from quorate.netsim.world.faults.registry import FAULT_KINDS
from quorate.netsim.world.world import World
from quorate.testing.effects import Effect, ExternalSystems

DEFAULT_KINDS = (
    "kill", "freeze", "partition", "one_way", "drop", "power", "slow_link", "disk_slow", "transfer", "clock_jump"
)  # fmt: skip
"""The kinds of fault that are injected by default. Faults with permanent damage, such as disk loss, are excluded."""
COMMON_KINDS = frozenset({"kill", "freeze", "partition"})
"""The kinds of fault that are enabled most often, because they affect running handlers directly."""
COMMON_PROBABILITY, RARE_PROBABILITY = 0.6, 0.25
"""The probability that a run enables a given kind of fault: one value for `COMMON_KINDS`, and one for the others."""
PAUSE_S = (0.1, 1.5)
"""Range of the time between faults."""
SHORT_S, LONG_S = (0.2, 3.0), (6.0, 15.0)
"""Ranges of fault durations. Long faults outlast the 5 s session TTL, so the peer's tasks are reassigned."""
SHORT_PROBABILITY = 0.4
LEADER_PROBABILITY = 0.3
"""The fraction of faults that target the leader."""
EFFECT_PROBABILITY = 0.6
"""The fraction of faults that are timed to strike just after a handler has changed an external system.

The handler has not seen the response at that point, so these faults expose handlers that are not idempotent.
"""


QUORUM_LOSS_PROBABILITY = 0.1
"""The probability of allowing a fault that could leave the cluster without a quorum.

It is low because a stalled cluster reveals few bugs.
"""


class ChaosInjector:
    """Injects random faults into a simulated cluster for `seconds` of virtual time, or until `stop` is called."""

    def __init__(self, world: World, external: ExternalSystems, seconds: float, kinds: Sequence[str]) -> None:
        self._world = world
        self._external = external
        self._until = world.now + seconds
        self._random = world.stream(f"chaos {world.now!r}")
        selected = [
            kind
            for kind in kinds
            if self._random.with_probability(COMMON_PROBABILITY if kind in COMMON_KINDS else RARE_PROBABILITY)
        ]
        self._mix = selected or [self._random.choice(kinds)]
        self._rules: list[ActiveFault] = []
        self._awaiting_effect = False
        self._schedule_next()

    def stop(self) -> None:
        self._until = -1.0

    def _schedule_next(self) -> None:
        self._world.after(self._random.between(*PAUSE_S), self._on_timer)

    def _on_timer(self) -> None:
        if self._world.now > self._until:
            return
        self._schedule_next()
        if self._random.with_probability(EFFECT_PROBABILITY):
            if not self._awaiting_effect:
                self._awaiting_effect = True
                self._external.when(None, self._inject_at_effect)
            return
        leader = self._world.leader()
        if leader is not None and self._random.with_probability(LEADER_PROBABILITY):
            self._inject(leader.id)
        else:
            self._inject(self._random.choice(self._world.ids))

    def _inject_at_effect(self, effect: Effect) -> None:
        self._awaiting_effect = False
        if self._world.now <= self._until and effect.peer:
            self._inject(effect.peer)

    def _inject(self, peer: str) -> None:
        self._rules = [rule for rule in self._rules if not rule.is_over]
        tolerated = (len(self._world.ids) - 1) // 2
        if len(self._rules) >= tolerated and not self._random.with_probability(QUORUM_LOSS_PROBABILITY):
            return
        kind = self._random.choice(self._mix)
        duration_s = self._random.between(*(SHORT_S if self._random.with_probability(SHORT_PROBABILITY) else LONG_S))
        amount = FAULT_KINDS[kind].amount.draw(self._random) if FAULT_KINDS[kind].amount.is_required else None
        rule = self._world.inject(Fault(at=self._world.now, do=kind, on=(peer,), for_s=duration_s, amount=amount))
        if rule is not None:
            self._rules.append(rule)
