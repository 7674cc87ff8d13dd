"""The Raft node of one peer (Ongaro and Ousterhout, 2014; Ongaro's thesis, 2014).

Invariants:

- The node is driven from outside and never blocks. Inputs are method calls; outputs go to callbacks and the disk port.
- No vote or acknowledgement is sent before the state it depends on is flushed.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from math import inf
from typing import Any

from quorate.consensus.protocol import messages
from quorate.consensus.protocol.bounds import MAX_ENTRY_BYTES
from quorate.consensus.protocol.members import ConfChange, ConfChangeRejection, is_temporary
from quorate.consensus.protocol.messages import BootstrapStatus, Hello, RaftMessage, RequestVote
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.protocol.revocations import Certificate, RevocationChange
from quorate.consensus.raft.apply import Applier, Apply
from quorate.consensus.raft.bootstrap import Bootstrap
from quorate.consensus.raft.compaction import Compaction, SnapshotSource
from quorate.consensus.raft.confchange import ConfChanger
from quorate.consensus.raft.core.context import RaftCore
from quorate.consensus.raft.core.identity import WriterBuild
from quorate.consensus.raft.core.recovery import DataDirContents, StartupRecovery
from quorate.consensus.raft.core.state import RaftState
from quorate.consensus.raft.disk_watchdog import DiskWatchdog
from quorate.consensus.raft.election import ElectionManager
from quorate.consensus.raft.follower import RaftFollower
from quorate.consensus.raft.read_index import IndexReply, ReadIndexTracker
from quorate.consensus.raft.replication import FollowerProgress, Replication
from quorate.consensus.raft.rollback import RollbackDetector
from quorate.consensus.raft.snapshot_install import SnapshotReceiver, SnapshotSink
from quorate.consensus.raft.transfer import LeadershipTransfer

PROTOCOL = 1
MAX_SILENT_TIMEOUTS = 3
"""The number of maximum election timeouts without contact after which `defer_timeouts` has no effect."""


@dataclass(kw_only=True, eq=False)
class Raft(RaftCore):
    """A Raft node. Call `open()` once, then `step()` after any input and at the time that `wake_at()` returns.

    `listed` names the peers that bootstrap the cluster, and `address` is this peer's `host:port`. The state machine is
    attached through callbacks:

    - `apply(index, term, entry)` receives each committed entry once, in order, while `can_apply()` is true.
    - `begin_snapshot()` returns a consistent view of the applied state.
    - `snapshot_sink` replaces the state with the leader's snapshot.
    """

    apply: Apply
    can_apply: Callable[[], bool]
    begin_snapshot: Callable[[], SnapshotSource]
    snapshot_sink: SnapshotSink[Any, Any]
    force_bootstrap: bool

    def __post_init__(self) -> None:
        RaftState.__init__(self)
        if len(set(self.listed)) != len(self.listed):
            raise ValueError(f"the list of initial peers must name each peer once; got {', '.join(self.listed)}")
        self.can_send_hello = False
        """Whether this peer's new incarnation (its restart counter) is on disk. No message is sent before that."""
        self._bootstrapped = False
        self.is_log_only = False
        """Whether this peer has no usable state, so that it must not propose entries as the leader."""
        self._leads = False
        self._commit_seen = 0
        self._check_at = -inf
        self._deferred_until = -inf
        self._led_until = -inf
        """The time of the last contact with a quorum during this peer's previous leadership."""
        self._campaigned_at = -inf
        """The time at which this peer last started an election. If it won, it had contact with a quorum after that."""
        self._was_current_at = -inf
        self._catch_up_goal = (inf, -inf)
        """A commit index that this peer is applying its log up to, and a time at which that index was current."""

    # --- opening

    def open(self, writer: WriterBuild | None = None, contents: DataDirContents | None = None) -> StartupRecovery:
        """Load the data directory, unless its `contents` were just read, and record `writer` in it.

        Raises:
            ForeignDataDirError: The directory belongs to another peer or cluster.
            ForeignWalError: A WAL segment belongs to another directory.
            CorruptWalError: Flushed log data is corrupt or missing.
            MissingSnapshotError: No valid snapshot covers the start of the log.
            UnauditedEngineError: The wrong version of PySyncObj is installed.
        """
        contents = self._load(self, writer or WriterBuild(), contents)
        identity = self.eligibility.identity
        log = self.log
        self._build_components()
        covered = contents.covered_index
        log.covered_to(covered)
        self.gate.extra_ops[:0] = contents.temporary
        self.gate.write(contents.cleanup)
        self.engine.jump_to(covered)
        log.restore_commit(max(covered, contents.log.commit_index))
        self._restored_commit = self.committed
        self.contacts.begin(log.config_at(max(covered, identity.config_index)), lambda: self.leader_contact)
        backlog = sum(len(command) for command, index, _ in contents.log.entries if index > covered)
        self.compaction.on_open(contents.snapshot, contents.snapshot_bytes, backlog)
        if not self.roster.others and (self.roster.is_voter or self.listed == (self.me,)):
            self.engine.call_election()
        self.gate.when_durable(self._on_identity_durable)
        self.gate.flush()
        return contents.summarize(self.disk, identity, self.last_index)

    def _build_components(self) -> None:
        self.elections = ElectionManager(self)
        self.follower = RaftFollower(self, self.elections)
        self.compaction = Compaction(self, self.begin_snapshot, lambda: self.replication.snapshots_in_transfer())  # noqa: PLW0108 - created below
        self.replication: Replication = Replication(self, self.elections, self.compaction)
        self.leader_transfer = LeadershipTransfer(self, self.replication)
        self.bootstrap = Bootstrap(self, force=self.force_bootstrap)
        self.applier = Applier(self, self.apply, self.can_apply)
        self.reads = ReadIndexTracker(self, self.replication)
        self.snapshot_receiver = SnapshotReceiver(self, self.follower, self.snapshot_sink, self.compaction)
        self.confchange = ConfChanger(self, self.replication, self.leader_transfer)
        self.disk_watchdog = DiskWatchdog(self, self.replication)
        self.rollback = RollbackDetector(self)
        self._handlers: Mapping[type, Callable[[PeerId, Any], object]] = {
            messages.PreVote: self.elections.on_pre_vote,
            messages.PreVoteReply: self.elections.on_pre_vote_reply,
            messages.RequestVote: self.elections.on_request_vote,
            messages.RequestVoteReply: self.elections.on_vote,
            messages.TimeoutNow: self.elections.on_timeout_now,
            messages.AppendEntries: self._on_append,
            messages.AppendEntriesReply: self._on_append_reply,
            messages.SnapshotChunk: self.snapshot_receiver.on_chunk,
            messages.SnapshotReply: self.replication.on_snapshot_reply,
            messages.ReadIndexRequest: self.reads.on_request,
            messages.ReadIndexReply: self.reads.on_reply,
            messages.BootstrapStatus: self.bootstrap.on_status,
        }

    def _on_identity_durable(self) -> None:
        self.can_send_hello = True

    # --- handshakes and connections

    def hello(self) -> Hello:
        identity = self.eligibility.identity
        forks = self.forks
        return Hello(
            version=PROTOCOL,
            cluster=self.cluster,
            bootstrap_id=identity.bootstrap_id,
            peer=self.me,
            disk=identity.disk,
            incarnation=self.eligibility.startup_incarnation,
            disks=self.bootstrap.disks(),
            wall_ms=self.clock.wall_ms(),
            config=self.config.index,
            address=self.address,
            lineage=identity.lineage,
            flushed=self.gate.flushed_position,
            marks={} if forks.contradiction else self.rollback.marks(),
            committed=forks.last_committed(),
            anchors=() if forks.contradiction else identity.anchors,
            compared=forks.comparisons(),
        )

    def check_sender(self, hello: Hello, certificate: Certificate | None) -> str | None:
        """Return the reason why the sender of a handshake may not connect, or None. This changes nothing."""
        if hello.version != PROTOCOL:
            return f"{hello.peer} uses protocol {hello.version}, but this peer uses {PROTOCOL}"
        if hello.cluster != self.cluster:
            return f"{hello.peer} belongs to cluster {hello.cluster!r}, but this peer belongs to {self.cluster!r}"
        return self.contacts.check_hello(hello, certificate)

    def on_hello(self, hello: Hello, certificate: Certificate | None = None) -> str | None:
        """Return the reason to reject a connection, or None to accept it. `certificate` is None without TLS."""
        # A peer of another cluster must be rejected first, because the other checks record what the handshake says.
        rejection = (
            self.bootstrap.check_hello(hello)
            or self.check_sender(hello, certificate)
            or self.forks.check_hello(hello)
            or self.rollback.check_hello(hello)
            or self.eligibility.on_hello(hello)
        )
        if rejection is not None:
            return rejection
        self.contacts.admit(hello, certificate)
        self.bootstrap.record_status(hello.peer, hello)
        self.rollback.on_hello(hello)
        if self.eligibility.update_address(hello):
            self.contacts.version += 1
        return None

    def connected(self, peer: PeerId) -> None:
        """Record that the connection to `peer` is established and its handshake was accepted."""
        self.wire.connected.add(peer)
        self.replication.connected(peer)
        self.bootstrap.connected(peer)
        self.rollback.connected(peer)

    def disconnected(self, peer: PeerId) -> None:
        self.wire.connected.discard(peer)
        self.replication.disconnected(peer)
        self.reads.disconnected(peer)
        self.bootstrap.disconnected(peer)
        if is_temporary(peer):  # It may never return, and its next handshake restores all of this.
            self.eligibility.forget(peer)
            self.forks.forget(peer)

    # --- inputs

    def receive(self, sender: PeerId, message: RaftMessage) -> None:
        """Handle a message from a peer that has completed the handshake."""
        if sender not in self.contacts.trusted and not self.accepts(sender, message):
            return
        if self._bootstrapped or (self.can_send_hello and (self.bootstrapped or type(message) is BootstrapStatus)):
            self._handlers[type(message)](sender, message)

    def _on_append(self, sender: PeerId, message: messages.AppendEntries) -> None:
        self.rollback.record_position(sender, message.flushed)
        self.follower.on_append(sender, message)

    def _on_append_reply(self, sender: PeerId, message: messages.AppendEntriesReply) -> None:
        self.rollback.record_position(sender, message.flushed)
        self.replication.on_append_reply(sender, message)

    def flushed(self, ticket: int) -> None:
        """Record that a disk batch is durable."""
        if self.gate.flushed(ticket):
            self.counters.flushes += 1
            if self.is_disk_hung:
                self._check_at = -inf
            if self.follower.ack_pending:
                self.follower.send_ack(self.clock.monotonic())

    def propose(self, entry: bytes) -> bool:
        """Append an entry to the log. On success, `last_index` is the index of the new entry.

        Return False if this peer is not the leader or is transferring leadership.

        Raises:
            ValueError: The entry exceeds `MAX_ENTRY_BYTES`.
        """
        if len(entry) > MAX_ENTRY_BYTES:
            raise ValueError(f"the entry has {len(entry)} bytes, but at most {MAX_ENTRY_BYTES} are allowed")
        if not self.accepting:
            return False
        self.engine.propose(entry)
        return True

    def replicate(self, now: float) -> None:
        """Send the proposed entries and start flushing them, without waiting for the next step."""
        self.replication.send(now)
        self.gate.flush()

    def save_progress(self) -> bool:
        """Flush the commit index and the state digest at once. Return False if the caller must retry after a flush."""
        if not self.gate.flushing:
            self.log.save_commit()
            self.gate.flush()
        return not self.gate.flushing

    def expedite(self, peer: PeerId | None = None) -> None:
        """Make the leader send new entries and the commit index at once to one follower, or to all of them."""
        if self.leading:
            self.replication.expedite(peer)

    def request_updates(self, now: float) -> None:
        """On a follower that has started to wait since the last step, ask the leader to stop deferring updates."""
        follower = self.follower
        if follower.is_deferred and follower.is_waiting():
            follower.send_ack(now)

    @property
    def accepting(self) -> bool:
        """Whether this peer is the leader and accepts proposals."""
        return (
            self.leading and self.leader_transfer.target is None and not (self.elections.withdrawn or self.is_log_only)
        )

    def read_index(self, reply: IndexReply) -> None:
        """Request the index that must be applied before a linearizable read. `reply` receives None on failure."""
        self.reads.read_index(reply)

    def change(self, change: ConfChange | RevocationChange) -> int | ConfChangeRejection | None:
        """Propose a configuration change. Return its log index, a rejection, or None if the caller must retry later."""
        if not self.accepting:
            return None
        if isinstance(change, RevocationChange):
            return self.confchange.revoke(change, self.commit_index)
        return self.confchange.request(change, self.commit_index, self.clock.monotonic())

    def transfer(self, to: PeerId | None) -> bool:
        """Start a leadership transfer to `to`, or to the most up-to-date voter if it is None.

        Return whether it started.
        """
        return self.leader_transfer.begin(to, self.clock.monotonic())

    def stand_down(self) -> None:
        """Give up leadership and stop campaigning until the next restart."""
        self.elections.withdrawn = True
        if self.leading:
            self.engine.step_down()

    def defer_timeouts(self, until: float) -> None:
        """Neither campaign nor step down before `until`, because silence may only mean that the peers are busy.

        This affects only liveness, because no Raft guarantee depends on a timeout.
        """
        self._deferred_until = max(self._deferred_until, until)

    def _grace_ends_at(self) -> float:
        return min(self._deferred_until, self.leader_contact + MAX_SILENT_TIMEOUTS * self.settings.election_max_s)

    def _is_quorum_late(self, now: float) -> bool:
        """Return whether check-quorum is about to fail during a grace period."""
        silent_s = now - self.leader_contact
        return silent_s > self.settings.election_max_s - self.settings.heartbeat_s and now < self._grace_ends_at()

    def _postpone_election(self, now: float) -> bool:
        """Extend the expired election timer by a heartbeat if timeouts are deferred, and return whether it was."""
        if now >= self._deferred_until or self.election_at == -inf:  # A leadership transfer must not wait.
            return False
        if self.leader is None or not self.is_reachable(self.leader) or now >= self._grace_ends_at():
            return False
        # The random part keeps the followers from campaigning at the same time when the grace period ends.
        self.election_at = now + self.settings.heartbeat_s * (1 + self.entropy.random())
        return True

    # --- the step

    def step(self) -> None:
        """Process the inputs received since the last step and any expired timers."""
        now = self.clock.monotonic()
        if self.applier.running is not None:
            raise RuntimeError(f"entry {self.applier.running} could not be applied; this peer has stopped")
        if self._bootstrapped:
            if now >= self._check_at:
                self._check_at = now + self.settings.heartbeat_s / 2
                self.disk_watchdog.check(now)
                self._track_catch_up()
            self._step_member(now)
            if now >= self.log.save_commit_at:
                self.log.save_commit()
        elif self.can_send_hello and self.bootstrapped:
            self._bootstrapped = True
            self._step_member(now)
        elif self.can_send_hello:
            self.bootstrap.step(now)
        self.gate.flush()

    def _tick_leader(self, now: float) -> None:
        self.engine.tick_leader(self.replication.countable_matches())
        if not self.leading:
            self.leader_transfer.on_quorum_lost(now)

    def _step_member(self, now: float) -> None:
        """Step the components that have work. The idle checks are inline because this is the hot path."""
        replication = self.replication
        follower = self.follower
        roster = self.roster
        if self.leading:
            matched = max(self.engine.match_index.values(), default=0) if roster.majority > 1 else inf
            is_due = self.committed < min(self.flushed_index, matched) or now >= replication.heartbeat_at
            if is_due and not (now < self._deferred_until and self._is_quorum_late(now)):
                self._tick_leader(now)
        elif now > self.election_at and not self._postpone_election(now) and self.elections.run_pre_vote(now):
            self.engine.tick_follower()
            self.elections.pause_until_durable()
        if self.applied_index < self.commit_index and not self.applier.is_halted:
            self._apply_committed(now)
        if self.leading:
            replication.send(now)
        if self.commit_index != self._commit_seen:
            self._on_commit(now)
        if self.busy:
            self.contacts.step(now)
            self.leader_transfer.step(now)
        if self.leading and (now >= self.confchange.goal_until or replication.learners or not roster.is_voter):
            self.confchange.step(now, self.commit_index)
            self._send_if_leading(now)
        if self.reads.busy:
            self.reads.step(now)
            self._send_if_leading(now)
        if self.busy:
            self.snapshot_receiver.step()
            has_snapshot = self.snapshot_receiver.incoming is not None or self.compaction.in_progress is not None
            self.busy = has_snapshot or self.leader_transfer.target is not None or self.contacts.busy
        self.compaction.step()
        if follower.ack_pending:
            follower.send_ack(now)

    def _apply_committed(self, now: float) -> None:
        self.gate.flush()  # The disk stores new entries while earlier ones are applied.
        applied = self.applied_index
        self.applier.apply_committed()
        if self.applied_index > applied:
            self._schedule_save(now)  # The new state needs a digest.

    def _schedule_save(self, now: float) -> None:
        """Save the commit index and a digest within half a heartbeat. Under load, the next flush does so earlier."""
        self.log.save_commit_at = min(self.log.save_commit_at, now + self.settings.heartbeat_s / 2)

    def _send_if_leading(self, now: float) -> None:
        if self.leading:
            self.replication.send(now)

    def _on_commit(self, now: float) -> None:
        self.failpoints.hit("commit.advance")
        self._commit_seen = self.commit_index
        config = self.config
        if self.committed > self.log.saved_commit:
            self._schedule_save(now)
        if config.index > self.eligibility.identity.config_index:
            self.eligibility.on_commit(self.commit_index)
        self.contacts.on_commit(config if config.index <= self.commit_index else self.log.config_at(self.commit_index))

    def wake_at(self) -> float:
        """Return the time at which `step()` must run if no input arrives."""
        if not self.can_send_hello:
            return inf
        can_flush = not self.gate.flushing and (self.log.wal.pending or self.gate.extra_ops)
        if can_flush or (self.applied_index < self.commit_index and not self.applier.is_halted and self.can_apply()):
            return self.clock.monotonic()
        replication = self.replication
        wake = min(replication.heartbeat_at, replication.hedge_at) if self.leading else self.elections.wake_at()
        wake = min(wake, self.log.save_commit_at)
        if self.reads.busy:
            wake = min(wake, self.reads.wake_at())
        wake = min(wake, self.compaction.retry_at)
        if not self.busy:
            return wake
        installing = self.clock.monotonic() if self.snapshot_receiver.ready else inf
        return min(
            wake, self.bootstrap.wake_at(), self.leader_transfer.wake_at(), installing, self.compaction.wake_at()
        )

    # --- queries

    @property
    def leader_contact(self) -> float:
        """The monotonic time of the last contact with the leader or, on the leader, with a quorum."""
        if self.leading:
            return max(self.replication.majority_heard_at(self.clock.monotonic()), self._campaigned_at)
        return max(self.elections.heard_leader_at, self._led_until)

    @property
    def is_caught_up(self) -> bool:
        """Whether this peer has applied all entries that were committed when it last heard from the leader."""
        return self.applied_index >= self._leader_commit

    @property
    def lag(self) -> int:
        """The number of entries that are known to be committed, and that this peer has yet to receive or apply."""
        incoming = self.snapshot_receiver.incoming
        announced = 0 if self.leading or self.follower.leader_commit == inf else int(self.follower.leader_commit)
        return max(0, max(self.committed, announced, incoming.key[0] if incoming else 0) - self.applied_index)

    @property
    def _leader_commit(self) -> float:
        return max(self.commit_index, self.first_of_term) if self.leading else self.follower.leader_commit

    @property
    def _commit_known_at(self) -> float:
        return min(self.leader_contact, self.follower.commit_heard_at)

    @property
    def is_replaying(self) -> bool:
        """Whether this peer is still applying the entries that it had committed before it restarted."""
        return self.applied_index < self._restored_commit

    @property
    def current_at(self) -> float:
        """The latest monotonic time at which the applied state is known to have been current, or minus infinity."""
        return self._commit_known_at if self.is_caught_up else self._was_current_at

    def _track_catch_up(self) -> None:
        """Advance `current_at` on a peer that is never quite caught up, because entries keep arriving."""
        index, at = self._catch_up_goal
        if self.applied_index >= index:
            self._was_current_at = at
        elif index != inf:
            return
        self._catch_up_goal = self._leader_commit, self._commit_known_at

    def backdate_leader_contact(self, seconds: float) -> None:
        """Add time that a simulator has skipped to the time without a leader."""
        self.elections.heard_leader_at -= seconds
        self._led_until -= seconds

    def replication_lag(self) -> dict[PeerId, int]:
        """Return the number of entries by which each member trails this leader. Empty on other peers.

        It counts the entries that a member lacks, or the committed ones that it has not applied if those are more. A
        member that has acknowledged nothing in this term is omitted, because its log is unknown.
        """
        last = self.last_index
        progress = self.replication.progress
        return {
            peer: progress[peer].count_lag(last, self.commit_index) if peer in progress else self.unapplied
            for peer in self.config.members
            if self.leading and (peer not in progress or progress[peer].is_known)
        }

    @property
    def snapshot_download(self) -> tuple[int, int] | None:
        """The (received, total) bytes of an incoming snapshot, or None."""
        incoming = self.snapshot_receiver.incoming
        return None if incoming is None else (incoming.received, incoming.key[2])

    def match_index(self, peer: PeerId) -> int:
        """On the leader, return the last index that a follower is known to have flushed."""
        return self.replication.progress[peer].match

    def follower_progress(self, peer: PeerId) -> FollowerProgress | None:
        """Return a follower's replication progress, or None if this peer is not its leader."""
        return self.replication.progress.get(peer) if self.leading else None

    # --- EngineHost callbacks

    def may_campaign(self) -> bool:
        return self.elections.may_campaign()

    def request_vote(self, to: PeerId, message: RequestVote) -> None:
        self.failpoints.hit("vote.request")
        disk = self.roster.config.voters[to]
        self.gate.send(to, RequestVote(message.term, message.last_index, message.last_term, disk))

    def when_durable(self, callback: Callable[[], object]) -> None:
        self.gate.when_durable(callback)

    def role_changed(self, role: str) -> None:
        self.leader_transfer.target = None
        if self._leads:
            self.failpoints.hit("lead.end")
            self._led_until = self.replication.majority_heard_at(self.clock.monotonic())
            self.follower.leader_commit = max(self.commit_index, self.first_of_term)
            self.replication.end_term()
        self._leads = role == "leader"
        if role == "candidate":
            self._campaigned_at = self.clock.monotonic()
        if self._leads:
            self.failpoints.hit("lead.begin")
            self.follower.commit_heard_at = inf
            self.replication.begin_term()
            self.confchange.begin_term(self.clock.monotonic())
