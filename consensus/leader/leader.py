"""The leader's write path: collect operations from all peers, batch them, timestamp them and append them to the log.

Invariants:

- The leader accepts operations only after applying an entry of its own term. Operations that arrive before then are
  rejected immediately and never reach the log.
- At most one entry is being flushed. Operations that arrive in the meantime form the next entry.
- A leader whose wall clock is skewed transfers leadership instead of timestamping entries.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import chain, repeat
from math import inf

import msgspec

from quorate.consensus.fsm import ApplyResult
from quorate.consensus.fsm.codec import decode_envelope
from quorate.consensus.leader.clock import LeaderClock, SkewTracker
from quorate.consensus.leader.leases import LeaseTracker
from quorate.consensus.leader.limits import choose_limits
from quorate.consensus.leader.pacing import BulkPacer, CommitDelay
from quorate.consensus.leader.transfer import TransferPolicy
from quorate.consensus.protocol import codec
from quorate.consensus.protocol.commands import Limits, SetLimits
from quorate.consensus.protocol.commands.cluster import RetentionLimits
from quorate.consensus.protocol.commands.entry import Expiry
from quorate.consensus.protocol.members import is_temporary
from quorate.consensus.protocol.messages import Forward, ForwardRejected, StatusReport, StatusReportReply
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.replica.batch import OpBatch, QueuedOp
from quorate.consensus.replica.proposer import PendingOp, ignore
from quorate.consensus.replica.replica import Replica
from quorate.scheduling.model.hlc import wall_ms_of
from quorate.scheduling.placement.score import PeerLoad

FORWARD_BYTES = 512 * 1024
"""The target size of a `Forward` frame, small enough not to delay a heartbeat."""
SET_LIMITS_TIMEOUT_S = 60.0
CLOCK_CHECKPOINT_MS = 300_000
"""How often an idle leader logs the cluster monotonic time while a timeout or delay is running.

