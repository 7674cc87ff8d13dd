"""Build and connect the components of a Raft instance from the contents of its data directory."""

from collections.abc import Callable, Mapping
from typing import Protocol

import msgspec

from quorate.consensus.protocol.bounds import INCARNATION_PERIOD_MS
from quorate.consensus.protocol.failpoints import Failpoints
from quorate.consensus.protocol.members import directory_of
from quorate.consensus.protocol.messages import (
    AppendEntries,
    AppendEntriesReply,
    BootstrapStatus,
    PreVote,
    PreVoteReply,
    RaftMessage,
    ReadIndexReply,
    ReadIndexRequest,
    RequestVote,
    RequestVoteReply,
    SnapshotChunk,
    SnapshotReply,
    TimeoutNow,
)
from quorate.consensus.protocol.ports import Clock, Disk, Entropy, PeerId
from quorate.consensus.raft.apply import Applier
from quorate.consensus.raft.bootstrap import Bootstrap
from quorate.consensus.raft.compaction import Compaction, SnapshotSource
from quorate.consensus.raft.confchange import ConfChanger
from quorate.consensus.raft.core.contacts import Contacts
from quorate.consensus.raft.core.context import RaftContext, RaftWire
from quorate.consensus.raft.core.flush_gate import FlushGate
from quorate.consensus.raft.core.forks import ForkDetector
from quorate.consensus.raft.core.identity import (
    MAX_RUNS,
    DiskIdentity,
    next_incarnation,
    origin,
    read_identity,
    write_identity,
)
from quorate.consensus.raft.core.log import RaftLog
from quorate.consensus.raft.core.pysyncobj_adapter import Engine, EngineHost
from quorate.consensus.raft.core.roster import Roster
from quorate.consensus.raft.core.settings import RaftSettings
from quorate.consensus.raft.core.state import RaftCounters, RaftState
from quorate.consensus.raft.core.voters import VoterEligibility
from quorate.consensus.raft.disk_watchdog import DiskWatchdog
from quorate.consensus.raft.election import ElectionManager
from quorate.consensus.raft.follower import RaftFollower
from quorate.consensus.raft.read_index import ReadIndexTracker
from quorate.consensus.raft.recovery import DataDirContents, StartupRecovery, read_data_dir, snapshot_chunks
from quorate.consensus.raft.replication import Replication
from quorate.consensus.raft.rollback import RollbackDetector
from quorate.consensus.raft.snapshot_install import SnapshotReceiver, SnapshotSink
from quorate.consensus.raft.snapshot_send import SnapshotSender
from quorate.consensus.raft.state_hash import StateHashCollector
from quorate.consensus.raft.transfer import LeadershipTransfer
from quorate.consensus.storage.wal import WriteAheadLog
from quorate.consensus.storage.wal_format import position

MessageHandlers = Mapping[type, Callable[[PeerId, RaftMessage], object]]


class RaftArguments(Protocol):
    """The constructor arguments of `Raft`."""

    me: PeerId
    listed: tuple[PeerId, ...]
    cluster: str
    settings: RaftSettings
    clock: Clock
    entropy: Entropy
    disk: Disk
    send: Callable[[PeerId, RaftMessage], object]
    apply: Callable[[int, int, bytes], None]
    can_apply: Callable[[], bool]
    begin_snapshot: Callable[[], SnapshotSource]
    snapshot_sink: SnapshotSink
    state_hash: Callable[[], tuple[int, bytes]]
    on_hashes: Callable[[int, Mapping[PeerId, bytes]], None]
    force_bootstrap: bool
    failpoints: Failpoints


