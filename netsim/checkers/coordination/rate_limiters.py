"""A rate is kept by all together.

Law: between any two moments of the cluster's life no more is let through than one burst, and what the rate gives for
the time between them.
"""

from quorate.netsim.checkers.core.checker import CheckTrigger
from quorate.netsim.checkers.core.coordination_record import CoordinationRecord, ObservedPermit
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost


class RateLimitsEnforced:
    name = "rate_kept"
    trigger = CheckTrigger.END

    def __init__(self, parties: CoordinationRecord) -> None:
        self._permits = parties.permits

    def step(self, machine: SimHost) -> None:
        """It shows in what all were told."""

    def end(self) -> None:
        by_limiter: dict[str, list[ObservedPermit]] = {}
        for one in sorted(self._permits, key=lambda paced: paced.at):
            by_limiter.setdefault(one.limiter, []).append(one)
        for through in by_limiter.values():
            for n, first in enumerate(through):
                for more, last in enumerate(through[n:], start=1):
                    self._check(first, last, more)

    def _check(self, first: ObservedPermit, last: ObservedPermit, count: int) -> None:
        allowed = first.burst + (last.at - first.at) * first.rate / 1000
        if count > allowed:
            text = f"{first.limiter} let {count} through within {last.at - first.at} ms; {allowed:.2f} are allowed"
            raise Violation(self.name, text)
