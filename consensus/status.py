"""The status and readiness checks of a peer, and its view of the cluster."""

from math import isinf

import msgspec

from quorate.consensus.admin.upgrade import UpgradeManager
from quorate.consensus.execution.drain import peer_state
from quorate.consensus.execution.proctor import Proctor
from quorate.consensus.islands.island_mode import Island
from quorate.consensus.leader.leader import Leader
from quorate.consensus.protocol.members import is_temporary
from quorate.consensus.raft import Raft
from quorate.consensus.replica.replica import Replica


class ReadinessCheck(msgspec.Struct, frozen=True):
    ok: bool
    detail: str


class MemberStatus(msgspec.Struct, frozen=True):
    """A member as seen by this peer. `session` is "open", or "" if the member has no session."""

    id: str
    connected: bool
    voter: bool
    """Whether the member is a voter and still has the data directory with which it became one."""
    role: str
    """The configured role: `voter`, `learner`, `nonvoter` or `worker`. Empty before bootstrap."""
    session: str
    incarnation: int
    http: str
    region: str
    slots: int
    running: int
    version: str
    address: str = ""
    """The member's Raft address, or "" if it is unknown."""
    replication_lag: int | None = None
    """The number of entries by which the member trails the leader, or None if it is unknown."""
    state: str = "serving"
    """One of `serving`, `paused`, `draining`, `drained` or `offline`."""
    levels: tuple[int, int] | None = None
    """The range of feature levels that the member reported when it last connected."""
    unreachable: tuple[str, ...] | None = None
    """The peers to which the member has no connection, or None if it cannot report them."""


class PeerStatus(msgspec.Struct, frozen=True):
    peer: str
    cluster: str
    role: str
    leader: str | None
    term: int
    commit_index: int
    applied_index: int
    incarnation: int
    disk_id: str
    voters: tuple[str, ...]
    members: tuple[MemberStatus, ...]
    skew_ms: int
    """This peer's wall clock minus the voters' median, as last measured by the leader."""
    stale_s: float
    """The age of this peer's state in seconds. See `Replica.age_s`."""
    quarantined: str
    history_complete: bool
    live_tasks: int
    checks: dict[str, ReadinessCheck]
    island: tuple[str, ...] = ()
    """The members of this peer's minority partition, or empty if it is not in one."""
    level: int = 1
    """The feature level of the cluster."""
    next_level: int = 1
    """The highest feature level that all voters support, or 0 while a voter is disconnected."""
    build: str = ""

    @property
    def ready(self) -> bool:
        return all(check.ok for check in self.checks.values())

    @property
    def permanent(self) -> list[MemberStatus]:
        """The members that are expected to be present. A temporary peer may be joining or leaving at any time."""
        return [member for member in self.members if not is_temporary(member.id)]


STALE_READY_INTERVALS = 3
"""A peer fails its readiness check after this many times `max_silence_s` without contact with a leader."""
LAG_READY = 10_000
"""The number of committed but unapplied log entries at which a peer with a session fails its readiness check."""


def status_of(
    replica: Replica, proctor: Proctor, leader: Leader, upgrades: UpgradeManager, island: Island
) -> PeerStatus:
    raft = replica.raft
    machine = replica.machine
    silent_s = max(0.0, replica.now() - raft.leader_contact)
    members = []
    links = leader.known_links()
    config = raft.config.members
    for member in config or replica.settings.voters:
        session = machine.sessions.get(member)
        members.append(
            MemberStatus(
                id=member,
                connected=raft.is_reachable(member),
                voter=raft.is_voter(member),
                role="worker" if is_temporary(member) else config[member].role if member in config else "",
                session="open" if session else "",
                incarnation=session.incarnation if session else 0,
                http=session.info.http if session else "",
                region=session.info.region if session else "",
                slots=session.slots if session else 0,
                running=session.running if session else 0,
                version=session.info.version if session else "",
                address=raft.address_of(member),
                replication_lag=leader.replication_lag.get(member),
                state=peer_state(machine, member, raft.leader),
                levels=upgrades.peer_levels.get(member),
                unreachable=links.get(member),
            )
        )
    lag = raft.lag
    is_behind = lag >= LAG_READY or (lag > 0 and proctor.is_catching_up(replica.now()))
    session_ok = proctor.trusted(replica.now())
    quarantined = replica.divergence.quarantined
    hung = f"a write to the data disk has not completed for {raft.flush_ms / 1000:,.1f} s"
    history = "complete" if replica.history_complete else "missing task history is being fetched from another peer"
    checks = {
        "quorum": _check_quorum(raft, silent_s, replica.settings.max_silence_s, island.members),
        "member": _check_membership(raft, replica.superseded),
        "applied": ReadinessCheck(
            not is_behind and not replica.undecodable,
            replica.undecodable or f"{lag} committed log entries are not applied yet",
        ),
        "session": ReadinessCheck(session_ok, "trusted" if session_ok else "this peer has no valid session"),
        "version": ReadinessCheck(upgrades.supports_cluster_level, upgrades.describe()),
        "state": ReadinessCheck(not quarantined, quarantined or "this peer's state matches that of the others"),
        "flush": ReadinessCheck(
            not raft.is_disk_hung, hung if raft.is_disk_hung else "the data disk is completing writes"
        ),
        "history": ReadinessCheck(replica.history_complete, replica.ports.history.unavailable_reason() or history),
    }
    return PeerStatus(
        peer=replica.settings.me,
        cluster=replica.settings.cluster,
        role=raft.role,
        leader=raft.leader,
        term=raft.term,
        commit_index=raft.commit_index,
        applied_index=raft.applied_index,
        incarnation=replica.proposer.incarnation,
        disk_id=raft.disk_id,
        voters=tuple(sorted(raft.config.voters)),
        members=tuple(members),
        skew_ms=leader.skew_ms,
        stale_s=round(replica.age_s(), 3),
        quarantined=quarantined,
        history_complete=replica.history_complete,
        live_tasks=len(machine.tasks),
        checks=checks,
        island=island.members,
        level=machine.level,
        next_level=upgrades.highest_common_level(),
        build=replica.settings.build,
    )


def _check_quorum(raft: Raft, silent_s: float, max_silence_s: float, island: tuple[str, ...]) -> ReadinessCheck:
    leader = raft.leader
    contact = f"leader {leader or 'unknown'}, " + (
        "no contact yet" if isinf(silent_s) else f"last contact {silent_s:.1f} s ago"
    )
    if raft.rollback.witness and not raft.is_voter(raft.me):
        contact += "; this peer's data directory was reverted, so it cannot vote until a leader has promoted it"
    elif leader is None and raft.forks.voter_ahead:
        contact += f"; peer {raft.forks.voter_ahead} has committed entries that this peer lacks"
    if island:
        return ReadinessCheck(False, f"no quorum; in a minority partition of {', '.join(island)}; {contact}")
    return ReadinessCheck(leader is not None and silent_s < STALE_READY_INTERVALS * max_silence_s, contact)


def _check_membership(raft: Raft, superseded: str) -> ReadinessCheck:
    command = f"quorate member add {raft.me}"
    if superseded:
        return ReadinessCheck(False, superseded)
    if is_temporary(raft.me) and raft.me not in raft.config.members:
        return ReadinessCheck(False, "this worker is joining the cluster")
    if raft.removed:
        return ReadinessCheck(False, f"removed from this cluster; stop this peer, or add it again with: {command}")
    if raft.bootstrapped and raft.me not in raft.config.members:
        return ReadinessCheck(False, f"not a member yet; add it with: {command}")
    return ReadinessCheck(True, "member of this cluster")
