"""Check how peers react to a disk that hangs, and what they remember after a restart."""

from functools import partial
from typing import NamedTuple

from quorate.consensus.protocol.members import majority_of
from quorate.netsim.checkers.core.checker import Checker, CheckTrigger
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.world import World

HANG_TIMEOUTS = 3
"""The number of maximum election timeouts within which a peer must react to a hung flush."""
FAST_FLUSH_S = 0.25
SAVE_COMMIT_S = 0.2
"""How long an idle peer may take to start writing its commit index."""


class HungDiskNoticed(Checker):
    """A peer whose flush hangs is not ready, and does not lead if a healthy majority could take over."""

    name = "hung_disk_noticed"
    trigger = CheckTrigger.PERIODIC

    def __init__(self, world: World) -> None:
        self._world = world
        self._stepped_at = dict.fromkeys(world.ids, 0.0)
        self._running_since = dict.fromkeys(world.ids, 0.0)
        """The time since which each peer has run without a long pause."""
        self._replaceable_since = dict.fromkeys(world.ids, 0.0)
        """The time since which each peer has been a leader that the others could replace."""

    def step(self, host: SimHost) -> None:
        peer, now = host.peer, self._world.now
        assert peer is not None
        timeout_s = peer.raft.settings.election_max_s
        if host.step_delays_s or now - self._stepped_at[host.id] > timeout_s:
            self._running_since[host.id] = now
        self._stepped_at[host.id] = now
        hung_s = now - max(host.disk.flushing_since, self._running_since[host.id])
        if hung_s < 0 or not peer.raft.leading or not self._has_healthy_majority(host):
            self._replaceable_since[host.id] = now
        if hung_s <= HANG_TIMEOUTS * timeout_s:
            return
        if now - self._replaceable_since[host.id] > HANG_TIMEOUTS * timeout_s:
            raise Violation(self.name, f"peer {host.id} still leads although its flush has hung for {hung_s:.1f} s")
        if peer.status().ready:
            raise Violation(self.name, f"peer {host.id} is ready although its flush has hung for {hung_s:.1f} s")

    def _has_healthy_majority(self, leader: SimHost) -> bool:
        assert leader.peer is not None
        raft = leader.peer.raft
        followers = [self._world.hosts[peer] for peer in raft.voters if peer != leader.id and raft.is_voter(peer)]
        return sum(self._is_healthy(follower, leader) for follower in followers) >= majority_of(raft.voters)

    def _is_healthy(self, host: SimHost, leader: SimHost) -> bool:
        links, disk = self._world.network.links, host.disk
        return (
            host.peer is not None
            and host.peer.raft.leader == leader.id
            and not (host.frozen or host.step_delays_s or host.history.hangs)
            and max(disk.last_flush_s, self._world.now - disk.flushing_since) < FAST_FLUSH_S
            and all(
                link.connection is not None and not (link.blocked or link.stalled or link.connection.half_open)
                for link in (links[host.id, leader.id], links[leader.id, host.id])
            )
        )


class _SeenCommit(NamedTuple):
    boot_id: int
    commit_index: int
    since: float


class CommitsRemembered(Checker):
    """A restarted peer knows without a leader what it had committed before its disk last fell idle."""

    name = "commits_remembered"
    trigger = CheckTrigger.PERIODIC

    def __init__(self, world: World) -> None:
        self._world = world
        self._seen: dict[str, _SeenCommit] = {}
        self._stored: dict[str, int] = {}
        for host in world.hosts.values():
            host.disk.wipe_listeners.append(partial(self._stored.__setitem__, host.id, 0))

    def step(self, host: SimHost) -> None:
        peer, now = host.peer, self._world.now
        assert peer is not None
        if not peer.can_send_hello or host.disk.corrupted:
            return
        commit, stored, seen = peer.raft.commit_index, self._stored.get(host.id, 0), self._seen.get(host.id)
        if commit < stored:
            raise Violation(
                self.name, f"peer {host.id} had committed log entry {stored}, but restarted with commit index {commit}"
            )
        if seen is None or seen[:2] != (host.boot_id, commit):
            self._seen[host.id] = _SeenCommit(host.boot_id, commit, now)
        elif now - seen.since > SAVE_COMMIT_S and host.disk.flushing_since > now:
            self._stored[host.id] = commit
