"""An in-memory peer that has the real state machine and event dispatcher (`Reactor`), but no Raft.

The peer records every request that passes HTTP validation in its `submitted` or `called` list. To prove that the HTTP
layer rejected a request, a test asserts that both lists are empty. As with a real peer, replies arrive in a later
event-loop iteration.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator, Sequence
from types import SimpleNamespace
from typing import cast

import msgspec

from quorate.consensus.admin.backup import BackupStream
from quorate.consensus.fsm import SeqRange, TaskFilter
from quorate.consensus.fsm.codec import read_command
from quorate.consensus.fsm.records.history import EarlyExpiry
from quorate.consensus.fsm.resources.blobs import blobs_in
from quorate.consensus.intake.keepalive import KeepaliveBatcher
from quorate.consensus.intake.tasks import Intake
from quorate.consensus.islands.outbox import Outbox
from quorate.consensus.protocol import codec
from quorate.consensus.protocol.commands import (
    AddBlobs,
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
    PlannedRecovery,
    RaiseLevel,
    Reconcile,
    Refused,
    RetryTask,
    SetError,
    SetResult,
    StageTasks,
    Submit,
    Unknown,
)
from quorate.consensus.protocol.failpoints import NO_FAILPOINTS
from quorate.consensus.protocol.levels import NEWEST
from quorate.consensus.protocol.lineage import Lineage
from quorate.consensus.protocol.members import ConfChange, ConfChangeRejection, RaftConfig, apply_change, initial_config
from quorate.consensus.protocol.ports import DiskOp
from quorate.consensus.protocol.revocations import RevocationChange, with_change
from quorate.consensus.replica.cluster_time import ClusterTime
from quorate.consensus.replica.keepalives import ClientRenewals, Confirmation
from quorate.consensus.replica.keys import KeyedCommand, find_outcome
from quorate.consensus.replica.reactor import EventSink, Reactor, Subscription
from quorate.consensus.replica.replica import Replica
from quorate.consensus.replica.ticker import Ticker
from quorate.consensus.replica.waiters import CoordinationWaiters
from quorate.consensus.status import MemberStatus, PeerStatus, ReadinessCheck
from quorate.consensus.storage import backup_format
from quorate.consensus.storage.snapshot import SnapshotHeader, SnapshotWriter
from quorate.netsim.world.blobs import SimBlobFiles, SimBlobs
from quorate.netsim.world.history import SimHistory
from quorate.node.system.zones import load_zone
from quorate.scheduling.model import ulid
from quorate.scheduling.model.history import ArchivedRecord, RetentionFloor
from quorate.scheduling.model.retries import RetryFrom
from quorate.scheduling.model.task import TERMINAL_STATES, NewTask, Task, TaskError, TaskId
from quorate.scheduling.placement.score import PeerLoad
from tests.consensus.fsm.expiry import FakeLeases
from tests.consensus.fsm.harness import LogHarness

ME = "a"
START_MS = 1_780_000_000_000
SESSION_MS = 3_600_000
HANDLERS = ("shop.charge", "shop.ship", "builtin.noop", "builtin.echo")

Reply = Callable[[Outcome, int], None]


class FakeKeepalives:
    """Confirms keepalives at once while the peer has a quorum."""

    def __init__(self, peer: "FakePeer") -> None:
        self._peer = peer
        self.sent: list[tuple[str, ...]] = []

    def send(self, _incarnation: int, clients: tuple[str, ...], deadline: float, on_done: Confirmation) -> None:
        peer, loop = self._peer, asyncio.get_running_loop()
        self.sent.append(clients)
        if peer.silent:
            return
        if peer.lossy or not peer.quorum:
            loop.call_later(deadline - peer.now(), on_done, "unanswered" if peer.lossy else "not_sent")
            return
        peer.leases.clients.update(dict.fromkeys(clients, peer.machine.elapsed))
        loop.call_soon(on_done, "confirmed")


class FakeTransfers:
    """Accepts every leadership transfer, except to the offline peer `b`."""

    def request(self, to: str, deadline: float, reply: Reply) -> None:
        reply(Refused("cannot_take_over", "b is not connected to the leader", "to") if to == "b" else Done([ME]), 1)


class FakeUpgrader:
    """Simulates the upgrade of a cluster whose two voters both support feature level (cluster protocol version) 2."""

    def __init__(self, peer: "FakePeer") -> None:
        self._peer = peer

    def raise_level(self, to: int, deadline: float, reply: Reply) -> None:
        if to > 2:
            reply(Refused("voter_too_old", "b knows no more than level 2", "to"), 0)
        else:
            self._peer.propose(RaiseLevel(to or 2), deadline, reply)


class FakeBackup(BackupStream):
    """A backup of the fake peer's state machine and history."""

    def __init__(self, peer: "FakePeer") -> None:
        writer, serializer = SnapshotWriter(), peer.machine.begin_snapshot()
        state = [writer.begin(SnapshotHeader(peer.cluster, peer.machine.index, 1, initial_config({ME: "d1"})))]
        while chunk := serializer.chunk(1_000):
            state.append(writer.chunk(chunk))
        state.append(writer.end())
        self.header = backup_format.BackupHeader(1, "1", peer.cluster, ME, START_MS, peer.machine.index, writer.size)
        rows = peer.ports.history.read_page(0, peer.machine.end_seq, 1 << 30).rows
        self._all = list(backup_format.write(self.header, state, [rows]))
        self.failure = ""
        self.closed = False

    def chunks(self) -> Iterator[bytes]:
        return iter(self._all)

    def close(self) -> None:
        self.closed = True


