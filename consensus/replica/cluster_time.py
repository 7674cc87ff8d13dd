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

    def __init__(self, machine: Callable[[], StateMachine], monotonic: Callable[[], float], max_skew_ms: int) -> None:
        self.tolerance_ms = 2 * max_skew_ms + 1_000
        """The largest change of the time that is not a jump. Successive leaders may be skewed in opposite ways."""
        self._machine = machine
        self._monotonic = monotonic
        self._term = -1
        self._elapsed = 0
        self._observed_at = 0.0
        self._age_origin_ms: int | None = None
        """The cluster's age minus the local monotonic clock, or None if no leader has reported since the start."""

    def observe(self, term: int, elapsed: int) -> None:
        """Record the cluster monotonic time that the leader of `term` has reported."""
        if term == self._machine().term:
            self._term = term
            self._elapsed = elapsed
            self._observed_at = self._monotonic()
            self._age_origin_ms = elapsed + self._machine().adjustments.downtime_ms - int(self._observed_at * 1000)

    @property
    def is_measured(self) -> bool:
        """Whether `age` and `wall_ms` include the time since the last leader, which is unknown after a restart."""
        return self._age_origin_ms is not None

    def skip_time(self, seconds: float) -> None:
        """Advance the cluster's age by the time that a simulator has skipped."""
        if self._age_origin_ms is not None:
            self._age_origin_ms += round(seconds * 1000)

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

    def age(self) -> int:
        """Estimate the cluster's age in milliseconds. Unlike its monotonic time, it advances without a leader."""
        logged = self._machine().age
        return (
            logged if self._age_origin_ms is None else max(logged, self._age_origin_ms + int(self._monotonic() * 1000))
        )

    def now(self) -> ClusterNow:
        return ClusterNow(self.elapsed(), self.wall_ms())

    def wall_ms(self) -> int:
        """Estimate the cluster's Unix time in milliseconds. A wrong local wall clock does not affect the result."""
        machine = self._machine()
        return wall_ms_of(machine.stamp) + self.age() - machine.age

    def check_wall_ms(self, host_ms: int) -> int:
        """Return a reading of a host's wall clock, or the cluster's Unix time if the reading cannot be right."""
        cluster_ms = self.wall_ms()
        if not self.is_measured:
            return max(host_ms, cluster_ms)
        return host_ms if abs(host_ms - cluster_ms) <= self.tolerance_ms else cluster_ms