class RaftComponents(msgspec.Struct, frozen=True):
    core: RaftContext
    bootstrap: Bootstrap
    elections: ElectionManager
    follower: RaftFollower
    applier: Applier
    replication: Replication
    read_index: ReadIndexTracker
    compaction: Compaction
    snapshot_receiver: SnapshotReceiver
    transfer: LeadershipTransfer
    confchange: ConfChanger
    hashes: StateHashCollector
    disk_watchdog: DiskWatchdog
    rollback: RollbackDetector

    @property
    def busy(self) -> bool:
        """Whether a snapshot, leadership transfer or member removal is in progress."""
        snapshots = self.snapshot_receiver.incoming is not None or self.compaction.in_progress is not None
        return snapshots or self.transfer.in_progress or self.core.contacts.busy

    def wake_at(self) -> float:
        """Return the earliest time at which a long-running Raft operation, such as a snapshot, has more work to do."""
        installing = self.core.clock.monotonic() if self.snapshot_receiver.ready else float("inf")
        return min(self.bootstrap.wake_at(), self.transfer.wake_at(), installing, self.compaction.wake_at())

    def on_append(self, sender: PeerId, message: AppendEntries) -> None:
        self.rollback.record_position(sender, message.flushed)
        self.follower.on_append(sender, message)

    def on_append_reply(self, sender: PeerId, message: AppendEntriesReply) -> None:
        self.rollback.record_position(sender, message.flushed)
        if self.replication.on_append_reply(sender, message):
            self.hashes.record(sender, message.hash_index, message.state_hash)


def message_handlers(components: RaftComponents) -> MessageHandlers:
    """Return the handler for each Raft message type."""
    handlers: dict[type, Callable[..., object]] = {
        PreVote: components.elections.on_pre_vote,
        PreVoteReply: components.elections.on_pre_vote_reply,
        RequestVote: components.elections.on_request_vote,
        RequestVoteReply: components.elections.on_vote,
        TimeoutNow: components.elections.on_timeout_now,
        AppendEntries: components.on_append,
        AppendEntriesReply: components.on_append_reply,
        SnapshotChunk: components.snapshot_receiver.on_chunk,
        SnapshotReply: components.replication.on_snapshot_reply,
        ReadIndexRequest: components.read_index.on_request,
        ReadIndexReply: components.read_index.on_reply,
        BootstrapStatus: components.bootstrap.on_status,
    }
    return handlers


def assemble(arguments: RaftArguments, host: EngineHost, state: RaftState) -> tuple[RaftComponents, StartupRecovery]:
    """Read the data directory and build the components. See `Raft.open` for the exceptions."""
    stored = read_identity(arguments.disk, arguments.cluster, arguments.me)
    identity = _next_identity(stored, arguments)
    contents = read_data_dir(arguments.disk, identity, fresh=stored is None)
    arguments.failpoints.hit("recover.replay")
    tail = contents.log.tail
    run = (identity.incarnation, position(tail.segments[-1].number, tail.end) if tail.segments else 0)
    identity = msgspec.structs.replace(identity, runs=(*identity.runs, run)[-MAX_RUNS:])
    wal = WriteAheadLog(
        arguments.cluster, directory_of(identity.disk), arguments.settings.segment_bytes, tail, arguments.failpoints
    )
    if contents.reset and contents.snapshot is not None:
        wal.reset(contents.snapshot.index, contents.snapshot.term)
    base = (contents.log.base_index, contents.log.base_term)
    log = RaftLog(wal, state, RaftCounters(), base, contents.log.entries, contents.config)
    covered = contents.snapshot.index if contents.snapshot else log.base_index
    log.covered_to(covered)
    components = _connect(arguments, host, state, log, wal, identity)
    components.core.gate.write(contents.cleanup)
    components.core.engine.jump_to(covered)
    log.restore_commit(max(covered, contents.log.commit_index))
    components.core.contacts.begin(log.config_at(max(covered, identity.config_index)))
    backlog = sum(len(command) for command, index, _ in contents.log.entries if index > covered)
    components.compaction.on_open(contents.snapshot, contents.snapshot_bytes, backlog)
    return components, _recovery(arguments, contents, identity, state.last_index)


def _next_identity(stored: DiskIdentity | None, arguments: RaftArguments) -> DiskIdentity:
    if stored is not None:
        return msgspec.structs.replace(stored, incarnation=next_incarnation(stored.incarnation, arguments.entropy))
    return DiskIdentity(
        cluster=arguments.cluster,
        peer=arguments.me,
        disk=f"{arguments.entropy.getrandbits(128):032x}",
        incarnation=_first_incarnation(arguments),
        bootstrap_id="",
        disks={},
        role="",
        config_index=0,
        flushed=0,
    )


