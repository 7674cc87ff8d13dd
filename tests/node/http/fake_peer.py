"""A peer in memory: the real state machine, reactor and history rule, without a cluster under them.

Law: whatever reaches `submitted` or `called` has passed HTTP, so a test of a refusal asserts that both are empty.
Answers come in a later turn of
the loop, as those of a real peer do.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator, Sequence

import msgspec

from quorate.consensus.admin.backup import BackupStream
from quorate.consensus.fsm import SeqRange, TaskFilter
from quorate.consensus.intake.keepalive import KeepaliveBatcher
from quorate.consensus.islands.outbox import Outbox
from quorate.consensus.protocol import codec
from quorate.consensus.protocol.commands import (
    Claim,
    Command,
    Done,
    Finish,
    IdempotentCommand,
    OfflineResult,
    OpenSession,
    Outcome,
    PartitionEpisode,
    PeerDescriptor,
    RaiseLevel,
    Reconcile,
    Refused,
    RetryGroup,
    RetryTask,
    SetError,
    SetResult,
    Submit,
    SubmitGroup,
    Unknown,
)
from quorate.consensus.protocol.failpoints import NO_FAILPOINTS
from quorate.consensus.protocol.levels import NEWEST
from quorate.consensus.protocol.members import ConfChange, ConfChangeRejection, RaftConfig, apply_change, initial_config
from quorate.consensus.protocol.ports import DiskOp
from quorate.consensus.replica.reactor import EventSink, Reactor, Subscription
from quorate.consensus.replica.ticker import Ticker
from quorate.consensus.replica.waiters import CoordinationWaiters
from quorate.consensus.status import MemberStatus, PeerStatus, ReadinessCheck
from quorate.consensus.storage import backup_format
from quorate.consensus.storage.snapshot import SnapshotHeader, SnapshotWriter
from quorate.node.system.zones import load_zone
from quorate.scheduling.model import ulid
from quorate.scheduling.model.group import NewGroup, attach_group_key
from quorate.scheduling.model.task import TERMINAL_STATES, NewTask, Task, TaskError, TaskId
from tests.consensus.fsm.harness import LogHarness

ME = "a"
START_MS = 1_780_000_000_000
SESSION_MS = 3_600_000
HANDLERS = ("shop.charge", "shop.ship", "builtin.noop", "builtin.echo")

Reply = Callable[[Outcome, int], None]


class FakeGroups:
    """What a peer does with groups, without history."""

    def __init__(self, peer: "FakePeer") -> None:
        self._peer = peer

    def submit(
        self, group: NewGroup, tasks: Sequence[NewTask], items: Sequence[bytes], deadline: float, reply: Reply
    ) -> None:
        command = SubmitGroup(group, attach_group_key(group, tasks), self._peer.machine.index, (), tuple(items))
        self._peer.propose(command, deadline, reply)

    def retry(self, group: TaskId, deadline: float, reply: Reply) -> None:
        index = self._peer.machine.index
        again = tuple(RetryTask(task, b"", index) for task in self._peer.machine.groups.unsuccessful(group, 1_000))
        self._peer.propose(RetryGroup(group, again), deadline, reply)


class FakeProposer:
    def __init__(self, peer: "FakePeer") -> None:
        self.offer_reserved = peer.propose


class FakeTransfers:
    """Whoever is asked for leads; `b` is away and cannot."""

    def request(self, to: str, deadline: float, reply: Reply) -> None:  # as the real one is called
        reply(Refused("cannot_take_over", "b is not connected to the leader", "to") if to == "b" else Done([ME]), 1)


class FakeUpgrader:
    """Both voters know level 2."""

    def __init__(self, peer: "FakePeer") -> None:
        self._peer = peer

    def raise_level(self, to: int, deadline: float, reply: Reply) -> None:
        if to > 2:
            reply(Refused("voter_too_old", "b knows no more than level 2", "to"), 0)
        else:
            self._peer.propose(RaiseLevel(to or 2), deadline, reply)


class FakeBackup(BackupStream):
    """Of the machine and history of a test."""

    def __init__(self, peer: "FakePeer") -> None:
        writer, walk = SnapshotWriter(), peer.machine.begin_snapshot()
        state = [writer.begin(SnapshotHeader(peer.cluster, peer.machine.index, 1, initial_config({})))]
        while chunk := walk.chunk(1_000):
            state.append(writer.chunk(chunk))
        state.append(writer.end())
        self.header = backup_format.BackupHeader(1, "1", peer.cluster, ME, START_MS, peer.machine.index, writer.size)
        self._all = list(backup_format.write(self.header, state, [list(peer.history.values())]))
        self.closed = False

    def chunks(self) -> Iterator[bytes]:
        return iter(self._all)

    def close(self) -> None:
        self.closed = True


class FakeBackupManager:
    def __init__(self, peer: "FakePeer") -> None:
        self._peer = peer
        self.backups: list[FakeBackup] = []

    def request(self, _deadline: float, reply: Callable[[BackupStream | None], None]) -> None:
        self.backups.append(FakeBackup(self._peer))
        reply(self.backups[-1])


class FakeClock:
    def monotonic(self) -> float:
        return 0.0

    def wall_ms(self) -> int:
        return START_MS


class FakeDisk:
    def names(self) -> list[str]:
        return []


class FakePorts:
    """A wall clock that stands still, the system's time zones, and an empty disk."""

    disk = FakeDisk()

    clock = FakeClock()
    zones = staticmethod(load_zone)
    points = NO_FAILPOINTS