class FakeBackupManager:
    def __init__(self, peer: "FakePeer") -> None:
        self._peer = peer
        self.backups: list[FakeBackup] = []

    def request(self, _deadline: float, reply: Callable[[BackupStream], None]) -> None:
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
    """Fake system interfaces for the peer: a fixed wall clock, an empty disk and the host's real time zones."""

    disk = FakeDisk()

    clock = FakeClock()
    zones = staticmethod(load_zone)
    failpoints = NO_FAILPOINTS
    id_key = b""

    def __init__(self) -> None:
        self.history = SimHistory(lambda *_: None)
        self.blobs = SimBlobs(SimBlobFiles(), asyncio.get_running_loop().call_soon)  # type: ignore[arg-type]


class FakeBlobs:
    """Registers a blob as soon as it is stored, and has no other peer to fetch one from."""

    def __init__(self, peer: "FakePeer") -> None:
        self._peer = peer
        self.damaged: set[str] = set()
        self.lost: list[str] = []

    def count_without_room(self) -> int:
        return 0

    def list_lost(self) -> list[str]:
        return self.lost

    def check_unregistered(self, blobs: Sequence[str]) -> Refused | None:
        return None

    def check_capacity(self, namespace: str, size_bytes: int) -> Refused | None:
        return self._peer.machine.check_blob_capacity(namespace, size_bytes)

    def store(self, blobs: Sequence[str], deadline: float, reply: Reply) -> None:
        self._peer.propose(AddBlobs(ME, "disk", tuple(blobs)), deadline, reply)

    def keep(self, _blobs: Sequence[str], _deadline: float, reply: Reply) -> None:
        reply(Done(), 0)

    def register(self, command: Command) -> None:
        if blobs := [blob for blob in blobs_in(command) if blob in self._peer.ports.blobs.files.inbox]:
            self._peer._apply(AddBlobs(ME, "disk", tuple(blobs)))

    def fetch(self, blob: str, _deadline: float, reply: Reply, *, verify: bool = False) -> None:
        reply(Refused("unknown_blob"), 0)


class FakeMembership:
    """Commits membership changes immediately, starting from the voters `a` and `b`."""

    def __init__(self) -> None:
        self.config = initial_config({"a": "d1", "b": "d2"})
        self.changes: list[ConfChange] = []
        self.listeners: list[Callable[[], object]] = []

    def change(self, change: ConfChange | RevocationChange, _deadline: float, reply: Reply) -> None:
        if isinstance(change, RevocationChange):
            revocations = with_change(self.config.revocations, change)
            assert revocations is not None
            self.config = RaftConfig(self.config.index + 1, self.config.members, revocations)
            for listener in self.listeners:
                listener()
            asyncio.get_running_loop().call_later(0.01, reply, Done(["b"]), self.config.index)
            return
        self.changes.append(change)
        after = apply_change(self.config.members, change)
        if isinstance(after, ConfChangeRejection):
            reply(Refused(after.reason, after.detail), 0)
            return
        self.config = RaftConfig(self.config.index + 1, after, self.config.revocations)
        reply(Done(), self.config.index)


