"""A random mix of faults for some virtual seconds.

Law: a function of the stream it draws from. Each seed takes its own few kinds, so that what one kind hides another seed
shows (swarm testing: Groce et al., "Swarm Testing", ISSTA 2012). Every fault ends by itself.
"""

from collections.abc import Sequence

from quorate.netsim.runner.swarm import FAULT_RANGES
from quorate.netsim.scenario.scenario import Fault
from quorate.netsim.world.faults.registry import FAULT_KINDS, ActiveFault
from quorate.netsim.world.world import World
from quorate.testing.effects import Effect, ExternalSystems

DEFAULT_KINDS = (
    "kill",
    "freeze",
    "partition",
    "one_way",
    "drop",
    "power",
    "slow_link",
    "disk_slow",
    "handover",
    "clock_jump",
)
"""Kinds that harm nothing for good: no disk is lost."""
COMMON_KINDS = frozenset({"kill", "freeze", "partition"})
"""What hurts handlers; the rest hurts the cluster below them."""
COMMON_PROBABILITY, RARE_PROBABILITY = 0.6, 0.25
"""Shares of seeds whose mix has a kind."""
PAUSE_S = (0.1, 1.5)
"""Between two faults."""
SHORT_S, LONG_S = (0.2, 3.0), (6.0, 15.0)
"""How long they last: nobody is given up, or its work goes to others (a session lasts 5 s)."""
SHORT_PROBABILITY = 0.4
LEADER_PROBABILITY = 0.3
"""Share of faults that look for the leader: chance alone would rarely hit what matters."""
EFFECT_PROBABILITY = 0.6
"""Share of faults that wait for the next effect and strike whoever did it, before it hears the answer: that is where
handlers are hurt."""


QUORUM_LOSS_PROBABILITY = 0.1
"""Share of faults that strike although as many peers are in trouble as the cluster can bear: mostly the others go on,
because only then anything happens that could be wrong."""


class ChaosInjector:
    """The faults of one call, from the moment it is made until its time is over or `stop()`."""

    def __init__(self, world: World, outside: ExternalSystems, seconds: float, kinds: Sequence[str]) -> None:
        self._world = world
        self._external = outside
        self._until = world.now + seconds
        self._random = world.stream(f"chaos {world.now!r}")
        often = [
            kind
            for kind in kinds
            if self._random.with_probability(COMMON_PROBABILITY if kind in COMMON_KINDS else RARE_PROBABILITY)
        ]
        self._mix = often or [kinds[self._random.below(len(kinds))]]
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
            self._inject(self._world.ids[self._random.below(len(self._world.ids))])

    def _inject_at_effect(self, effect: Effect) -> None:
        self._awaiting_effect = False
        if self._world.now <= self._until and effect.peer:
            self._inject(effect.peer)

    def _inject(self, peer: str) -> None:
        self._rules = [rule for rule in self._rules if rule.is_active]
        bearable = (len(self._world.ids) - 1) // 2
        if len(self._rules) >= bearable and not self._random.with_probability(QUORUM_LOSS_PROBABILITY):
            return
        kind = self._mix[self._random.below(len(self._mix))]
        lasts_s = self._random.between(*(SHORT_S if self._random.with_probability(SHORT_PROBABILITY) else LONG_S))
        amount = FAULT_RANGES[kind].amount(self._random) if FAULT_KINDS[kind].needs_amount else None
        rule = self._world.inject(Fault(at=self._world.now, do=kind, on=(peer,), for_s=lasts_s, amount=amount))
        if rule is not None:
            self._rules.append(rule)
