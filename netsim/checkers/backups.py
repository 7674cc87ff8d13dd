"""Check guarantee 15: a backup is the state at one log index, with its history and its large values.

The checker keeps its own record of the state hashes and of all rows, from what the peers have applied. The other
checkers continue after a restore or a recovery, and so cover the restored and the new work.

Invariants:
- A download fails only if its peer stops, or has not received a value before the others delete it. A complete one
  passes verification, and has every entry that was committed before it began.
- Its state has the hash that the replicas had at its index.
- It has exactly the rows that this state retains, and every blob to which this state or one of those rows refers.
- The first peer of a restored or recovered cluster starts with the state at its index and with the whole history.
- Its fencing tokens leave room for those that the old cluster could have issued after that index.
"""

from collections.abc import Sequence
from io import BytesIO

from quorate.consensus.admin.backup import verify_backup
from quorate.consensus.fsm import StateMachine
from quorate.consensus.protocol.messages import BlobChunk
from quorate.consensus.storage import backup_format
from quorate.conversion.blobs import BlobId, find_blobs, is_intact
from quorate.netsim.checkers.core.checker import Checker
from quorate.netsim.checkers.core.invariant import CheckTrigger
from quorate.netsim.world.cluster import ObservedBackup
from quorate.netsim.world.host import SimHost
from quorate.scheduling.model.history import HistoryRow
from quorate.scheduling.model.task import Task

TOKEN_MARGIN = 1_000


class BackupsComplete(Checker):
    trigger = CheckTrigger.STATE_CHANGE

    _hashes: dict[int, bytes] = {}
    """The state hash at each log index at which a backup could have been taken."""
    _fence: int = 0
    """The highest token of an attempt so far."""
    _bootstrap_id: str = ""
    _lowest_safe_fence: int = 0

    def __post_init__(self) -> None:
        self.world.start_watchers.append(self._check_start)
        self.world.stop_watchers.append(lambda _host: self.end())  # A restore may be about to use the latest backup.

    def step(self, host: SimHost) -> None:
        self._hashes.setdefault(self.progress.current.applied, host.observed_hash)
        self.end()

    def _check_start(self, host: SimHost) -> None:
        peer = host.live_peer
        index = peer.machine.index
        if not peer.raft.lineage.recoveries or peer.raft.config.voters != {host.id: peer.raft.disk_id}:
            return
        if peer.machine.state_hash != self._hashes.get(index, peer.machine.state_hash):
            raise self.violation(f"peer {host.id} starts a new cluster with another state than that at index {index}")
        if peer.replica.backfill.lost_rows:
            raise self.violation(f"peer {host.id} starts a new cluster without a part of the history")
        if self._fence and peer.raft.bootstrap_id != self._bootstrap_id:
            self._lowest_safe_fence = self._fence + TOKEN_MARGIN
        self._bootstrap_id = peer.raft.bootstrap_id

    def end(self) -> None:
        for start in self.unread(self.world.started_attempts):
            self._fence = max(self._fence, start.attempt.fence)
            if start.attempt.fence < self._lowest_safe_fence:
                raise self.violation(f"the old cluster may have issued the fencing token {start.attempt.fence} too")
        for backup in self.unread(self.world.backups):
            if problem := backup.error or self._find_problem(backup):
                raise self.violation(
                    f"the backup from peer {backup.peer} at log index {backup.index} is wrong: {problem}"
                )

    def _find_problem(self, backup: ObservedBackup) -> str:
        if backup.index < backup.committed_before:
            return f"log entry {backup.committed_before} was committed before it was requested"
        try:
            machine = verify_backup(BytesIO(backup.data)).machine
        except backup_format.InvalidBackupError as error:
            return str(error)
        # The index of the state machine does not count changes of the membership.
        index = max([index for index in self._hashes if index <= backup.index], default=0)
        if (machine.index, machine.state_hash) != (index, self._hashes.get(index)):
            return "no replica had its state at that index"
        parts = list(backup_format.read(BytesIO(backup.data)))
        rows = [row for part in parts if isinstance(part, list) for row in part]
        chunks = [part for part in parts if isinstance(part, BlobChunk)]
        return self._compare_rows(machine, rows) or _find_missing_blob(machine, rows, chunks)

    def _compare_rows(self, machine: StateMachine, rows: Sequence[HistoryRow]) -> str:
        floor = machine.deletion_floor()
        written = [self.world.history_rows[seq] for seq in range(1, machine.end_seq + 1) if not machine.is_purged(seq)]
        expected = {row.end_seq: row for row in written if floor.retains(row)}
        for row in rows:
            if expected.pop(row.end_seq, None) != row:
                return f"it has {_describe(row)}, which the history did not have at that index"
        for row in expected.values():
            return f"it lacks {_describe(row)}, and {len(expected) - 1} other rows"
        return ""


def _find_missing_blob(machine: StateMachine, rows: Sequence[HistoryRow], chunks: Sequence[BlobChunk]) -> str:
    tasks = [*machine.tasks.values(), *[row for row in rows if isinstance(row, Task)]]
    used: set[BlobId] = {blob for task in tasks for blob in find_blobs(task.args + (task.result or b""))}
    for blob in sorted(used.union(machine.blobs.references)):
        if not is_intact(blob, [chunk.data for chunk in chunks if chunk.blob == blob]):
            return f"it lacks the blob {blob}"
    return ""


def _describe(row: HistoryRow) -> str:
    subject = f"the {row.state} task {row.id}" if isinstance(row, Task) else f"a record of task {row.task}"
    return f"row {row.end_seq} ({subject})"
