"""The Raft node of one peer (Ongaro and Ousterhout, 2014; Ongaro's thesis, 2014).

Invariants:

- The node is driven from outside and never blocks. Inputs are method calls; outputs go to callbacks and the disk port.
- No vote or acknowledgement is sent before the state it depends on is flushed.
"""

from collections.abc import Callable, Mapping, Sequence

from quorate.consensus.protocol.bounds import MAX_ENTRY_BYTES
from quorate.consensus.protocol.failpoints import NO_FAILPOINTS, Failpoints
from quorate.consensus.protocol.lineage import ClusterRecovery, Lineage
from quorate.consensus.protocol.members import ConfChange, ConfChangeRejection, RaftConfig
from quorate.consensus.protocol.messages import BootstrapStatus, Hello, Message, RaftMessage, RequestVote
from quorate.consensus.protocol.ports import Clock, Disk, DiskOp, Entropy, PeerId
from quorate.consensus.protocol.revocations import Certificate, RevocationChange
from quorate.consensus.raft.compaction import SnapshotSource
from quorate.consensus.raft.components import MessageHandlers, RaftComponents, assemble, message_handlers
from quorate.consensus.raft.core.context import RaftContext
from quorate.consensus.raft.core.settings import RaftSettings
from quorate.consensus.raft.read_index import IndexReply
from quorate.consensus.raft.recovery import StartupRecovery
from quorate.consensus.raft.snapshot_install import SnapshotSink
from quorate.consensus.raft.view import RaftView

PROTOCOL = 1
NEVER = float("inf")
MAX_SILENT_TIMEOUTS = 3
"""The number of maximum election timeouts without contact after which `defer_timeouts` has no effect."""


