"""The times that a leader puts on each log entry, and clock skew detection.

The *host time* is the leader's wall clock, or the median of the voters' clocks if the leader's is skewed. All hosts of
a site usually share one time source, so the host time can be wrong too. The leader notices a jump by comparing it with
the monotonic clock.

Invariants:

- `elapsed` is the cluster's monotonic time. Each leader uses its own monotonic clock to continue it from the last
  value that the previous leader logged or reported, so it never runs faster than real time.
- Downtime is added only by the first entry of a term, so it never shortens a delay that began after the outage.
- A jump forward takes effect only after it has lasted, because what it starts or cancels cannot be undone.
- A jump back changes the scheduling time at once, and the timestamps after `SETTLE_MS`.
- A jump back to a time before `EARLIEST_PLAUSIBLE_MS` has no effect, even if the clocks have never been set.
- A leader whose wall clock is more than `max_skew_ms` from the voters' median transfers leadership if it can.
"""

from collections.abc import Mapping
from math import inf

from msgspec.structs import replace

from quorate.consensus.fsm import StateMachine
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.replica.cluster_time import ClusterTime
from quorate.scheduling.model import hlc
from quorate.scheduling.model.hlc import EARLIEST_PLAUSIBLE_MS

SAMPLE_TTL_INTERVALS = 10
"""A sample of a wall clock is ignored once this many later ones should have arrived."""
MAX_DOWNTIME_MS = 180 * 86_400_000
"""A longer gap between the last log entry and the host time after a restart is treated as a jump."""
SETTLE_MS = 3_600_000
"""How long the host time must hold before timestamps follow it back, or a downtime that it implied is confirmed."""
MIN_JUMP_WAIT_MS = 5_000
MAX_JUMP_WAIT_MS = 600_000


