"""One member of the cluster: every decision it takes, stepped from outside.

Laws:
- Inputs are plain calls (`on_*`, `submit`, `call`, `read` ...), outputs go to the ports; nothing here blocks, waits
  or reads a clock of its own.
- After any inputs the shell calls `step()` once; `wake_at()` says when the next step is due though nothing happens.
- Replies are called from within `step()` or an input, exactly once each.
"""

from collections.abc import Callable, Mapping, Sequence

from quorate.consensus import codec
from quorate.consensus.agenda import Agenda
from quorate.consensus.answering import Answering
from quorate.consensus.attempts import Attempts
from quorate.consensus.beats import Beats
from quorate.consensus.commands import Command, EndSession, Refused, Release, SessionInfo, Withdraw
from quorate.consensus.divergence import Divergence
from quorate.consensus.draining import empty, is_drained
from quorate.consensus.fitness import TimedDisk
from quorate.consensus.foreseeing import Foresight
from quorate.consensus.forwarding import Forwarding
from quorate.consensus.frames import Hello, Message
from quorate.consensus.gap import HistoryGap
from quorate.consensus.group_submitter import GroupSubmitter
from quorate.consensus.head_starts import HeadStarts
from quorate.consensus.islands.island import Island
from quorate.consensus.islands.telling import Reconciling
from quorate.consensus.islands.working import NO_FENCE
from quorate.consensus.leading import Leading
from quorate.consensus.machine import Machine
from quorate.consensus.membership import Membership
from quorate.consensus.meter import Meter
from quorate.consensus.occasions import Occasions
from quorate.consensus.outbox import Outbox
from quorate.consensus.ports import PeerId, Ports
from quorate.consensus.proctor import Proctor
from quorate.consensus.proposer import Proposer, Reply
from quorate.consensus.raft import Recovery
from quorate.consensus.reactor import Reactor, Sink, Subscription, Woken
from quorate.consensus.reads import ReadReply, Reads
from quorate.consensus.receiving import takers
from quorate.consensus.renewals import Renewals
from quorate.consensus.renumbering import Renumbering
from quorate.consensus.saving import Saving
from quorate.consensus.settings import PeerSettings
from quorate.consensus.status import Status, status_of
from quorate.consensus.submitter import Submitter
from quorate.consensus.transfers import Transfers
from quorate.consensus.turns import Turns
from quorate.consensus.upgrading import Upgrading
from quorate.consensus.whole_state import restored
from quorate.consensus.wiring import raft_of
from quorate.scheduling import hlc, ulid
from quorate.scheduling.task import ENDED, Ending, NewTask, Task, TaskId

LETTING_GO = (Release, Withdraw, EndSession)
"""They make room for others, so there is always room for them."""
ROUNDS = 4
"""Engine ticks in one step: what a tick applied may give us something to propose at once."""


