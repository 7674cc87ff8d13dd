"""What a peer does while it leads: gathers everybody's operations, stamps them, proposes one entry after the other.

Laws:
- Nothing is taken before leadership is confirmed (an entry of this term committed and applied here), so what was not
  taken is surely in no log, and is given back at once.
- One entry is proposed while none is on its way to the disk: what comes meanwhile becomes the next one.
- A leader whose wall clock is off does not stamp but hands leadership on.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Protocol

from quorate.consensus.fsm import StateMachine
from quorate.consensus.leader.clock import LeaderClock, SkewTracker
from quorate.consensus.leader.health import LeaderHealth
from quorate.consensus.leader.transfer import TransferPolicy
from quorate.consensus.protocol import codec
from quorate.consensus.protocol.commands import Limits, Outcome, SetLimits
from quorate.consensus.protocol.messages import Forward, ForwardRejected, Message, StatusReport, StatusReportReply
from quorate.consensus.protocol.ports import PeerId, Ports
from quorate.consensus.raft import Raft
from quorate.consensus.replica.batch import OpBatch, QueuedOp
from quorate.consensus.replica.proposer import PendingOp, Proposer
from quorate.consensus.replica.settings import PeerSettings

SET_LIMITS_TIMEOUT_S = 60.0
NEVER = float("inf")


class Surroundings(Protocol):
    """What leading needs of its peer."""

    settings: PeerSettings
    ports: Ports
    machine: StateMachine
    raft: Raft
    proposer: Proposer
    rejected_frames: int

    @property
    def leaving(self) -> bool: ...

    def now(self) -> float: ...

    def send(self, to: PeerId, message: Message) -> bool: ...


class Leader:
    def __init__(self, peer: Surroundings) -> None:
        self._peer = peer
        self._me = peer.settings.me
        self._hit = peer.ports.failpoints.hit
        self._batch = OpBatch()
        self.leader: PeerId | None = None
        self.term = -1
        """Who led, and in which term, when this was looked at last."""
        self.due = NEVER
        """When a timer of the state is due, and nothing else brings about the next entry."""
        self._clock: LeaderClock | None = None
        """None: not leading, or not yet confirmed."""
        self._skew = SkewTracker()
        self.skew_ms = 0
        """This peer's wall clock minus the voters' median: as we measure it while leading, else as we were told."""
        self._limits_term = 0
        self._limits: Limits | None = None
        """Those of the state that were compared last with the cluster file's."""
        self._replication_lag: dict[PeerId, int] = {}
        self.transfer_policy = TransferPolicy(peer, self._is_clock_in_sync)

    def on_leader_change(self, leader: PeerId | None, term: int) -> None:
        """Somebody else leads than before, or nobody; or the way to the leader may be another."""
        self.leader, self.term = leader, term
        # An unreachable one is not tried again and again: the connection that comes up is an input of its own.
        reached = leader is not None and self._peer.raft.is_reachable(leader)
        self._peer.proposer.set_leader(leader if reached else None, term)
        if self._peer.raft.leading:
            return
        self.due = NEVER
        self.transfer_policy.reset()
        if self._clock is not None:
            self._clock = None
            self._reject(self._batch.drain(), "not_leader")

    def on_connection_change(self) -> None:
        """A connection came up or broke."""
        self.term = -1

    def step(self, now: float) -> None:
        """In every step while this peer leads."""
        if self._clock is None:
            self._begin_term(now)
        if self._clock is not None and self._peer.machine.limits is not self._limits:
            self._sync_limits(now)
        self.transfer_policy.step(now)

    def _begin_term(self, now: float) -> None:
        raft, machine = self._peer.raft, self._peer.machine
        if not raft.ready_to_serve or raft.applied_index < raft.last_index or not self._can_stamp(now):
            return
        # Everything of earlier leaders is applied, hence the state's times are those of the last entry in our log.
        clock = LeaderClock(self._peer.ports.clock, machine.elapsed, machine.stamp, now)
        self._hit("lead.stamp")
        if raft.propose(codec.encode_entry(clock.elapsed(now), clock.stamp(self._ahead_ms), True, [])):
            self._clock, self._limits = clock, None

    def _sync_limits(self, now: float) -> None:
        """Limits are data in the log: the leader's cluster file is what counts, once a term."""
        limits, term = self._peer.settings.limits, self._peer.raft.term
        self._limits = self._peer.machine.limits
        if self._limits_term == term or self._limits == limits:
            return
        self._limits_term = term
        self._peer.proposer.propose_reserved(SetLimits(limits), now + SET_LIMITS_TIMEOUT_S, _ignore)

    # --- taking in ---------------------------------------------------------------------------------------------------

    def accept_local(self, unsent: Sequence[PendingOp], now: float) -> None:
        if self._clock is None:
            self._peer.proposer.pause(now)
            return
        self._hit("batch.take")
        refused = []
        for pending in unsent:
            waiting = QueuedOp(self._me, pending.number, pending.data)
            taken = self._batch.add_reserved(waiting) if pending.reserved else self._batch.add(waiting)
            self._peer.proposer.mark_sent(pending, now)
            if not taken:
                refused.append(pending.number)
        if refused:
            self._peer.proposer.on_rejected(refused, "full", now)

    def on_forward(self, peer: PeerId, message: Forward) -> None:
        ops = self._decode_ops(peer, message)
        if self._clock is None:
            self._reject(ops, "not_leader")
            return
        self._hit("batch.take")
        add = self._batch.add_reserved if message.reserved else self._batch.add
        self._reject([waiting for waiting in ops if not add(waiting)], "full")

    def _decode_ops(self, peer: PeerId, message: Forward) -> list[QueuedOp]:
        """A peer speaks in its own name only; the rest is counted and dropped."""
        ops: list[QueuedOp] = []
        for raw in message.ops:
            try:
                op = codec.decode_op(raw)
            except codec.MalformedMessageError:
                self._peer.rejected_frames += 1
                continue
            if op.peer != peer:
                self._peer.rejected_frames += 1
                continue
            ops.append(QueuedOp(peer, op.number, bytes(raw)))
        return ops

    def _reject(self, ops: Iterable[QueuedOp], why: str) -> None:
        numbers: dict[PeerId, list[int]] = {}
        for waiting in ops:
            numbers.setdefault(waiting.origin, []).append(waiting.number)
        for origin, given_back in numbers.items():
            self._hit("batch.give_back")
            if origin == self._me:
                self._peer.proposer.on_rejected(given_back, why, self._peer.now())
            else:
                self._peer.send(origin, ForwardRejected(given_back, why))

    # --- proposing ---------------------------------------------------------------------------------------------------

    def append_batch(self, now: float) -> bool:
        """The next entry, if there is something for it. True: it is in the log. Not while one is on its way to the
        disk; a slice of a snapshot that is holds nothing up.
        """
        clock, raft = self._clock, self._peer.raft
        self.due = NEVER  # what is on its way (an entry, a handover) steps us when it is over
        if clock is None or not raft.accepting or raft.flushed_index != raft.last_index:
            return False
        is_wanted = self._batch.waiting or (raft.applied_index == raft.last_index and self._is_due(clock, now))
        if not is_wanted or self._transfer_if_skewed():
            return False
        ops = self._batch.take()
        self._hit("batch.propose")
        return raft.propose(codec.encode_entry(clock.elapsed(now), clock.stamp(self._ahead_ms), False, ops))

    def _is_due(self, clock: LeaderClock, now: float) -> bool:
        """Whether a timer of the state is due; if not, notes when one will be."""
        elapsed_due, wall_due = self._peer.machine.next_due()
        wait_ms = NEVER if elapsed_due is None else elapsed_due - clock.elapsed(now)
        if wall_due is not None:
            wait_ms = min(wait_ms, wall_due - self.wall_ms())
        if wait_ms <= 0:
            return True
        self.due = now + wait_ms / 1000
        return False

    # --- wall clocks -------------------------------------------------------------------------------------------------

    def wall_ms(self) -> int:
        """The time of day by which this peer stamps, or would: its own, unless that is known to be ahead."""
        return self._peer.ports.clock.wall_ms() - self._ahead_ms

    @property
    def _ahead_ms(self) -> int:
        return self.skew_ms if self.skew_ms > self._peer.settings.max_skew_ms else 0

    def is_clock_trusted(self) -> bool:
        """Whether an entry could be stamped now. If its wall clock is why not, this leader hands on."""
        return self._clock is not None and self._peer.raft.accepting and not self._transfer_if_skewed()

    def _transfer_if_skewed(self) -> bool:
        peer = self._peer
        now = peer.now()  # not that of the step, which may have been long: the two clocks are read together
        self.skew_ms = self._skew.own_from_median_ms(peer.ports.clock.wall_ms(), now, len(peer.raft.voters))
        return abs(self.skew_ms) > peer.settings.max_skew_ms and self.transfer_policy.transfer(now, "its clock is off")

    def _is_clock_in_sync(self, other: PeerId) -> bool:
        peer = self._peer
        off_ms = self._skew.from_median_ms(other, peer.ports.clock.wall_ms(), peer.now(), len(peer.raft.voters))
        return abs(off_ms) <= peer.settings.max_skew_ms

    def _can_stamp(self, now: float) -> bool:
        """Not before a majority has said what time it is: a stamp is for ever."""
        return self._skew.is_known(now, len(self._peer.raft.voters)) and not self._transfer_if_skewed()

    def on_status_report(self, peer: PeerId, message: StatusReport) -> None:
        own = self._peer.ports.clock.wall_ms()
        now = self._peer.now()
        if peer in self._peer.raft.voters:
            self._skew.record(peer, message.wall_ms, now)
        self.transfer_policy.record_health(peer, LeaderHealth(message.flush_ms, message.loop_lag_ms), now)
        self._peer.send(
            peer, StatusReportReply(message.wall_ms - own + self.skew_ms, self._peer.raft.replication_lag())
        )

    def on_status_reply(self, message: StatusReportReply) -> None:
        if not self._peer.raft.leading:
            self.skew_ms = message.median_skew_ms
            self._replication_lag = message.replication_lag

    @property
    def replication_lag(self) -> Mapping[PeerId, int]:
        """How many entries each member lacks: as we see it while leading, else as we were told last."""
        return self._peer.raft.replication_lag() if self._peer.raft.leading else self._replication_lag


def _ignore(_outcome: Outcome, _index: int) -> None:
    """It is proposed again in the next term if it is still needed."""