class FakeRaft:
    """A Raft stub that has no leader and completes disk writes immediately."""

    leader = None
    leader_contact = 0.0
    applied_index = 0
    removed = False
    is_replaying = False
    lineage = Lineage()
    eligibility = SimpleNamespace(identities={})

    def __init__(self, membership: FakeMembership) -> None:
        self._membership = membership
        self.compaction = SimpleNamespace(lacks_room=False)

    @property
    def config(self) -> RaftConfig:
        return self._membership.config

    @property
    def contacts(self) -> SimpleNamespace:
        return SimpleNamespace(committed=self._membership.config)

    def is_reachable(self, _peer: str) -> bool:
        return False

    def when_members_change(self, listener: Callable[[], object]) -> None:
        self._membership.listeners.append(listener)

    def write_durably(self, _ops: Sequence[DiskOp], done: Callable[[], None]) -> None:
        asyncio.get_running_loop().call_soon(done)


class FakeOfflineLog:
    """Holds the results of tasks that ran while the peer had no quorum, by task ID."""

    def __init__(self) -> None:
        self.results: dict[TaskId, OfflineResult] = {}

    @property
    def pending_upload(self) -> int:
        return len(self.results)


class FakeReconciler:
    last_rejection = ""


class FakeIsland:
    """A stub of the component that runs tasks while the peer is cut off from the quorum. It never runs any."""

    def __init__(self) -> None:
        self.members: tuple[str, ...] = ()
        self.offline_log = FakeOfflineLog()

    def holds_back(self, tasks: Iterable[TaskId]) -> bool:
        return any(task in self.offline_log.results for task in tasks)

    def on_accepted(self, _tasks: Iterable[NewTask]) -> None:
        """Ignore tasks that were accepted without a quorum. A real peer would queue them for execution."""