def jump_wait_ms(jump_ms: int) -> int:
    """Return how long a jump forward must last before it takes effect, which is about nine seconds for each day."""
    return min(max(jump_ms // 10_000, MIN_JUMP_WAIT_MS), MAX_JUMP_WAIT_MS)


class LeaderClock:
    """The clock with which a leader timestamps log entries during one term.

    It continues from the times in the state machine, once all entries of earlier terms are applied.
    """

    def __init__(self, machine: StateMachine, time: ClusterTime, host_ms: int, now: float) -> None:
        self._tolerance_ms = time.tolerance_ms
        self._elapsed = max(1, time.last_known())  # Records use the time 0 for an event that has not happened.
        self._since = now
        self._stamp = machine.stamp
        self.adjustments = machine.adjustments
        self._origin_ms = hlc.wall_ms_of(machine.stamp) - machine.elapsed
        """The time of the timestamps minus the cluster's monotonic time."""
        self._settles_at = self._elapsed + SETTLE_MS
        self._jump: tuple[int, int] | None = None
        """The size of a jump forward that has not taken effect, and the monotonic time at which it will."""
        if time.is_measured:
            self._add_downtime(time.age() - self._elapsed - self.adjustments.downtime_ms, is_confirmed=True)
        elif machine.stamp:
            gap_ms = host_ms - self._origin_ms - self._elapsed
            gap_ms += self.adjustments.setback_ms if gap_ms < -time.tolerance_ms else 0
            self._add_downtime(gap_ms if gap_ms <= MAX_DOWNTIME_MS else 0, is_confirmed=False)

    def _add_downtime(self, gap_ms: int, *, is_confirmed: bool) -> None:
        if gap_ms > 0:
            old = self.adjustments
            unconfirmed_ms = old.unconfirmed_ms + (0 if is_confirmed else gap_ms)
            self.adjustments = replace(old, downtime_ms=old.downtime_ms + gap_ms, unconfirmed_ms=unconfirmed_ms)
            self._origin_ms += gap_ms

    def elapsed(self, now: float) -> int:
        return self._elapsed + int((now - self._since) * 1000)

    def skip_time(self, seconds: float) -> None:
        """Advance the cluster monotonic time by the time that a simulator has skipped."""
        self._since -= seconds

    def stamp(self, host_ms: int, now: float) -> int:
        """Return the next hybrid logical clock timestamp."""
        wall_ms = self.follow(host_ms, now)
        self._stamp = hlc.next_stamp(self._stamp, wall_ms)
        return self._stamp

    def follow(self, host_ms: int, now: float) -> int:
        """Compare the host time with the cluster's own, update `adjustments`, and return the time for timestamps."""
        elapsed = self.elapsed(now)
        adjustments = self.adjustments
        own_ms = max(self._origin_ms + elapsed, self._stamp >> hlc.COUNTER_BITS)
        if abs(host_ms + adjustments.setback_ms - own_ms) > self._tolerance_ms:
            wall_ms = self._follow_jump(host_ms, own_ms, elapsed)
        elif elapsed >= self._settles_at and (adjustments.setback_ms or adjustments.unconfirmed_ms):
            self.adjustments = replace(adjustments, setback_ms=0, unconfirmed_ms=0)
            self._stamp = 0 if adjustments.setback_ms else self._stamp
            wall_ms = host_ms
        else:
            self._jump = None
            wall_ms = own_ms if adjustments.setback_ms else host_ms
        self._origin_ms = wall_ms - elapsed
        return wall_ms

    def _follow_jump(self, host_ms: int, own_ms: int, elapsed: int) -> int:
        old = self.adjustments
        jump_ms = host_ms - own_ms
        pending = self._jump
        self._jump = None
        if host_ms < EARLIEST_PLAUSIBLE_MS and jump_ms < 0:
            return own_ms
        self._settles_at = elapsed + SETTLE_MS
        if jump_ms < -self._tolerance_ms:
            revoked_ms = min(old.unconfirmed_ms, max(0, -jump_ms - old.setback_ms))
            self.adjustments = replace(
                old,
                setback_ms=-jump_ms,
                unconfirmed_ms=old.unconfirmed_ms - revoked_ms,
                revoked_ms=old.revoked_ms + revoked_ms,
            )
            return own_ms
        self.adjustments = replace(old, setback_ms=0)
        if jump_ms <= self._tolerance_ms or own_ms < EARLIEST_PLAUSIBLE_MS:
            return host_ms
        if pending is None or abs(pending[0] - jump_ms) > self._tolerance_ms:
            pending = jump_ms, elapsed + jump_wait_ms(jump_ms)
        if elapsed >= pending[1]:
            return host_ms
        self._jump = pending
        return own_ms


class SkewTracker:
    """Tracks the wall clocks of the other voters.

    Samples include network latency, so they can only detect skew on the order of seconds. They are stored relative to
    the monotonic clock, which exposes a jump of the local wall clock immediately.
    """

    def __init__(self, report_interval_s: float) -> None:
        self._sample_ttl_s = SAMPLE_TTL_INTERVALS * report_interval_s
        self._origins: dict[PeerId, tuple[float, int]] = {}

    def record(self, peer: PeerId, wall_ms: int, now: float) -> None:
        self._origins[peer] = (now, hlc.clock_offset_ms(wall_ms, now))

    def skip_time(self, skipped_s: Mapping[PeerId, float]) -> None:
        """Advance each known wall clock by the time that a simulator has skipped on it."""
        for peer, (at, origin) in self._origins.items():
            self._origins[peer] = (at, origin + round(skipped_s[peer] * 1000))

    def recent_origins(self, now: float) -> list[int]:
        """Return, for each voter that reported recently, its wall clock minus this peer's monotonic clock."""
        return [origin for at, origin in self._origins.values() if now - at < self._sample_ttl_s]

    def is_known(self, now: float, voters: int) -> bool:
        """Return whether the wall clocks of a majority of voters are known, counting this peer."""
        return 1 + len(self.recent_origins(now)) > voters // 2

    def own_from_median_ms(self, wall_ms: int, now: float, voters: int) -> int:
        """Return how far this peer's wall clock is ahead of the median of the voters' clocks.

        Return 0 if fewer than a majority have reported their time. With an even number of clocks, the earlier of the
        two middle values is used, because it starts nothing early, unless that clock has not been set.
        """
        own = hlc.clock_offset_ms(wall_ms, now)
        origins = sorted([own, *self.recent_origins(now)])
        if len(origins) <= voters // 2:
            return 0
        earlier = origins[(len(origins) - 1) // 2]
        later = origins[len(origins) // 2]
        return own - (earlier if earlier + now * 1000 >= EARLIEST_PLAUSIBLE_MS else later)

    def from_median_ms(self, peer: PeerId, own_wall_ms: int, now: float, voters: int) -> int:
        """Return how far another peer's wall clock is ahead of the median, or 0 without a recent sample."""
        at, origin = self._origins.get(peer, (-inf, 0))
        if now - at >= self._sample_ttl_s:
            return 0
        return origin - hlc.clock_offset_ms(own_wall_ms, now) + self.own_from_median_ms(own_wall_ms, now, voters)
