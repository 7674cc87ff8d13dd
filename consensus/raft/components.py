"""The parts of one Raft and how they are put together, once, after the folder has been read."""

from collections.abc import Callable, Mapping
from typing import Protocol

import msgspec

from quorate.consensus.protocol.failpoints import Failpoints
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
from quorate.consensus.raft.core.context import RaftContext
from quorate.consensus.raft.core.flush_gate import FlushGate
from quorate.consensus.raft.core.identity import DiskIdentity, origin, read_identity, write_identity
from quorate.consensus.raft.core.log import RaftLog
from quorate.consensus.raft.core.pysyncobj_adapter import Engine, EngineHost
from quorate.consensus.raft.core.roster import Roster
from quorate.consensus.raft.core.settings import RaftSettings
from quorate.consensus.raft.core.state import RaftCounters, RaftState
from quorate.consensus.raft.core.voters import VoterEligibility
from quorate.consensus.raft.core.wire import RaftWire
from quorate.consensus.raft.election import ElectionManager
from quorate.consensus.raft.follower import RaftFollower
from quorate.consensus.raft.read_index import ReadIndexTracker
from quorate.consensus.raft.recovery import DataDirContents, StartupRecovery, read_data_dir, snapshot_chunks
from quorate.consensus.raft.replication import Replication
from quorate.consensus.raft.snapshot_install import SnapshotReceiver, SnapshotSink
from quorate.consensus.raft.snapshot_send import SnapshotSender
from quorate.consensus.raft.state_hash import StateHashCollector
from quorate.consensus.raft.transfer import LeadershipTransfer
from quorate.consensus.storage.wal import WriteAheadLog

MessageHandlers = Mapping[type, Callable[[PeerId, RaftMessage], object]]


class RaftArguments(Protocol):
    """What a Raft was constructed with."""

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

    @property
    def busy(self) -> bool:
        """With what takes several steps."""
        snapshots = self.snapshot_receiver.incoming is not None or self.compaction.in_progress is not None
        return snapshots or self.transfer.in_progress or bool(self.core.contacts.leaving)

    def wake_at(self) -> float:
        """When what takes several steps goes on."""
        installing = self.core.clock.monotonic() if self.snapshot_receiver.ready else float("inf")
        return min(self.bootstrap.wake_at(), self.transfer.wake_at(), installing, self.compaction.wake_at())

    def on_append_reply(self, frm: PeerId, message: AppendEntriesReply) -> None:
        if self.replication.on_append_reply(frm, message):
            self.hashes.record(frm, message.hash_index, message.state_hash)


def message_handlers(parts: RaftComponents) -> MessageHandlers:
    """Who takes which message."""
    takers: dict[type, Callable[..., object]] = {
        PreVote: parts.elections.on_pre_vote,
        PreVoteReply: parts.elections.on_pre_vote_reply,
        RequestVote: parts.elections.on_request_vote,
        RequestVoteReply: parts.elections.on_vote,
        TimeoutNow: parts.elections.on_timeout_now,
        AppendEntries: parts.follower.on_append,
        AppendEntriesReply: parts.on_append_reply,
        SnapshotChunk: parts.snapshot_receiver.on_chunk,
        SnapshotReply: parts.replication.on_snapshot_reply,
        ReadIndexRequest: parts.read_index.on_request,
        ReadIndexReply: parts.read_index.on_reply,
        BootstrapStatus: parts.bootstrap.on_status,
    }
    return takers


def assemble(given: RaftArguments, host: EngineHost, state: RaftState) -> tuple[RaftComponents, StartupRecovery]:
    """Read the folder and build everything on it. Raises what reading raises."""
    found = read_identity(given.disk, given.cluster, given.me)
    identity = _next_identity(found, given)
    folder = read_data_dir(given.disk, identity, fresh=found is None)
    given.failpoints.hit("recover.replay")
    journal = WriteAheadLog(
        given.cluster, identity.disk, given.settings.segment_bytes, folder.log.tail, given.failpoints
    )
    if folder.reset and folder.snapshot is not None:
        journal.reset(folder.snapshot.index, folder.snapshot.term)
    log = RaftLog(journal, state, (folder.log.base_index, folder.log.base_term), folder.log.entries, folder.config)
    covered = folder.snapshot.index if folder.snapshot else log.base_index
    log.covered_to(covered)
    parts = _connect(given, host, state, log, journal, identity)
    parts.core.gate.write(folder.cleanup)
    parts.core.engine.jump_to(covered)
    parts.core.contacts.begin(bootstrapped=bool(identity.founding))
    backlog = sum(len(command) for command, index, _ in folder.log.entries if index > covered)
    parts.compaction.on_open(folder.snapshot, folder.snapshot_bytes, backlog)
    return parts, _recovery(given, folder, identity, state.last_index)


