"""Our own operations on their way into the log: numbered, sent to the leader, sent again, answered.

Laws:
- Every operation is answered exactly once: `Done` or `Refused` when the own replica has applied it, `Unknown` when
its deadline passed and
  some sending may have reached a log, `Refused` when surely none did.
- Sending again is always safe: the state remembers (client, number).

What waits to be proposed, on its way to the leader: this peer itself, or another in frames.

Law: a frame holds operations of one kind, in the order of their numbers; what a frame took along counts as sent, and
what surely did not leave waits.
"""

import heapq
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Protocol

import msgspec

from quorate.consensus.protocol import codec
from quorate.consensus.protocol.commands import Applied, Command, Outcome, Refused, Unknown
from quorate.consensus.protocol.levels import FeatureLevelError
from quorate.consensus.protocol.messages import Forward, Message
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.replica.batch import ENTRY_BYTES

Reply = Callable[[Outcome, int], None]
"""Called once with the outcome and the log index it reflects (0: none)."""

RESEND_S = 1.0
"""A sent operation without an answer is sent again after this: a forward lost with its connection leaves no other
trace.
"""
BACKOFF_S = 0.02
"""Pause after a leader said its batch is full."""
RESERVED_EXTRA = 4_096
"""Room for completions, renewals and releases beyond `pending_ops`."""
MAX_OP_BYTES = ENTRY_BYTES
"""A request is bounded where it comes in; the results of ended tasks it depends on join it only here."""
NOW = float("-inf")
WINDOW = 8_000
"""Numbers in use at once, from the lowest unanswered one: a little less than the state accepts (8,192)."""


def _feature_level_message(level: int) -> str:
    return (
        f"this needs feature level {level}, and the cluster is not there yet: it rises when all voters have a version"
        " that knows it; `quorate level show` tells which do"
    )


class PendingOp:
    __slots__ = ("data", "deadline", "number", "reply", "reserved", "sends_in_doubt", "sent_at", "timeout_code")

    def __init__(self, number: int, data: bytes, deadline: float, reserved: bool, reply: Reply) -> None:
        self.number = number
        self.data = data
        self.deadline = deadline
        self.reserved = reserved
        self.reply = reply
        self.sends_in_doubt = 0  # sendings that may have reached a log
        self.sent_at = -1.0  # < 0: waits to be sent
        self.timeout_code = "no_quorum"  # the refusal to give if it never left