class FakeMembership:
    """A leader of `a` and `b` that commits at once."""

    def __init__(self) -> None:
        self.config = initial_config({"a": "d1", "b": "d2"})
        self.changes: list[ConfChange] = []

    @property
    def version(self) -> int:
        return self.config.index

    def change(self, change: ConfChange, _deadline: float, reply: Reply) -> None:
        self.changes.append(change)
        after = apply_change(self.config.members, change)
        if isinstance(after, ConfChangeRejection):
            reply(Refused(after.reason, after.detail), 0)
            return
        self.config = RaftConfig(self.config.index + 1, after)
        reply(Done(), self.config.index)


class FakeRaft:
    """A disk that is always done, and no leader."""

    leader = None
    leader_contact = 0.0

    def write_durably(self, _ops: Sequence[DiskOp], done: Callable[[], None]) -> None:
        asyncio.get_running_loop().call_soon(done)


class FakeOfflineLog:
    """`deeds`: by task."""

    def __init__(self) -> None:
        self.results: dict[TaskId, OfflineResult] = {}

    @property
    def pending_upload(self) -> int:
        return len(self.results)


class FakeReconciler:
    last_rejection = ""


class FakeIsland:
    """One on which nothing runs by itself."""

    def __init__(self) -> None:
        self.members: tuple[str, ...] = ()
        self.offline_log = FakeOfflineLog()

    def holds_back(self, tasks: Iterable[TaskId]) -> bool:
        return any(task in self.offline_log.results for task in tasks)

    def on_accepted(self, _tasks: Iterable[NewTask]) -> None:
        """Nothing of it is run."""