def _next_identity(found: DiskIdentity | None, given: RaftArguments) -> DiskIdentity:
    if found is not None:
        return msgspec.structs.replace(found, incarnation=found.incarnation + 1)
    return DiskIdentity(
        cluster=given.cluster,
        peer=given.me,
        disk=f"{given.entropy.getrandbits(128):032x}",
        incarnation=_first_incarnation(given),
        founding="",
        disks={},
        role="",
        config_index=0,
        flushed=0,
    )


def _first_incarnation(given: RaftArguments) -> int:
    """Not 1: a wiped disk forgets how often its peer has lived, and the state still remembers what earlier lives were
    answered under their numbers. Milliseconds and chance make the first life of a folder new, and later than all
    before, also when a folder is replaced within a second. In bounds until the year 2109. Where the clock
    was wrong, `consensus/execution/proctor.py` puts it right."""
    return given.clock.wall_ms() << 6 | given.entropy.getrandbits(6)


def _connect(
    given: RaftArguments,
    host: EngineHost,
    state: RaftState,
    log: RaftLog,
    journal: WriteAheadLog,
    identity: DiskIdentity,
) -> RaftComponents:
    wire = RaftWire(given.send)
    roster = Roster(given.me, identity.disk, log.config)
    log.on_config = roster.adopt
    # A journal whose folder cannot say whose it is would be refused: who we are comes first.
    first = write_identity(identity)

    def save(changed: DiskIdentity) -> None:
        given.failpoints.hit("identity.save")
        gate.write(write_identity(changed))

    standing = VoterEligibility(identity, log, roster, save)
    gate = FlushGate(given.disk, journal, log, wire.send, given.failpoints, first, standing.record_flush)
    core = RaftContext(
        cluster=given.cluster,
        settings=given.settings,
        clock=given.clock,
        disk=given.disk,
        log=log,
        engine=Engine(roster, given.settings, given.clock, given.entropy, log, state, host),
        state=state,
        gate=gate,
        wire=wire,
        roster=roster,
        contacts=Contacts(state, roster, given.listed, given.settings.election_max_s),
        voters=standing,
        counters=RaftCounters(),
        failpoints=given.failpoints,
    )
    elections = ElectionManager(core)
    following = RaftFollower(core, elections, given.state_hash)
    sending = SnapshotSender(given.settings, given.disk, wire, lambda: compaction.newest, given.failpoints)
    replication = Replication(core, elections, sending)
    compaction = Compaction(core, journal, given.begin_snapshot, replication.snapshots_in_transfer)
    handover = LeadershipTransfer(core, replication)
    installer = SnapshotSink(
        given.snapshot_sink.begin, given.snapshot_sink.feed, _then(compaction.abandon, given.snapshot_sink)
    )
    return RaftComponents(
        core=core,
        bootstrap=Bootstrap(core, given.listed, force=given.force_bootstrap),
        elections=elections,
        follower=following,
        applier=Applier(core, given.apply, given.can_apply),
        replication=replication,
        read_index=ReadIndexTracker(core, given.entropy, replication),
        compaction=compaction,
        snapshot_receiver=SnapshotReceiver(core, following, installer, compaction.on_durable),
        transfer=handover,
        confchange=ConfChanger(core, replication, handover),
        hashes=StateHashCollector(roster, given.state_hash, given.on_hashes),
    )


def _then(first: Callable[[], None], installer: SnapshotSink) -> Callable[[int, int], None]:
    def finish(index: int, term: int) -> None:
        first()
        installer.finish(index, term)

    return finish


def _recovery(
    given: RaftArguments, folder: DataDirContents, identity: DiskIdentity, last_index: int
) -> StartupRecovery:
    kinds = {"": "learner", "voter": "restarted", "nonvoter": "restarted"}
    return StartupRecovery(
        kind=origin(identity) or (kinds.get(identity.role, identity.role) if identity.founding else "fresh"),
        snapshot_index=folder.snapshot.index if folder.snapshot else 0,
        snapshot_chunks=snapshot_chunks(given.disk, folder),
        last_index=last_index,
        incarnation=identity.incarnation,
        dropped_tail_bytes=folder.log.dropped_bytes,
        warning=folder.warning,
    )