This limits the time that such a timer loses if all peers restart.
"""


class Leader:
    """Builds log entries while this peer is the leader, and tracks the current leader otherwise."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._me = replica.settings.me
        self._hit = replica.ports.failpoints.hit
        self._batch = OpBatch()
        self._bulk = BulkPacer()
        self._delay = CommitDelay()
        self.leases = LeaseTracker(replica)
        self.leader_id: PeerId | None = None
        self.term = -1
        """The term in which `leader_id` was last observed."""
        self.due = inf
        """The time of the next state machine timer or session expiry.

        Timers fire only when a log entry is applied, so an idle leader appends an empty entry at this time.
        """
        self._check_at = -inf
        """The time of the next check of leases, clocks and health, which need not run for every entry."""
        self._should_check_timestamps = False
        self._expiry_at = inf
        """A lower bound of the time at which the next session expires."""
        self._clock: LeaderClock | None = None
        """The clock of this term, or None unless this peer is a confirmed leader."""
        self._clock_term = 0
        self._skew = SkewTracker(replica.settings.max_silence_s)
        self.skew_ms = 0
        """This peer's wall clock minus the voters' median, as measured by the leader."""
        self._proposed_limits: tuple[int, Limits] | None = None
        """The term and the limits of the latest `SetLimits` that this peer has proposed."""
        self._overruled_by: dict[str, PeerId] = {}
        self.on_limits_overruled: Callable[[Mapping[str, PeerId]], None] = lambda _overruled_by: None
        """Called with the limits that stay above those in this leader's file, each with the responsible voter."""
        self._limits: Limits | None = None
        """The cluster-wide limits as they were when this leader last compared them with its configuration file."""
        self._replication_lag: dict[PeerId, int] = {}
        self._unreachable: dict[PeerId, tuple[PeerId, ...]] = {}
        self.transfer_policy = TransferPolicy(replica, self._is_clock_in_sync)

    def on_leader_change(self, leader: PeerId | None, term: int) -> None:
        """React to a change of the leader, the term or the connection to the leader."""
        self.leader_id = leader
        self.term = term
        if self._replica.raft.leading:
            self._replication_lag = {}  # The previous leader's report would never be replaced.
        # Do not poll an unreachable leader. Reconnecting triggers this method again.
        reached = leader is not None and self._replica.raft.is_reachable(leader)
        self._replica.proposer.set_leader(leader if reached else None, term)
        if self._replica.raft.leading and (self._clock is None or self._clock_term == term):
            return
        self.due = inf
        self.transfer_policy.reset()
        if self._clock is not None:
            batch = self._batch
            self._batch = OpBatch()
            self._clock = None
            self._bulk = BulkPacer()
            self._delay = CommitDelay()
            self.leases.end_term()
            self._reject(chain(batch.reserved.ops, batch.regular.ops, batch.bulk.ops), "not_leader")

    def on_connection_change(self) -> None:
        """Make the next step call `on_leader_change`."""
        self.term = -1

    def step(self, now: float) -> None:
        """Do the periodic work of a leader."""
        if self._clock is None:
            self._begin_term(now)
        if self._bulk.index:
            self._bulk.observe(self._replica.raft.applied_index, now)
            self._batch.max_bulk_work = self._bulk.max_queued_work
        may_leave = self._replica.stopping or ("peer", self._replica.settings.me) in self._replica.machine.pauses
        if now < self._check_at and not may_leave:
            return
        self._check_at = now + self._replica.settings.heartbeat_s / 2
        self._should_check_timestamps = True
        self._expiry_at = self.leases.next_expiry(now)
        if self._clock is not None and self._replica.machine.limits is not self._limits:
            self._sync_limits(now)
        self.transfer_policy.step(now)

    def _begin_term(self, now: float) -> None:
        raft = self._replica.raft
        machine = self._replica.machine
        if not raft.ready_to_serve or raft.applied_index < raft.last_index or not self._can_stamp(now):
            return
        # All earlier log entries are applied, so the state machine holds the latest timestamps in the log.
        replica = self._replica
        clock = LeaderClock(machine, replica.cluster_time, self._host_ms(), replica.now())
        self._hit("lead.stamp")
        if raft.propose(self._encode_entry(clock, [], first_of_term=True)):
            self._clock = clock
            self._clock_term = raft.term
            self._limits = None
            self.leases.begin_term(now)
            self._check_at = -inf

    def on_applied(self, applied: ApplyResult) -> None:
        """React to a log entry that opened or ended sessions."""
        replica = self._replica
        if not replica.cluster_time.is_measured and replica.own_session() is not None:
            # This process proposed the entry, so its time is current. The first status reply may be a second away.
            replica.cluster_time.observe(replica.machine.term, replica.machine.elapsed)
        if self._clock is not None:
            self.leases.on_sessions_changed(applied.changed_peers, applied.changed_clients)
            self._expiry_at = -inf
            if applied.changed_peers:
                self._limits = None

    def _sync_limits(self, now: float) -> None:
        """Propose the limits for the whole cluster. The same limits are proposed at most once per term."""
        replica = self._replica
        own = replica.settings.limits
        current = replica.machine.limits
        limits, overruled_by = choose_limits(own, current, self._collect_retention())
        # Overruled limits are chosen again at every check, because the responsible voter may be removed.
        self._limits = None if overruled_by else current
        if overruled_by != self._overruled_by:
            self._overruled_by = overruled_by
            if overruled_by:
                self.on_limits_overruled(overruled_by)
        if limits != current and self._proposed_limits != (replica.raft.term, limits):
            self._proposed_limits = (replica.raft.term, limits)
            replica.propose_reserved(SetLimits(limits), now + SET_LIMITS_TIMEOUT_S, ignore)

    def _collect_retention(self) -> dict[PeerId, RetentionLimits | None]:
        """Return what the other voters have advertised, or None for one that has no session."""
        machine = self._replica.machine
        sessions = {peer: machine.sessions.get(peer) for peer in self._replica.raft.voters if peer != self._me}
        # A new cluster has nothing to lose, so its limits do not wait for the voters that have yet to start.
        return {
            peer: None if session is None else session.info.retention
            for peer, session in sessions.items()
            if session is not None or machine.end_seq
        }

    # --- accepting operations

    def accept_local(self, unsent: Sequence[PendingOp], now: float) -> None:
        if self._clock is None:
            self._replica.proposer.pause(now)
            return
        self._hit("batch.accept")
        refused = []
        for pending in unsent:
            self._replica.proposer.mark_sent(pending, now)
            if not self._batch.add(QueuedOp(self._me, pending.number, pending.data, pending.work), pending.reserved):
                refused.append(pending.number)
        if refused:
            self._replica.proposer.on_rejected(refused, "full", now)

    def on_forward(self, peer: PeerId, message: Forward) -> None:
        ops = [
            QueuedOp(peer, codec.decode_op(raw).number, bytes(raw), max(1, work))
            for raw, work in zip(message.ops, chain(message.work, repeat(1)), strict=False)
        ]
        if self._clock is None:
            self._reject(ops, "not_leader")
            return
        self._hit("batch.accept")
        self._reject([queued for queued in ops if not self._batch.add(queued, message.reserved)], "full")

    def _reject(self, ops: Iterable[QueuedOp], reason: str) -> None:
        numbers: dict[PeerId, list[int]] = {}
        for queued in ops:
            numbers.setdefault(queued.origin, []).append(queued.number)
        for origin, rejected in numbers.items():
            self._hit("batch.reject")
            self._replica.send(origin, ForwardRejected(rejected, reason))

    # --- forwarding operations to another leader

    def forward(self, unsent: Sequence[PendingOp], now: float) -> None:
        """Send operations in numeric order, stopping at the first frame that cannot be queued.

        Those for the reserved queue travel first, in separate messages.
        """
        assert self.leader_id is not None
        for reserved in (True, False):
            members = [pending for pending in unsent if pending.reserved is reserved]
            frame: list[PendingOp] = []
            size = 0
            for pending in members:
                frame.append(pending)
                size += len(pending.data)
                if pending is not members[-1] and size < FORWARD_BYTES:
                    continue
                self._hit("op.send")
                message = Forward([msgspec.Raw(op.data) for op in frame], reserved, tuple([op.work for op in frame]))
                if not self._replica.send(self.leader_id, message):
                    self._replica.proposer.pause(now)
                    return
                for sent in frame:
                    self._replica.proposer.mark_sent(sent, now)
                frame = []
                size = 0

    def on_forward_rejected(self, _sender: PeerId, message: ForwardRejected) -> None:
        self._replica.proposer.on_rejected(message.numbers, message.reason, self._replica.now())

    # --- appending entries

    def append_batch(self, now: float) -> None:
        """Append and replicate a log entry if operations are queued, a timer is due or a session expires.

        Nothing is appended until the previous entry is flushed to disk. Writing a snapshot does not prevent appending.
        """
        clock = self._clock
        raft = self._replica.raft
        batch = self._batch
        self.due = inf  # A pending flush or leadership transfer triggers a step when it completes.
        if batch.regular.ops:
            self._delay.on_request(raft.commit_index)
        if clock is None or raft.flushed_index != raft.last_index or not raft.accepting:
            return
        if now >= self._expiry_at:
            self._expiry_at = self.leases.next_expiry(now)
        expiry_at = self._expiry_at
        bulk_at = self._bulk.next_at if batch.bulk.ops else inf
        is_bulk = now >= bulk_at
        reserved = len(batch.reserved.ops)
        queued = reserved + len(batch.regular.ops)
        if not (is_bulk or queued or now >= expiry_at or self._is_due(clock, now)):
            self.due = min(self.due, bulk_at, expiry_at)
            return
        if queued and not is_bulk and self._delay.should_wait(queued, reserved, batch.reserved.work, now):
            self.due = min(self._delay.until, bulk_at)
            return
        if self._transfer_if_skewed():
            return
        if is_bulk:
            op = batch.take_bulk()
            self._bulk.on_appended(raft.last_index + 1, op.work, now)
            ops = [op.data]
        else:
            self._delay.on_appended(raft.last_index + 1, queued, reserved)
            ops = batch.take()
        expiry = self.leases.take_expiry(now, raft.last_index + 1) if now >= expiry_at else None
        self._hit("batch.propose")
        raft.propose(self._encode_entry(clock, ops, expiry))
        raft.replicate(now)

    def _encode_entry(
        self, clock: LeaderClock, ops: Sequence[bytes], expiry: Expiry | None = None, *, first_of_term: bool = False
    ) -> bytes:
        now = self._replica.now()  # Read both clocks together, because the step may have started a while ago.
        stamp = clock.stamp(self._host_ms(), now)
        level = 0 if self._replica.machine.index else self._replica.settings.levels[1]
        entry = codec.encode_entry(
            clock.elapsed(now), stamp, first_of_term, ops, expiry, adjustments=clock.adjustments, initial_level=level
        )
        decode_envelope(entry)  # A bug must stop this process before it has stored an entry that no restart can apply.
        return entry

    def _is_due(self, clock: LeaderClock, now: float) -> bool:
        """Return whether a state machine timer is due. If none is, set `due` to the next one."""
        if self._replica.raft.applied_index < self._replica.raft.last_index:
            return False
        elapsed_due, scheduling_due = self._replica.machine.next_due()
        elapsed = clock.elapsed(now)
        if self._should_check_timestamps:
            self._should_check_timestamps = False
            if self._are_timestamps_stale(clock, elapsed, self.wall_ms()):
                return True
        wait_ms = inf if elapsed_due is None else elapsed_due - elapsed
        if scheduling_due is not None:
            wait_ms = min(wait_ms, scheduling_due - self.wall_ms() + clock.adjustments.setback_ms)
        if wait_ms <= 0:
            return True
        self.due = now + wait_ms / 1000
        return False

    def _are_timestamps_stale(self, clock: LeaderClock, elapsed: int, wall_ms: int) -> bool:
        """Return whether an idle leader must log the current time.

        It must if it has followed a jump, which `ClusterTime` cannot see, or if a clock checkpoint is due.
        """
        machine = self._replica.machine
        idle_ms = elapsed - machine.elapsed
        return (
            wall_ms - wall_ms_of(machine.stamp) - idle_ms > self._replica.settings.max_skew_ms
            or clock.adjustments != machine.adjustments
            or (idle_ms >= CLOCK_CHECKPOINT_MS and machine.has_timeouts())
        )

    # --- wall clocks

    def wall_ms(self) -> int:
        """Return the Unix time that a log entry would get now. It ignores jumps that the cluster has not followed."""
        if self._clock is None:
            return self._replica.cluster_time.check_wall_ms(self._host_ms())
        return self._clock.follow(self._host_ms(), self._replica.now())

    def scheduling_ms(self) -> int:
        """Return the Unix time with which start times, deadlines and occurrences of schedules are compared now."""
        wall_ms = self.wall_ms()
        return max(0, wall_ms - (self._clock or self._replica.machine).adjustments.setback_ms)

    def _host_ms(self) -> int:
        """Return the local wall clock, or the voters' median if the local clock is too far from it."""
        is_skewed = abs(self.skew_ms) > self._replica.settings.max_skew_ms
        return self._replica.ports.clock.wall_ms() - (self.skew_ms if is_skewed else 0)

    def skip_time(self, skipped_s: Mapping[PeerId, float]) -> None:
        """Advance cluster monotonic time and the known wall clocks. See `Peer.skip_time`."""
        own_s = skipped_s[self._me]
        self._check_at = -inf
        self._skew.skip_time(skipped_s)
        self._replica.cluster_time.skip_time(own_s)
        if self._clock is not None:
            self._clock.skip_time(own_s)
            self._observe_own_clock(self._replica.now())
        elif self.leader_id is not None:
            self.skew_ms += round((own_s - skipped_s[self.leader_id]) * 1000)

    def is_clock_trusted(self) -> bool:
        """Return whether this peer can timestamp an entry now. Start a leadership transfer if its clock is skewed."""
        return self._clock is not None and self._replica.raft.accepting and not self._transfer_if_skewed()

    def _transfer_if_skewed(self) -> bool:
        replica = self._replica
        now = replica.now()  # Read both clocks together, because the step may have started a while ago.
        self.skew_ms = self._skew.own_from_median_ms(replica.ports.clock.wall_ms(), now, len(replica.raft.voters))
        return abs(self.skew_ms) > replica.settings.max_skew_ms and self.transfer_policy.transfer(now)

    def _is_clock_in_sync(self, other: PeerId) -> bool:
        replica = self._replica
        wall_ms = replica.ports.clock.wall_ms()
        voters = len(replica.raft.voters)
        skew_ms = self._skew.from_median_ms(other, wall_ms, replica.now(), voters)
        return abs(skew_ms) <= replica.settings.max_skew_ms

    def _can_stamp(self, now: float) -> bool:
        """Return whether this leader may timestamp log entries.

        It must first compare its wall clock with those of a majority, because the first entry after a restart takes
        the downtime from that clock.
        """
        return self._skew.is_known(now, len(self._replica.raft.voters)) and not self._transfer_if_skewed()

    # --- status reports

    def on_own_report(self, flush_ms: int, loop_lag_ms: int, load: PeerLoad, now: float) -> None:
        """Record this leader's own status, and check its wall clock, which an idle leader does not otherwise use."""
        self.transfer_policy.record_health(self._me, flush_ms, loop_lag_ms, now)
        self._record_loads({self._me: load})
        self._observe_own_clock(now)
        if self._clock is not None and self._replica.raft.accepting:
            self._transfer_if_skewed()

    def _observe_own_clock(self, now: float) -> tuple[int, int]:
        """Update the local estimate of the cluster time. Return the term and the time, or zeros without a clock."""
        if self._clock is None:
            return 0, 0
        elapsed = self._clock.elapsed(now)
        self._replica.cluster_time.observe(self._clock_term, elapsed)
        return self._clock_term, elapsed

    def _record_loads(self, loads: Mapping[PeerId, PeerLoad]) -> None:
        members = self._replica.raft.config.members
        known = self._replica.peer_loads
        loads = {**known, **loads}
        known.clear()
        known.update({peer: load for peer, load in loads.items() if peer in members})

    def on_status_report(self, peer: PeerId, message: StatusReport) -> None:
        own = self._replica.ports.clock.wall_ms()
        now = self._replica.now()
        if peer in self._replica.raft.voters:
            self._skew.record(peer, message.wall_ms, now)
        if not is_temporary(peer):
            self.transfer_policy.record_health(peer, message.flush_ms, message.loop_lag_ms, now)
        skew_ms = message.wall_ms - own + self.skew_ms
        self._unreachable[peer] = message.unreachable
        self._unreachable = self.known_links()
        broken = {member: peers for member, peers in self._unreachable.items() if peers}
        lag = self._replica.raft.replication_lag()
        self._record_loads({peer: message.load})
        term, elapsed = self._observe_own_clock(now)
        loads = self._replica.peer_loads
        renewals = self._replica.renewals.since(message.renewals_since)
        reply = StatusReportReply(skew_ms, lag, message.sent_at, broken, loads, term, elapsed, renewals)
        self._replica.send(peer, reply)

    def on_status_reply(self, sender: PeerId, message: StatusReportReply) -> None:
        replica = self._replica
        if replica.raft.leading:
            return
        self.skew_ms = message.median_skew_ms
        self._replication_lag = message.replication_lag
        self._unreachable = message.unreachable
        if sender == replica.raft.leader and message.term == replica.raft.term:
            self._record_loads(message.loads)
            replica.cluster_time.observe(message.term, message.elapsed)
            replica.renewals.record(message.renewals)

    def known_links(self) -> dict[PeerId, tuple[PeerId, ...]]:
        """Return the members that each peer cannot reach, for this peer and those that can report to the leader."""
        raft = self._replica.raft
        reports = {**self._unreachable, raft.me: raft.unreachable_members()}
        if raft.leader is None or not raft.is_reachable(raft.leader):
            return {raft.me: reports[raft.me]}
        silent = reports.get(raft.leader, ())
        members = raft.config.permanent
        return {peer: reports.get(peer, ()) for peer in members if peer == raft.me or peer not in silent}

    @property
    def replication_lag(self) -> Mapping[PeerId, int]:
        """The number of entries by which each member trails the leader, as last reported by the leader."""
        return self._replica.raft.replication_lag() if self._replica.raft.leading else self._replication_lag
