"""Check the cluster's clocks against simulation time while the hosts' wall clocks are wrong.

Invariants:
- In a cluster with several voters, the scheduling time may exceed the second-latest wall clock reading among the peers
  by at most the allowed skew. The latest reading is ignored because it may be the wrong one.
- The cluster's age, which delays and retention use, advances with simulation time, also while all peers are down.
  Only a wrong clock at a restart may change it, by a plausible downtime.
- A brief jump far ahead never reaches the timestamps.
- Once the clocks are right again, the scheduling time follows them.
"""

from quorate.consensus.leader.clock import MAX_DOWNTIME_MS, MAX_JUMP_WAIT_MS, jump_wait_ms
from quorate.netsim.checkers.core.checker import Checker
from quorate.netsim.checkers.core.invariant import CheckTrigger
from quorate.netsim.scenario.operations import RATE_BOUND
from quorate.netsim.world.host import SimHost
from quorate.scheduling.model.hlc import EARLIEST_PLAUSIBLE_MS

DRIFT_MS = 500
"""Allowance for how far another peer's clock may have drifted since it was last reported."""
TOLERANCE_MS = 6_000
"""Allowance for the skew of successive leaders."""
ELECTIONS_MS = 10_000
"""Allowance for the leader changes after the faults have ended. Each restarts the wait for a jump ahead."""


class BoundedTimestamps(Checker):
    trigger = CheckTrigger.STATE_CHANGE

    _had_single_voter: bool = False
    """Whether the cluster ever had only one voter.

    If so, timestamps are not checked, because a single voter has no other clock to compare its own with.
    """
    _had_setback: bool = False
    """Whether the timestamps have run on their own, so that they may be ahead by less than a jump."""
    _allowed_ms: int = 0
    """The cached upper bound for timestamps. It never decreases."""

    def step(self, host: SimHost) -> None:
        peer = host.live_peer
        self._had_single_voter = self._had_single_voter or len(peer.raft.voters) == 1
        self._had_setback = self._had_setback or bool(peer.machine.adjustments.setback_ms)
        stamped_ms = peer.machine.scheduling_ms - self._had_setback * peer.replica.cluster_time.tolerance_ms
        if stamped_ms <= self._allowed_ms or self._had_single_voter:
            return
        second_ms = sorted(each.clock.furthest_ms() for each in self.world.hosts.values())[-2]
        self._allowed_ms = second_ms + peer.settings.max_skew_ms + DRIFT_MS
        if stamped_ms > self._allowed_ms:
            ahead_s = (stamped_ms - second_ms) / 1000
            raise self.violation(
                f"the scheduling time of log entry {peer.machine.index} is {ahead_s:.1f} s ahead of the second-latest "
                "wall clock among the peers; a single wrong clock must not move it by more than the allowed skew"
            )


class ClusterTimeFollows(Checker):
    trigger = CheckTrigger.PERIODIC

    _first: tuple[float, int, int] | None = None
    """The simulation time, the cluster's age and its Unix time when all peers first knew them."""

    def step(self, host: SimHost) -> None:
        peer = host.live_peer
        world = self.world
        time = peer.replica.cluster_time
        if not (peer.raft.leading and time.is_measured and peer.machine.term == peer.raft.term):
            return
        if not self._first and not all(each.live_peer.replica.cluster_time.is_measured for each in world.live()):
            return
        self._first = self._first or (world.now, time.age(), time.wall_ms())
        since, first_age, first_ms = self._first
        passed_ms = (world.now - since) * 1000
        has_jumped = any(each.clock.has_jumped for each in world.hosts.values())
        restarts = sum([each.boot_id // 2 for each in world.hosts.values()])
        allowed_ms = TOLERANCE_MS + passed_ms * RATE_BOUND + has_jumped * restarts * MAX_DOWNTIME_MS
        if abs((aged_ms := time.age() - first_age) - passed_ms) > allowed_ms:
            raise self.violation(f"the cluster has aged by {aged_ms} ms in {passed_ms:.0f} ms")
        ahead_ms = time.wall_ms() - max(first_ms, world.wall_start_ms) - passed_ms
        is_brief = passed_ms < MAX_JUMP_WAIT_MS and first_ms >= EARLIEST_PLAUSIBLE_MS
        if is_brief and ahead_ms > allowed_ms + MAX_DOWNTIME_MS:
            raise self.violation(f"the timestamps have followed a brief jump of {ahead_ms / 1000:.0f} s")

    def end(self) -> None:
        world = self.world
        clocks_ms = [host.clock.wall_ms() for host in world.hosts.values()]
        for host in world.live():
            if not host.live_peer.raft.leading or min(clocks_ms) < EARLIEST_PLAUSIBLE_MS:
                continue
            scheduling_ms = host.live_peer.scheduling_ms()
            if (ahead_ms := scheduling_ms - max(clocks_ms)) > TOLERANCE_MS:
                raise self.violation(f"the scheduling time is {ahead_ms} ms ahead of the corrected clocks")
            behind_ms = min(clocks_ms) - scheduling_ms
            healed_ms = (world.now - world.healed_at) * 1000
            if behind_ms > TOLERANCE_MS and healed_ms > ELECTIONS_MS + jump_wait_ms(behind_ms):
                raise self.violation(f"the scheduling time is {behind_ms} ms behind the corrected clocks")
