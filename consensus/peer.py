"""One member of the cluster, composed of components and driven from outside.

Invariants:

- Inputs are method calls and outputs go to the ports. Nothing here blocks or reads a system clock.
- The driver calls `step()` once after any number of inputs, and at the time that `wake_at()` returns.
- Each reply callback is invoked exactly once, from `step()` or from an input method.
"""

from collections.abc import Callable, Mapping
from functools import partial
from math import inf
from operator import attrgetter
from typing import Any, cast, get_args

from msgspec.structs import replace

from quorate.consensus.admin.backup import BackupService
from quorate.consensus.admin.clones import CloneGuard
from quorate.consensus.admin.erasure import Eraser
from quorate.consensus.admin.membership import MembershipManager
from quorate.consensus.admin.supersession import SupersessionDetector
from quorate.consensus.admin.temporary_peers import TemporaryPeers
from quorate.consensus.admin.undecodable import UndecodableFilter
from quorate.consensus.admin.upgrade import UpgradeManager
from quorate.consensus.admin.validation import MessageValidator
from quorate.consensus.compatibility.schemas import find_schema_difference, fingerprint_schemas
from quorate.consensus.compatibility.startup import describe_writer
from quorate.consensus.execution.attempts import AttemptManager
from quorate.consensus.execution.drain import DrainDeadline
from quorate.consensus.execution.handler_rpc import HandlerRpcService
from quorate.consensus.execution.journals import JournalService
from quorate.consensus.execution.placement import LoadMeter
from quorate.consensus.execution.plugins import TaskAnnotator
from quorate.consensus.execution.proctor import Proctor
from quorate.consensus.fsm import ApplyResult, StateMachine
from quorate.consensus.fsm.records.history import EarlyExpiry
from quorate.consensus.intake.keepalive import KeepaliveBatcher
from quorate.consensus.intake.tasks import Intake
from quorate.consensus.islands.island_mode import Island
from quorate.consensus.islands.outbox import Outbox
from quorate.consensus.islands.runner import NO_FENCE
from quorate.consensus.islands.upload import ResultUploader
from quorate.consensus.leader.cron import CronScheduler
from quorate.consensus.leader.leader import Leader
from quorate.consensus.leader.status_reports import StatusReporter
from quorate.consensus.leader.transfer import ManualTransfers
from quorate.consensus.protocol import codec, messages
from quorate.consensus.protocol.commands import PeerDescriptor, Refused
from quorate.consensus.protocol.commands.cluster import RetentionLimits
from quorate.consensus.protocol.lineage import Lineage
from quorate.consensus.protocol.members import is_temporary
from quorate.consensus.protocol.messages import Hello
from quorate.consensus.protocol.ports import PeerId, Ports
from quorate.consensus.protocol.revocations import Certificate, is_certificate_revoked
from quorate.consensus.raft import StartupRecovery
from quorate.consensus.raft.core.recovery import DataDirContents
from quorate.consensus.replica.proposer import Reply
from quorate.consensus.replica.reactor import EventSink, Subscription, TaskCallback
from quorate.consensus.replica.replica import Replica
from quorate.consensus.replica.settings import PeerSettings
from quorate.consensus.replica.ticker import Wait
from quorate.consensus.status import PeerStatus, status_of
from quorate.scheduling.cron.schedule import define_schedules
from quorate.scheduling.model import hlc
from quorate.scheduling.model.task import TERMINAL_STATES, AttemptOutcome, Stopping, TaskId

WAITING_LINGER_S = 0.1
"""How long a peer continues to ask for immediate commits after a client has waited for one."""
CLOSE_MARGIN_S = 1.5
"""The part of its time that a stopping peer keeps for closing its session, however many outcomes are uncommitted."""
EVENTS_PER_ENTRY = 2
"""The number of events whose changes take about as long to replay as an entry without events."""