class Proposer:
    """`me`, `incarnation`: the client in whose name operations are numbered. `limit`: unanswered operations at once.
    `level()`: the feature level of the cluster.
    """

    def __init__(self, me: PeerId, incarnation: int, limit: int, level: Callable[[], int]) -> None:
        self.me = me
        self.incarnation = incarnation
        self._limit = limit
        self._level = level
        self._next = 1
        self.pending: dict[int, PendingOp] = {}
        """Without an answer so far. Invariant: keys rise; the first key is the floor we tell the state."""
        self.due = NOW
        """While something is pending: when it has to be looked at, though nobody says so."""
        self._unsent: dict[int, PendingOp] = {}
        self._deadlines: list[tuple[float, int]] = []
        self._overflow: deque[tuple[Command, float, Reply]] = deque()
        """Completions, renewals and releases that wait for the window to move on, hence for one that is pending."""
        self._target: tuple[PeerId, int] | None = None
        self._paused_until = 0.0
        self._oldest_sent = 0.0

    def __len__(self) -> int:
        return len(self.pending)

    def has_capacity(self) -> bool:
        return len(self.pending) < self._limit and self._window_is_open()

    def _window_is_open(self) -> bool:
        return self._next - next(iter(self.pending), self._next) < WINDOW

    def propose(self, command: Command, deadline: float, reply: Reply) -> None:
        if not self.has_capacity():
            reply(Refused("overloaded", f"{self._limit} operations of this peer are unanswered already"), 0)
            return
        self._add(command, deadline, False, reply)

    def propose_reserved(self, command: Command, deadline: float, reply: Reply) -> None:
        """For renewals, completions and releases, which have room beyond everybody's limit."""
        if len(self.pending) + len(self._overflow) >= self._limit + RESERVED_EXTRA:
            reply(Refused("overloaded", "too many completions are unanswered"), 0)
        elif self._overflow or not self._window_is_open():
            self._overflow.append((command, deadline, reply))
        else:
            self._add(command, deadline, True, reply)

    def _add(self, command: Command, deadline: float, reserved: bool, reply: Reply) -> None:
        number = self._next
        floor = next(iter(self.pending), number)
        try:
            data = codec.encode_op(self.me, self.incarnation, number, floor, command, self._level())
        except FeatureLevelError as needs:
            reply(Refused("feature_level", _feature_level_message(needs.level)), 0)
            return
        if len(data) > MAX_OP_BYTES:
            detail = f"it takes {len(data):,} bytes with the results it needs, at most {MAX_OP_BYTES:,} go into the log"
            reply(Refused("too_large", detail), 0)
            return
        self._next += 1
        pending = PendingOp(number, data, deadline, reserved, reply)
        self.pending[number] = pending
        self._unsent[number] = pending
        heapq.heappush(self._deadlines, (deadline, number))
        self.due = NOW

    # --- sending

    def set_leader(self, leader: PeerId | None, term: int) -> None:
        """Who takes operations now; None: nobody that could be reached. A new leader or term, and one that is reached
        again, makes everything unanswered due again, in order.
        """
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
        """What is to be sent to the leader now, in order of number."""
        if self._target is None or now < self._paused_until:
            return []
        if now >= self._oldest_sent + RESEND_S:
            self._resend_overdue(now)
            self._oldest_sent = now
        return list(self._unsent.values())

    def _resend_overdue(self, now: float) -> None:
        """Each time after a longer wait: a cluster that is slow must not be slowed down by repetitions."""
        late = {n: p for n, p in self.pending.items() if 0.0 <= p.sent_at < now - RESEND_S * max(1, p.sends_in_doubt)}
        for pending in late.values():
            pending.sent_at = -1.0
        if late:
            self._unsent = dict(sorted({**self._unsent, **late}.items()))

    def mark_sent(self, pending: PendingOp, now: float) -> None:
        pending.sent_at = now
        pending.sends_in_doubt += 1
        self._unsent.pop(pending.number, None)

    def pause(self, now: float) -> None:
        """The leader cannot be told anything at the moment."""
        self._paused_until = now + BACKOFF_S

    def on_rejected(self, numbers: Iterable[int], why: str, now: float) -> None:
        """The leader surely did not take these from one sending."""
        for number in numbers:
            pending = self.pending.get(number)
            if pending is None or pending.sent_at < 0:
                continue
            pending.sent_at = -1.0
            pending.sends_in_doubt = max(0, pending.sends_in_doubt - 1)
            pending.timeout_code = "overloaded" if why == "full" else "no_quorum"
            self._unsent[number] = pending
        self._unsent = dict(sorted(self._unsent.items()))
        self._paused_until = now + BACKOFF_S
        self.due = NOW

    # --- answers

    def on_applied(self, number: int, outcome: Applied, index: int) -> None:
        pending = self.pending.pop(number, None)
        if pending is None:
            return
        self._unsent.pop(number, None)
        if self._overflow:
            self._drain_overflow()
        pending.reply(outcome, index)

    def _drain_overflow(self) -> None:
        """The window may have moved on."""
        while self._overflow and self._window_is_open():
            command, deadline, reply = self._overflow.popleft()
            self._add(command, deadline, True, reply)

    def numbers(self) -> Iterator[int]:
        return iter(list(self.pending))

    def expire(self, now: float) -> None:
        while self._deadlines and self._deadlines[0][0] <= now:
            _, number = heapq.heappop(self._deadlines)
            if number in self.pending:
                self._abandon(number)

    def expire_requests(self) -> None:
        """All at once, since nobody will answer. What lets go of something is kept: who is heard again must say it."""
        for number in [number for number, pending in self.pending.items() if not pending.reserved]:
            self._abandon(number)

    def change_incarnation(self, incarnation: int) -> None:
        """What was said in the earlier name is given up."""
        self.incarnation = incarnation
        for number in self.numbers():
            self._abandon(number)

    def _abandon(self, number: int) -> None:
        pending = self.pending.pop(number)
        self._unsent.pop(number, None)
        self._drain_overflow()
        if pending.sends_in_doubt:
            pending.reply(Unknown("no answer from the cluster within the deadline"), 0)
        else:
            pending.reply(Refused(pending.timeout_code, _TIMEOUT_MESSAGES[pending.timeout_code]), 0)

    def wake_at(self) -> float:
        if self.due == NOW:
            self.update_due()
        return self.due

    def update_due(self) -> None:
        """What comes next: a deadline, the end of a pause, a resend."""
        while self._deadlines and self._deadlines[0][1] not in self.pending:
            heapq.heappop(self._deadlines)
        wake = self._deadlines[0][0] if self._deadlines else float("inf")
        if self._target is not None:
            wake = min(wake, max(self._paused_until, 0.0 if self._unsent else self._oldest_sent + RESEND_S))
        self.due = wake


_TIMEOUT_MESSAGES = {
    "no_quorum": "this peer reached no leader with a majority within the deadline; nothing was done",
    "overloaded": "the leader's queue was full until the deadline; nothing was done",
}


FORWARD_BYTES = 512 * 1024
"""Operations of one forward frame: large enough to be cheap, small enough not to hold up a heartbeat."""


class LocalLeader(Protocol):
    """This peer, while it leads."""

    def accept_local(self, unsent: Sequence[PendingOp], now: float) -> None: ...


class Forwarder:
    def __init__(
        self,
        proposer: Proposer,
        leading: LocalLeader,
        send: Callable[[PeerId, Message], bool],
        reach: Callable[[str], None],
    ) -> None:
        """`send`: False if it surely does not leave."""
        self._proposer = proposer
        self._leading = leading
        self._send = send
        self._hit = reach

    def step(self, leader: PeerId | None, now: float) -> None:
        """While something is pending, and due."""
        proposer = self._proposer
        proposer.expire(now)
        unsent = proposer.unsent(now)
        if leader == proposer.me and unsent:
            self._leading.accept_local(unsent, now)
        elif leader is not None and unsent:
            self._forward(unsent, leader, now)
        proposer.update_due()

    def _forward(self, unsent: Sequence[PendingOp], leader: PeerId, now: float) -> None:
        """All of `unsent`, in order of number; nothing more once the leader cannot be told."""
        for reserved in (True, False):
            frame: list[PendingOp] = []
            size = 0
            members = [pending for pending in unsent if pending.reserved is reserved]
            for pending in members:
                frame.append(pending)
                size += len(pending.data)
                if pending is not members[-1] and size < FORWARD_BYTES:
                    continue
                self._hit("op.send")
                if not self._send(leader, Forward([msgspec.Raw(each.data) for each in frame], reserved)):
                    self._proposer.pause(now)
                    return
                for sent in frame:
                    self._proposer.mark_sent(sent, now)
                frame, size = [], 0
