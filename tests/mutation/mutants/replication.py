"""Deliberate bugs in log replication, commit and snapshot installation."""

from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from quorate.consensus.protocol.members import RaftConfig
from quorate.consensus.raft.compaction import Compaction
from quorate.consensus.raft.core.flush_gate import FlushGate
from quorate.consensus.raft.core.log import RaftLog
from quorate.consensus.raft.core.pysyncobj_adapter import Engine
from quorate.consensus.raft.core.state import RaftState
from quorate.consensus.raft.follower import RaftFollower
from quorate.consensus.raft.replication import Replication
from quorate.consensus.raft.snapshot_install import SnapshotReceiver
from tests.mutation.mutants.engine import mutate_pysyncobj
from tests.mutation.patch import Patcher, override_instance_attribute


def always(value: Any) -> Callable[..., Any]:
    """Return a function that ignores its arguments and returns `value`."""
    return lambda *_: value


# --- flush before acknowledging ---


def skip_fsync_wait(patch: Patcher) -> None:
    """Treat writes as durable as soon as they are submitted to the disk, without waiting for fsync."""
    flush = FlushGate.flush

    def mutated(self: FlushGate) -> None:
        flush(self)
        if self.flushing:
            self.flushed(self._ticket)

    patch.setattr(FlushGate, "flush", mutated)


def release_messages_one_flush_early(patch: Patcher) -> None:
    """When a flush completes, also send the messages that are waiting for the next flush."""
    flushed = FlushGate.flushed

    def mutated(self: FlushGate, ticket: int) -> bool:
        is_current = flushed(self, ticket)
        while is_current and self._waiting:
            self._waiting.popleft()[1]()
        return is_current

    patch.setattr(FlushGate, "flushed", mutated)


def acknowledge_unflushed(patch: Patcher) -> None:
    """Treat log entries that are only in memory as if they had been flushed to disk."""
    unflushed = property(lambda self: self.last_index, always(None))
    override_instance_attribute(patch, RaftState, "flushed_index", unflushed)


def count_an_unflushed_leader(patch: Patcher) -> None:
    """Count the leader's own copy of a log entry towards the quorum before that copy is flushed to disk."""

    def flushed_index(self: RaftState) -> int:
        return self.last_index if self.leading else vars(self)["_flushed"]

    def keep(self: RaftState, index: int) -> None:
        vars(self)["_flushed"] = index

    override_instance_attribute(patch, RaftState, "flushed_index", property(flushed_index, keep))


def commit_without_quorum(patch: Patcher) -> None:
    """Treat every follower as if it had the leader's whole log."""

    def countable_matches(self: Replication) -> dict[str, int]:
        return dict.fromkeys(self._roster.others, self._state.flushed_index)

    patch.setattr(Replication, "countable_matches", countable_matches)


# --- commit and truncation ---


def commit_unverified_entries(patch: Patcher) -> None:
    """Apply the leader's commit index to entries that the follower has not matched against the leader's log."""
    on_append = Engine.on_append
    patch.setattr(
        Engine, "on_append", lambda self, sender, message, _: on_append(self, sender, message, message.commit)
    )


def keep_verified_index_in_new_term(patch: Patcher) -> None:
    """Assume that the entries that matched the previous leader's log also match the new leader's log."""
    admit = RaftFollower._admit

    def mutated(self: RaftFollower, sender: str, term: int) -> bool:
        verified = self._verified
        accepted = admit(self, sender, term)
        self._verified = verified
        return accepted

    patch.setattr(RaftFollower, "_admit", mutated)


def commit_on_snapshot_chunk(patch: Patcher) -> None:
    """Make a follower commit its log entries, which may differ from the leader's, when a snapshot chunk arrives."""
    on_chunk = SnapshotReceiver.on_chunk

    def commit_first(self: SnapshotReceiver, sender: str, message: Any) -> None:
        self._state.committed_to(max(self._state.committed, min(message.index, self._state.last_index)))
        on_chunk(self, sender, message)

    patch.setattr(SnapshotReceiver, "on_chunk", commit_first)


def truncate_matching_entries(patch: Patcher) -> None:
    """Truncate the log on every append, even if the existing entries match."""
    add = RaftLog.add

    def mutated(self: RaftLog, command: bytes, index: int, term: int) -> None:
        if self._state.committed < index <= self._state.last_index:
            self.truncate_from(index)
        add(self, command, index, term)

    patch.setattr(RaftLog, "add", mutated)