class Peer:
    """`settings` say who it is; `ports` are all it can touch. `open()` once, then inputs and steps."""

    def __init__(self, settings: PeerSettings, ports: Ports, *, found: bool = False) -> None:
        self.id = settings.me
        self.settings = settings
        self.ports = ports
        self.now = ports.clock.monotonic
        self.agenda = Agenda()
        self.machine = Machine()
        self.reactor = Reactor(settings.events_kept)
        self.turns = Turns(self, ports.points.reach)
        self.refused_frames = 0
        self.stopping = False
        self._disk = TimedDisk(ports.disk, ports.clock)
        self.raft = raft_of(self, self._disk, found=found)
        self._reach = ports.points.reach
        self.divergence = Divergence(settings, self.raft, self.send, ports.points)
        self.upgrading = Upgrading(self)
        self.reads = Reads(self.raft.read_index, settings.waiting_reads)

    def open(self) -> Recovery:
        """Read the data folder and become what it says. Raises what `Raft.open` raises when the folder cannot be
        trusted.
        """
        recovery = self.raft.open()
        if recovery.snapshot_index:
            self._reach("recover.restore")
            self.machine = restored(recovery.snapshot_chunks)
            self.reactor.restart(recovery.snapshot_index)
        settings, life = self.settings, recovery.incarnation
        self.proposer = Proposer(settings.me, life, settings.pending_ops, lambda: self.machine.level)
        self.meter = Meter(self.now())
        self.proctor = Proctor(self, Renumbering(self).begin)
        self.attempts = Attempts(settings, self.ports, self)
        self.head_starts = HeadStarts(settings.policy, settings.policies)
        self.foresight = Foresight(settings.recoveries)
        self.submitter = Submitter(self)
        self._occasions = Occasions(self)
        self.groups = GroupSubmitter(self)
        self.answering = Answering(self)
        self.renewals = Renewals(self, self._reach)
        self.gap = HistoryGap(self)
        self.outbox = Outbox(self)
        self.island = Island(self, life)
        self.reconciling = Reconciling(self)
        self.leading = Leading(self)
        self._forwarding = Forwarding(self.proposer, self.leading, self.send, self._reach)
        beats = Beats(self, self._disk, self.leading.succession)
        self.transfers = Transfers(self, self.leading.succession)
        self.saving = Saving(self)
        self.membership = Membership(self)
        self._takers = takers(self)
        self.raft.when_members_change(self.agenda.call)
        self.agenda.put(
            (self.proctor, self.attempts, self.submitter, self.outbox, self.answering, self.gap, self.renewals),
            (self.island, self.reconciling, self.transfers, self.saving, beats, self.membership, self.upgrading),
        )
        return recovery

    # --- inputs from the shell

    @property
    def can_greet(self) -> bool:
        """Nothing may be sent, not even a hello, before this life's number is durable."""
        return self.raft.can_greet

    def hello(self) -> Hello:
        return self.upgrading.greeting(self.raft.hello())

    def on_hello(self, hello: Hello) -> str | None:
        """None: talk to it. Otherwise the reason why not."""
        self.agenda.call()  # it may be somewhere else than before
        return self.upgrading.refuses(hello) or self.raft.on_hello(hello)

    def on_connected(self, peer: PeerId) -> None:
        self.raft.connected(peer)
        self.leading.look_again()

    def on_disconnected(self, peer: PeerId) -> None:
        self.raft.disconnected(peer)
        if peer == self.raft.leader:
            self.proposer.resend_all()
        self.leading.look_again()

    def on_frame(self, peer: PeerId, frame: bytes) -> None:
        try:
            message = codec.decode_message(frame)
        except codec.Malformed:
            self.refused_frames += 1
            return
        self._takers[type(message)](peer, message)

    def on_flushed(self, ticket: int) -> None:
        self._disk.flushed()
        self.raft.flushed(ticket)

    def on_work_done(self, task: TaskId, fence: int, ending: Ending) -> None:
        if fence == NO_FENCE:
            self.island.ended(task, fence, ending)
        else:
            self.attempts.ended(task, fence, ending)

    def describe(self, info: SessionInfo) -> None:
        """What this peer says of itself (address, threads, handlers ...); may change while it runs."""
        self.proctor.describe(info)

    def hold(self, places: int) -> None:
        """How many attempts this peer wants to hold now: threads and what it claims ahead of them."""
        self.attempts.places = places
        self.proctor.resize(places, self.now())

    # --- inputs from users

    def new_id(self) -> TaskId:
        return ulid.make(self.ports.clock.wall_ms(), self.ports.entropy.getrandbits(80))

    def submit(self, tasks: Sequence[NewTask], deadline: float, reply: Reply) -> None:
        """All or none. `Done.value`: the ids in order (of the first task where a key was used before). What only
        history knows is looked up here.
        """
        if self.refuses_submissions(reply):
            return
        foreseen = self.foresight.of(tasks, self.machine)
        decided = self.head_starts.of(foreseen, self.machine, self.ports.clock.wall_ms())
        self.submitter.submit(decided, deadline, reply)

    def call(self, command: Command, deadline: float, reply: Reply) -> None:
        """Any other command, in this peer's name."""
        if not self.refuses_writes(reply):
            foreseen = self.foresight.of_command(command, self.machine)
            said = self.head_starts.again(foreseen, self.machine, self.ports.clock.wall_ms())
            offer = self.proposer.offer_reserved if isinstance(said, LETTING_GO) else self.proposer.offer
            offer(said, deadline, reply)

    def retry(self, task: TaskId, deadline: float, reply: Reply, key: str = "") -> None:
        """A fresh round of attempts for a failed task; under a key once, however often it is asked."""
        if not self.refuses_writes(reply):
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
        stub = self.machine.ended.get(task)
        if stub is not None and stub.record is not None:
            return stub.record
        old = self.ports.history.find(task)
        if old is None:
            return None
        floor_end, floor_ms = self.machine.history_floor()
        return old if old.end_seq > floor_end and old.ended_stamp >> 16 > floor_ms else None

    def wait(self, task: TaskId, woken: Woken) -> Callable[[], None]:
        """`woken` is called once when the task has ended, at once if it has. Returns how to stop waiting."""
        found = self.find(task)
        if found is not None and found.state in ENDED:
            woken(found)
            return _nothing
        return self.reactor.wait(task, woken)

    def subscribe(self, after: tuple[int, int] | None, sink: Sink) -> Subscription:
        return self.reactor.subscribe(after, sink)

    def status(self) -> Status:
        return status_of(self)

    def wall_ms(self) -> int:
        """The time of day, for what is to stand in the log: not behind that, nor ahead as the own clock may be."""
        return max(self.leading.wall_ms(), hlc.wall_ms_of(self.machine.stamp))

    @property
    def skew_ms(self) -> int:
        """This peer's wall clock minus the voters' median."""
        return self.leading.skew_ms

    @property
    def behind(self) -> Mapping[PeerId, int]:
        """How many entries of the leader's log each member lacks."""
        return self.leading.behind

    @property
    def cluster(self) -> str:
        return self.settings.cluster

    @property
    def history_complete(self) -> bool:
        return self.gap.closed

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
        raft, leading, agenda = self.raft, self.leading, self.agenda
        if self.reads.open:
            self.reads.anybody = raft.leader is not None
            self.reads.ask(self.now())  # before Raft's turn, which then takes the question along
        rounds = 1
        while True:
            raft.step()
            now, leader, term = self.now(), raft.leader, raft.term
            if leader != leading.leader or term != leading.term:
                leading.follow(leader, term)
                agenda.call()
            if raft.leading:
                leading.lead(now)
            if now >= agenda.due:
                agenda.begin(now)
            elif self.machine.ready_count or self.attempts.busy:
                self.attempts.step(now)
            if self.machine.recurring.records:
                self._occasions.step(now)
            if self.reads.open:
                self._read(leader, now)
            if self.proposer.pending and now >= self.proposer.due:
                self._forwarding.step(leader, now)
            if not raft.leading or not leading.propose(now) or rounds == ROUNDS:
                break
            rounds += 1
        if now >= agenda.due:
            agenda.finish(now)

    def _read(self, leader: PeerId | None, now: float) -> None:
        """What a read may show includes what has ended: it waits until the history is whole."""
        self.reads.anybody = leader is not None
        self.reads.step(now, self.raft.applied_index if self.gap.closed else 0)

    def wake_at(self) -> float:
        wake = min(self.raft.wake_at(), self.leading.due, self.attempts.planner.due)
        if self.reads.open:
            wake = min(wake, self.reads.wake_at())
        if self.proposer.pending:
            wake = min(wake, self.proposer.wake_at())
        if self.machine.recurring.records:
            wake = min(wake, self._occasions.wake_at())
        return min(wake, self.agenda.wake_at()) if self.agenda.due < wake else wake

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
            self.agenda.call()
        me, incarnation = self.id, self.proposer.incarnation
        if change.ended:
            self._reach("apply.history")
            self.ports.history.append(index, change.ended)
            self.gap.applied(index, machine.elapsed)
        if change.forgotten:
            self.gap.forget(index, change.forgotten)
        self.attempts.follow(change.events)
        self.turns.follow(change.events)
        for peer, life, number, outcome in change.answers:
            if peer == me and life == incarnation:
                self._reach("batch.answer")
                self.proposer.applied(number, outcome, index)
        self.reactor.publish(index, change.events)
        self.ports.history.advance(index)
        self.divergence.applied(before, index, machine)
        if machine.pauses:
            empty(self)

    def can_apply(self) -> bool:
        return self.upgrading.understands and self.gap.may_apply()

    # --- inside

    def refuses_submissions(self, reply: Reply) -> bool:
        if self.refuses_writes(reply):
            return True
        if self.ports.disk.free_bytes() < self.settings.free_space_floor_bytes:
            reply(Refused("disk_full", "this peer's data disk is nearly full; submissions are refused first"), 0)
            return True
        return False

    def refuses_writes(self, reply: Reply) -> bool:
        if self.divergence.quarantined:
            reply(Refused("quarantined", self.divergence.quarantined), 0)
            return True
        if self.stopping:
            reply(Refused("stopping", "this peer is stopping; ask another"), 0)
            return True
        return False


def _nothing() -> None:
    """What there is to do to stop waiting for something that has ended."""