def _first_incarnation(arguments: RaftArguments) -> int:
    """Derive the first incarnation (restart counter) of a new data directory from the wall clock and random bits.

    It cannot start at 1, because the cluster remembers the incarnations from before a disk was wiped. The time wraps
    around, because other peers would reject the value from a clock that is decades ahead for as long as the directory
    exists. `IncarnationAdvancer` raises a value that is too low.
    """
    return (arguments.clock.wall_ms() % INCARNATION_PERIOD_MS) << 6 | arguments.entropy.getrandbits(6)


def _connect(
    arguments: RaftArguments,
    host: EngineHost,
    state: RaftState,
    log: RaftLog,
    wal: WriteAheadLog,
    identity: DiskIdentity,
) -> RaftComponents:
    wire = RaftWire(arguments.send)
    roster = Roster(arguments.me, identity.disk, log.config)
    log.on_config = roster.adopt
    # Write the identity first, because a WAL without one prevents startup.
    first = write_identity(identity)

    def save(changed: DiskIdentity) -> None:
        arguments.failpoints.hit("identity.save")
        gate.write(write_identity(changed))

    voters = VoterEligibility(identity, log, roster, save)
    gate = FlushGate(
        arguments.disk, arguments.clock, wal, log, wire.send, arguments.failpoints, first, voters.record_flush
    )
    core = RaftContext(
        cluster=arguments.cluster,
        settings=arguments.settings,
        clock=arguments.clock,
        disk=arguments.disk,
        log=log,
        engine=Engine(roster, arguments.settings, arguments.clock, arguments.entropy, log, state, host),
        state=state,
        gate=gate,
        wire=wire,
        roster=roster,
        contacts=Contacts(
            state, roster, arguments.listed, arguments.settings.election_max_s, arguments.clock.monotonic
        ),
        voters=voters,
        forks=ForkDetector(state, log, roster, voters),
        counters=log.counters,
        failpoints=arguments.failpoints,
    )
    elections = ElectionManager(core)
    follower = RaftFollower(core, elections, arguments.state_hash)
    snapshot_sender = SnapshotSender(
        arguments.settings, arguments.disk, wire, lambda: compaction.newest, arguments.failpoints
    )
    replication = Replication(core, elections, snapshot_sender)
    compaction = Compaction(core, wal, arguments.begin_snapshot, replication.snapshots_in_transfer)
    transfer = LeadershipTransfer(core, replication)
    sink = msgspec.structs.replace(arguments.snapshot_sink, finish=_then(compaction.abandon, arguments.snapshot_sink))
    return RaftComponents(
        core=core,
        bootstrap=Bootstrap(core, arguments.listed, force=arguments.force_bootstrap),
        elections=elections,
        follower=follower,
        applier=Applier(core, arguments.apply, arguments.can_apply),
        replication=replication,
        read_index=ReadIndexTracker(core, arguments.entropy, replication),
        compaction=compaction,
        snapshot_receiver=SnapshotReceiver(core, follower, sink, compaction.on_durable),
        transfer=transfer,
        confchange=ConfChanger(core, replication, transfer),
        hashes=StateHashCollector(roster, arguments.state_hash, arguments.on_hashes),
        disk_watchdog=DiskWatchdog(core, replication),
        rollback=RollbackDetector(core, arguments.entropy),
    )


def _then(first: Callable[[], None], sink: SnapshotSink) -> Callable[[int, int], None]:
    def finish(index: int, term: int) -> None:
        first()
        sink.finish(index, term)

    return finish


def _recovery(
    arguments: RaftArguments, contents: DataDirContents, identity: DiskIdentity, last_index: int
) -> StartupRecovery:
    kinds = {"": "learner", "voter": "restarted", "nonvoter": "restarted"}
    return StartupRecovery(
        kind=origin(identity) or (kinds.get(identity.role, identity.role) if identity.bootstrap_id else "fresh"),
        snapshot_index=contents.snapshot.index if contents.snapshot else 0,
        snapshot_chunks=snapshot_chunks(arguments.disk, contents),
        last_index=last_index,
        incarnation=identity.incarnation,
        warning=contents.warning,
    )
