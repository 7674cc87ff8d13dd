"""The tables that describe the history, and the rows that stay in the replicated state until every peer has them.

The package `history` has the rules for these tables.
"""

from collections import deque
from operator import itemgetter

from quorate.consensus.fsm.records.archives import ArchiveCopy, RecentRecord, RestoredPart
from quorate.consensus.fsm.records.blobs import BlobIndex, HistoryBlobs
from quorate.consensus.fsm.records.core import NotifyState, PurgedBlock, Tombstone
from quorate.consensus.fsm.records.history import HistoryIndex, HistoryShare
from quorate.consensus.fsm.records.sorted_index import Groups, SortedIndex
from quorate.consensus.fsm.store.indexes import KeyIndex, TaskTimers
from quorate.consensus.fsm.store.tables import StateTable
from quorate.consensus.protocol.commands import Limits
from quorate.conversion.blobs import REFERENCE_MARKER
from quorate.scheduling.model.history import ShareId
from quorate.scheduling.model.task import TaskId

PENDING = NotifyState.PENDING


class HistoryTables:
    """The recent rows of the history, the copies of archives, and the accounting of all retained rows.

    Invariants:
    - Each tombstone with a row, each recent record and each copy of an archive is in the expiry queue of its kind.
    - Adding any of them makes housekeeping check its timers in time to remove it.
    - The `index` has the totals of the `shares`.
    """

    def __init__(self, limits: StateTable[str, Limits], timers: TaskTimers, keys: KeyIndex, blobs: BlobIndex) -> None:
        self._limits = limits
        self._timers = timers
        self._keys = keys
        self._blobs = blobs

        self.live_bytes = 0
        """The part of `Store.live_bytes` that the tombstones and the copies of archives take."""
        self.recent_bytes = 0
        """The size of the tombstones, recent records and copies, which `Limits.tombstone_bytes` limits."""

        self.tombstones = StateTable[TaskId, Tombstone](Tombstone, "id", index=self._index_tombstone)
        self.tombstone_expiry: deque[tuple[int, TaskId, int]] = deque()
        """(expiry time, task ID, `end_seq`) of each tombstone, oldest first. Deleted ones stay until they are first."""
        self.notify_queue: SortedIndex[tuple[int, TaskId]] = SortedIndex()
        """(`end_seq`, task ID) of the ended tasks whose dependents are not all notified yet."""

        self.recent_records = StateTable[int, RecentRecord](RecentRecord, "end_seq", index=self._index_recent)
        self.recent_names: Groups[str, int] = Groups()
        """The `end_seq` of the recent records that have each name."""
        self.recent_expiry: SortedIndex[tuple[int, int]] = SortedIndex()
        """(expiry time, `end_seq`) of each recent record."""

        self.archive_copies = StateTable[TaskId, ArchiveCopy](ArchiveCopy, "task", index=self._index_copy)
        self.restored_parts = StateTable[tuple[TaskId, int], RestoredPart](RestoredPart, "task", "number")
        """The parts received so far of each archive that is being restored to the replicated state."""
        self.copy_expiry: SortedIndex[tuple[int, TaskId]] = SortedIndex()
        """(expiry time, task ID) of each copy of an archive."""

        self.index = HistoryIndex()
        self.shares = StateTable[ShareId, HistoryShare](HistoryShare, "id", index=self.index.adjust)
        self.blob_rows = StateTable[int, HistoryBlobs](HistoryBlobs, "end_seq", index=blobs.count_history)
        """The blobs to which rows of the history refer, by `end_seq`, which is a row's position in the history."""
        self.purged = StateTable[int, PurgedBlock](PurgedBlock, "block")
        """A bitmap of the purged tasks by `end_seq`, in blocks."""

    def complete_notifications(self, ended: Tombstone) -> None:
        """Record that all dependents of an ended task have been notified."""
        # `touch` only announces the change to the table. `tombstones.edit` would also update the queues, but would add
        # the tombstone to the expiry queue a second time.
        self.tombstones.touch(ended.id)
        ended.notify_state = NotifyState.COMPLETE
        self.notify_queue.remove((ended.end_seq, ended.id))

    def find_next_tombstone_expiry(self) -> int | None:
        """Return the cluster monotonic time at which the oldest tombstone expires, or None if there is none.

        The queue can still list tasks that have since been retried or purged. This method removes them from its front,
        because a peer that has restored a snapshot does not list them, and all peers must agree on the time.
        """
        while self.tombstone_expiry:
            until, task, end_seq = self.tombstone_expiry[0]
            tombstone = self.tombstones.records.get(task)
            if tombstone is not None and tombstone.end_seq == end_seq:
                return until
            self.tombstone_expiry.popleft()
        return None

    def pop_oldest_tombstone(self) -> Tombstone:
        """Take the tombstone that `find_next_tombstone_expiry` has found from the queue. It stays in its table."""
        _, task, _ = self.tombstone_expiry.popleft()
        return self.tombstones.records[task]

    def end_loading(self) -> None:
        """Order the expiry queue by `end_seq` again, because a snapshot has the tombstones in any order."""
        self.tombstone_expiry = deque(sorted(self.tombstone_expiry, key=itemgetter(2)))

    def _index_tombstone(self, tombstone: Tombstone, change: int) -> None:
        """Count a tombstone's bytes and blob references, index its idempotency key, and queue its notifications.

        `change` is 1 when the tombstone enters its table, which also schedules its expiry, and -1 when it leaves.
        """
        if tombstone.result and REFERENCE_MARKER in tombstone.result:
            self._blobs.count(tombstone.id, tombstone.result, change)
        self.live_bytes += change * tombstone.size
        self.recent_bytes += change * tombstone.payload_bytes
        if tombstone.notify_state is PENDING:
            self.notify_queue.adjust((tombstone.end_seq, tombstone.id), change)
        # A removed tombstone stays in the expiry queue, where `find_next_tombstone_expiry` skips it.
        if change < 0:
            if tombstone.key:
                del self._keys[tombstone.namespace, tombstone.key]
            return
        if tombstone.key:
            self._keys[tombstone.namespace, tombstone.key] = tombstone.id
        # An `end_seq` of 0 means that the tombstone has no row in the history. It only holds a result, and is deleted
        # with its last dependent instead of expiring.
        if tombstone.end_seq:
            self.tombstone_expiry.append((tombstone.until_elapsed, tombstone.id, tombstone.end_seq))
        self._expect_removal(tombstone.until_elapsed)

    def _index_recent(self, recent: RecentRecord, change: int) -> None:
        """Count a recent record, index it by its name and queue its expiry, or reverse this if `change` is -1.

        A recent record keeps a row that is not a task, such as an idempotency key, in the replicated state until every
        peer has the row in its history. The parts of a task's archive have no name, because they are found by number.
        """
        row = recent.row
        self.recent_bytes += change * (len(row.name) + len(row.data))
        self.recent_expiry.adjust((recent.until_elapsed, row.end_seq), change)
        if row.name:
            self.recent_names.adjust(row.name, row.end_seq, change)
        if change > 0:
            self._expect_removal(recent.until_elapsed)

    def _index_copy(self, copy: ArchiveCopy, change: int) -> None:
        """Add the copy of an archive to the indexes if `change` is 1, or remove it if `change` is -1.

        An indexed copy counts in the byte totals, is queued for expiry, and keeps the blobs of its dependency results.
        """
        self.recent_bytes += change * copy.size_bytes
        self.live_bytes += change * copy.size_bytes
        self.copy_expiry.adjust((copy.until_elapsed, copy.task), change)
        for dependency in copy.dependencies:
            self._blobs.count(copy.task, dependency.result or b"", change)
        if change > 0:
            self._expect_removal(copy.until_elapsed)

    def _expect_removal(self, until_elapsed: int) -> None:
        """Make housekeeping run when a new record expires, or at once if older ones must expire early to make room."""
        is_over_limit = self.recent_bytes > self._limits.records[""].tombstone_bytes
        self._timers.expect(0 if is_over_limit else until_elapsed)
