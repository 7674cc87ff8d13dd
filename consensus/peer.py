"""One member of the cluster: every decision it takes, stepped from outside.

Laws:
- Inputs are plain calls (`on_*`, `submit`, `call`, `read` ...), outputs go to the ports; nothing here blocks, waits
  or reads a clock of its own.
- After any inputs the shell calls `step()` once; `wake_at()` says when the next step is due though nothing happens.
- Replies are called from within `step()` or an input, exactly once each.
"""

from collections.abc import Callable, Mapping, Sequence

from quorate.consensus.admin.backup import BackupService
from quorate.consensus.admin.membership import MembershipManager
from quorate.consensus.admin.upgrade import UpgradeManager
from quorate.consensus.execution.attempts import AttemptManager
from quorate.consensus.execution.drain import enforce_drain_deadline, is_drained
from quorate.consensus.execution.handler_rpc import HandlerRpcService
from quorate.consensus.execution.load import LoadMeter
from quorate.consensus.execution.plugins import PriorityOffsets, RecoveryPrecomputer
from quorate.consensus.execution.proctor import IncarnationAdvancer, Proctor
from quorate.consensus.fsm import StateMachine
from quorate.consensus.intake.groups import GroupSubmitter
from quorate.consensus.intake.keepalive import KeepaliveBatcher
from quorate.consensus.intake.tasks import TaskSubmitter
from quorate.consensus.islands.island import Island
from quorate.consensus.islands.outbox import Outbox
from quorate.consensus.islands.runner import NO_FENCE
from quorate.consensus.islands.upload import ResultUploader
from quorate.consensus.leader.cron import CronScheduler
from quorate.consensus.leader.health import TimedDisk
from quorate.consensus.leader.leader import Leader
from quorate.consensus.leader.status_reports import StatusReporter
from quorate.consensus.leader.transfer import ManualTransfers
from quorate.consensus.protocol import codec
from quorate.consensus.protocol.commands import CloseClientSession, Command, PeerDescriptor, Refused, Release, Withdraw
from quorate.consensus.protocol.messages import Hello, Message
from quorate.consensus.protocol.ports import PeerId, Ports
from quorate.consensus.raft import StartupRecovery
from quorate.consensus.receiving import takers
from quorate.consensus.replica.divergence import DivergenceDetector
from quorate.consensus.replica.history import HistoryBackfill
from quorate.consensus.replica.proposer import Forwarder, Proposer, Reply
from quorate.consensus.replica.reactor import EventSink, Reactor, Subscription, TaskCallback
from quorate.consensus.replica.reads import LinearizableReads, ReadReply
from quorate.consensus.replica.settings import PeerSettings
from quorate.consensus.replica.ticker import Ticker
from quorate.consensus.replica.waiters import CoordinationWaiters
from quorate.consensus.status import PeerStatus, status_of
from quorate.consensus.whole_state import restored
from quorate.consensus.wiring import raft_of
from quorate.scheduling.model import hlc, ulid
from quorate.scheduling.model.task import TERMINAL_STATES, AttemptOutcome, NewTask, Task, TaskId

RELEASE_COMMANDS = (Release, Withdraw, CloseClientSession)
"""They make room for others, so there is always room for them."""
MAX_ROUNDS = 4
"""Engine ticks in one step: what a tick applied may give us something to propose at once."""


