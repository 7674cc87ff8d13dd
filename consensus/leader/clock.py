"""What a leader stamps on its entries: the two times of the cluster.

Laws:
- `elapsed` goes on from the last entry in the leader's log, by the leader's own monotonic clock: never faster than
  real time, whoever leads.
- `stamp` is a hybrid logical clock: never behind any stamp applied, close to the wall clock otherwise.
- A leader whose wall clock is further than `max_skew_ms` from the voters' median does not stamp but hands leadership
  on. While nobody can take over, one that is ahead stamps by that median.
"""

from quorate.consensus.protocol.ports import Clock, PeerId
from quorate.scheduling.model import hlc

SAMPLE_TTL_S = 10.0


class LeaderClock:
    """Built when leadership is confirmed (an entry of the current term is applied), with the times of the state at
    that moment.
    """

    def __init__(self, clock: Clock, elapsed: int, stamp: int, now: float) -> None:
        self._clock = clock
        self._elapsed = elapsed
        self._since = now
        self._stamp = stamp

    def elapsed(self, now: float) -> int:
        return self._elapsed + int((now - self._since) * 1000)

    def stamp(self, ahead_ms: int) -> int:
        """`ahead_ms`: by how much the wall clock is known to be wrong."""
        self._stamp = hlc.next_stamp(self._stamp, self._clock.wall_ms() - ahead_ms)
        return self._stamp


def origin_ms(wall_ms: int, now: float) -> int:
    """What a wall clock showed when our monotonic clock began: it changes only when that wall clock is set."""
    return wall_ms - int(now * 1000)


class SkewTracker:
    """The other voters' wall clocks as the leader hears them (transit time included, hence a bound in seconds, not
    milliseconds). They are kept by its monotonic clock, so that a jump of its own wall clock shows at once.
    """

    def __init__(self) -> None:
        self._origins: dict[PeerId, tuple[float, int]] = {}

    def record(self, peer: PeerId, wall_ms: int, now: float) -> None:
        self._origins[peer] = (now, origin_ms(wall_ms, now))

    def recent_origins(self, now: float) -> list[int]:
        """Of the voters heard not long ago."""
        return [origin for at, origin in self._origins.values() if now - at < SAMPLE_TTL_S]

    def is_known(self, now: float, voters: int) -> bool:
        """A majority was heard, us included."""
        return 1 + len(self.recent_origins(now)) > voters // 2

    def own_from_median_ms(self, wall_ms: int, now: float, voters: int) -> int:
        """How far this peer's wall clock is ahead of the voters' median; 0 when less than a majority was heard. Of an
        even number the lower median counts: a stamp that ran ahead can never be taken back.
        """
        own = origin_ms(wall_ms, now)
        origins = sorted([own, *self.recent_origins(now)])
        if len(origins) <= voters // 2:
            return 0
        return own - origins[(len(origins) - 1) // 2]

    def from_median_ms(self, peer: PeerId, own_wall_ms: int, now: float, voters: int) -> int:
        """The same of another; 0 when it was not heard lately."""
        at, origin = self._origins.get(peer, (float("-inf"), 0))
        if now - at >= SAMPLE_TTL_S:
            return 0
        return origin - origin_ms(own_wall_ms, now) + self.own_from_median_ms(own_wall_ms, now, voters)
