"""The leader's timers for peer sessions and client sessions. Keepalives restart them without writing to the log.

The leader answers a keepalive with a log index. The sender applies the log up to that index, and the keepalive has
succeeded if the session still exists then (`replica/keepalives.py`).

Invariants:

- A session expires no sooner than one TTL after the latest of three events: the leader began its term, applied the
  command that opened the session, or first received a keepalive for it.
- The exception is a client session that has missed a keepalive. The leader logs the rest of its TTL (`Silence`), and a
  later leader continues from there, so elections do not postpone the expiry. Only a log entry renews such a session.
- A revoked lock is released no sooner than one TTL after the leader applied the revocation or began its term. Any
  keepalive that arrives later tells the holder of the revocation.
- The leader answers a keepalive only after a quorum has confirmed its leadership, in the term in which the keepalive
  arrived. Any later leader therefore starts its timers after the keepalive was sent.
- The index in the answer covers every `Expiry` that the leader had appended when the keepalive arrived, even if it is
  not committed.
- An expiry is decided while its log entry is built, and is part of that entry. It is never queued, forwarded or resent.
- Time during which the leader did not run is not counted, because keepalives may be waiting in its sockets.
"""

from collections.abc import Iterable, Mapping
from heapq import heapify, heappop, heappush, heapreplace
from math import ceil, inf

from quorate.consensus.fsm.records.coordination import ClientSession
from quorate.consensus.fsm.records.core import PeerSession
from quorate.consensus.protocol.commands.entry import MAX_EXPIRED_CLIENTS, Expiry, SessionRef, Silence
from quorate.consensus.protocol.members import is_temporary
from quorate.consensus.protocol.messages import Keepalive, KeepaliveReply
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.replica.replica import Replica

STALL_HEARTBEATS = 3
"""A leader steps at least once per heartbeat. A gap between two steps counts for at most this many heartbeats."""
MIN_HEAP_SIZE = 64
"""A heap is rebuilt to drop its outdated entries only if it is larger than this."""
ROUNDING_S = 1e-6
"""Ensures that a session is overdue at the time that `next_expiry` returned, despite floating-point rounding."""
MIN_LATENESS_S = 0.5
"""A session is silent once its keepalive is late by half of the interval between keepalives, or at least by this."""
MAX_SILENCES = 10
"""How often the leader logs the rest of a silent session's TTL, at most. A peer that restarts needs a recent value."""
MAX_ELECTION_S = 3.0
"""A longer time without a leader does not count against a silent session, whose client could not have renewed it."""


def _deadline(session: PeerSession | ClientSession, now: float) -> float:
    """Return the end of a TTL that starts now, plus a millisecond because log timestamps are rounded down."""
    return now + (session.ttl_ms + 1) / 1000


def _silence_s(session: ClientSession) -> float:
    """Return the time without a keepalive after which a session is silent."""
    renew_s = (session.renew_ms or session.ttl_ms / 3) / 1000
    return renew_s + max(MIN_LATENESS_S, renew_s / 2)


def _silence_interval_s(session: ClientSession) -> float:
    """Return the time between two log entries about a silent session."""
    return max(_silence_s(session), session.ttl_ms / 1000 / MAX_SILENCES)


class LeaseTimers:
    """The deadlines of one kind of session. A renewal takes constant time, because the heap is corrected lazily."""

    def __init__(self, sessions: Mapping[str, PeerSession | ClientSession], now: float) -> None:
        self._deadlines = {name: _deadline(session, now) for name, session in sessions.items()}
        self._rebuild()

    def _rebuild(self) -> None:
        self._heap = [(deadline, name) for name, deadline in self._deadlines.items()]
        heapify(self._heap)

    def start(self, name: str, deadline: float) -> None:
        self._deadlines[name] = deadline
        heappush(self._heap, (deadline, name))
        if len(self._heap) > 2 * len(self._deadlines) + MIN_HEAP_SIZE:
            self._rebuild()

    def extend(self, name: str, deadline: float) -> None:
        """Move a deadline forward, unless the timer has already fired."""
        if name in self._deadlines:
            self._deadlines[name] = deadline

    def cancel(self, name: str) -> None:
        self._deadlines.pop(name, None)

    def deadline_of(self, name: str) -> float | None:
        return self._deadlines.get(name)

    def remaining_s(self, now: float) -> dict[str, float]:
        return {name: deadline - now for name, deadline in self._deadlines.items()}

    def first_deadline(self) -> float:
        heap = self._heap
        while heap:
            queued, name = heap[0]
            deadline = self._deadlines.get(name)
            if deadline == queued:
                return queued
            if deadline is None:
                heappop(heap)
            else:
                heapreplace(heap, (deadline, name))
        return inf

    def take_overdue(self, now: float, limit: int) -> list[str]:
        """Remove and return up to `limit` sessions whose deadline has passed, earliest first."""
        overdue: list[str] = []
        while len(overdue) < limit and self.first_deadline() <= now:
            _, name = heappop(self._heap)
            del self._deadlines[name]
            overdue.append(name)
        return overdue


