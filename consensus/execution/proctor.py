"""Keep this peer's session alive, and detect the loss of its lease using only the local clock.

Invariants:

- The peer considers its session valid for its TTL minus the clock drift bound, counted from when the keepalive was
  sent. The leader counts from the later time at which it received the keepalive, so the peer stops relying on the
  session before the cluster can reassign the peer's tasks.
- The peer sends the next keepalive only after it has applied the log up to the leader's answer to the previous one. A
  peer that cannot flush or apply the log therefore loses its session.
- A peer without a lease opens its session only once it has caught up with the log. It could not renew the session
  before that, so the cluster would record a failure.
- Wall clocks are never compared.
"""

from collections.abc import Callable
from math import inf

from msgspec.structs import replace

from quorate.consensus.protocol.commands import (
    CloseSession,
    Command,
    Done,
    OpenSession,
    Outcome,
    PeerDescriptor,
    Refused,
    UpdateSession,
)
from quorate.consensus.protocol.members import is_temporary
from quorate.consensus.replica.keepalives import KeepaliveResult
from quorate.consensus.replica.proposer import Reply
from quorate.consensus.replica.replica import Replica

RETRY_S = 0.1
"""The delay before retrying a failed attempt to open the session."""
TIMEOUT_TTLS = 2
"""The timeout of a keepalive or command, in TTLs. It exceeds one TTL so that retries cannot keep a stuck peer alive."""
JUMP_BITS = 16
"""The size, in bits, of the random amount that is added to a peer's restart counter if it is too low.

The peer may have used counter values before its disk was replaced that the cluster has not seen yet. A large random
jump makes it unlikely that one of them is reused.
"""


