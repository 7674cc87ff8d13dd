"""Send keepalives to the leader, and remember when client sessions were last renewed.

`leader/leases.py` is the other side of the exchange.

Invariant: a keepalive is confirmed only after this peer has applied the log up to the index in the leader's answer.
The local state then contains every expiry that the keepalive came too late to prevent.
"""

from collections.abc import Callable, Iterable, Mapping
from itertools import count, islice, takewhile
from math import inf
from typing import Literal

import msgspec

from quorate.consensus.fsm import StateMachine
from quorate.consensus.fsm.records.coordination import ClientSession
from quorate.consensus.protocol.messages import MAX_RENEWALS, Keepalive, KeepaliveReply, Message
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.raft import Raft
from quorate.consensus.replica.ticker import Ticker

RESEND_S = 0.5
"""The time after which an unanswered keepalive is sent again."""

KeepaliveResult = Literal["confirmed", "unanswered", "not_sent"]
"""After `confirmed`, the sessions that exist in the local state have been renewed. The other results are timeouts."""
Confirmation = Callable[[KeepaliveResult], None]


class _PendingKeepalive(msgspec.Struct):
    message: Keepalive
    deadline: float
    on_done: Confirmation
    target: tuple[PeerId, int] | None = None
    """The leader and term to which the keepalive was last sent."""
    resend_at: float = inf
    timeout_result: KeepaliveResult = "not_sent"
    index: int | None = None
    """The index in the leader's answer."""


class KeepaliveSender:
    """Delivers keepalives to the current leader. Each of its two callers has at most one keepalive pending."""

    def __init__(self, raft: Raft, ticker: Ticker, send: Callable[[PeerId, Message], bool]) -> None:
        self._raft = raft
        self._ticker = ticker
        self._send = send
        self._numbers = count(1)
        self._pending: dict[int, _PendingKeepalive] = {}

    def send(self, incarnation: int, clients: tuple[str, ...], deadline: float, on_done: Confirmation) -> None:
        """Renew client sessions or, if `clients` is empty, this peer's own session."""
        number = next(self._numbers)
        self._pending[number] = _PendingKeepalive(Keepalive(incarnation, number, clients), deadline, on_done)
        self._ticker.request_tick()

    def on_reply(self, sender: PeerId, message: KeepaliveReply) -> None:
        pending = self._pending.get(message.number)
        if pending is None or pending.message.incarnation != message.incarnation:
            return
        if pending.target is not None and pending.target[0] == sender:
            pending.index = message.index
            pending.resend_at = inf
            self._ticker.request_tick()

    def step(self, now: float) -> None:
        target = self._target()
        for number, pending in list(self._pending.items()):
            if self._is_confirmed(pending) or now >= pending.deadline:
                del self._pending[number]
                pending.on_done("confirmed" if self._is_confirmed(pending) else pending.timeout_result)
            elif target is None:
                pending.target = None
                pending.resend_at = inf
                pending.index = None
            elif target != pending.target or now >= pending.resend_at:
                # The index from an earlier leader may belong to an entry that was never committed.
                pending.target = target
                pending.resend_at = now + RESEND_S
                pending.index = None
                pending.timeout_result = "unanswered"
                self._send(target[0], pending.message)
            elif pending.index is not None:
                self._ticker.request_tick()  # Check again after every step that may have applied entries.

    def _target(self) -> tuple[PeerId, int] | None:
        raft = self._raft
        return (raft.leader, raft.term) if raft.leader is not None and raft.is_reachable(raft.leader) else None

    def _is_confirmed(self, pending: _PendingKeepalive) -> bool:
        return pending.index is not None and pending.index <= self._raft.applied_index

    def abandon_all(self) -> None:
        """Fail all pending keepalives."""
        abandoned = self._pending
        self._pending = {}
        for pending in abandoned.values():
            pending.on_done(pending.timeout_result)

    def wake_at(self) -> float:
        target = self._target()
        wake = inf
        for pending in self._pending.values():
            if pending.target != target or self._is_confirmed(pending):
                return 0.0
            wake = min(wake, pending.deadline, pending.resend_at)
        return wake


class ClientRenewals:
    """The cluster monotonic time of each client session's last keepalive, as far as this peer knows.

    The API uses it to report the remaining TTL, and it never decides an expiry. A follower learns of the keepalives
    that other peers received from the replies to its status reports, so it can underestimate the remaining TTL.
    """

    def __init__(self, machine: Callable[[], StateMachine]) -> None:
        self._machine = machine
        self._times: dict[str, int] = {}
        """Ordered by the time at which each renewal was recorded."""
        self.silence_applied_at: dict[str, float] = {}
        """The monotonic time at which this peer applied the latest `Silence` of each session that is still silent."""

    def record(self, renewals: Mapping[str, int]) -> None:
        coordination = self._machine().coordination
        times = self._times
        for name, elapsed in renewals.items():
            if elapsed > times.get(name, 0) and coordination.renewable_session(name) is not None:
                times.pop(name, None)
                times[name] = elapsed

    def since(self, elapsed: int) -> dict[str, int]:
        """Return the newest renewals that are not older than `elapsed`, oldest first."""
        recent = takewhile(lambda renewal: renewal[1] >= elapsed, reversed(self._times.items()))
        return dict(reversed(list(islice(recent, MAX_RENEWALS))))

    def on_sessions_changed(self, names: Iterable[str], now: float) -> None:
        machine = self._machine()
        for name in names:
            session = machine.coordination.renewable_session(name)
            if session is None:
                self._times.pop(name, None)
            if session is None or session.silent_at is None:
                self.silence_applied_at.pop(name, None)
            elif session.silent_at == machine.elapsed:
                self.silence_applied_at[name] = now

    def forget_ended(self) -> None:
        """Forget the sessions that are missing from the state, which a snapshot has replaced."""
        sessions = self._machine().coordination.sessions
        self._times = {name: elapsed for name, elapsed in self._times.items() if name in sessions}
        self.silence_applied_at.clear()

    def expires_at(self, session: ClientSession) -> int:
        """Return the cluster monotonic time (ms) before which a session does not expire."""
        granted_at = self._machine().coordination.granted_at(session)
        if session.silent_at is not None:
            # A new leader deducts the election, which cluster time omits, and logs the rest with its next entry.
            return session.silent_at + (session.left_ms if granted_at <= session.silent_at else 0)
        return max(granted_at, self._times.get(session.id, 0)) + session.ttl_ms