class LeaseTracker:
    """Answers keepalives and decides which sessions expire. It has timers only while this peer is the leader."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._max_gap_s = STALL_HEARTBEATS * replica.settings.heartbeat_s
        self._stepped_at = 0.0
        self._stalled_s = 0.0
        """The total time during which the leader did not run. Deadlines are monotonic times minus this value."""
        self.end_term()

    def end_term(self) -> None:
        self._expiry_index = 0
        """The index of the latest log entry with an expiry that this leader has appended in its term."""
        self._peers = LeaseTimers({}, 0.0)
        self._clients = LeaseTimers({}, 0.0)
        self._silences = LeaseTimers({}, 0.0)
        """When to log the rest of each client session's TTL."""
        self._revocations = LeaseTimers({}, 0.0)
        """When the lease of each revoked holder ends, by ticket number."""
        self._last_keepalives: dict[tuple[PeerId, bool], tuple[int, int]] = {}
        """The incarnation and number of each peer's last keepalive, for its own session and for client sessions."""

    def begin_term(self, now: float) -> None:
        """Grant a full TTL to every session that is not silent. The entries of all earlier terms must be applied."""
        machine = self._replica.machine
        self._stepped_at = now
        self._stalled_s = 0.0
        live = {name: session for name, session in machine.coordination.sessions.items() if session.state == "live"}
        self._peers, self._clients = LeaseTimers(machine.sessions, now), LeaseTimers(live, now)
        for name, session in live.items():
            self._time_revocations(session, now)
            if session.silent_at is None:
                self._silences.start(name, now + _silence_s(session))
                continue
            # This peer applied the entry after the previous leader had measured `left_ms`.
            passed_s = now - self._replica.renewals.silence_applied_at.get(name, now)
            passed_s = min(passed_s, _silence_interval_s(session) + MAX_ELECTION_S)
            self._clients.start(name, now + session.left_ms / 1000 - passed_s)
            self._silences.start(name, now)

    def _running_time(self, now: float) -> float:
        """Return the monotonic time without the stalls of this leader."""
        if now > self._stepped_at:
            self._stalled_s += max(0.0, now - self._stepped_at - self._max_gap_s)
            self._stepped_at = now
        return self._stepped_at - self._stalled_s

    def on_sessions_changed(self, peers: Iterable[PeerId], clients: Iterable[str]) -> None:
        """Start the timers of the sessions that a log entry opened, and cancel those of the sessions that it ended."""
        machine = self._replica.machine
        now = self._running_time(self._replica.now())
        for peer in peers:
            if (session := machine.sessions.get(peer)) is not None:
                self._peers.start(peer, _deadline(session, now))
            else:
                self._peers.cancel(peer)
        if peers:  # Temporary peers would otherwise accumulate here.
            self._last_keepalives = {
                stream: identity
                for stream, identity in self._last_keepalives.items()
                if not is_temporary(stream[0]) or stream[0] in machine.sessions
            }
        for name in clients:
            client = machine.coordination.sessions.get(name)
            if client is None or client.state != "live":
                self._clients.cancel(name)
                self._silences.cancel(name)
                continue
            self._time_revocations(client, now)
            if client.opened_index == machine.index:
                self._clients.start(name, _deadline(client, now))
                self._silences.start(name, now + _silence_s(client))

    def _time_revocations(self, session: ClientSession, now: float) -> None:
        for ticket in self._replica.machine.coordination.revoked_from(session.id):
            if self._revocations.deadline_of(str(ticket.number)) is None:
                self._revocations.start(str(ticket.number), _deadline(session, now))

    # --- keepalives

    def on_keepalive(self, sender: PeerId, message: Keepalive) -> None:
        """Restart the timers, and answer once a quorum has confirmed this leader. The sender retries otherwise."""
        replica = self._replica
        raft = self._replica.raft
        if not raft.leading:
            return
        replica.ports.failpoints.hit("keepalive.accept")
        # A resent keepalive does not extend the lease, so a peer that cannot hear the answers expires on time.
        stream = (sender, bool(message.clients))
        identity = (message.incarnation, message.number)
        if self._last_keepalives.get(stream) != identity:
            self._last_keepalives[stream] = identity
            self._renew(sender, message)
        term = raft.term
        expiry_index = self._expiry_index

        def on_confirmed(index: int | None) -> None:
            # A deposed leader passes its waiting reads to the new leader, which has not seen this keepalive.
            if index is not None and raft.leading and raft.term == term:
                replica.send(sender, KeepaliveReply(message.incarnation, message.number, max(index, expiry_index)))

        raft.read_index(on_confirmed)

    def _renew(self, sender: PeerId, message: Keepalive) -> None:
        replica = self._replica
        machine = replica.machine
        now = self._running_time(replica.now())
        if not message.clients:
            session = machine.sessions.get(sender)
            if session is not None and session.incarnation == message.incarnation:
                self._peers.extend(sender, _deadline(session, now))
            return
        for name in message.clients:
            if (client := machine.coordination.renewable_session(name)) is not None:
                self._clients.extend(name, _deadline(client, now))
                self._silences.extend(name, now + _silence_s(client))
        replica.renewals.record(dict.fromkeys(message.clients, replica.cluster_time.elapsed()))

    # --- expiry

    def next_expiry(self, now: float) -> float:
        """Return the monotonic time at which the next `Expiry` is due. Call this at least once per heartbeat."""
        running = self._running_time(now)
        due = min(self._peers.first_deadline(), self._clients.first_deadline(), self._revocations.first_deadline())
        silence_at = self._silences.first_deadline()
        # While the quorum is missing, a silence may be the cluster's fault.
        if silence_at > running or now - self._replica.raft.leader_contact < self._max_gap_s:
            due = min(due, silence_at)
        return due + self._stalled_s

    def peer_ttls_s(self) -> dict[str, float]:
        """Return the time that each peer session has left unless it is renewed."""
        return self._peers.remaining_s(self._running_time(self._replica.now()))

    def client_ttls_s(self) -> dict[str, float]:
        """Return the time that each client session has left unless it is renewed."""
        return self._clients.remaining_s(self._running_time(self._replica.now()))

    def skip_time(self, seconds: float, clients: Iterable[str]) -> None:
        """Count time that a simulator has skipped against the given client sessions, which are not being renewed."""
        now = self._running_time(self._replica.now())
        remaining_s = self._clients.remaining_s(now)
        for name in clients:
            self._clients.start(name, now + remaining_s[name] - seconds)
        for ticket, left_s in self._revocations.remaining_s(now).items():
            self._revocations.start(ticket, now + left_s - seconds)

    def take_expiry(self, now: float, index: int) -> Expiry:
        """Remove and return the overdue sessions for the log entry that the caller appends at `index`."""
        machine = self._replica.machine
        running = self._running_time(now) + ROUNDING_S
        self._replica.ports.failpoints.hit("lease.expire")
        self._expiry_index = index
        if peers := self._peers.take_overdue(running, 1):
            return Expiry(peer=SessionRef(peers[0], machine.sessions[peers[0]].opened_index))
        sessions = machine.coordination.sessions
        if overdue := self._clients.take_overdue(running, MAX_EXPIRED_CLIENTS):
            return Expiry(clients=tuple([SessionRef(name, sessions[name].opened_index) for name in overdue]))
        if revoked := self._revocations.take_overdue(running, MAX_EXPIRED_CLIENTS):
            return Expiry(revoked=tuple(map(int, revoked)))
        return Expiry(silent=self._take_silences(running))

    def _take_silences(self, now: float) -> tuple[Silence, ...]:
        silences = []
        for name in self._silences.take_overdue(now, MAX_EXPIRED_CLIENTS):
            if (deadline := self._clients.deadline_of(name)) is not None:
                session = self._replica.machine.coordination.sessions[name]
                silences.append(Silence(SessionRef(name, session.opened_index), ceil((deadline - now) * 1000)))
                self._silences.start(name, now + _silence_interval_s(session))
        return tuple(silences)
