"""One peer's copy of the replicated state, with the operations to write and read it.

A write follows this path: `Replica.propose`, `Proposer.step`, `Leader.append_batch`, `Raft.propose` and, once the
entry is committed, `Peer.apply`.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from math import inf
from typing import Any

from quorate.consensus.fsm import SnapshotRestore, StateMachine
from quorate.consensus.fsm.records.core import PeerSession
from quorate.consensus.protocol import codec
from quorate.consensus.protocol.bounds import TOKEN_CEILING, counter_ceiling, time_ceiling_ms
from quorate.consensus.protocol.commands import Refused
from quorate.consensus.protocol.messages import (
    BlobChunk,
    BlobRequest,
    Message,
    Ping,
    RaftMessage,
    StateHashReport,
    StatusReport,
)
from quorate.consensus.protocol.ports import MAX_FRAME_BYTES, PeerId, Ports
from quorate.consensus.raft import Raft, StartupRecovery
from quorate.consensus.raft.apply import Apply
from quorate.consensus.raft.core.identity import WriterBuild
from quorate.consensus.raft.core.recovery import DataDirContents
from quorate.consensus.raft.snapshot_install import SnapshotSink
from quorate.consensus.replica.blobs import BlobStore
from quorate.consensus.replica.cluster_time import ClusterTime
from quorate.consensus.replica.digests import DigestRecorder
from quorate.consensus.replica.divergence import DivergenceDetector
from quorate.consensus.replica.history import HistoryBackfill, HistoryGatedSnapshot, find_task
from quorate.consensus.replica.keepalives import ClientRenewals, KeepaliveSender
from quorate.consensus.replica.proposer import Proposer, Reply
from quorate.consensus.replica.reactor import Reactor
from quorate.consensus.replica.reads import LinearizableReads, ReadReply
from quorate.consensus.replica.remote_history import HistoryLookups
from quorate.consensus.replica.settings import PeerSettings
from quorate.consensus.replica.ticker import Ticker
from quorate.consensus.replica.waiters import CoordinationWaiters
from quorate.consensus.storage.snapshot import InvalidSnapshotError, SnapshotHeader
from quorate.consensus.storage.wal_format import StateDigest
from quorate.scheduling.model import hlc, ulid
from quorate.scheduling.model.history import ArchivedRecord, RetentionFloor
from quorate.scheduling.model.task import TERMINAL_STATES, Task, TaskId
from quorate.scheduling.model.types import Count, FencingToken
from quorate.scheduling.placement.score import PeerLoad

STATELESS_MESSAGES = RaftMessage | BlobRequest | BlobChunk | Ping | StateHashReport | StatusReport
"""The messages that a quarantined peer still exchanges, because a wrong state cannot spread through them."""
DISK_HUNG = Refused("disk_hung", "this peer's data disk is not completing writes; use another peer")


class Replica:
    """Raft and the state machine. All other components of a peer are built on this one.

    Args:
        settings: The peer's settings.
        ports: The peer's I/O interfaces.
        bootstrap: Whether to bootstrap with a majority instead of waiting for all listed peers.
        apply: Called with the index, term and data of each committed entry.
        can_apply: Returns False to pause applying entries.
    """

    handlers: Mapping[type, Callable[[PeerId, Any], object]]
    """The handler of each message type. Set by `Peer`."""
    on_snapshot_installed: Callable[[StateMachine], None]
    """Called after the leader's snapshot has replaced the state machine. Set by `Peer`."""
    on_snapshot_begun: Callable[[], None]
    """Called while the state equals a snapshot that this peer has just begun. Set by `Peer`."""

    def __init__(
        self, settings: PeerSettings, ports: Ports, apply: Apply, can_apply: Callable[[], bool], *, bootstrap: bool
    ) -> None:
        self.settings = settings
        self.ports = ports
        self.now = ports.clock.monotonic
        self._started_at = self.now()
        self.ticker = Ticker()
        self.machine = StateMachine()
        """The replicated state. Do not store a reference, because installing a snapshot replaces the object."""
        self._get_machine: Callable[[], StateMachine] = partial(getattr, self, "machine")
        self.cluster_time = ClusterTime(self._get_machine, self.now, settings.max_skew_ms)
        self.renewals = ClientRenewals(self._get_machine)
        self.peer_loads: dict[PeerId, PeerLoad] = {}
        """The load that each member last reported. It is not replicated, so peers can briefly disagree."""
        self.reactor = Reactor(settings.events_kept, settings.events_kept_bytes)
        self.waiters = CoordinationWaiters(self._get_machine, ports.failpoints.hit)
        self.rejected_frames = 0
        self.on_frame_rejected: Callable[[PeerId, str], None] = lambda _sender, _reason: None
        """Called with the sender and the reason whenever a frame is rejected. The driver sets it to write a log."""
        self.undecodable = ""
        """The explanation if this peer is stuck at a log entry that it cannot decode, and otherwise empty."""
        self.stopping = False
        """Whether this peer is shutting down, and therefore starts no attempts."""
        self.closing = False
        """Whether the shutdown has finished waiting for the running attempts."""
        self.retirement: Refused | None = None
        """The answer to all requests once this peer's cluster was superseded or it was quarantined."""
        self.has_left = False
        """Whether this peer has also stopped taking part in Raft."""
        self._shard_tag = settings.shard_tag
        self._shrunk_bytes = 0
        """The size of the state below which the latest snapshot consists mostly of deleted data."""
        self.divergence = DivergenceDetector(self)
        self.raft: Raft = Raft(
            me=settings.me,
            listed=settings.voters,
            address=settings.address,
            cluster=settings.group_name,
            settings=settings,
            clock=ports.clock,
            entropy=ports.entropy,
            disk=ports.disk,
            send=self.send,
            apply=apply,
            can_apply=can_apply,
            begin_snapshot=self._begin_snapshot,
            snapshot_sink=SnapshotSink(SnapshotRestore, self._verify_restore, self._install, self.reject_frame),
            force_bootstrap=bootstrap,
            failpoints=ports.failpoints,
        )
        self.reads = LinearizableReads(self.raft.read_index, settings.pending_reads)
        self.keepalives = KeepaliveSender(self.raft, self.ticker, self.send)

    def open(self, writer: WriterBuild, contents: DataDirContents | None) -> StartupRecovery:
        """Load the data directory and restore the latest snapshot. See `Raft.open` for the exceptions."""
        settings = self.settings
        ports = self.ports
        recovery = self.raft.open(writer, contents)
        if recovery.snapshot_index:
            ports.failpoints.hit("recover.restore")
            restore = SnapshotRestore()
            for chunk in recovery.snapshot_chunks:
                restore.feed(chunk)
            self.machine = restore.finish()
            self._record_snapshot_size()
            self.reactor.restart(recovery.snapshot_index)
        self.digests = DigestRecorder(self.machine.index, recovery.last_digest)
        if self.raft.eligibility.identity.quarantine is not None:
            # This replaces the digests of the wrong state before the replay can end the quarantine.
            self.raft.log.wal.save_commit(self.raft.committed, self.digests.take(self.machine))
        self.raft.log.take_digest = self._take_digest
        self.proposer = Proposer(settings.me, recovery.incarnation, settings.pending_ops, lambda: self.machine.level)
        self.propose = self.proposer.propose
        self.propose_reserved = self.proposer.propose_reserved
        self.divergence.quarantine.prepare_replay()
        self.backfill = HistoryBackfill(self)
        self.lookups = HistoryLookups(self, lambda: self.history_complete)
        self.blobs = BlobStore(self, self.divergence.is_unconfirmed)
        self.proposer.wait_for_blobs = self.blobs.hold
        self.raft.confchange.allows_voters = self.blobs.allows_voters
        self.raft.disk_watchdog.other_write_due_at = self.backfill.write_due_at
        self.raft.compaction.should_postpone = self.divergence.is_unconfirmed
        self.raft.applier.on_halted = self._halt
        self.raft.when_members_change(self.ticker.request_tick)
        return recovery

    def _take_digest(self) -> StateDigest | None:
        """Withhold the digest of a wrong state, which would block a rollback if a crash lost the quarantine record."""
        return None if self.divergence.quarantine.is_active else self.digests.take_if_advanced(self.machine)

    def send(self, to: PeerId, message: Message) -> bool:
        """Send a message, or handle it at once if it is for this peer. Return False if it was dropped."""
        if self.retirement and not self.exchanges(message):
            return False
        if to == self.settings.me:
            self.handlers[type(message)](to, message)
            return True
        frame = codec.encode_message(message)
        # A reply can repeat data from another peer, which must not be able to make the transport raise.
        return len(frame) <= MAX_FRAME_BYTES and self.ports.network.send(to, frame)

    def exchanges(self, message: Message) -> bool:
        """Return whether this peer sends and handles a message although it serves no requests."""
        return not self.has_left and isinstance(message, STATELESS_MESSAGES)

    def reject_frame(self, sender: PeerId, reason: str) -> None:
        """Count and report a frame that was dropped because it is invalid."""
        self.rejected_frames += 1
        self.on_frame_rejected(sender, reason[: codec.MAX_REASON_LENGTH])

    def report_undecodable(self, index: int, reason: str) -> None:
        """Make this peer unready because of a log entry, and name the builds that are involved."""
        builds = dict(self.machine.peer_builds)
        builds.update({peer: remote.build for peer, remote in self.divergence.exchange.remote.items()})
        others = sorted(set(builds.values()) - {self.settings.build})
        origin = f"; the cluster has also run {', '.join(others)}" if others else ""
        self.undecodable = (
            f"Quorate {self.settings.build} cannot decode the entry at log index {index} "
            f"({reason[: codec.MAX_REASON_LENGTH]}){origin}"
        )

    def _halt(self, index: int, reason: str) -> None:
        """Stop serving at a committed entry. This is not stored, because another build may be able to continue."""
        self.report_undecodable(index, reason)
        self.divergence.quarantined = self.undecodable
        self.raft.stand_down()

    def new_id(self) -> TaskId:
        """Generate a task ID."""
        return ulid.with_tag(ulid.make(self.ports.clock.wall_ms(), self.ports.entropy.getrandbits(80)), self._shard_tag)

    @property
    def serving(self) -> bool:
        """Whether this peer may start attempts."""
        return not (self.stopping or self.divergence.quarantined or self.retirement or self.raft.is_disk_hung)

    @property
    def is_stalled_follower(self) -> bool:
        """Whether a hung disk keeps this peer from applying the entries that the others may be committing."""
        return self.raft.is_disk_hung and not self.raft.leading

    @property
    def superseded(self) -> str:
        """The explanation for clients if a recovery or a restore has replaced this cluster, and otherwise empty."""
        return self.retirement.detail if self.retirement and self.retirement.reason == "cluster_superseded" else ""

    def retire(self, refusal: Refused) -> None:
        """Leave the cluster for good, and fail the requests that are waiting for it."""
        self.retirement = refusal
        self.has_left = True
        self.raft.stand_down()
        for peer in self.raft.connected_peers():
            self.raft.disconnected(peer)
        self.refuse_requests(refusal)

    def refuse_requests(self, refusal: Refused) -> None:
        """Fail all waiting and future requests."""
        self.retirement = refusal
        self.proposer.abandon_all()
        self.keepalives.abandon_all()
        self.reads.expire(inf)

    # --- writes

    def is_disk_full(self) -> bool:
        """Return whether the data disk has only the reserve left that lets the peer keep running."""
        return self.ports.disk.free_bytes() < self.settings.free_space_floor_bytes

    def reject_if_unavailable(self, reply: Reply, *, needs_space: bool = False) -> bool:
        """Reply with a rejection and return True if this peer is superseded, diverged, stopping or stalled.

        With `needs_space`, the same applies if its disk is nearly full. A stopping peer that is the only permanent
        member accepts requests until its attempts have ended, because its clients have no other peer to turn to.
        """
        if self.retirement:
            reply(self.retirement, 0)
        elif self.divergence.quarantined:
            reply(Refused("quarantined", self.divergence.quarantined), 0)
        elif self.closing or (self.stopping and self.raft.config.permanent.keys() != {self.settings.me}):
            reply(Refused("stopping", "this peer is shutting down; use another peer"), 0)
        elif self.is_stalled_follower:
            reply(DISK_HUNG, 0)
        elif needs_space and self.is_disk_full():
            reply(Refused("disk_full", "this peer's data disk is nearly full; free some space or use another peer"), 0)
        else:
            return False
        return True

    # --- reads

    def read(self, deadline: float, reply: ReadReply) -> None:
        """Call `reply` with the applied index once reading `machine` is linearizable, or with None on failure."""
        if self.divergence.quarantined or self.retirement:
            reply(None)
            return
        self.reads.add(deadline, reply)

    def is_current(self) -> bool:
        """Return whether this replica heard from a leader recently and has applied what that leader had committed."""
        raft = self.raft
        return (
            self.now() - raft.leader_contact < raft.settings.election_min_s
            and raft.is_caught_up
            and self.history_complete
            and not (self.divergence.quarantined or self.retirement)
        )

    def has_responsive_leader(self, now: float) -> bool:
        """Return whether a leader is known, and this peer heard from it or from a quorum within `max_silence_s`."""
        return self.raft.leader is not None and now - self.raft.leader_contact <= self.settings.max_silence_s

    def own_session(self) -> PeerSession | None:
        """Return the session of this process in the local state."""
        session = self.machine.sessions.get(self.settings.me)
        return session if session is not None and session.incarnation == self.proposer.incarnation else None

    def age_s(self) -> float:
        """Return an upper bound of the time since this replica's state was current, or infinity if there is none.

        A peer that has not caught up since it started relies on the timestamp of its last applied entry, unless its
        wall clock is evidently wrong.
        """
        now = self.now()
        current_at = self.raft.current_at
        if current_at > -inf:
            return max(0.0, now - current_at)
        entry_age_ms = self.ports.clock.wall_ms() - hlc.wall_ms_of(self.machine.stamp)
        uptime_s = now - self._started_at
        if not self.machine.stamp or entry_age_ms + self.settings.max_skew_ms < uptime_s * 1000:
            return inf
        return max(uptime_s, entry_age_ms / 1000)

    def find(self, task: TaskId) -> Task | None:
        """Look up an active or finished task in the local state and history."""
        return find_task(self.machine, self.ports.history, task, self.cluster_time.age)

    def find_record(self, name: str) -> ArchivedRecord | None:
        """Look up the newest retained record with a name in the local state and history."""
        return self.find_records((name,)).get(name)

    def find_records(self, names: Sequence[str]) -> dict[str, ArchivedRecord]:
        """Call `find_record` for several names. Most names are new, and one query rules those out."""
        history = self.ports.history
        used = history.used_names(names)
        found: dict[str, ArchivedRecord] = {}
        for name in names:
            if (recent := self.machine.find_recent(name)) is not None:
                found[name] = recent
            elif name in used and (row := history.find_record(name)) and self.history_floor().retains(row):
                found[name] = row
        return found

    def find_record_at(self, end_seq: int) -> ArchivedRecord | None:
        """Look up a part of an archive. It lasts as long as its task is found, so its age is not checked."""
        recent = self.machine.recent_records.get(end_seq)
        return self.ports.history.find_record_at(end_seq) if recent is None else recent.row

    def scheduling_ms(self) -> int:
        """Estimate the cluster's scheduling time. The host's wall clock is used only if it can be right."""
        return self.cluster_time.check_wall_ms(self.ports.clock.wall_ms()) - self.machine.adjustments.setback_ms

    def history_floor(self) -> RetentionFloor:
        """Return the current retention limits of the task history. See `StateMachine.history_floor`."""
        return self.machine.history_floor(self.cluster_time.age())

    @property
    def history_complete(self) -> bool:
        """Whether the local history has no missing rows, and lookups can be trusted to find them."""
        return self.backfill.complete and not self.ports.history.unavailable_reason()

    # --- taking and restoring snapshots

    def _begin_snapshot(self) -> HistoryGatedSnapshot:
        self._record_snapshot_size()
        self.on_snapshot_begun()
        return HistoryGatedSnapshot(self.machine, self.ports.history)

    def _record_snapshot_size(self) -> None:
        size = self.machine.approximate_bytes
        self._shrunk_bytes = size - max(size, self.settings.snapshot_bytes) // 2

    def compact_if_state_shrank(self) -> None:
        """Request a snapshot if the state has shrunk to half of its size in the latest snapshot.

        The log may grow as large as the latest snapshot. If the load stops after a large snapshot, both would otherwise
        be retained indefinitely.
        """
        has_shrunk = self._shrunk_bytes > 0 and self.machine.approximate_bytes < self._shrunk_bytes
        if has_shrunk and not self.divergence.is_unconfirmed():
            self._shrunk_bytes = 0
            self.raft.compaction.request_snapshot()

    def _verify_restore(self, restore: SnapshotRestore, header: SnapshotHeader) -> StateMachine:
        """Return the restored state, after checking that the log can continue from it."""
        machine = restore.finish()
        if machine.index > header.index:
            raise InvalidSnapshotError(f"the snapshot for index {header.index} has the state at index {machine.index}")
        wall_ms = self.ports.clock.wall_ms()
        latest_ms = max(machine.elapsed, machine.adjustments.downtime_ms, hlc.wall_ms_of(machine.stamp))
        if (
            latest_ms > time_ceiling_ms(wall_ms)
            or machine.highest_counter(Count) > counter_ceiling(wall_ms)
            or machine.highest_counter(FencingToken) > TOKEN_CEILING
        ):
            raise InvalidSnapshotError(f"the snapshot for index {header.index} has an implausible clock or counter")
        return machine

    def _install(self, machine: StateMachine, index: int) -> None:
        """Switch to the state from the leader's snapshot.

        A snapshot emits no events, so every waiting request is checked against the new state.
        """
        unfinished = [task for task in self.reactor.awaited_tasks() if task in self.machine.tasks]
        self.machine = machine
        self.digests = DigestRecorder(machine.index)
        self._record_snapshot_size()
        self.divergence.on_snapshot_installed()
        self.lookups.on_snapshot_installed()
        self.reactor.restart(index)
        proposer = self.proposer
        for number in list(proposer.pending):
            outcome = self.machine.recorded(proposer.me, proposer.incarnation, number)
            if outcome is not None:
                proposer.on_applied(number, outcome, index)
        for task in self.reactor.awaited_tasks():
            found = self.find(task)
            if found is not None and found.state in TERMINAL_STATES:
                self.reactor.wake(task, found)
        self.waiters.resync()
        self.renewals.forget_ended()
        self.on_snapshot_installed(self.machine)
        self.backfill.vanished.update({task: None for task in unfinished if task not in self.machine.tasks})
        self.backfill.refresh()
        self.ticker.request_tick()
