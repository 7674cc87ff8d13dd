"""Check that a ready task never stays unclaimed because an idle peer was not notified of it.

Invariant: a ready task is claimed within `CLAIM_WITHIN_S` if some peer can run it throughout that time. Such a peer is
in contact with a working leader, is caught up, and has a valid session and a free slot.
"""

from quorate.consensus.peer import Peer
from quorate.consensus.protocol.members import majority_of
from quorate.netsim.checkers.core.checker import Checker, CheckTrigger
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import State, TaskId

CLAIM_WITHIN_S = 6.0
PAUSE_S = 2.0
"""A peer whose event loop has not run for this long is considered to have been frozen."""
MAX_CONTACT_AGE_S = 0.5
"""Maximum time since a leader last heard from a quorum, or a follower from its leader."""


class ClaimedInTime(Checker):
    name = "claimed_in_time"
    trigger = CheckTrigger.PERIODIC

    def __init__(self, world: World) -> None:
        self._world = world
        self._checked_at: dict[str, float] = {}
        self._ready_since: dict[str, dict[tuple[TaskId, int], float]] = {}
        """For each host, the time since which it could have claimed each ready task, by (task, attempt count)."""

    def step(self, host: SimHost) -> None:
        now = self._world.now
        was_frozen = now - self._checked_at.get(host.id, now) > PAUSE_S
        self._checked_at[host.id] = now
        peer = host.peer
        assert peer is not None
        if was_frozen or not peer.machine.ready_count or not self._could_claim(peer):
            self._ready_since.pop(host.id, None)
            return
        self._check(host, peer, now)

    def _could_claim(self, peer: Peer) -> bool:
        leader = self._world.leader()
        session = peer.machine.sessions.get(peer.id)
        return (
            leader is not None
            and leader.raft.ready_to_serve
            and self._has_working_disks(leader)
            and peer.raft.leader == leader.id
            and all(p.now() - p.raft.leader_contact < MAX_CONTACT_AGE_S for p in (peer, leader))
            and peer.raft.unapplied == 0
            and peer.raft.commit_index + 50 >= leader.raft.commit_index
            and session is not None
            and session.slots > session.running
            and peer.execution.attempts.slots > peer.execution.attempts.held
            and peer.execution.proctor.trusted(peer.now())
            and peer.replica.serving
            and peer.replica.history_complete
        )

    def _has_working_disks(self, leader: Peer) -> bool:
        """Return whether hung disks leave the leader and a majority that follows it, so that a claim can commit."""
        hosts = [self._world.hosts[voter] for voter in leader.raft.voters]
        if not any(host.history.hangs for host in (*hosts, self._world.hosts[leader.id])):
            return True
        working = [
            host.id
            for host in hosts
            if not host.disk.hangs
            and host.peer is not None
            and host.peer.raft.leader == leader.id
            and host.peer.isolated_s < MAX_CONTACT_AGE_S
        ]
        return not self._world.hosts[leader.id].history.hangs and len(working) >= majority_of(leader.raft.voters)

    def _check(self, host: SimHost, peer: Peer, now: float) -> None:
        before = self._ready_since.get(host.id, {})
        session = peer.machine.sessions[peer.id]
        since: dict[tuple[TaskId, int], float] = {}
        for task in peer.machine.ready_for(session, session.slots - session.running):
            key = (task.id, task.attempt)
            since[key] = first = before.get(key, now)
            if now - first > CLAIM_WITHIN_S and task.state is State.READY:
                raise Violation(
                    self.name,
                    (
                        f"task {task.id} has been unclaimed for {now - first:.1f} s, although peer "
                        f"{host.id} has a free slot for it"
                    ),
                )
        self._ready_since[host.id] = since