# --- snapshots ---


class _ZeroCommitState:
    """A view of the Raft state whose commit index is always 0."""

    commit_index = 0

    def __init__(self, state: RaftState) -> None:
        self._state = state

    def __getattr__(self, name: str) -> Any:
        return getattr(self._state, name)


def install_outdated_snapshot(patch: Patcher) -> None:
    """Let a follower install a snapshot that is older than its commit index."""
    on_chunk, finish = SnapshotReceiver.on_chunk, SnapshotReceiver._finish

    def on_any_chunk(self: SnapshotReceiver, sender: str, message: Any) -> None:
        state = self._state
        self._state = _ZeroCommitState(state)  # type: ignore[assignment]
        on_chunk(self, sender, message)
        self._state = state

    def finish_any(self: SnapshotReceiver, incoming: Any, header: Any) -> None:
        if header.index <= self._state.applied_index:
            self._log.reset(header.index, header.term, header.config)
            self._state.applied_index = 0
        finish(self, incoming, header)

    patch.setattr(SnapshotReceiver, "on_chunk", on_any_chunk)
    patch.setattr(SnapshotReceiver, "_finish", finish_any)


def discard_log_suffix_on_install(patch: Patcher) -> None:
    """After installing a snapshot, discard the later log entries even though the log agrees with the snapshot."""
    finish = SnapshotReceiver._finish

    def finish_and_drop(self: SnapshotReceiver, incoming: Any, header: Any) -> None:
        if header.index > self._state.applied_index:
            self._log.reset(header.index, header.term, header.config)
        finish(self, incoming, header)

    patch.setattr(SnapshotReceiver, "_finish", finish_and_drop)


def trim_before_the_snapshot_is_durable(patch: Patcher) -> None:
    """Compact the log as soon as a snapshot is started."""
    start = Compaction._start

    def start_and_drop(self: Compaction) -> None:
        start(self)
        assert self.in_progress is not None
        index = self.in_progress.header.index
        self._log.compact_to(index)
        self._gate.write(self._log.wal.drop_to(index))

    patch.setattr(Compaction, "_start", start_and_drop)


def skip_snapshot_rename(patch: Patcher) -> None:
    """Compact the log without renaming the snapshot file into place."""
    slice_ = Compaction._write_chunk

    def slice_without_rename(self: Compaction, pending_snapshot: Any) -> None:
        written = self._gate.write
        self._gate.write = lambda ops: written([op for op in ops if type(op).__name__ != "Rename"])  # type: ignore[method-assign]
        slice_(self, pending_snapshot)
        self._gate.write = written  # type: ignore[method-assign]

    patch.setattr(Compaction, "_write_chunk", slice_without_rename)


# --- acknowledgements ---


def count_a_stale_acknowledgement(patch: Patcher) -> None:
    """Make the leader count an AppendEntries reply from an earlier term as if it belonged to the current term."""
    on_append_reply = Replication.on_append_reply

    def mutated(self: Replication, sender: str, message: Any) -> None:
        if message.ok and message.term < self._state.term and self._state.leading:
            message = replace(message, term=self._state.term, epoch=self.progress[sender].epoch)
        on_append_reply(self, sender, message)

    patch.setattr(Replication, "on_append_reply", mutated)


def keep_a_log_that_contradicts_a_snapshot(patch: Patcher) -> None:
    """Keep the log on snapshot install without comparing the term at the snapshot's index."""
    reset = RaftLog.reset

    def mutated(self: RaftLog, index: int, term: int, config: RaftConfig) -> None:
        if self.has(index):
            self.covered_to(index)
        else:
            reset(self, index, term, config)

    patch.setattr(RaftLog, "reset", mutated)


def commit_old_term_entries_by_count(patch: Patcher) -> None:
    """Commit any entry that a majority stores, regardless of its term (Raft paper, figure 8)."""
    mutate_pysyncobj(patch, {"commitTerm != self.__raftCurrentTerm": "False"})


# --- reads ---


def confirm_read_with_two_peers(patch: Patcher) -> None:
    """Treat two peers as a quorum for reads, which is correct only in clusters of up to three voters."""

    def quorum_value(self: Replication, values: list[Any]) -> Any:
        return sorted(values, reverse=True)[min(1, self._roster.majority - 1)]

    patch.setattr(Replication, "_quorum_value", quorum_value)
