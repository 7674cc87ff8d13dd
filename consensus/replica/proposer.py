"""Number this peer's proposals, send them to the leader, retry them and report their outcomes.

An operation is identified by (peer ID, restart counter, sequence number). This ID is its asynchronous completion token:
it travels through the log and selects the callback to invoke when the operation is applied.

Invariants:

- Every operation is answered exactly once, normally when the local replica applies it. On timeout the outcome is
  `Unknown` if the operation may have reached a log, and `Refused` otherwise.
- A command that this peer could not decode again is rejected, because it would stop every peer that applied it.
- Resending is safe, because the state machine deduplicates operations by their token.
"""

import heapq
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from math import inf

import msgspec

from quorate.consensus.fsm.codec import decode_command
from quorate.consensus.protocol import codec
from quorate.consensus.protocol.commands import Applied, Command, Outcome, Refused, Unknown
from quorate.consensus.protocol.levels import FeatureLevelError
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.replica.batch import ENTRY_BYTES, ENTRY_WORK, count_work
from quorate.consensus.replica.ticker import NOW
from quorate.conversion.blobs import REFERENCE_MARKER
from quorate.conversion.plain import has_marker

Reply = Callable[[Outcome, int], None]
"""A callback that receives a proposal's outcome and the log index at which it was observed (0 if there is none)."""


def ignore(*_arguments: object) -> None:
    """The callback of a caller that does not need the result."""


LevelWait = Callable[[int, float, Callable[[], None], Reply], bool]
"""A callback that receives a feature level, a deadline, a function that proposes the command again, and its reply."""

RESEND_S = 1.0
"""The time after which an unanswered operation is resent, because a dropped connection can lose it silently."""
BULK_RESEND_S = 5.0
"""The same for a bulk operation, which can wait longer in the leader's queue and is expensive to send twice."""
BACKOFF_S = 0.02
"""The pause after the leader rejects operations or cannot be reached."""
RESERVED_EXTRA = 4_096
"""How many task completions, session commands and lock releases may be pending beyond the normal limit."""
MAX_OP_BYTES = ENTRY_BYTES
"""The maximum size of an operation, including the dependency results that are added after request validation."""
WINDOW = 8_000
"""The maximum distance between the oldest unanswered operation number and the newest.

It must stay below the state machine's limit of 8,192.
"""


UNANSWERED = Unknown("the cluster did not respond before the timeout")
_NO_LEADER = Refused(
    "no_quorum", "no leader with a quorum was reachable before the timeout; the request was not applied"
)
_LEADER_FULL = Refused("overloaded", "the leader's queue is full; the request was not applied; retry later")
_UNDECODABLE = Refused("malformed", "the leader's build of Quorate cannot decode the request; it was not applied")
_REFUSALS = {"full": _LEADER_FULL, "undecodable": _UNDECODABLE}


class PendingOp(msgspec.Struct):
    number: int
    data: bytes
    reserved: bool
    reply: Reply
    work: int
    sends_in_doubt: int = 0
    """The number of sends that may have reached a log."""
    sent_at: float = -1.0
    """Negative while the operation is waiting to be sent."""
    refusal: Refused = _NO_LEADER
    """The outcome if the operation reaches no log."""

    @property
    def is_bulk(self) -> bool:
        return self.work > ENTRY_WORK and not self.reserved

    def is_overdue(self, now: float) -> bool:
        resend_s = BULK_RESEND_S if self.is_bulk else RESEND_S
        return 0.0 <= self.sent_at < now - resend_s * max(1, self.sends_in_doubt)


