"""Check that a shared rate limiter enforces its limit on all clients combined.

Invariant: in any time interval, a limiter grants at most `burst + rate * interval` permits. Intervals are measured by
the monotonic time that leaders record in log entries.
"""

from quorate.netsim.checkers.core.checker import Checker
from quorate.netsim.checkers.core.coordination_record import CoordinationRecord, ObservedPermit
from quorate.netsim.scenario.violation import Violation


class RateLimitsEnforced(Checker):
    name = "rate_limits_enforced"

    def __init__(self, record: CoordinationRecord) -> None:
        self._permits = record.permits

    def end(self) -> None:
        by_limiter: dict[str, list[ObservedPermit]] = {}
        for permit in sorted(self._permits, key=lambda permit: permit.at):
            by_limiter.setdefault(permit.limiter, []).append(permit)
        for permits in by_limiter.values():
            for n, first in enumerate(permits):
                for count, last in enumerate(permits[n:], start=1):
                    self._check(first, last, count)

    def _check(self, first: ObservedPermit, last: ObservedPermit, count: int) -> None:
        allowed = first.burst + (last.at - first.at) * first.rate / 1000
        if count > allowed:
            text = (
                f"rate limiter {first.limiter} granted {count} permits within {last.at - first.at} ms; the "
                f"limit is {allowed:.2f}"
            )
            raise Violation(self.name, text)
