"""The two timestamps that a leader puts on each log entry, and clock skew detection.

Invariants:

- `elapsed` is the cluster's monotonic time. Each leader uses its own monotonic clock to continue it from the last
  value that the previous leader logged or reported, so it never runs faster than real time.
- `stamp` is a hybrid logical clock (HLC). It never goes backwards and otherwise follows the wall clock.
- A leader whose wall clock is more than `max_skew_ms` from the voters' median transfers leadership. If no peer can take
  over, a leader whose clock is ahead uses the median instead.
"""

from collections.abc import Mapping

from quorate.consensus.protocol.ports import Clock, PeerId
from quorate.scheduling.model import hlc

SAMPLE_TTL_S = 10.0


class LeaderClock:
    """The clock with which a leader timestamps log entries during one term.

    It continues from the timestamps in the state machine, once all entries of earlier terms are applied.
    """

    def __init__(self, clock: Clock, elapsed: int, stamp: int, now: float) -> None:
        self._clock = clock
        self._elapsed = elapsed
        self._since = now
        self._stamp = stamp

    def elapsed(self, now: float) -> int:
        return self._elapsed + int((now - self._since) * 1000)

    def skip_time(self, seconds: float) -> None:
        """Advance the cluster monotonic time by the time that a simulator has skipped."""
        self._since -= seconds

    def stamp(self, ahead_ms: int) -> int:
        """Return the next hybrid logical clock timestamp, correcting for a wall clock that is `ahead_ms` too fast."""
        self._stamp = hlc.next_stamp(self._stamp, self._clock.wall_ms() - ahead_ms)
        return self._stamp


def origin_ms(wall_ms: int, now: float) -> int:
    """Return a wall clock's offset from the local monotonic clock. The offset changes when the wall clock is set."""
    return wall_ms - int(now * 1000)


class SkewTracker:
    """Tracks the wall clocks of the other voters.

    Samples include network latency, so they can only detect skew on the order of seconds. They are stored relative to
    the monotonic clock, which exposes a jump of the local wall clock immediately.
    """

    def __init__(self) -> None:
        self._origins: dict[PeerId, tuple[float, int]] = {}

    def record(self, peer: PeerId, wall_ms: int, now: float) -> None:
        self._origins[peer] = (now, origin_ms(wall_ms, now))

    def skip_time(self, skipped_s: Mapping[PeerId, float]) -> None:
        """Advance each known wall clock by the time that a simulator has skipped on it."""
        for peer, (at, origin) in self._origins.items():
            self._origins[peer] = (at, origin + round(skipped_s[peer] * 1000))

    def recent_origins(self, now: float) -> list[int]:
        """Return, for each voter that reported recently, its wall clock minus this peer's monotonic clock."""
        return [origin for at, origin in self._origins.values() if now - at < SAMPLE_TTL_S]

    def is_known(self, now: float, voters: int) -> bool:
        """Return whether the wall clocks of a majority of voters are known, counting this peer."""
        return 1 + len(self.recent_origins(now)) > voters // 2

    def own_from_median_ms(self, wall_ms: int, now: float, voters: int) -> int:
        """Return how far this peer's wall clock is ahead of the median of the voters' clocks.

        Return 0 if fewer than a majority have reported their time. With an even number of clocks, the earlier of the
        two middle values is used. Log timestamps never decrease, so one that lies in the future could not be corrected.
        """
        own = origin_ms(wall_ms, now)
        origins = sorted([own, *self.recent_origins(now)])
        if len(origins) <= voters // 2:
            return 0
        return own - origins[(len(origins) - 1) // 2]

    def from_median_ms(self, peer: PeerId, own_wall_ms: int, now: float, voters: int) -> int:
        """Return how far another peer's wall clock is ahead of the median, or 0 without a recent sample."""
        at, origin = self._origins.get(peer, (float("-inf"), 0))
        if now - at >= SAMPLE_TTL_S:
            return 0
        return origin - origin_ms(own_wall_ms, now) + self.own_from_median_ms(own_wall_ms, now, voters)
