"""Deliberate bugs in keepalives, the leader's lease timers and the clocks of an idle cluster."""

from quorate.consensus.execution.proctor import Proctor
from quorate.consensus.fsm import StateMachine
from quorate.consensus.fsm.history import tombstones
from quorate.consensus.fsm.queries.coordination import CoordinationQueries
from quorate.consensus.leader import leader
from quorate.consensus.leader.leases import LeaseTimers, LeaseTracker
from quorate.consensus.protocol.commands import UpdateSession
from quorate.consensus.protocol.messages import Keepalive
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.replica.cluster_time import ClusterTime
from quorate.consensus.replica.keepalives import KeepaliveSender
from tests.mutation.mutants.replication import always
from tests.mutation.patch import Patch, Patcher


def acknowledge_keepalive_without_quorum(patch: Patcher) -> None:
    """Answer a keepalive at once, without confirming leadership with a quorum."""
    original = LeaseTracker.on_keepalive

    def mutated(self: LeaseTracker, sender: PeerId, message: Keepalive) -> None:
        raft = self._replica.raft
        with Patch() as inner:
            inner.setattr(type(raft), "read_index", lambda _raft, reply: reply(raft.commit_index))
            original(self, sender, message)

    patch.setattr(LeaseTracker, "on_keepalive", mutated)


def acknowledge_keepalive_after_proposing_expiry(patch: Patcher) -> None:
    """Answer a keepalive with an index that does not cover an uncommitted expiry."""
    original = LeaseTracker.take_expiry
    patch.setattr(LeaseTracker, "take_expiry", lambda self, now, _index: original(self, now, 0))


def confirm_keepalive_before_applying(patch: Patcher) -> None:
    """Treat a keepalive as confirmed as soon as the leader answers, even if this peer cannot apply the log."""
    patch.setattr(KeepaliveSender, "_is_confirmed", lambda _self, pending: pending.index is not None)


def skip_peer_renewal_after_election(patch: Patcher) -> None:
    """Give peer sessions only a quarter of their TTL when a new leader takes over."""
    original = LeaseTracker.begin_term

    def mutated(self: LeaseTracker, now: float) -> None:
        original(self, now)
        self._peers = LeaseTimers(self._replica.machine.sessions, now - self._replica.settings.session_ttl_s * 0.75)

    patch.setattr(LeaseTracker, "begin_term", mutated)


def skip_client_renewal_after_election(patch: Patcher) -> None:
    """Count a client session's TTL from when it was opened, instead of from when a new leader took over."""
    original = LeaseTracker.begin_term

    def mutated(self: LeaseTracker, now: float) -> None:
        original(self, now)
        replica = self._replica
        for name, session in replica.machine.coordination.sessions.items():
            left_ms = session.opened_elapsed + session.ttl_ms - replica.cluster_time.last_known()
            if session.state == "live":
                self._clients.start(name, now + left_ms / 1000)

    patch.setattr(LeaseTracker, "begin_term", mutated)


def drop_client_timers_after_election(patch: Patcher) -> None:
    """Start no timers for the client sessions that were opened under an earlier leader."""
    original = LeaseTracker.begin_term

    def mutated(self: LeaseTracker, now: float) -> None:
        original(self, now)
        self._clients = LeaseTimers({}, now)

    patch.setattr(LeaseTracker, "begin_term", mutated)


def never_expire_a_session(patch: Patcher) -> None:
    """Never expire the session of a dead peer or client."""
    patch.setattr(LeaseTracker, "next_expiry", always(float("inf")))


def expire_sessions_early(patch: Patcher) -> None:
    """Expire a session three quarters of a peer session's TTL after its last keepalive."""
    original = LeaseTracker._renew

    def mutated(self: LeaseTracker, sender: PeerId, message: Keepalive) -> None:
        original(self, sender, message)
        if not message.clients and sender in self._peers._deadlines:
            self._peers.start(sender, self._peers._deadlines[sender] - self._replica.settings.session_ttl_s / 4)

    patch.setattr(LeaseTracker, "_renew", mutated)


def count_leases_by_the_wall_clock(patch: Patcher) -> None:
    """Advance the lease timers when the leader's wall clock jumps forward."""
    original = LeaseTracker._running_time

    def mutated(self: LeaseTracker, now: float) -> float:
        clock = self._replica.ports.clock
        offset_s = clock.wall_ms() / 1000 - clock.monotonic()
        jump_s: float = offset_s - vars(self).get("_offset_s", offset_s)
        vars(self)["_offset_s"] = offset_s
        self._stalled_s -= jump_s if jump_s > 1 else 0.0
        return original(self, now)

    patch.setattr(LeaseTracker, "_running_time", mutated)


def count_leader_stalls_against_leases(patch: Patcher) -> None:
    """Expire sessions as soon as a frozen leader wakes up, before it has read their keepalives."""
    patch.setattr(LeaseTracker, "_running_time", lambda _self, now: now)


def log_every_keepalive(patch: Patcher) -> None:
    """Propose a session update with every keepalive, although nothing has changed."""

    def mutated(self: Proctor, deadline: float) -> None:
        command = UpdateSession(self._settings.me, self._replica.proposer.incarnation, self.slots)
        self._has_grown = False
        self._propose(command, deadline, self._on_updated)

    patch.setattr(Proctor, "_update_session", mutated)


def append_entries_to_delete_tombstones(patch: Patcher) -> None:
    """Append a log entry as soon as a tombstone expires."""
    patch.setattr(tombstones, "IDLE_DELAY_MS", 0)


def stay_silent_after_peer_failure(patch: Patcher) -> None:
    """Do not show that an idle peer has survived another peer's failure."""
    patch.setattr(StateMachine, "awaits_activity", always(False))


def lose_idle_time_in_election(patch: Patcher) -> None:
    """Continue the cluster monotonic time from the last log entry, however old it is."""
    patch.setattr(ClusterTime, "last_known", lambda self: self._machine().elapsed)


def count_idle_time_twice(patch: Patcher) -> None:
    """Add the time since the last entry to the cluster monotonic time twice when a new leader takes over."""

    def mutated(self: ClusterTime) -> int:
        return max(self._machine().elapsed, 2 * self.last_reported() - self._machine().elapsed)

    patch.setattr(ClusterTime, "last_known", mutated)


def skip_clock_checkpoints(patch: Patcher) -> None:
    """Never log the cluster monotonic time of an idle cluster, so that a restart of all peers resets its timers."""
    patch.setattr(leader, "CLOCK_CHECKPOINT_MS", 1 << 40)


def renew_silent_session_in_memory(patch: Patcher) -> None:
    """Confirm the keepalive of a session that the log records as silent, without renewing it in the log."""
    patch.setattr(CoordinationQueries, "is_silent", always(False))


def restart_silent_session_after_election(patch: Patcher) -> None:
    """Give a full TTL to a session whose keepalives had stopped before the election."""
    original = LeaseTracker.begin_term

    def mutated(self: LeaseTracker, now: float) -> None:
        original(self, now)
        self._clients = LeaseTimers(self._replica.machine.coordination.sessions, now)

    patch.setattr(LeaseTracker, "begin_term", mutated)


def wait_forever_for_revoked_holder(patch: Patcher) -> None:
    """Leave a revoked lock with a holder that renews its session but never confirms."""
    patch.setattr(LeaseTracker, "_time_revocations", always(None))