class Proctor:
    """Opens and renews the session, and reports when its lease is lost."""

    on_lease_lost: Callable[[], None]
    """Called when this peer's session may have expired. `Peer` sets the callback after construction."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._settings = replica.settings
        self.on_lease_changed: Callable[[float], None] = lambda _valid_until: None
        """Called with the monotonic time until which the lease can be relied on, so that workers can watch it too."""
        self._chosen_incarnation = replica.proposer.incarnation
        self.had_session = False
        """Whether this process has opened a session, which shows that it has caught up with the log."""
        self._open = False
        self._in_flight = False
        self._awaits_log = False
        self._closing = False
        self._trusted_until = -inf
        self._was_trusted = False
        self._next_at = -inf
        self.info: PeerDescriptor | None = None
        self.slots = 0
        self._updating = False
        self._has_grown = False
        """Whether the number of slots has increased since the session was last compared with it."""

    def trusted(self, now: float) -> bool:
        return now < self._trusted_until

    def is_catching_up(self, now: float) -> bool:
        """Return whether this peer has no lease, and its state is too old to keep one.

        A lease must last until the next keepalive is confirmed, so it covers two delays in applying the log.
        """
        raft = self._replica.raft
        return not self.trusted(now) and (raft.is_replaying or now - raft.current_at > self._settings.session_ttl_s / 2)

    @property
    def is_advertised(self) -> bool:
        """Whether the peer's session has the latest descriptor."""
        return self._open

    def describe(self, info: PeerDescriptor) -> None:
        """Set the address, handlers and capacity that this peer advertises. A change is proposed immediately."""
        if info == self.info:
            return
        self.info = info
        self.slots = info.slots
        self._open = False
        self._next_at = -inf
        self._replica.ticker.request_tick()

    def resend_descriptor(self) -> None:
        """Advertise this peer's handlers and capacity again after the cluster's feature level has changed.

        The previous proposal omitted any fields that the old feature level did not support.
        """
        if self.info is not None:
            # Copy the descriptor, so that `_on_renewal` sees a different object and sends it again even if a proposal
            # is already in flight.
            self.info = replace(self.info)
            self._open = False
            self._next_at = -inf

    def distrust(self, now: float) -> None:
        """Treat the lease as lost until the next successful renewal."""
        self._trusted_until = min(self._trusted_until, now)
        self.on_lease_changed(self._trusted_until)
        self._check_lease(now)

    def _check_lease(self, now: float) -> None:
        if self._was_trusted and now >= self._trusted_until:
            self._was_trusted = False
            self._replica.ports.failpoints.hit("session.lost")
            self.on_lease_lost()

    def restart(self, incarnation: int) -> None:
        """Give up the session as a restart would, and open another with a new incarnation that is already on disk."""
        self.distrust(self._replica.now())
        self.had_session = self._open = False
        self._replica.keepalives.abandon_all()
        self._replica.proposer.change_incarnation(incarnation)
        self._replica.ticker.request_tick()

    def resize(self, slots: int) -> None:
        """Set how many tasks this peer can hold at once.

        The cluster is informed of an increase immediately, and of a decrease at the time of the next keepalive.
        """
        if slots > self.slots:
            self._has_grown = True
            self._replica.ticker.request_tick()
        self.slots = slots

    def step(self, now: float) -> None:
        self._check_lease(now)
        if self._closing or self.info is None:
            return
        is_due = now >= self._next_at and not self._in_flight
        deadline = now + TIMEOUT_TTLS * self._settings.session_ttl_s
        if self._open and (is_due or self._has_grown):
            self._update_session(deadline)
        self._awaits_log = is_due and not self._open and self.is_catching_up(now)
        if self._awaits_log:
            self._replica.ticker.request_tick()  # Check again after every step that may have applied entries.
        if not is_due or self._awaits_log:
            return
        self._in_flight = True
        self._next_at = now + self._settings.session_renew_s
        if self._open:
            self._send_keepalive(now, deadline)
        else:
            self._open_session(self.info, now, deadline)

    def _open_session(self, info: PeerDescriptor, now: float, deadline: float) -> None:
        replica = self._replica
        id_key = b"" if replica.machine.id_key else replica.ports.id_key
        ttl_ms = int(self._settings.session_ttl_s * 1000)
        shard = None if is_temporary(self._settings.me) else self._settings.shard_identity(replica.raft.lineage.root)
        command = OpenSession(
            self._settings.me, replica.proposer.incarnation, ttl_ms, info, id_key, shard, self._settings.build
        )

        def on_outcome(outcome: Outcome, _index: int) -> None:
            self._on_renewal(now, info, is_renewed=isinstance(outcome, Done))
            if isinstance(outcome, Refused) and outcome.reason == "superseded" and not self.had_session:
                self._advance_incarnation()

        self._propose(command, deadline, on_outcome)

    def _advance_incarnation(self) -> None:
        """Raise this peer's incarnation (its restart counter) above the highest that the cluster has seen.

        A new data directory derives its first incarnation from the wall clock. If that clock is or was wrong, the
        state machine rejects the peer as an outdated process. The number is raised only if this process has never had
        a session, so an old process cannot displace a newer one. It is written to disk before it is used.
        """
        replica = self._replica
        newest = replica.machine.latest_incarnation(replica.proposer.me)
        if newest > max(self._chosen_incarnation, replica.proposer.incarnation):  # Otherwise, it is being flushed.
            chosen = self._chosen_incarnation = newest + (1 << JUMP_BITS) + replica.ports.entropy.getrandbits(JUMP_BITS)
            replica.raft.advance_incarnation(chosen, lambda: replica.proposer.change_incarnation(chosen))

    def _send_keepalive(self, now: float, deadline: float) -> None:
        info = self.info

        def on_done(result: KeepaliveResult) -> None:
            self._on_renewal(now, info, is_renewed=result == "confirmed" and self._replica.own_session() is not None)

        self._replica.ports.failpoints.hit("session.renew")
        self._replica.keepalives.send(self._replica.proposer.incarnation, (), deadline, on_done)

    def _update_session(self, deadline: float) -> None:
        """Propose an update if the number of slots has changed or the cluster doubts that this peer is responsive."""
        session = self._replica.own_session()
        if session is None or self._updating:
            return
        self._has_grown = False
        if session.slots != self.slots or session.missed_claim or self._replica.machine.awaits_activity(session.peer):
            self._updating = True
            self._propose(UpdateSession(session.peer, session.incarnation, self.slots), deadline, self._on_updated)

    def _on_updated(self, _outcome: Outcome, _index: int) -> None:
        self._updating = False
        if self._has_grown:
            self._replica.ticker.request_tick()

    def _propose(self, command: Command, deadline: float, reply: Reply) -> None:
        self._replica.ports.failpoints.hit("session.renew")
        self._replica.propose_reserved(command, deadline, reply)

    def _on_renewal(self, sent_at: float, sent_info: PeerDescriptor | None, *, is_renewed: bool) -> None:
        self._in_flight = False
        if is_renewed:
            self._open = sent_info is self.info  # Reopen if the descriptor has changed in the meantime.
            lease_s = self._settings.session_ttl_s * (1.0 - self._settings.clock_rate_percent / 100)
            self._trusted_until = max(self._trusted_until, sent_at + lease_s)
            self.on_lease_changed(self._trusted_until)
            self._was_trusted |= self.trusted(self._replica.now())  # A late answer may grant no time at all.
            self.had_session = True
            if self._has_grown:
                self._replica.ticker.request_tick()
        else:
            self._open = False
            self._next_at = sent_at + RETRY_S
        self._replica.ticker.request_tick_at(self.wake_at())

    def close(self, deadline: float, reply: Reply) -> None:
        """Close this peer's session gracefully. The cluster requeues its tasks and does not record a peer failure."""
        self._closing = True
        self._propose(CloseSession(self._settings.me, self._replica.proposer.incarnation), deadline, reply)

    def wake_at(self) -> float:
        if self.info is None or self._closing:
            return inf
        wake = inf if self._in_flight or self._awaits_log else self._next_at
        return self._trusted_until if self._was_trusted and self._trusted_until < wake else wake
