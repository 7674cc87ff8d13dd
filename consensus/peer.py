"""One member of the cluster, composed of six components and driven from outside.

Invariants:

- Inputs are method calls and outputs go to the ports. Nothing here blocks or reads a system clock.
- The driver calls `step()` once after any number of inputs, and at the time that `wake_at()` returns.
- Each reply callback is invoked exactly once, from `step()` or from an input method.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, get_args

from msgspec.structs import replace

from quorate.consensus.admin import Admin
from quorate.consensus.admin.validation import MessageValidator
from quorate.consensus.execution import Execution
from quorate.consensus.fsm import StateMachine
from quorate.consensus.intake import Intake
from quorate.consensus.islands import Islands
from quorate.consensus.islands.runner import NO_FENCE
from quorate.consensus.leader import Leadership
from quorate.consensus.protocol import codec, messages
from quorate.consensus.protocol.commands import Command, PeerDescriptor, Refused
from quorate.consensus.protocol.lineage import Lineage
from quorate.consensus.protocol.messages import Hello
from quorate.consensus.protocol.ports import PeerId, Ports
from quorate.consensus.protocol.revocations import Certificate, is_certificate_revoked
from quorate.consensus.raft import StartupRecovery
from quorate.consensus.replica.proposer import Reply
from quorate.consensus.replica.reactor import EventSink, Subscription, TaskCallback
from quorate.consensus.replica.reads import ReadReply
from quorate.consensus.replica.replica import Replica
from quorate.consensus.replica.settings import PeerSettings
from quorate.consensus.status import PeerStatus, status_of
from quorate.scheduling.cron.schedule import define_schedules
from quorate.scheduling.model import hlc
from quorate.scheduling.model.task import TERMINAL_STATES, AttemptOutcome, NewTask, Stopping, Task, TaskId

NEVER = float("inf")
WAITING_LINGER_S = 0.1
"""How long a peer continues to ask for immediate commits after a client has waited for one."""


class Peer:
    """Builds the components of a peer, routes inputs to them and steps them. Call `open()` before anything else.

    All deadlines are seconds on the monotonic clock `now()`.

    Args:
        settings: The peer's identity, timers and limits.
        ports: The clock, network, disk, workers and history.
        bootstrap: Whether to bootstrap with a majority instead of waiting for all listed peers.
    """

    def __init__(self, settings: PeerSettings, ports: Ports, *, bootstrap: bool = False) -> None:
        self.id = settings.me
        self.settings = settings
        self.ports = ports
        self.now = ports.clock.monotonic
        self._hit = ports.failpoints.hit
        self._waiting_until = -NEVER
        self.replica = Replica(settings, ports, bootstrap=bootstrap, apply=self.apply, can_apply=self.can_apply)
        self.raft = self.replica.raft
        self.on_retired: Callable[[], None] = lambda: None
        """Called when this peer stops serving for good. See `Replica.retirement`."""
        self.on_waiting: Callable[[], None] = lambda: None
        """Called when a client starts to wait on a follower, whose next step asks the leader for deferred entries."""
        self.on_telemetry: Callable[[PeerId, messages.TelemetryMessage], None] = lambda _sender, _message: None
        """Called with each message about task logs or progress, which are kept outside this layer."""

    def open(self) -> StartupRecovery:
        """Load the data directory and build the remaining components. See `Raft.open` for the exceptions."""
        replica = self.replica
        recovery = replica.open()
        self.blobs = replica.blobs
        self.execution = Execution(replica)
        self.intake = Intake(replica, self.execution)
        self.leadership = Leadership(replica, self.execution.annotator.priority_offsets, self.execution.meter)
        self.admin = Admin(replica, self.execution)
        self.islands = Islands(replica, self.execution, self.intake)
        self._validator = MessageValidator(replica)
        self._connect_callbacks()
        self._register_ticks()
        self._handlers = self._message_handlers()
        self.admin.supersession.open()
        if self.raft.contradiction:
            self._on_contradicted()
        return recovery

    def _connect_callbacks(self) -> None:
        """Connect the components that call each other.

        These callbacks cannot be constructor arguments, because their targets are built later.
        """
        attempts = self.execution.attempts
        self.replica.forwarder.send_to_local_leader = self.leadership.leader.accept_local
        self.replica.keepalives.send_to_local_leader = self.leadership.leader.leases.on_keepalive
        self.replica.proposer.wait_for_level = self.admin.upgrades.wait_for_level
        self.replica.on_snapshot_installed = attempts.resync
        self.execution.proctor.on_lease_lost = attempts.on_lease_lost
        self.raft.set_waiting_check(self._sample_waiting)
        attempts.island = self.islands.island
        self.blobs.offline_blobs = self.islands.list_blobs
        self.islands.outbox.island = self.islands.island
        self.admin.supersession.on_superseded = self._stop_work
        self.raft.when_contradicted(self._on_contradicted)
        self.raft.when_reverted(self.execution.proctor.restart)

    def _on_contradicted(self) -> None:
        self.replica.divergence.quarantined = self.raft.contradiction
        self.replica.retire(Refused("quarantined", self.raft.contradiction))
        for peer in sorted(self.raft.contacts):
            self.raft.disconnect(peer)
        self._stop_work()

    def _stop_work(self) -> None:
        """Take the leases from all running attempts, because this peer has left the cluster that granted them."""
        self.execution.proctor.distrust(self.now())
        self.islands.island.shut_down()
        self.leadership.leader.on_connection_change()
        self.on_retired()

    def _register_ticks(self) -> None:
        self.replica.ticker.register(
            first=(
                self.execution.proctor,
                self.execution.drain,
                self.execution.attempts,
                self.intake.submitter,
                self.islands.outbox,
                self.execution.handler_rpc,
                self.execution.journals,
                self.replica.backfill,
                self.replica.blobs,
                self.intake.keepalives,
                self.replica.keepalives,
            ),
            last=(
                self.islands.island,
                self.islands.uploader,
                self.leadership.transfers,
                self.admin.backups,
                self.leadership.reporter,
                self.admin.membership,
                self.admin.upgrades,
                self.admin.supersession,
            ),
        )

    def _message_handlers(self) -> Mapping[type, Callable[[PeerId, Any], object]]:
        replica, leader, transfers = self.replica, self.leadership.leader, self.leadership.transfers
        membership = self.admin.membership

        def on_forward_rejected(_sender: PeerId, message: messages.ForwardRejected) -> None:
            replica.proposer.on_rejected(message.numbers, message.reason, self.now())

        def on_status_reply(sender: PeerId, message: messages.StatusReportReply) -> None:
            self.execution.meter.record_round_trip(sender, self.now() - message.report_sent_at)
            leader.on_status_reply(sender, message)

        def on_telemetry(sender: PeerId, message: messages.TelemetryMessage) -> None:
            self.on_telemetry(sender, message)

        return dict.fromkeys(get_args(messages.RaftMessage), self.raft.receive) | {
            **dict.fromkeys(get_args(messages.TelemetryMessage), on_telemetry),
            messages.Forward: leader.on_forward,
            messages.ForwardRejected: on_forward_rejected,
            messages.Keepalive: leader.leases.on_keepalive,
            messages.KeepaliveReply: replica.keepalives.on_reply,
            messages.HistoryRequest: replica.backfill.on_request,
            messages.HistoryReply: replica.backfill.on_reply,
            messages.BlobRequest: replica.blobs.transfers.on_request,
            messages.BlobChunk: replica.blobs.transfers.on_chunk,
            messages.StatusReport: leader.on_status_report,
            messages.StatusReportReply: on_status_reply,
            messages.ConfirmClaims: self.execution.attempts.delegated.on_confirmed,
            messages.TransferLeader: transfers.on_request,
            messages.TransferLeaderReply: transfers.on_reply,
            messages.ConfChangeRequest: membership.on_request,
            messages.ConfChangeReply: lambda _, message: membership.on_reply(message),
            messages.HashVerdict: replica.divergence.on_verdict,
            messages.ClusterSuperseded: lambda sender, message: self.on_lineage(sender, message.lineage),
            messages.Ping: self.admin.clones.on_ping,
            messages.IslandHeartbeat: self.islands.island.on_heartbeat,
        }

    # --- inputs from the driver

    @property
    def can_send_hello(self) -> bool:
        """Whether this peer's new incarnation (its restart counter) is on disk. No message may be sent before that."""
        return self.raft.can_send_hello

    def hello(self) -> Hello:
        """Build this peer's handshake."""
        return self.admin.upgrades.annotate_hello(self.raft.hello())

    def on_hello(self, hello: Hello, certificate: Certificate | None = None) -> str | None:
        """Check another peer's handshake and, with TLS, its certificate. Return the reason to reject it, or None."""
        if rejection := self.raft.check_sender(hello, certificate):
            return rejection
        try:
            self._validator.check(hello.peer, hello)
        except codec.MalformedMessageError as error:
            return f"invalid handshake: {error}"
        self.replica.ticker.request_tick()  # The sender's address may have changed.
        admin = self.admin
        return (
            admin.supersession.check_hello(hello)
            or self.raft.check_bootstrap_id(hello)  # A restored cluster reuses peer IDs, but its peers are not clones.
            or admin.clones.check_hello(hello)
            or admin.upgrades.check_hello(hello)
            or self.raft.on_hello(hello, certificate)
        )

    def on_lineage(self, peer: PeerId, lineage: Lineage, certificate: Certificate | None = None) -> None:
        """Examine the lineage that `peer` sent when it rejected a connection that this peer had dialled."""
        if certificate is None or not is_certificate_revoked(self.raft.config.revocations, certificate):
            self.admin.supersession.on_lineage(peer, lineage)

    def on_rejected(self, peer: PeerId, reason: str, certificate: Certificate | None = None) -> None:
        """Examine the reason that `peer` gave when it rejected a connection that this peer had dialled."""
        if certificate is not None and is_certificate_revoked(self.raft.config.revocations, certificate):
            return
        if self.admin.clones.accept_verdict(peer, reason):
            self.replica.retire(Refused("quarantined", reason))
            self._stop_work()

    def on_connected(self, peer: PeerId) -> None:
        if self.replica.retirement:
            return
        self.admin.clones.on_connected(peer)
        self.raft.connected(peer)
        self.leadership.leader.on_connection_change()

    def on_disconnected(self, peer: PeerId) -> None:
        self.raft.disconnected(peer)
        if peer == self.raft.leader:
            self.replica.proposer.resend_all()
        self.leadership.leader.on_connection_change()

    def on_frame(self, peer: PeerId, frame: bytes) -> None:
        if self.replica.retirement:
            return
        try:
            message = codec.decode_message(frame)
            if not self.raft.accepts(peer, message):
                return
            self._validator.check(peer, message)
        except codec.MalformedMessageError as error:
            self.replica.reject_frame(peer, str(error))
            return
        self._handlers[type(message)](peer, message)

    def on_flushed(self, ticket: int) -> None:
        self.raft.flushed(ticket)

    def on_work_done(self, task: TaskId, fence: int, outcome: AttemptOutcome | Stopping) -> None:
        if isinstance(outcome, Stopping):
            self.execution.attempts.on_stopping(task, fence, outcome)
        elif fence == NO_FENCE:
            self.islands.island.on_work_done(task, fence, outcome)
        else:
            self.execution.attempts.on_work_done(task, fence, outcome)

    def describe(self, info: PeerDescriptor) -> None:
        """Set or update the address, handlers and resources that this peer advertises.

        The declarations must be complete, because the peer withdraws every schedule that they do not contain.
        """
        defaults, shard_map = self.settings.task_defaults, self.settings.shard_map
        schedules = tuple(
            schedule
            for handler in info.declared
            for schedule in define_schedules(handler, defaults)
            if shard_map is None or shard_map.shard_of(schedule.namespace) == self.settings.shard
        )
        declared = tuple([replace(handler, schedules=()) for handler in info.declared])
        self.execution.proctor.describe(replace(info, declared=declared, schedules=schedules))

    def set_slots(self, slots: int) -> None:
        """Set the number of attempts that this peer can hold, including prefetched ones."""
        self.execution.attempts.slots = slots
        self.execution.proctor.resize(slots)

    def stop(self, deadline: float, reply: Reply) -> None:
        """Stop claiming tasks and close the session, which requeues the attempts that this peer still holds."""
        self.replica.stopping = True
        self.execution.proctor.close(deadline, reply)

    # --- client requests

    def new_id(self) -> TaskId:
        """Generate a task ID."""
        return self.replica.new_id()

    def submit(self, tasks: Sequence[NewTask], deadline: float, reply: Reply, *, is_awaited: bool = False) -> None:
        """Submit tasks atomically. The result lists their IDs, with the original ID for a repeated idempotency key.

        `is_awaited` means that each task has a caller who is blocked on its result, which favors running it here.
        """
        self.intake.submit(tasks, deadline, reply, is_awaited=is_awaited)

    def retry(self, task: TaskId, deadline: float, reply: Reply, key: str = "") -> None:
        """Retry a failed task with a fresh retry budget. `key` is an optional idempotency key."""
        self.intake.retry(task, deadline, reply, key)

    def propose(self, command: Command, deadline: float, reply: Reply) -> None:
        """Replicate a client command that needs no data from the history of finished tasks."""
        self.intake.propose(command, deadline, reply)

    def read(self, deadline: float, reply: ReadReply) -> None:
        """Call `reply` with the applied index once reading `machine` is linearizable, or with None on failure."""
        self.replica.read(deadline, reply)

    def find(self, task: TaskId) -> Task | None:
        """Look up an active or finished task in the local state and history."""
        return self.replica.find(task)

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
        return status_of(self.replica, self.execution, self.leadership, self.admin, self.islands)

    def wall_ms(self) -> int:
        """Return the current Unix time in milliseconds, comparable with the timestamps of log entries.

        A wrong local clock does not affect it, and it is never earlier than the last applied log entry.
        """
        return max(self.leadership.leader.wall_ms(), hlc.wall_ms_of(self.machine.stamp))

    def scheduling_ms(self) -> int:
        """Return the Unix time in milliseconds from which to compute the next occurrence of a schedule."""
        return self.leadership.leader.scheduling_ms()

    @property
    def machine(self) -> StateMachine:
        """The current state machine. Installing a snapshot replaces it."""
        return self.replica.machine

    @property
    def superseded(self) -> str:
        """See `Replica.superseded`."""
        return self.replica.superseded

    @property
    def retirement(self) -> Refused | None:
        """See `Replica.retirement`."""
        return self.replica.retirement

    @property
    def cluster(self) -> str:
        return self.settings.cluster

    @property
    def isolated_s(self) -> float:
        """The seconds since the last contact with the leader or, on the leader, with a quorum."""
        return max(0.0, self.now() - self.raft.leader_contact)

    # --- stepping

    def step(self) -> None:
        """Process the inputs received since the last step and any expired timers.

        Idle components are skipped with inline checks, because this is the hot path (see "Stepping" in `DESIGN.md`).
        """
        raft, replica, leader = self.raft, self.replica, self.leadership.leader
        ticker, reads, proposer, attempts = replica.ticker, replica.reads, replica.proposer, self.execution.attempts
        if reads.open:
            reads.has_leader = raft.leader is not None
            reads.request_index(self.now())  # The following Raft step sends the request.
        raft.step()
        now, leader_id, term = self.now(), raft.leader, raft.term
        if leader_id != leader.leader_id or term != leader.term:
            leader.on_leader_change(leader_id, term)
            ticker.request_tick()
        if raft.leading:
            leader.step(now)
        if now >= ticker.due:
            ticker.begin(now)
        elif replica.machine.ready_count or attempts.busy or attempts.delegated.due != NEVER:
            attempts.step(now)
        if replica.machine.schedules.records:
            self.leadership.cron.step(now)
        if reads.open:
            replica.step_reads(leader_id, now)
        if proposer.pending and now >= proposer.due:
            replica.forwarder.step(leader_id, now)
        if raft.leading:
            leader.append_batch(now)
        else:
            raft.request_updates(now)
        if now >= ticker.due:
            ticker.finish(now)

    def wake_at(self) -> float:
        """Return the time at which `step()` must run if no input arrives."""
        replica, attempts = self.replica, self.execution.attempts
        wake = min(self.raft.wake_at(), self.leadership.leader.due, attempts.planner.due, attempts.delegated.due)
        if replica.reads.open:
            wake = min(wake, replica.reads.wake_at())
        if replica.proposer.pending:
            wake = min(wake, replica.proposer.wake_at())
        if replica.machine.schedules.records:
            wake = min(wake, self.leadership.cron.wake_at())
        return min(wake, replica.ticker.wake_at()) if replica.ticker.due < wake else wake

    def skip_time(self, skipped_s: Mapping[PeerId, float]) -> None:
        """Count idle time that a simulator has added to the wall clocks, but hidden from the monotonic clocks.

        Args:
            skipped_s: The skipped time on the clock of each peer, including this one.
        """
        self.leadership.leader.skip_time(skipped_s)
        self.islands.island.runner.skip_time(skipped_s[self.id])
        self.islands.outbox.skip_time(skipped_s[self.id])
        if self.isolated_s > self.settings.island_after_s:
            self.raft.backdate_leader_contact(skipped_s[self.id])
        self.replica.ticker.request_tick()

    # --- Raft callbacks

    def apply(self, index: int, term: int, entry: bytes) -> None:
        """Apply a committed entry, then update the history, start attempts, answer proposals and publish events."""
        replica = self.replica
        machine = replica.machine
        before, level = machine.index, machine.level
        applied = machine.apply(index, term, entry)
        if machine.level != level:
            replica.ticker.request_tick()
        me, incarnation = self.id, replica.proposer.incarnation
        if applied.ended:
            self._hit("apply.history")
            self.ports.history.append(index, applied.ended)
            replica.backfill.on_rows_appended(index, machine.elapsed)
        if applied.purged:
            replica.backfill.purge(index, applied.purged)
        if applied.changed_blobs:
            replica.blobs.on_changed(applied.changed_blobs)
        if applied.changed_peers or applied.changed_clients:
            replica.renewals.on_sessions_changed(applied.changed_clients, replica.now())
            self.leadership.leader.on_applied(applied)
        self.execution.attempts.on_events(applied.events)
        if replica.waiters.by_request:
            replica.waiters.on_events(applied.events)
        for peer, peer_incarnation, number, outcome in applied.results:
            if peer == me and peer_incarnation == incarnation:
                self._hit("batch.reply")
                replica.proposer.on_applied(number, outcome, index)
        replica.reactor.publish(index, applied.events)
        self.ports.history.advance(index)
        replica.divergence.on_applied(before, index, machine)
        replica.compact_if_state_shrank()
        if self.raft.leading and (machine.ready_count or machine.stopping or not machine.was_routine):
            self.raft.expedite()  # Any peer may have to claim a task, stop a handler or enforce a change.
        if self.execution.journals.polls:
            self.execution.journals.step(self.now())
        if machine.pauses:
            self.execution.drain.step(self.now())

    def _sample_waiting(self) -> bool:
        """Return whether anything but an attempt's completion is waiting for a commit here, or did so recently."""
        replica, now, pending = self.replica, self.now(), len(self.replica.proposer.pending)
        has_requests = (pending and pending > self.execution.attempts.finishing) or replica.reads.open
        has_waiters = replica.reactor.waiting or replica.reactor.streams or replica.waiters.by_request
        if has_requests or has_waiters or self.execution.journals.polls:
            self._waiting_until = now + WAITING_LINGER_S
        return now < self._waiting_until

    def can_apply(self) -> bool:
        """Return whether this peer can apply more log entries now.

        It cannot if it does not support the cluster's feature level, or if its writes to the task history lag too far.
        """
        return self.admin.upgrades.supports_cluster_level and self.replica.backfill.can_apply()