class Peer:
    """`settings` say who it is; `ports` are all it can touch. `open()` once, then inputs and steps."""

    def __init__(self, settings: PeerSettings, ports: Ports, *, bootstrap: bool = False) -> None:
        self.id = settings.me
        self.settings = settings
        self.ports = ports
        self.now = ports.clock.monotonic
        self.ticker = Ticker()
        self.machine = StateMachine()
        self.reactor = Reactor(settings.events_kept)
        self.waiters = CoordinationWaiters(self, ports.failpoints.hit)
        self.rejected_frames = 0
        self.stopping = False
        self._disk = TimedDisk(ports.disk, ports.clock)
        self.raft = raft_of(self, self._disk, found=bootstrap)
        self._hit = ports.failpoints.hit
        self.divergence = DivergenceDetector(settings, self.raft, self.send, ports.failpoints)
        self.upgrades = UpgradeManager(self)
        self.reads = LinearizableReads(self.raft.read_index, settings.waiting_reads)

    def open(self) -> StartupRecovery:
        """Read the data folder and become what it says. Raises what `Raft.open` raises when the folder cannot be
        trusted.
        """
        recovery = self.raft.open()
        if recovery.snapshot_index:
            self._hit("recover.restore")
            self.machine = restored(recovery.snapshot_chunks)
            self.reactor.restart(recovery.snapshot_index)
        settings, life = self.settings, recovery.incarnation
        self.proposer = Proposer(settings.me, life, settings.pending_ops, lambda: self.machine.level)
        self.meter = LoadMeter(self.now())
        self.proctor = Proctor(self, IncarnationAdvancer(self).advance)
        self.attempts = AttemptManager(settings, self.ports, self)
        self.priority_offsets = PriorityOffsets(settings.policy, settings.policies)
        self.recovery_precomputer = RecoveryPrecomputer(settings.recoveries)
        self.submitter = TaskSubmitter(self)
        self._cron = CronScheduler(self)
        self.groups = GroupSubmitter(self)
        self.handler_rpc = HandlerRpcService(self)
        self.keepalives = KeepaliveBatcher(self, self._hit)
        self.backfill = HistoryBackfill(self)
        self.outbox = Outbox(self)
        self.island = Island(self, life)
        self.uploader = ResultUploader(self)
        self.leading = Leader(self)
        self._forwarder = Forwarder(self.proposer, self.leading, self.send, self._hit)
        beats = StatusReporter(self, self._disk, self.leading.transfer_policy)
        self.transfers = ManualTransfers(self, self.leading.transfer_policy)
        self.backups = BackupService(self)
        self.membership = MembershipManager(self)
        self._handlers = takers(self)
        self.raft.when_members_change(self.ticker.request_tick)
        self.ticker.register(
            (
                self.proctor,
                self.attempts,
                self.submitter,
                self.outbox,
                self.handler_rpc,
                self.backfill,
                self.keepalives,
            ),
            (self.island, self.uploader, self.transfers, self.backups, beats, self.membership, self.upgrades),
        )
        return recovery

    # --- inputs from the shell

    @property
    def can_send_hello(self) -> bool:
        """Nothing may be sent, not even a hello, before this life's number is durable."""
        return self.raft.can_send_hello

    def hello(self) -> Hello:
        return self.upgrades.annotate_hello(self.raft.hello())

    def on_hello(self, hello: Hello) -> str | None:
        """None: talk to it. Otherwise the reason why not."""
        self.ticker.request_tick()  # it may be somewhere else than before
        return self.upgrades.check_hello(hello) or self.raft.on_hello(hello)

    def on_connected(self, peer: PeerId) -> None:
        self.raft.connected(peer)
        self.leading.on_connection_change()

    def on_disconnected(self, peer: PeerId) -> None:
        self.raft.disconnected(peer)
        if peer == self.raft.leader:
            self.proposer.resend_all()
        self.leading.on_connection_change()

    def on_frame(self, peer: PeerId, frame: bytes) -> None:
        try:
            message = codec.decode_message(frame)
        except codec.MalformedMessageError:
            self.rejected_frames += 1
            return
        self._handlers[type(message)](peer, message)

    def on_flushed(self, ticket: int) -> None:
        self._disk.flushed()
        self.raft.flushed(ticket)

    def on_work_done(self, task: TaskId, fence: int, ending: AttemptOutcome) -> None:
        if fence == NO_FENCE:
            self.island.on_work_done(task, fence, ending)
        else:
            self.attempts.on_work_done(task, fence, ending)

    def describe(self, info: PeerDescriptor) -> None:
        """What this peer says of itself (address, threads, handlers ...); may change while it runs."""
        self.proctor.describe(info)

    def set_slots(self, places: int) -> None:
        """How many attempts this peer wants to hold now: threads and what it claims ahead of them."""
        self.attempts.slots = places
        self.proctor.resize(places, self.now())

    # --- inputs from users

    def new_id(self) -> TaskId:
        return ulid.make(self.ports.clock.wall_ms(), self.ports.entropy.getrandbits(80))

    def submit(self, tasks: Sequence[NewTask], deadline: float, reply: Reply) -> None:
        """All or none. `Done.value`: the ids in order (of the first task where a key was used before). What only
        history knows is looked up here.
        """
        if self.reject_submission_if_unavailable(reply):
            return
        foreseen = self.recovery_precomputer.annotate(tasks, self.machine)
        decided = self.priority_offsets.annotate(foreseen, self.machine, self.ports.clock.wall_ms())
        self.submitter.submit(decided, deadline, reply)

    def propose(self, command: Command, deadline: float, reply: Reply) -> None:
        """Any other command, in this peer's name."""
        if not self.reject_write_if_unavailable(reply):
            foreseen = self.recovery_precomputer.annotate_command(command, self.machine)
            said = self.priority_offsets.annotate_command(foreseen, self.machine, self.ports.clock.wall_ms())
            offer = self.proposer.propose_reserved if isinstance(said, RELEASE_COMMANDS) else self.proposer.propose
            offer(said, deadline, reply)

    def retry(self, task: TaskId, deadline: float, reply: Reply, key: str = "") -> None:
        """A fresh round of attempts for a failed task; under a key once, however often it is asked."""
        if not self.reject_write_if_unavailable(reply):
            self.submitter.retry(task, key, deadline, reply)

    def read(self, deadline: float, reply: ReadReply) -> None:
        """The moment from which the own replica answers linearizably."""
        if self.divergence.quarantined:
            reply(None)
            return
        self.reads.add(deadline, reply)

    def find(self, task: TaskId) -> Task | None:
        """Live, just ended, or in history."""
        live = self.machine.tasks.get(task)
        if live is not None:
            return live
        stub = self.machine.tombstones.get(task)
        if stub is not None and stub.record is not None:
            return stub.record
        old = self.ports.history.find(task)
        if old is None:
            return None
        floor_end, floor_ms = self.machine.history_floor()
        return old if old.end_seq > floor_end and old.ended_stamp >> 16 > floor_ms else None

    def wait(self, task: TaskId, woken: TaskCallback) -> Callable[[], None]:
        """`woken` is called once when the task has ended, at once if it has. Returns how to stop waiting."""
        found = self.find(task)
        if found is not None and found.state in TERMINAL_STATES:
            woken(found)
            return _noop
        return self.reactor.wait(task, woken)

    def subscribe(self, after: tuple[int, int] | None, sink: EventSink) -> Subscription:
        return self.reactor.subscribe(after, sink)

    def status(self) -> PeerStatus:
        return status_of(self)

    def wall_ms(self) -> int:
        """The time of day, for what is to stand in the log: not behind that, nor ahead as the own clock may be."""
        return max(self.leading.wall_ms(), hlc.wall_ms_of(self.machine.stamp))

    @property
    def skew_ms(self) -> int:
        """This peer's wall clock minus the voters' median."""
        return self.leading.skew_ms

    @property
    def replication_lag(self) -> Mapping[PeerId, int]:
        """How many entries of the leader's log each member lacks."""
        return self.leading.replication_lag

    @property
    def cluster(self) -> str:
        return self.settings.cluster

    @property
    def history_complete(self) -> bool:
        return self.backfill.complete

    @property
    def isolated_s(self) -> float:
        """Seconds since a leader was heard or, leading, a majority."""
        return max(0.0, self.now() - self.raft.leader_contact)

    @property
    def leaving(self) -> bool:
        """It should not lead."""
        return self.stopping or (bool(self.machine.pauses) and is_drained(self.machine, self.id))

    @property
    def serving(self) -> bool:
        """Whether this peer may take on tasks."""
        return not (self.stopping or self.divergence.quarantined)

    def stop(self, deadline: float, reply: Reply) -> None:
        """Leave in peace: nothing more is claimed, what is held goes back. The shell then stops stepping."""
        self.stopping = True
        self.proctor.close(deadline, reply)

    # --- the step

    def step(self) -> None:
        """Everything that follows from the inputs since the last step, and from the time. Who has nothing to do is not
        asked (DESIGN.md, "Who is stepped").
        """
        raft, leading, agenda = self.raft, self.leading, self.ticker
        if self.reads.open:
            self.reads.has_leader = raft.leader is not None
            self.reads.request_index(self.now())  # before Raft's turn, which then takes the question along
        rounds = 1
        while True:
            raft.step()
            now, leader, term = self.now(), raft.leader, raft.term
            if leader != leading.leader or term != leading.term:
                leading.on_leader_change(leader, term)
                agenda.request_tick()
            if raft.leading:
                leading.step(now)
            if now >= agenda.due:
                agenda.begin(now)
            elif self.machine.ready_count or self.attempts.busy:
                self.attempts.step(now)
            if self.machine.schedules.records:
                self._cron.step(now)
            if self.reads.open:
                self._read(leader, now)
            if self.proposer.pending and now >= self.proposer.due:
                self._forwarder.step(leader, now)
            if not raft.leading or not leading.append_batch(now) or rounds == MAX_ROUNDS:
                break
            rounds += 1
        if now >= agenda.due:
            agenda.finish(now)

    def _read(self, leader: PeerId | None, now: float) -> None:
        """What a read may show includes what has ended: it waits until the history is whole."""
        self.reads.has_leader = leader is not None
        self.reads.step(now, self.raft.applied_index if self.backfill.complete else 0)

    def wake_at(self) -> float:
        wake = min(self.raft.wake_at(), self.leading.due, self.attempts.planner.due)
        if self.reads.open:
            wake = min(wake, self.reads.wake_at())
        if self.proposer.pending:
            wake = min(wake, self.proposer.wake_at())
        if self.machine.schedules.records:
            wake = min(wake, self._cron.wake_at())
        return min(wake, self.ticker.wake_at()) if self.ticker.due < wake else wake

    # --- messages

    def send(self, to: PeerId, message: Message) -> bool:
        """False: it surely does not leave."""
        return self.ports.network.send(to, codec.encode_message(message))

    # --- what Raft calls

    def apply(self, index: int, term: int, entry: bytes) -> None:
        machine = self.machine
        before, level = machine.index, machine.level
        change = machine.apply(index, term, entry)
        if machine.level != level:
            self.ticker.request_tick()
        me, incarnation = self.id, self.proposer.incarnation
        if change.ended:
            self._hit("apply.history")
            self.ports.history.append(index, change.ended)
            self.backfill.on_rows_appended(index, machine.elapsed)
        if change.purged:
            self.backfill.purge(index, change.purged)
        self.attempts.on_events(change.events)
        self.waiters.on_events(change.events)
        for peer, life, number, outcome in change.results:
            if peer == me and life == incarnation:
                self._hit("batch.answer")
                self.proposer.on_applied(number, outcome, index)
        self.reactor.publish(index, change.events)
        self.ports.history.advance(index)
        self.divergence.on_applied(before, index, machine)
        if machine.pauses:
            enforce_drain_deadline(self)

    def can_apply(self) -> bool:
        return self.upgrades.supports_cluster_level and self.backfill.can_apply()

    # --- inside

    def reject_submission_if_unavailable(self, reply: Reply) -> bool:
        if self.reject_write_if_unavailable(reply):
            return True
        if self.ports.disk.free_bytes() < self.settings.free_space_floor_bytes:
            reply(Refused("disk_full", "this peer's data disk is nearly full; submissions are refused first"), 0)
            return True
        return False

    def reject_write_if_unavailable(self, reply: Reply) -> bool:
        if self.divergence.quarantined:
            reply(Refused("quarantined", self.divergence.quarantined), 0)
            return True
        if self.stopping:
            reply(Refused("stopping", "this peer is stopping; ask another"), 0)
            return True
        return False


def _noop() -> None:
    """What there is to do to stop waiting for something that has ended."""