class Raft(RaftView):
    """A Raft node. Call `open()` once, then `step()` after any input and at the time that `wake_at()` returns.

    `listed` names the peers that bootstrap the cluster, and `address` is this peer's `host:port`. The state machine is
    attached through callbacks:

    - `apply(index, term, entry)` receives each committed entry once, in order, while `can_apply()` is true.
    - `begin_snapshot()` returns a consistent view of the applied state.
    - `snapshot_sink` replaces the state with the leader's snapshot.
    - `state_hash()` returns the latest (index, hash), and `on_hashes` receives those of a majority.
    """

    def __init__(  # noqa: PLR0913 - keyword-only ports and callbacks
        self,
        *,
        me: PeerId,
        listed: tuple[PeerId, ...],
        cluster: str,
        settings: RaftSettings,
        clock: Clock,
        entropy: Entropy,
        disk: Disk,
        send: Callable[[PeerId, RaftMessage], object],
        apply: Callable[[int, int, bytes], None],
        can_apply: Callable[[], bool],
        begin_snapshot: Callable[[], SnapshotSource],
        snapshot_sink: SnapshotSink,
        state_hash: Callable[[], tuple[int, bytes]],
        on_hashes: Callable[[int, Mapping[PeerId, bytes]], None],
        force_bootstrap: bool,
        failpoints: Failpoints = NO_FAILPOINTS,
        address: str = "",
    ) -> None:
        super().__init__()
        if len(set(listed)) != len(listed):
            raise ValueError(f"the list of initial peers must name each peer once; got {', '.join(listed)}")
        self.me = me
        self.listed = listed
        self.address = address
        self.cluster = cluster
        self.settings = settings
        self.clock = clock
        self.entropy = entropy
        self.disk = disk
        self.send = send
        self.begin_snapshot = begin_snapshot
        self.snapshot_sink = snapshot_sink
        self.state_hash = state_hash
        self.on_hashes = on_hashes
        self.force_bootstrap = force_bootstrap
        self.failpoints = failpoints
        self.apply = apply
        self.can_apply = can_apply
        self._identity_durable = False
        self._bootstrapped = False
        self._leads = False
        self._commit_seen = 0
        self._save_commit_at = NEVER
        self._check_at = -NEVER
        self._deferred_until = float("-inf")
        self._handlers: MessageHandlers = {}

    # --- opening

    def open(self) -> StartupRecovery:
        """Load the data directory.

        Raises:
            ForeignDataDirError: The directory belongs to another peer or cluster.
            ForeignWalError: A WAL segment belongs to another directory.
            CorruptWalError: Flushed log data is corrupt or missing.
            MissingSnapshotError: No valid snapshot covers the start of the log.
            UnauditedEngineError: The wrong version of PySyncObj is installed.
        """
        components, recovery = assemble(arguments=self, host=self, state=self)
        self._components, self._core = components, components.core
        self._restored_commit = self.committed
        self._core.voters.addresses[self.me] = self.address
        self._core.contacts.leader_contact = lambda: self.leader_contact
        self._handlers = message_handlers(components)
        roster = components.core.roster
        if not roster.others and (roster.is_voter or self.listed == (self.me,)):
            components.core.engine.call_election()
        components.core.gate.when_durable(self._on_identity_durable)
        components.core.gate.flush()
        return recovery

    def _on_identity_durable(self) -> None:
        self._identity_durable = True

    @property
    def can_send_hello(self) -> bool:
        """Whether this peer's new incarnation (its restart counter) is on disk. No message may be sent before that."""
        return self._identity_durable

    def advance_incarnation(self, incarnation: int, durable: Callable[[], object]) -> None:
        """Persist a higher incarnation, and call `durable` once it is on disk."""
        self._core.voters.update(incarnation=incarnation)
        self._core.gate.when_durable(durable)

    def record_supersession(self, recovery: ClusterRecovery, durable: Callable[[], object]) -> None:
        """Persist that `recovery` has replaced this cluster, and call `durable` once that is on disk."""
        self._core.voters.update(lineage=Lineage(self.lineage.root, self.lineage.recoveries, recovery))
        self._core.gate.when_durable(durable)

    # --- handshakes and connections

    def hello(self) -> Hello:
        identity, forks = self._core.voters.identity, self._core.forks
        return Hello(
            version=PROTOCOL,
            cluster=self.cluster,
            bootstrap_id=identity.bootstrap_id,
            peer=self.me,
            disk=identity.disk,
            incarnation=self._core.voters.startup_incarnation,
            disks=self._components.bootstrap.disks(),
            wall_ms=self.clock.wall_ms(),
            config=self.config.index,
            address=self.address,
            lineage=identity.lineage,
            flushed=self._core.gate.flushed_position,
            marks={} if forks.contradiction else self._components.rollback.marks(),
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
        return self._core.contacts.check_hello(hello, certificate)

    def check_bootstrap_id(self, hello: Hello) -> str | None:
        """Return the reason to reject a peer of another cluster with the same name, or None. This changes nothing."""
        return self._components.bootstrap.check_hello(hello)

    def on_hello(self, hello: Hello, certificate: Certificate | None = None) -> str | None:
        """Return the reason to reject a connection, or None to accept it. `certificate` is None without TLS."""
        core = self._core
        # A peer of another cluster must be rejected first, because the other checks record what the handshake says.
        rejection = (
            self.check_bootstrap_id(hello)
            or self.check_sender(hello, certificate)
            or core.forks.check_hello(hello)
            or self._components.rollback.check_hello(hello)
            or core.voters.on_hello(hello)
        )
        if rejection is not None:
            return rejection
        core.contacts.admit(hello, certificate)
        self._components.bootstrap.on_hello(hello)
        self._components.rollback.on_hello(hello)
        if core.voters.update_address(hello):
            core.contacts.version += 1
        return None

    @property
    def committed_config(self) -> RaftConfig:
        """The latest configuration that this peer knows to be committed."""
        return self._core.contacts.committed

    def disconnect(self, peer: PeerId) -> None:
        """Have the connections to a peer closed. It may reconnect."""
        self._core.contacts.disconnect([peer])

    def take_disconnects(self) -> set[PeerId]:
        """Return the peers whose connections must be closed since the last call, for example after a revocation."""
        return self._core.contacts.take_disconnects()

    def when_reverted(self, listener: Callable[[int], object]) -> None:
        """Set the function that receives the new incarnation after this peer has found its data directory reverted."""
        self._components.rollback.on_reverted = listener

    def when_contradicted(self, listener: Callable[[], object]) -> None:
        """Set the function that is called when `contradiction` is set."""
        self._core.forks.on_contradicted = listener

    def connected(self, peer: PeerId) -> None:
        """Record that the connection to `peer` is established and its handshake was accepted."""
        self._components.core.wire.connected.add(peer)
        self._components.replication.connected(peer)
        self._components.bootstrap.connected(peer)
        self._components.rollback.connected(peer)

    def disconnected(self, peer: PeerId) -> None:
        self._components.core.wire.connected.discard(peer)
        self._components.replication.disconnected(peer)
        self._components.read_index.disconnected(peer)
        self._components.bootstrap.disconnected(peer)

    def when_members_change(self, listener: Callable[[], object]) -> None:
        """Register a callback for changes to the membership or to the set of peers to connect to."""
        self._core.roster.when_changed(listener)
        self._core.contacts.when_changed(listener)

    def is_reachable(self, peer: PeerId) -> bool:
        """Return whether `peer` is this peer or is connected."""
        return peer == self.me or peer in self._core.wire.connected

    def unreachable_members(self) -> tuple[PeerId, ...]:
        return tuple([peer for peer in self.config.members if not self.is_reachable(peer)])

    def connected_peers(self) -> list[PeerId]:
        return sorted(self._components.core.wire.connected)

    # --- inputs

    def accepts(self, sender: PeerId, message: Message) -> bool:
        """Return whether a message may be handled. Count it if it comes from a removed, revoked or unknown peer."""
        contacts = self._core.contacts
        if sender in contacts.trusted or contacts.accepts(sender, message):
            return True
        self._core.counters.unknown_senders += 1
        return False

    def receive(self, sender: PeerId, message: RaftMessage) -> None:
        """Handle a message from a peer that has completed the handshake."""
        if sender not in self._core.contacts.trusted and not self.accepts(sender, message):
            return
        if self._bootstrapped or (
            self._identity_durable and (self._components.bootstrap.done or type(message) is BootstrapStatus)
        ):
            self._handlers[type(message)](sender, message)

    def flushed(self, ticket: int) -> None:
        """Record that a disk batch is durable."""
        if self._components.core.gate.flushed(ticket):
            self._components.core.counters.flushes += 1
            if self.is_disk_hung:
                self._check_at = -NEVER
            if self._components.follower.ack_pending:
                self._components.follower.send_ack(self.clock.monotonic())

    def propose(self, entry: bytes) -> bool:
        """Append an entry to the log. On success, `last_index` is the index of the new entry.

        Return False if this peer is not the leader or is transferring leadership.

        Raises:
            ValueError: The entry exceeds `MAX_ENTRY_BYTES`.
        """
        if len(entry) > MAX_ENTRY_BYTES:
            raise ValueError(f"the entry has {len(entry)} bytes, but at most {MAX_ENTRY_BYTES} are allowed")
        components = self._components
        if not self.accepting:
            return False
        components.core.engine.propose(entry)
        components.core.counters.proposed += 1
        return True

    def replicate(self, now: float) -> None:
        """Send the proposed entries and start flushing them, without waiting for the next step."""
        self._components.replication.send(now)
        self._core.gate.flush()

    def expedite(self, peer: PeerId | None = None) -> None:
        """Make the leader send new entries and the commit index at once to one follower, or to all of them."""
        if self.leading:
            self._components.replication.expedite(peer)

    def request_updates(self, now: float) -> None:
        """On a follower that has started to wait since the last step, ask the leader to stop deferring updates."""
        follower = self._components.follower
        if follower.is_deferred and follower.is_waiting():
            follower.send_ack(now)

    def set_waiting_check(self, is_waiting: Callable[[], bool]) -> None:
        """Set the function that tells the leader whether this peer needs to learn of each commit at once."""
        self._components.follower.is_waiting = is_waiting

    def guard_voters(self, allows: Callable[[Mapping[PeerId, str]], bool]) -> None:
        """Delay each change of the voters, except for a replaced disk, until `allows` accepts the new ones."""
        self._components.confchange.allows_voters = allows

    def watch_other_writes(self, due_at: Callable[[], float]) -> None:
        """Make writes outside Raft count towards a hung disk. See `DiskWatchdog.other_write_due_at`."""
        self._components.disk_watchdog.other_write_due_at = due_at

    @property
    def accepting(self) -> bool:
        """Whether this peer is the leader and accepts proposals."""
        return self.leading and not self._components.transfer.in_progress and not self._components.elections.withdrawn

    def read_index(self, reply: IndexReply) -> None:
        """Request the index that must be applied before a linearizable read. `reply` receives None on failure."""
        self._components.read_index.read_index(reply)

    def write_durably(self, ops: Sequence[DiskOp], done: Callable[[], None]) -> None:
        """Add non-Raft writes to the next flush, and call `done` once they are durable."""
        self._components.core.gate.write(ops)
        self._components.core.gate.when_durable(done)

    def change(self, change: ConfChange | RevocationChange) -> int | ConfChangeRejection | None:
        """Propose a configuration change. Return its log index, a rejection, or None if the caller must retry later."""
        if not self.accepting:
            return None
        if isinstance(change, RevocationChange):
            return self._components.confchange.revoke(change, self.commit_index)
        return self._components.confchange.request(change, self.commit_index, self.clock.monotonic())

    def transfer(self, to: PeerId | None) -> bool:
        """Start a leadership transfer to `to`, or to the most up-to-date voter if it is None.

        Return whether it started.
        """
        return self._components.transfer.begin(to, self.clock.monotonic())

    def stand_down(self) -> None:
        """Give up leadership and stop campaigning until the next restart."""
        self._components.elections.withdrawn = True
        if self.leading:
            self._components.core.engine.step_down()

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
        if now >= self._deferred_until or self.election_at == -NEVER:  # A leadership transfer must not wait.
            return False
        if self.leader is None or not self.is_reachable(self.leader) or now >= self._grace_ends_at():
            return False
        # The random part keeps the followers from campaigning at the same time when the grace period ends.
        self.election_at = now + self.settings.heartbeat_s * (1 + self.entropy.random())
        return True

    def snapshot_now(self) -> None:
        self._components.compaction.request_snapshot()

    def hold_snapshot(self, index: int) -> Callable[[], None]:
        """Protect a snapshot file from deletion until the returned function is called."""
        return self._components.compaction.hold(index)

    # --- the step

    def step(self) -> None:
        """Process the inputs received since the last step and any expired timers."""
        components, now = self._components, self.clock.monotonic()
        if components.applier.running is not None:
            raise RuntimeError(f"entry {components.applier.running} could not be applied; this peer has stopped")
        if self._bootstrapped:
            if now >= self._check_at:
                self._check_at = now + self.settings.heartbeat_s / 2
                components.disk_watchdog.check(now)
                self._track_catch_up()
            self._step_member(components, now)
            if now >= self._save_commit_at:
                self._save_commit_at = NEVER
                self._core.log.save_commit()
        elif self._identity_durable:
            self._step_bootstrap(components, now)
        self._core.gate.flush()

    def _step_bootstrap(self, components: RaftComponents, now: float) -> None:
        if components.bootstrap.done:
            self._bootstrapped = True
            self._step_member(components, now)
        else:
            components.bootstrap.step(now)

    def _step_member(self, components: RaftComponents, now: float) -> None:
        """Step the components that have work. The idle checks are inline because this is the hot path."""
        replication, follower, roster = components.replication, components.follower, self._core.roster
        if self.leading:
            matched = max(self._core.engine.match_index.values(), default=0) if roster.majority > 1 else NEVER
            is_due = self.committed < min(self.flushed_index, matched) or now >= replication.heartbeat_at
            if is_due and not (now < self._deferred_until and self._is_quorum_late(now)):
                self._core.engine.tick_leader(replication.countable_matches())
        elif now > self.election_at and not self._postpone_election(now) and components.elections.run_pre_vote(now):
            self._core.engine.tick_follower()
        if self.applied_index < self.commit_index:
            self._core.gate.flush()  # The disk stores new entries while earlier ones are applied.
            components.applier.apply_committed()
        if self.leading:
            replication.send(now)
        if self.commit_index != self._commit_seen:
            self._on_commit(self._core, now)
        if self.busy:
            self._core.contacts.step(now)
            components.transfer.step(now)
        if self.leading and (now >= components.confchange.goal_until or replication.learners or not roster.is_voter):
            components.confchange.step(now, self.commit_index)
            self._send_if_leading(now)
        if components.read_index.busy:
            components.read_index.step(now)
            self._send_if_leading(now)
        if self.busy:
            components.snapshot_receiver.step()
            self.busy = components.busy
        components.compaction.step()
        if follower.ack_pending:
            follower.send_ack(now)

    def _send_if_leading(self, now: float) -> None:
        if self.leading:
            self._components.replication.send(now)

    def _on_commit(self, core: RaftContext, now: float) -> None:
        self.failpoints.hit("commit.advance")
        self._commit_seen, config = self.commit_index, self.config
        if self.committed > core.log.saved_commit:  # Under load, the flush of the next entries saves it earlier.
            self._save_commit_at = now + self.settings.heartbeat_s / 2
        if config.index > core.voters.identity.config_index:
            core.voters.on_commit(self.commit_index)
        core.contacts.on_commit(config if config.index <= self.commit_index else core.log.config_at(self.commit_index))

    def wake_at(self) -> float:
        """Return the time at which `step()` must run if no input arrives."""
        if not self._identity_durable:
            return NEVER
        components = self._components
        if self._core.gate.ready_to_flush or (self.applied_index < self.commit_index and self.can_apply()):
            return self.clock.monotonic()
        replication = components.replication
        wake = min(replication.heartbeat_at, replication.hedge_at) if self.leading else components.elections.wake_at()
        wake = min(wake, self._save_commit_at)
        if components.read_index.busy:
            wake = min(wake, components.read_index.wake_at())
        return min(wake, components.wake_at()) if self.busy else wake

    # --- EngineHost callbacks

    def may_campaign(self) -> bool:
        return self._components.elections.may_campaign()

    def request_vote(self, to: PeerId, message: RequestVote) -> None:
        self.failpoints.hit("vote.request")
        disk = self._core.roster.config.voters[to]
        self._core.gate.send(to, RequestVote(message.term, message.last_index, message.last_term, disk))

    def when_durable(self, callback: Callable[[], object]) -> None:
        self._core.gate.when_durable(callback)

    def role_changed(self, role: str) -> None:
        self._components.transfer.cancel()
        if self._leads:
            self.failpoints.hit("lead.end")
            self._led_until = self._components.replication.majority_heard_at(self.clock.monotonic())
            self._components.follower.leader_commit = max(self.commit_index, self.first_of_term)
        self._leads = role == "leader"
        if role == "candidate":
            self._campaigned_at = self.clock.monotonic()
        if self._leads:
            self.failpoints.hit("lead.begin")
            self._components.follower.commit_heard_at = NEVER
            self._components.core.counters.elections += 1
            self._components.replication.begin_term()
            self._components.confchange.begin_term(self.clock.monotonic())
            self._components.hashes.clear()