class Peer:
    """Builds the components of a peer, routes inputs to them and steps them. Call `open()` before anything else.

    All deadlines are seconds on the monotonic clock `now()`.

    Args:
        settings: The peer's identity, timers and limits.
        ports: The clock, network, disk, workers and history.
        bootstrap: Whether to bootstrap with a majority instead of waiting for all listed peers.
    """

    machine = cast(StateMachine, property(attrgetter("replica.machine")))
    """The current state machine. Installing a snapshot replaces it. Reading it costs no Python call."""

    def __init__(self, settings: PeerSettings, ports: Ports, *, bootstrap: bool = False) -> None:
        self.id = settings.me
        self.settings = settings
        self.ports = ports
        self.now = ports.clock.monotonic
        self._waiting_until = -inf
        self.replica = Replica(settings, ports, self.apply, self.can_apply, bootstrap=bootstrap)
        self.raft = self.replica.raft
        self.cluster = settings.cluster
        self.new_id = self.replica.new_id
        self.find = self.replica.find
        self.read = self.replica.read
        self.on_retired: Callable[[], None] = lambda: None
        """Called when this peer stops serving for good. See `Replica.retirement`."""
        self.on_expired_early: Callable[[list[EarlyExpiry]], None] = lambda _expiries: None
        self.on_waiting: Callable[[], None] = lambda: None
        """Called when a client starts to wait on a follower, whose next step asks the leader for deferred entries."""
        self.on_telemetry: Callable[[PeerId, messages.TelemetryMessage], None] = lambda _sender, _message: None
        """Called with each message about task logs or progress, which are kept outside this layer."""

    def open(self, contents: DataDirContents | None = None) -> StartupRecovery:
        """Load the data directory and build the remaining components. See `Raft.open` for the exceptions.

        This writes to the directory. Call `verify_data_dir` first, and pass its result as `contents`.
        """
        replica = self.replica
        recovery = replica.open(describe_writer(self.settings), contents)
        self.blobs = replica.blobs
        self.annotator = TaskAnnotator(replica)
        self.meter = LoadMeter(replica.now())
        self.proctor = Proctor(replica)
        self.attempts = AttemptManager(replica, self.proctor, self.meter, self.annotator)
        self.drain = DrainDeadline(replica, self.attempts)
        self.journals = JournalService(replica, self.attempts, self.annotator)
        self.handler_rpc = HandlerRpcService(replica, self.journals)
        self.intake = Intake(replica, self.attempts, self.annotator)
        self.client_keepalives = KeepaliveBatcher(replica)
        self.leader = Leader(replica)
        self.cron = CronScheduler(replica, self.leader, self.annotator)
        self.reporter = StatusReporter(replica, self.leader, self.meter)
        self.transfers = ManualTransfers(replica, self.leader.transfer_policy)
        self.upgrades = UpgradeManager(replica, self.proctor)
        self.membership = MembershipManager(replica, self.upgrades)
        self.temporary_peers = TemporaryPeers(replica, self.membership.change, self._check_build)
        self.backups = BackupService(replica)
        self.eraser = Eraser(replica)
        self.clones = CloneGuard(replica)
        self.supersession = SupersessionDetector(replica, self._stop_work)
        self.outbox = Outbox(replica, self.intake)
        self.island = Island(replica, self.proctor, self.attempts, self.outbox)
        self.uploader = ResultUploader(replica, self.attempts, self.outbox, self.island)
        self.submit = self.intake.submit
        self.retry = self.intake.retry
        self.propose = self.intake.propose
        self.restore_checkpoint = self.intake.restore_checkpoint
        self.scheduling_ms = self.leader.scheduling_ms
        self.on_flushed = self.raft.flushed
        self._validator = MessageValidator(replica)
        self._undecodable = UndecodableFilter(replica, self.on_frame)
        self._connect_callbacks()
        replica.handlers = self._message_handlers()
        replica.ticker.register(
            first=(
                self.proctor,
                self.drain,
                self.attempts,
                self.intake,
                self.outbox,
                self.eraser,
                self.handler_rpc,
                replica.backfill,
                replica.lookups,
                replica.blobs.scrubber,
                replica.blobs,
                self.client_keepalives,
                replica.keepalives,
            ),
            last=(
                self.island,
                self.uploader,
                self.transfers,
                self.backups,
                self.reporter,
                self.temporary_peers,
                self.membership,
                self.upgrades,
                self.supersession,
                replica.divergence,
            ),
        )
        replica.divergence.open()
        self.supersession.open()
        if self.raft.forks.contradiction:
            self._on_contradicted()
        return recovery

    def _connect_callbacks(self) -> None:
        """Connect the components that call each other.

        These callbacks cannot be constructor arguments, because their targets are built later.
        """
        self.replica.proposer.wait_for_level = self.upgrades.wait_for_level
        self.replica.on_snapshot_installed = self._resync_work
        self.replica.on_snapshot_begun = self.backups.capture_pending
        self.proctor.on_lease_lost = self.attempts.on_lease_lost
        self.attempts.island = self.outbox.island = self.island
        self.blobs.offline_blobs = self.island.list_blobs
        self.raft.follower.is_waiting = self._sample_waiting
        self.replica.divergence.quarantine.on_begun = self._stop_work
        self.raft.forks.on_contradicted = self._on_contradicted
        self.raft.rollback.on_reverted = self.proctor.restart

    def _resync_work(self, machine: StateMachine) -> None:
        self.attempts.resync(machine)
        self.journals.resync()

    def _on_contradicted(self) -> None:
        self.replica.divergence.quarantined = self.raft.forks.contradiction
        self.replica.retire(Refused("quarantined", self.raft.forks.contradiction))
        self.raft.contacts.disconnect(self.raft.contacts.peers)
        self._stop_work()

    def _stop_work(self) -> None:
        """Take the leases from all running attempts, because this peer has left the cluster that granted them."""
        self.proctor.distrust(self.now())
        self.island.shut_down()
        self.leader.on_connection_change()
        self.on_retired()

    def _message_handlers(self) -> Mapping[type, Callable[[PeerId, Any], object]]:
        replica = self.replica
        leader = self.leader
        transfers = self.transfers
        membership = self.membership

        def on_status_reply(sender: PeerId, message: messages.StatusReportReply) -> None:
            self.meter.record_round_trip(sender, self.now() - message.report_sent_at)
            leader.on_status_reply(sender, message)

        def on_telemetry(sender: PeerId, message: messages.TelemetryMessage) -> None:
            self.on_telemetry(sender, message)

        return dict.fromkeys(get_args(messages.RaftMessage), self.raft.receive) | {
            **dict.fromkeys(get_args(messages.TelemetryMessage), on_telemetry),
            messages.Forward: leader.on_forward,
            messages.ForwardRejected: leader.on_forward_rejected,
            messages.Keepalive: leader.leases.on_keepalive,
            messages.KeepaliveReply: replica.keepalives.on_reply,
            messages.HistoryRequest: replica.backfill.on_request,
            messages.HistoryReply: replica.backfill.on_reply,
            messages.LookupRequest: replica.lookups.on_request,
            messages.LookupReply: replica.lookups.on_reply,
            messages.BlobRequest: replica.blobs.transfers.on_request,
            messages.BlobChunk: replica.blobs.transfers.on_chunk,
            messages.StatusReport: leader.on_status_report,
            messages.StatusReportReply: on_status_reply,
            messages.ConfirmClaims: self.attempts.delegated.on_confirmed,
            messages.TransferLeader: transfers.on_request,
            messages.TransferLeaderReply: transfers.on_reply,
            messages.ConfChangeRequest: membership.on_request,
            messages.ConfChangeReply: membership.on_reply,
            messages.StateHashReport: replica.divergence.on_report,
            messages.ClusterSuperseded: lambda sender, message: self.on_lineage(sender, message.lineage),
            messages.Ping: self.clones.on_ping,
            messages.IslandHeartbeat: self.island.on_heartbeat,
        }

    # --- inputs from the driver

    def hello(self) -> Hello:
        """Build this peer's handshake."""
        return self.upgrades.annotate_hello(
            replace(self.raft.hello(), build=self.settings.build, schemas=fingerprint_schemas())
        )

    def on_hello(self, hello: Hello, certificate: Certificate | None = None) -> str | None:
        """Check another peer's handshake and, with TLS, its certificate. Return the reason to reject it, or None."""
        if rejection := self.raft.check_sender(hello, certificate):
            return rejection
        try:
            self._validator.check(hello.peer, hello)
        except codec.MalformedMessageError as error:
            return f"invalid handshake: {error}"
        self.replica.ticker.request_tick()  # The sender's address may have changed.
        return (
            self.supersession.check_hello(hello)
            # A restored cluster reuses peer IDs, but its peers are not clones.
            or self.raft.bootstrap.check_hello(hello)
            or self._check_schemas(hello)
            or self.clones.check_hello(hello)
            or self.upgrades.check_hello(hello)
            or self.raft.on_hello(hello, certificate)
        )

    def _check_build(self, hello: Hello) -> str | None:
        return self._check_schemas(hello) or self.upgrades.find_incompatibility(hello)

    def _check_schemas(self, hello: Hello) -> str | None:
        difference = find_schema_difference(hello.schemas)
        if not difference:
            return None
        builds = f"Quorate {hello.build} on {hello.peer} is incompatible with {self.settings.build} on {self.id}"
        return f"{builds}: {difference}; install the build that the ready peers run"

    def on_lineage(self, peer: PeerId, lineage: Lineage, certificate: Certificate | None = None) -> None:
        """Examine the lineage that `peer` sent when it rejected a connection that this peer had dialled."""
        if certificate is None or not is_certificate_revoked(self.raft.config.revocations, certificate):
            self.supersession.on_lineage(peer, lineage)

    def on_rejected(self, peer: PeerId, reason: str, certificate: Certificate | None = None) -> None:
        """Examine the reason that `peer` gave when it rejected a connection that this peer had dialled."""
        if certificate is not None and is_certificate_revoked(self.raft.config.revocations, certificate):
            return
        if self.clones.accept_verdict(peer, reason):
            self.replica.retire(Refused("quarantined", reason))
            self._stop_work()

    def on_connected(self, peer: PeerId) -> None:
        if self.replica.has_left:
            return
        self.clones.on_connected(peer)
        self.raft.connected(peer)
        self.replica.divergence.on_connected(peer)
        self.leader.on_connection_change()

    def on_disconnected(self, peer: PeerId) -> None:
        self.raft.disconnected(peer)
        self.replica.divergence.on_disconnected(peer)
        if is_temporary(peer):
            self.upgrades.peer_levels.pop(peer, None)
        if peer == self.raft.leader:
            self.replica.proposer.resend_all()
        self.leader.on_connection_change()

    def on_frame(self, peer: PeerId, frame: bytes) -> None:
        if self.replica.has_left:
            return
        try:
            message = codec.decode_message(frame)
        except codec.MalformedMessageError as error:
            self.replica.reject_frame(peer, str(error))
            return
        if peer not in self.raft.contacts.trusted and not self.raft.accepts(peer, message):
            return
        if self._undecodable.refused and self._undecodable.ignores(message):
            return
        try:
            self._validator.check(peer, message)
        except codec.MalformedMessageError as error:
            self.replica.reject_frame(peer, str(error))
            if isinstance(error, codec.UndecodableError):
                self._undecodable.on_undecodable(peer, message)
            return
        if not self.replica.retirement or self.replica.exchanges(message):
            self.replica.handlers[type(message)](peer, message)

    def on_work_done(self, task: TaskId, fence: int, outcome: AttemptOutcome | Stopping) -> None:
        if isinstance(outcome, Stopping):
            self.attempts.on_stopping(task, fence, outcome)
        elif fence == NO_FENCE:
            self.island.runner.on_work_done(task, outcome)
        else:
            self.attempts.on_work_done(task, fence, outcome)

    def describe(self, info: PeerDescriptor) -> None:
        """Set or update the address, handlers and resources that this peer advertises.

        The declarations must be complete, because they replace the earlier ones of the peer's application.
        """
        defaults = self.settings.task_defaults
        shard_map = self.settings.shard_map
        schedules = tuple(
            schedule
            for handler in info.declared
            for schedule in define_schedules(handler, defaults)
            if shard_map is None or shard_map.shard_of(schedule.namespace) == self.settings.shard
        )
        declared = tuple([replace(handler, schedules=()) for handler in info.declared])
        retention = RetentionLimits.from_limits(self.settings.limits)
        self.proctor.describe(replace(info, declared=declared, schedules=schedules, retention=retention))

    def set_slots(self, slots: int) -> None:
        """Set the number of attempts that this peer can hold, including prefetched ones."""
        self.attempts.slots = slots
        self.proctor.resize(slots)

    def stop(self, deadline: float, reply: Reply) -> None:
        """Stop claiming tasks and close the session, which requeues the attempts that this peer still holds."""
        self.replica.stopping = self.replica.closing = True
        close = partial(self.proctor.close, deadline, reply)
        if self.attempts.finishing:
            # An outcome may still wait for a lookup or a large value. Its task would run again if the session ended.
            until = max(deadline - CLOSE_MARGIN_S, (self.now() + deadline) / 2)
            self.intake.add(Wait(lambda: not self.attempts.finishing, until, close, close))
        else:
            close()

    # --- client requests

    def wait(self, task: TaskId, callback: TaskCallback) -> Callable[[], None]:
        """Invoke `callback` once the task has ended, possibly immediately. Return a function that cancels the wait."""
        found = self.find(task)
        if found is not None and found.state in TERMINAL_STATES:
            callback(found)
            return lambda: None
        if not self.raft.leading:
            self.on_waiting()
        return self.replica.reactor.wait(task, callback)

    def subscribe(self, after: tuple[int, int] | None, sink: EventSink) -> Subscription:
        """Subscribe to the events after a position, or to future events if `after` is None."""
        self.on_waiting()
        return self.replica.reactor.subscribe(after, sink)

    def status(self) -> PeerStatus:
        return status_of(self.replica, self.proctor, self.leader, self.upgrades, self.island)

    def wall_ms(self) -> int:
        """Return the current Unix time in milliseconds, comparable with the timestamps of log entries.

        A wrong local clock does not affect it, and it is never earlier than the last applied log entry.
        """
        return max(self.leader.wall_ms(), hlc.wall_ms_of(self.machine.stamp))

    @property
    def isolated_s(self) -> float:
        """The seconds since the last contact with the leader or, on the leader, with a quorum."""
        return max(0.0, self.now() - self.raft.leader_contact)

    # --- stepping

    def step(self) -> None:
        """Process the inputs received since the last step and any expired timers.

        Idle components are skipped with inline checks, because this is the hot path (see "Stepping" in `DESIGN.md`).
        """
        raft = self.raft
        replica = self.replica
        leader = self.leader
        ticker = replica.ticker
        reads = replica.reads
        proposer = replica.proposer
        attempts = self.attempts
        if reads.open:
            reads.has_leader = raft.leader is not None
            reads.request_index(self.now())  # The following Raft step sends the request.
        raft.step()
        now = self.now()
        leader_id = raft.leader
        term = raft.term
        if replica.divergence.needs_every_step:
            replica.divergence.step(now)
        if leader_id != leader.leader_id or term != leader.term:
            leader.on_leader_change(leader_id, term)
            ticker.request_tick()
        if raft.leading:
            leader.step(now)
        if now >= ticker.due:
            ticker.begin(now)
        elif replica.machine.claimable.counts or attempts.busy or attempts.delegated.due != inf:
            attempts.step(now)
        if replica.machine.schedules.records:
            self.cron.step(now)
        if reads.open:
            reads.has_leader = leader_id is not None
            reads.step(now, raft.applied_index if replica.history_complete else 0)  # Reads can ask for finished tasks.
        if proposer.pending and now >= proposer.due:
            proposer.step(now, leader.accept_local if leader_id == self.id else leader.forward)
        if raft.leading:
            leader.append_batch(now)
        else:
            raft.request_updates(now)
        if now >= ticker.due:
            ticker.finish(now)

    def wake_at(self) -> float:
        """Return the time at which `step()` must run if no input arrives."""
        replica = self.replica
        attempts = self.attempts
        wake = min(self.raft.wake_at(), self.leader.due, attempts.planner.due, attempts.delegated.due)
        if replica.reads.open:
            wake = min(wake, replica.reads.wake_at())
        if replica.proposer.pending:
            wake = min(wake, replica.proposer.wake_at())
        if replica.machine.schedules.records:
            wake = min(wake, self.cron.wake_at())
        return min(wake, replica.ticker.wake_at()) if replica.ticker.due < wake else wake

    def skip_time(self, skipped_s: Mapping[PeerId, float]) -> None:
        """Count idle time that a simulator has added to the wall clocks, but hidden from the monotonic clocks.

        Args:
            skipped_s: The skipped time on the clock of each peer, including this one.
        """
        self.leader.skip_time(skipped_s)
        self.island.runner.skip_time(skipped_s[self.id])
        self.outbox.skip_time(skipped_s[self.id])
        if self.isolated_s > self.settings.island_after_s:
            self.raft.backdate_leader_contact(skipped_s[self.id])
        self.replica.ticker.request_tick()

    # --- Raft callbacks

    def apply(self, index: int, term: int, entry: bytes) -> None:
        """Apply a committed entry, then update the history, start attempts, answer proposals and publish events."""
        replica = self.replica
        machine = replica.machine
        level = machine.level
        applied = machine.apply(index, term, entry)
        replica.digests.on_applied(machine, applied)
        if not replica.divergence.verify(applied):
            return
        if machine.level != level or machine.erasure_index == index:
            replica.ticker.request_tick()
        if applied.ended or applied.archived:
            self.ports.failpoints.hit("apply.history")
            self.ports.history.append(index, applied.history_rows)
            replica.backfill.on_rows_appended(index, machine.elapsed)
        if applied.purged:
            replica.backfill.purge(index, applied.purged)
        if applied.expired_early:
            self.on_expired_early(applied.expired_early)
        if applied.changed_blobs:
            replica.blobs.on_changed(applied.changed_blobs)
        if applied.changed_peers or applied.changed_clients:
            replica.renewals.on_sessions_changed(applied.changed_clients, replica.now())
            self.leader.on_applied(applied)
        self.attempts.on_events(applied.events)
        if replica.waiters:
            replica.waiters.on_events(applied.events)
            replica.waiters.on_settled(applied.settled_updates)
        self._answer_proposals(index, applied)
        replica.reactor.publish(index, applied.events)
        if applied.published:
            replica.reactor.wake_readers(applied.published)
        self.ports.history.advance(index)
        self.raft.compaction.extra_entries += len(applied.events) / EVENTS_PER_ENTRY
        replica.compact_if_state_shrank()
        is_urgent = machine.claimable.has_news or machine.stopping or applied.journal_news or not machine.was_routine
        if is_urgent and self.raft.leading:
            self.raft.replication.expedite(None)  # Any peer may have to claim, deliver, stop or enforce something.
        self.journals.on_applied(applied)
        if machine.pauses:
            self.drain.step(self.now())

    def _answer_proposals(self, index: int, applied: ApplyResult) -> None:
        proposer = self.replica.proposer
        for peer, incarnation, number, outcome in applied.results:
            if peer == self.id and incarnation == proposer.incarnation:
                self.ports.failpoints.hit("batch.reply")
                proposer.on_applied(number, outcome, index)

    def _sample_waiting(self) -> bool:
        """Return whether anything is waiting for a commit here, or did so recently.

        An attempt's completion counts only if this peer has a backlog, because its next claim may depend on it.
        """
        replica = self.replica
        now = self.now()
        pending = len(self.replica.proposer.pending)
        attempts = self.attempts
        has_requests = (pending and (attempts.has_backlog or pending > attempts.finishing)) or replica.reads.open
        has_waiters = replica.reactor.waiters or replica.reactor.streams or replica.waiters
        if has_requests or has_waiters or replica.divergence.other_builds:
            self._waiting_until = now + WAITING_LINGER_S
        return now < self._waiting_until

    def can_apply(self) -> bool:
        """Return whether this peer can apply more log entries now.

        It cannot if it does not support the cluster's feature level, if its writes to the task history lag too far, or
        if it is quarantined or waits for the hashes of an older build.
        """
        replica = self.replica
        return self.upgrades.supports_cluster_level and replica.backfill.can_apply() and replica.divergence.can_apply()