class Proposer:
    """Tracks the unanswered operations of this peer.

    Args:
        me: This peer's ID.
        incarnation: This peer's restart counter, which keeps operation IDs unique across restarts.
        limit: The maximum number of unanswered operations.
        level: Returns the cluster's feature level.
    """

    def __init__(self, me: PeerId, incarnation: int, limit: int, level: Callable[[], int]) -> None:
        self.me = me
        self.incarnation = incarnation
        self._limit = limit
        self._level = level
        self.wait_for_level: LevelWait = lambda _level, _deadline, _retry, _reply: False
        """Offered each command that needs a higher feature level. If it returns False, the command is rejected."""
        self.wait_for_blobs: Callable[[Command, float, Callable[[Reply], None], Reply], bool] = lambda *_: False
        """See `BlobStore.hold`."""
        self._next = 1
        self.pending: dict[int, PendingOp] = {}
        """Unanswered operations in numeric order.

        The lowest number is sent with each operation, so that the state machine can discard the results of earlier
        ones.
        """
        self.due = NOW
        """The earliest time at which a pending operation may have to be sent, resent or timed out."""
        self._unsent: dict[int, PendingOp] = {}
        self._deadlines: list[tuple[float, int]] = []
        self._overflow: deque[tuple[Command, float, Reply]] = deque()
        """Operations with reserved capacity that must wait until older ones are answered (see `WINDOW`)."""
        self._target: tuple[PeerId, int] | None = None
        self._paused_until = 0.0
        self._oldest_sent = 0.0

    def _window_is_open(self) -> bool:
        return self._next - next(iter(self.pending), self._next) < WINDOW

    def propose(self, command: Command, deadline: float, reply: Reply) -> None:
        """Replicate a command. `reply` is called once, when it is applied locally, is rejected or times out."""
        if len(self.pending) >= self._limit or not self._window_is_open():
            reply(Refused("overloaded", f"this peer already has {self._limit} pending operations; retry later"), 0)
            return
        self._add(command, deadline, False, reply)

    def propose_reserved(self, command: Command, deadline: float, reply: Reply) -> None:
        """Queue a session command, task completion or lock release, using capacity that submissions cannot exhaust."""
        if len(self.pending) + len(self._overflow) >= self._limit + RESERVED_EXTRA:
            detail = "too many task completions, session commands and lock releases are pending on this peer"
            reply(Refused("overloaded", f"{detail}; retry later"), 0)
        elif self._overflow or not self._window_is_open():
            self._overflow.append((command, deadline, reply))
        else:
            self._add(command, deadline, True, reply)

    def _add(self, command: Command, deadline: float, reserved: bool, reply: Reply) -> None:
        number = self._next
        floor = next(iter(self.pending), number)
        try:
            data = codec.encode_op(self.me, self.incarnation, number, floor, command, self._level())
            decode_command(codec.decode_op(data).command)
        except codec.DECODE_ERRORS as error:
            reply(Refused("malformed", str(error)[: codec.MAX_REASON_LENGTH]), 0)
            return
        except FeatureLevelError as error:
            retry = partial(self.propose_reserved if reserved else self.propose, command, deadline, reply)
            if not self.wait_for_level(error.level, deadline, retry, reply):
                advice = "upgrade all voters and run `quorate cluster level raise`"
                reply(Refused("feature_level", f"this request needs feature level {error.level}; {advice}"), 0)
            return
        if has_marker(data, REFERENCE_MARKER):
            propose = partial(self.propose_reserved if reserved else self.propose, command, deadline)
            if self.wait_for_blobs(command, deadline, propose, reply):
                return
        if len(data) > MAX_OP_BYTES:
            detail = f"the request and its dependency results take {len(data):,} bytes; the limit is {MAX_OP_BYTES:,}"
            reply(Refused("too_large", detail), 0)
            return
        self._next += 1
        self.pending[number] = self._unsent[number] = PendingOp(number, data, reserved, reply, count_work(command))
        heapq.heappush(self._deadlines, (deadline, number))
        self.due = NOW

    # --- sending

    def step(self, now: float, send: Callable[[Sequence[PendingOp], float], None]) -> None:
        """Expire overdue operations, and pass the unsent ones to `send`, which calls `mark_sent` for those it sends."""
        self.expire(now)
        if unsent := self.unsent(now):
            send(unsent, now)
        self._update_due()

    def set_leader(self, leader: PeerId | None, term: int) -> None:
        """Set the reachable leader, or None. Any change causes all unanswered operations to be resent in order."""
        target = None if leader is None else (leader, term)
        if target == self._target:
            return
        self._target = target
        self._paused_until = 0.0
        self.resend_all()

    def resend_all(self) -> None:
        for pending in self.pending.values():
            pending.sent_at = -1.0
        self._unsent = dict(self.pending)
        self.due = NOW

    def unsent(self, now: float) -> list[PendingOp]:
        """Return the operations to send now, in numeric order."""
        if self._target is None or now < self._paused_until:
            return []
        if now >= self._oldest_sent + RESEND_S:
            self._resend_overdue(now)
            self._oldest_sent = now
        return list(self._unsent.values())

    def _resend_overdue(self, now: float) -> None:
        """Mark overdue operations for resending. The delay grows each time, to avoid flooding a slow cluster."""
        overdue = {number: pending for number, pending in self.pending.items() if pending.is_overdue(now)}
        for pending in overdue.values():
            pending.sent_at = -1.0
        if overdue:
            self._unsent = dict(sorted({**self._unsent, **overdue}.items()))

    def mark_sent(self, pending: PendingOp, now: float) -> None:
        pending.sent_at = now
        pending.sends_in_doubt += 1
        self._unsent.pop(pending.number, None)

    def pause(self, now: float) -> None:
        """Stop sending for `BACKOFF_S`."""
        self._paused_until = now + BACKOFF_S

    def on_rejected(self, numbers: Iterable[int], reason: str, now: float) -> None:
        """Record that the leader did not queue the latest send of these operations, and retry after a pause.

        A bulk operation that found the leader's queue full fails immediately, unless an earlier send may have reached a
        log. Sending it repeatedly would add to the overload. An operation that the leader cannot decode is not retried.
        """
        for number in numbers:
            pending = self.pending.get(number)
            if pending is None or pending.sent_at < 0:
                continue
            pending.sent_at = -1.0
            pending.sends_in_doubt = max(0, pending.sends_in_doubt - 1)
            pending.refusal = _REFUSALS.get(reason, _NO_LEADER)
            self._unsent[number] = pending
            if reason == "undecodable" or (reason == "full" and pending.is_bulk and not pending.sends_in_doubt):
                self._abandon(number)
        self._unsent = dict(sorted(self._unsent.items()))
        self.pause(now)
        self.due = NOW

    # --- outcomes

    def on_applied(self, number: int, outcome: Applied, index: int) -> None:
        pending = self.pending.pop(number, None)
        if pending is None:
            return
        self._unsent.pop(number, None)
        if self._overflow:
            self._drain_overflow()
        pending.reply(outcome, index)

    def _drain_overflow(self) -> None:
        while self._overflow and self._window_is_open():
            command, deadline, reply = self._overflow.popleft()
            self._add(command, deadline, True, reply)

    def expire(self, now: float) -> None:
        while self._deadlines and self._deadlines[0][0] <= now:
            _, number = heapq.heappop(self._deadlines)
            if number in self.pending:
                self._abandon(number)

    def change_incarnation(self, incarnation: int) -> None:
        """Start using a new value of this peer's restart counter, and fail the operations proposed with the old one."""
        self.incarnation = incarnation
        self.abandon_all()

    def abandon_all(self, *, keep_reserved: bool = False) -> None:
        """Fail the pending operations.

        `keep_reserved` retains session commands, task completions and lock releases, in case this peer rejoins.
        """
        for number, pending in list(self.pending.items()):
            if not (keep_reserved and pending.reserved):
                self._abandon(number)

    def _abandon(self, number: int) -> None:
        pending = self.pending.pop(number)
        self._unsent.pop(number, None)
        self._drain_overflow()
        pending.reply(UNANSWERED if pending.sends_in_doubt else pending.refusal, 0)

    def wake_at(self) -> float:
        if self.due == NOW:
            self._update_due()
        return self.due

    def _update_due(self) -> None:
        """Set `due` to the next deadline, resend or end of a pause."""
        while self._deadlines and self._deadlines[0][1] not in self.pending:
            heapq.heappop(self._deadlines)
        wake = self._deadlines[0][0] if self._deadlines else inf
        if self._target is not None:
            wake = min(wake, max(self._paused_until, 0.0 if self._unsent else self._oldest_sent + RESEND_S))
        self.due = wake