class FakePeer:
    """`quorum`: whether anything is answered before its deadline. `lossy`: operations leave, no answer comes back."""

    id = ME
    cluster = "test"

    def __init__(self, *, events_kept: int = 1_000) -> None:
        self.machine = LogHarness().machine
        self.reactor = Reactor(events_kept)
        self.history: dict[TaskId, Task] = {}
        self.submitted: list[tuple[NewTask, ...]] = []
        self.called: list[Command] = []
        self.quorum = True
        self.lossy = False
        self.rejection: Refused | None = None
        self.reject_once: Refused | None = None
        self.silent = False
        """Never answers anything, not even at the deadline."""
        self.http = "http://127.0.0.1:1"
        """Where it tells clients to ask it."""
        self.reads = 0
        self.woken = 0
        self._index = 0
        self._number = 0
        self._ids = 0
        self._loop = asyncio.get_running_loop()
        self.groups = FakeGroups(self)
        self.waiters = CoordinationWaiters(self, NO_FAILPOINTS.hit)
        self.proposer = FakeProposer(self)
        self.keepalives = KeepaliveBatcher(self, NO_FAILPOINTS.hit)  # type: ignore[arg-type]  # of the proposer it needs one call
        self.membership = FakeMembership()
        self.ports = FakePorts()
        self.raft = FakeRaft()
        self.isolated_s = 0.0
        self.island = FakeIsland()
        self.uploader = FakeReconciler()
        self.agenda = Ticker()
        self.outbox = Outbox(self)  # type: ignore[arg-type]  # of its surroundings it needs a disk and a clock
        self.transfers = FakeTransfers()
        self.upgrades = FakeUpgrader(self)
        self.backups = FakeBackupManager(self)
        info = PeerDescriptor("http://127.0.0.1:1", 4, HANDLERS, version="1")
        self._apply(OpenSession(ME, 1, SESSION_MS, info))

    # --- what a peer offers -----------------------------------------------------------------------

    def now(self) -> float:
        return self._loop.time()

    def wake(self) -> None:
        self.woken += 1

    def new_id(self) -> TaskId:
        self._ids += 1
        return ulid.make(START_MS, self._ids)

    def submit(self, tasks: Sequence[NewTask], deadline: float, reply: Reply) -> None:
        self.submitted.append(tuple(tasks))
        self._reply_later(Submit(tuple(tasks), self.machine.index), deadline, reply)

    def propose(self, command: Command, deadline: float, reply: Reply) -> None:
        self.called.append(command)
        self._reply_later(command, deadline, reply)

    def retry(self, task: TaskId, deadline: float, reply: Reply, key: str = "") -> None:
        again = RetryTask(task, b"", self.machine.index)
        self.propose(IdempotentCommand(key, msgspec.msgpack.encode(again)) if key else again, deadline, reply)

    def refuses_submissions(self, _reply: Reply) -> bool:
        return False

    def refuses_writes(self, _reply: Reply) -> bool:
        return False

    def read(self, deadline: float, reply: Callable[[int | None], None]) -> None:
        self.reads += 1
        if self.silent:
            return
        if self.quorum:
            self._loop.call_soon(lambda: reply(self.machine.index))
        else:
            self._loop.call_later(deadline - self.now(), reply, None)

    def find(self, task: TaskId) -> Task | None:
        live = self.machine.tasks.get(task)
        if live is not None:
            return live
        stub = self.machine.tombstones.get(task)
        if stub is not None and stub.record is not None:
            return stub.record
        ended = self.history.get(task)
        return None if ended is None or self.machine.is_purged(ended.end_seq) else ended

    def wait(self, task: TaskId, woken: Callable[[Task], None]) -> Callable[[], None]:
        found = self.find(task)
        if found is not None and found.state in TERMINAL_STATES:
            woken(found)
            return lambda: None
        return self.reactor.wait(task, woken)

    def subscribe(self, after: tuple[int, int] | None, sink: EventSink) -> Subscription:
        return self.reactor.subscribe(after, sink)

    def wall_ms(self) -> int:
        return max(self.ports.clock.wall_ms(), self.machine.stamp >> 16)

    def status(self) -> PeerStatus:
        member = MemberStatus(ME, True, True, "voter", "open", 1, self.http, "", 4, 0, "1")
        away = MemberStatus("b", False, True, "voter", "", 0, "", "", 0, 0, "")
        quorum = ReadinessCheck(
            self.quorum, "leader a, heard 0.0 s ago" if self.quorum else "leader unknown, heard 9.0 s ago"
        )
        return PeerStatus(
            peer=ME,
            cluster=self.cluster,
            role="leader" if self.quorum else "follower",
            leader=ME if self.quorum else None,
            term=3,
            commit_index=self._index,
            applied_index=self._index,
            incarnation=1,
            disk_id="d1",
            voters=("a", "b"),
            members=(member, away),
            skew_ms=4,
            stale_s=0.0 if self.quorum else 9.0,
            quarantined="",
            history_complete=True,
            state_hash=self.machine.state_hash.hex(),
            live_tasks=len(self.machine.tasks),
            level=self.machine.level,
            checks={"quorum": quorum, "applied": ReadinessCheck(True, "0 committed entries to apply")},
        )

    async def list_history(
        self, wanted: TaskFilter, window: SeqRange, limit: int, floor: tuple[int, int]
    ) -> list[Task]:
        await asyncio.sleep(0)
        rows = [
            row
            for row in self.history.values()
            if window.above < row.seq < window.below
            and row.end_seq > floor[0]
            and wanted.matches(row)
            and wanted.reason in (None, row.reason)
            and not self.machine.is_purged(row.end_seq)
        ]
        return sorted(rows, key=lambda row: row.seq, reverse=window.order == "newest")[:limit]

    # --- what a test makes happen -----------------------------------------------------------------

    def start(self, task: TaskId) -> int:
        """An attempt of a ready task; its fence."""
        record = self.machine.tasks[task]
        self._apply(Claim(ME, 1, ((task, record.attempt),)))
        return self.machine.tasks[task].fence

    def succeed(self, task: TaskId, result: bytes = b"null") -> None:
        self._apply(Finish(task, self.start(task), (SetResult(result),)))

    def fail(self, task: TaskId) -> None:
        error = TaskError("GatewayDown", "no answer", "503", "line 1")
        self._apply(Finish(task, self.start(task), (SetError(error, None),)))

    def fail_running(self, task: TaskId, kind: str) -> None:
        self._apply(Finish(task, self.machine.tasks[task].fence, (SetError(TaskError(kind, "it broke"), None),)))

    def expire_tombstones(self) -> None:
        """What a minute does: the stubs of ended tasks go, history stays."""
        self._apply(Claim(ME, 1, ()), elapsed_ms=60_000)
        self._apply(Claim(ME, 1, ()), elapsed_ms=0)

    def advance_time(self, seconds: float) -> None:
        """As the cluster counts it, in two entries: what is due in the first may lead to more."""
        self._apply(Claim(ME, 1, ()), elapsed_ms=round(seconds * 1000))
        self._apply(Claim(ME, 1, ()), elapsed_ms=0)

    def put(self, *, handler: str = "shop.charge", **fields: object) -> TaskId:
        """A task that is there, by whatever way it came."""
        task = NewTask(self.new_id(), handler, b"{}", **fields)  # type: ignore[arg-type]  # a test names fields of NewTask
        self._apply(Submit((task,), self.machine.index))
        return task.id

    def heal(self, branch: PartitionEpisode, *deeds: OfflineResult) -> None:
        """A peer that was cut off tells what its island has done."""
        self._apply(Reconcile(branch, 0, deeds, True, self.machine.index))

    # --- inside -----------------------------------------------------------------------------------

    def _reply_later(self, command: Command, deadline: float, reply: Reply) -> None:
        if self.silent:
            return
        if self.reject_once is not None:
            refused, self.reject_once = self.reject_once, None
            reply(refused, 0)
        elif self.rejection is not None:
            reply(self.rejection, 0)
        elif self.lossy:
            self._loop.call_later(deadline - self.now(), reply, Unknown(), 0)
        elif not self.quorum:
            self._loop.call_later(deadline - self.now(), reply, Refused("no_quorum", "no leader"), 0)
        else:
            self._loop.call_soon(lambda: reply(self._apply(command), self._index))

    def _apply(self, command: Command, elapsed_ms: int = 1) -> Outcome:
        self._index += 1
        self._number += 1
        operation = codec.encode_op(ME, 1, self._number, self._number, command, NEWEST)
        elapsed = self.machine.elapsed + elapsed_ms
        change = self.machine.apply(
            self._index, 1, codec.encode_entry(elapsed, (START_MS + elapsed) << 16, False, [operation])
        )
        self.history.update((row.id, row) for row in change.ended)
        self.reactor.publish(self._index, change.events)
        self.waiters.on_events(change.events)
        ((_, _, _, outcome),) = change.results
        return outcome
