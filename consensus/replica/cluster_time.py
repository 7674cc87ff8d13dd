"""Estimate the cluster's clocks between log entries.

The clocks in the state machine advance only when an entry is applied, and an idle cluster appends none. The leader
therefore includes its cluster monotonic time in its replies to status reports.

Invariant: a reported time is used only while the last applied entry belongs to the term of the leader that reported it.
A new leader that continues from this time therefore never moves the clock faster than real time.
"""

from collections.abc import Callable
from typing import NamedTuple

from quorate.consensus.fsm import StateMachine
from quorate.scheduling.model.hlc import wall_ms_of

MAX_EXTRAPOLATION_S = 2.0
"""How far an estimate runs ahead of the last report. Cluster monotonic time stands still while there is no leader."""


class ClusterNow(NamedTuple):
    """An estimate of the current cluster monotonic time and Unix time, in milliseconds."""

    elapsed: int
    wall_ms: int


class ClusterTime:
    """Tracks the cluster monotonic time that the leader reports."""

    def __init__(self, machine: Callable[[], StateMachine], monotonic: Callable[[], float]) -> None:
        self._machine = machine
        self._monotonic = monotonic
        self._term = -1
        self._elapsed = 0
        self._observed_at = 0.0

    def observe(self, term: int, elapsed: int) -> None:
        """Record the cluster monotonic time that the leader of `term` has reported."""
        if term == self._machine().term:
            self._term, self._elapsed, self._observed_at = term, elapsed, self._monotonic()

    def last_reported(self) -> int:
        """Return the cluster monotonic time (ms) in the last report of the current term, or 0 if there is none."""
        return self._elapsed if self._term == self._machine().term else 0

    def last_known(self) -> int:
        """Return the latest cluster monotonic time (ms) that a leader is known to have reached."""
        return max(self._machine().elapsed, self.last_reported())

    def elapsed(self) -> int:
        """Estimate the current cluster monotonic time in milliseconds."""
        machine = self._machine()
        if self._term != machine.term:
            return machine.elapsed
        since_s = min(self._monotonic() - self._observed_at, MAX_EXTRAPOLATION_S)
        return max(machine.elapsed, self._elapsed + int(since_s * 1000))

    def now(self) -> ClusterNow:
        return ClusterNow(self.elapsed(), self.wall_ms())

    def wall_ms(self) -> int:
        """Estimate the cluster's Unix time in milliseconds. A wrong local wall clock does not affect the result."""
        machine = self._machine()
        return wall_ms_of(machine.stamp) + self.elapsed() - machine.elapsed
