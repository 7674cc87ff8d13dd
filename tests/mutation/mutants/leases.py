"""Deliberate bugs in keepalives and the leader's lease timers."""

from quorate.consensus.fsm.queries.coordination import CoordinationQueries
from quorate.consensus.leader.leases import LeaseTimers, LeaseTracker
from quorate.consensus.protocol.messages import Keepalive
from quorate.consensus.protocol.ports import PeerId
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


def renew_silent_session_in_memory(patch: Patcher) -> None:
    """Confirm the keepalive of a session that the log records as silent, without renewing it in the log."""
    patch.setattr(CoordinationQueries, "is_silent", always(False))