class FakePeer:
    """A single-process stand-in for `Peer` and its `Replica`.

    Attributes:
        quorum: If false, reads and writes are rejected when their deadline passes.
        lossy: If true, writes time out with an unknown outcome.
    """

    id = ME
    cluster = "test"
    superseded = ""
    retirement = None
    history_complete = True
    is_stalled_follower = False

    def __init__(self, *, retained_events: int = 1_000) -> None:
        self.machine = LogHarness().machine
        self.reactor = Reactor(retained_events, 1 << 20)
        self.history: dict[TaskId, Task] = {}
        self.submitted: list[tuple[NewTask, ...]] = []
        self.called: list[Command] = []
        self.quorum = True
        self.lossy = False
        self.rejection: Refused | None = None
        self.reject_once: Refused | None = None
        self.silent = False
        """If true, the peer never replies, not even at the deadline."""
        self.http = "http://127.0.0.1:1"
        """The URL that the peer advertises to clients."""
        self.reads = 0
        self.rejected_frames = 0
        self.woken = 0
        self._index = 0
        self._number = 0
        self._ids = 0
        self._loop = asyncio.get_running_loop()
        self.leases = FakeLeases()
        self.keepalives = FakeKeepalives(self)
        self.proposer = SimpleNamespace(incarnation=1)
        self.handler_rpc = SimpleNamespace()
        self.cluster_time = ClusterTime(lambda: self.machine, self.now, 2_000)
        self.backfill = SimpleNamespace(lost_rows=0, lost_at=0.0)
        self.on_expired_early: Callable[[list[EarlyExpiry]], None] = lambda _expiries: None
        self.renewals = ClientRenewals(lambda: self.machine)
        self.peer_loads: dict[str, PeerLoad] = {}
        self.waiters = CoordinationWaiters(lambda: self.machine, NO_FAILPOINTS.hit)
        self.propose_reserved = self.propose
        self.membership = FakeMembership()
        self.ports = FakePorts()
        self.blobs = FakeBlobs(self)
        self.raft = FakeRaft(self.membership)
        self.isolated_s = 0.0
        self.island = FakeIsland()
        self.uploader = FakeReconciler()
        self.ticker = Ticker()
        self.replica = cast(Replica, self)
        self.outbox = Outbox(self.replica, cast(Intake, self))
        self.outbox.island = self.island
        self.transfers = FakeTransfers()
        self.upgrades = FakeUpgrader(self)
        self.backups = FakeBackupManager(self)
        self.client_keepalives = KeepaliveBatcher(self.replica)
        info = PeerDescriptor("http://127.0.0.1:1", 4, HANDLERS, version="1")
        self._apply(OpenSession(ME, 1, SESSION_MS, info))

    # --- Peer interface

    def now(self) -> float:
        return self._loop.time()

    def wake(self) -> None:
        self.woken += 1

    def new_id(self) -> TaskId:
        self._ids += 1
        return ulid.make(START_MS, self._ids)

    def is_current(self) -> bool:
        return self.quorum

    def has_responsive_leader(self, _now: float) -> bool:
        return False

    def submit(self, tasks: Sequence[NewTask], deadline: float, reply: Reply, **_hints: bool) -> None:
        self.submitted.append(tuple(tasks))
        self.blobs.register(command := Submit(tuple(tasks), self.machine.index))
        self._reply_later(command, deadline, reply)

    def propose(self, command: Command, deadline: float, reply: Reply) -> None:
        self.called.append(command)
        self.blobs.register(command)
        if isinstance(command, KeyedCommand):
            if self.quorum and (outcome := find_outcome(self.replica, command)) is not None:
                reply(outcome, self._index)
                return
            command = msgspec.structs.replace(command, lookup_index=self.machine.index)
        self._reply_later(command, deadline, reply)

    def retry(
        self,
        task: TaskId,
        deadline: float,
        reply: Reply,
        key: str = "",
        *,
        choice: RetryFrom | None = None,
        ended_by: int | None = None,
    ) -> None:
        retry_command = RetryTask(task, b"", self.machine.index, choice=choice, ended_by=ended_by)
        self.propose(
            IdempotentCommand(key, msgspec.msgpack.encode(retry_command)) if key else retry_command, deadline, reply
        )

    def reject_if_unavailable(self, _reply: Reply, **_conditions: bool) -> bool:
        return False

    def read(self, deadline: float, reply: Callable[[int | None], None]) -> None:
        self.reads += 1
        if self.silent:
            return
        if self.quorum:
            self._loop.call_soon(lambda: reply(self.machine.index))
        else:
            self._loop.call_later(deadline - self.now(), reply, None)

    def restore_checkpoint(self, command: Command, deadline: float, reply: Reply) -> None:
        self.propose(command, deadline, reply)

    def history_floor(self) -> RetentionFloor:
        return self.machine.history_floor()

    def find_record(self, name: str) -> ArchivedRecord | None:
        return Replica.find_record(self.replica, name)

    def find_records(self, names: Sequence[str]) -> dict[str, ArchivedRecord]:
        return Replica.find_records(self.replica, names)

    def find_record_at(self, end_seq: int) -> ArchivedRecord | None:
        return self.ports.history.find_record_at(end_seq)

    def find(self, task: TaskId) -> Task | None:
        live = self.machine.tasks.get(task)
        if live is not None:
            return live
        tombstone = self.machine.tombstones.get(task)
        if tombstone is not None and tombstone.record is not None:
            return tombstone.record
        ended = self.history.get(task)
        return None if ended is None or self.machine.is_purged(ended.end_seq) else ended

    def wait(self, task: TaskId, woken: Callable[[Task | None], None]) -> Callable[[], None]:
        found = self.find(task)
        if found is not None and found.state in TERMINAL_STATES:
            woken(found)
            return lambda: None
        return self.reactor.wait(task, woken)

    def subscribe(self, after: tuple[int, int] | None, sink: EventSink) -> Subscription:
        return self.reactor.subscribe(after, sink)

    def wall_ms(self) -> int:
        return max(self.ports.clock.wall_ms(), self.machine.stamp >> 16)

    def scheduling_ms(self) -> int:
        return self.wall_ms()

    def age_s(self) -> float:
        return 0.0 if self.quorum else 9.0

    def status(self) -> PeerStatus:
        member = MemberStatus(ME, True, True, "voter", "open", 1, self.http, "", 4, 0, "1")
        offline = MemberStatus("b", False, True, "voter", "", 0, "", "", 0, 0, "")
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
            members=(member, offline),
            skew_ms=4,
            stale_s=self.age_s(),
            quarantined="",
            history_complete=True,
            live_tasks=len(self.machine.tasks),
            level=self.machine.level,
            checks={"quorum": quorum, "applied": ReadinessCheck(True, "0 committed log entries are not applied yet")},
        )

    async def list_history(
        self, task_filter: TaskFilter, window: SeqRange, limit: int, floor: RetentionFloor
    ) -> list[Task]:
        await asyncio.sleep(0)
        rows = [
            row
            for row in self.history.values()
            if window.above < row.seq < window.below
            and floor.retains(row)
            and task_filter.matches(row)
            and task_filter.reason in (None, row.reason)
            and not self.machine.is_purged(row.end_seq)
        ]
        return sorted(rows, key=lambda row: row.seq, reverse=window.order == "newest")[:limit]

    # --- Test controls

    def start(self, task: TaskId) -> int:
        """Start an attempt of a ready task and return its fencing token."""
        record = self.machine.tasks[task]
        self._apply(Claim(ME, 1, ((task, record.attempt),)))
        return self.machine.tasks[task].fence

    def succeed(self, task: TaskId, result: bytes = b"null") -> None:
        self._apply(Finish(task, self.start(task), (SetResult(result),)))

    def stage(self, parent: TaskId, count: int, namespace: str = "default") -> list[TaskId]:
        """Run a task whose handler submits `count` tasks, and return their IDs."""
        tasks = tuple(NewTask(self.new_id(), "shop.charge", b"{}", namespace) for _ in range(count))
        self._apply(Finish(parent, self.start(parent), (StageTasks(tasks, self.machine.index), SetResult(b"null"))))
        return [task.id for task in tasks]

    def fail(self, task: TaskId, *, retry_ms: int | None = None) -> None:
        error = TaskError("GatewayDown", "no response", "503", "line 1")
        self._apply(Finish(task, self.start(task), (SetError(error, retry_ms),)))

    def fail_running(self, task: TaskId, kind: str) -> None:
        self._apply(Finish(task, self.machine.tasks[task].fence, (SetError(TaskError(kind, "it broke"), None),)))

    def park(self, task: TaskId) -> None:
        """Fail an attempt whose recovery strategy holds the task for an operator."""
        error = SetError(TaskError("GatewayDown", "no response"), None, PlannedRecovery("handler_error", "hold", "ask"))
        self._apply(Finish(task, self.start(task), (error,)))

    def expire_tombstones(self) -> None:
        """Advance time by a minute, so that finished tasks leave memory and remain only in the task history."""
        self._apply(Claim(ME, 1, ()), elapsed_ms=60_000)
        self._apply(Claim(ME, 1, ()), elapsed_ms=0)

    def advance_time(self, seconds: float) -> None:
        """Advance the state machine's clock by applying two no-op log entries with a later timestamp.

        Timers expire when the first entry is applied. The second entry processes any follow-up work that they cause.
        """
        self._apply(Claim(ME, 1, ()), elapsed_ms=round(seconds * 1000))
        self._apply(Claim(ME, 1, ()), elapsed_ms=0)

    def put(self, *, handler: str = "shop.charge", **fields: object) -> TaskId:
        """Insert a task directly into the state machine and return its ID."""
        task = NewTask(self.new_id(), handler, b"{}", **fields)  # type: ignore[arg-type]
        self._apply(Submit((task,), self.machine.index))
        return task.id

    def heal(self, episode: PartitionEpisode, *results: OfflineResult) -> None:
        """Apply the task results that a peer produced during a network partition, as if it had reconnected."""
        self._apply(Reconcile(episode, 0, results, True, self.machine.index))

    # --- Internals

    def _reply_later(self, command: Command, deadline: float, reply: Reply) -> None:
        if self.silent:
            return
        if self.reject_once is not None:
            rejection, self.reject_once = self.reject_once, None
            reply(rejection, 0)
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
        if read_command(codec.decode_op(operation).command) is None:
            return Refused("malformed", "invalid command")
        elapsed = self.machine.elapsed + elapsed_ms
        expiry = self.leases.expiry(self.machine, elapsed)
        change = self.machine.apply(
            self._index, 1, codec.encode_entry(elapsed, (START_MS + elapsed) << 16, False, [operation], expiry)
        )
        self.raft.applied_index = self._index
        self.leases.on_applied(self.machine, change)
        self.history.update((row.id, row) for row in change.ended)
        self.ports.history.append(self.machine.index, change.history_rows)
        self.on_expired_early(change.expired_early)
        self.reactor.publish(self._index, change.events)
        self.reactor.wake_readers(change.published)
        self.waiters.on_events(change.events)
        ((_, _, _, outcome),) = change.results
        return outcome
