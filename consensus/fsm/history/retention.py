"""The retention of the history: size accounting, expiry, and the bitmap of rows to delete early.

The history has two pools with separate limits. One holds the failed tasks and whatever their retries need, and the
other holds the rest. Each namespace has a share in each pool. A full pool expires the oldest rows of its largest share.
A share counts its rows in *blocks*, which expire as a whole. A *footprint* is the position, pool and size of some rows.

Invariants:
- Expiry is computed from the replicated state, so all peers expire the same rows at the same index.
- A change of the limits never brings back a row that a peer may have deleted.
- A row of one pool never expires a row of the other, and a namespace loses rows only while no other uses more.
- Every row that expires before the end of its retention period is counted and reported.
- Sizes do not depend on the encoded `Task`, which grows when a release appends a field.
- Every peer deletes the rows that the bitmap marks from its local history. Even a peer that was offline, restarted or
  installed a snapshot therefore never reports the outcome of a task that was purged or retried.
"""

from bisect import bisect_left
from collections.abc import Iterable, Iterator
from operator import attrgetter

from quorate.consensus.fsm.records.blobs import HistoryBlobs
from quorate.consensus.fsm.records.core import PURGED_BLOCK_SIZE, PurgedBlock
from quorate.consensus.fsm.records.history import CapacityLimit, EarlyExpiry, HistoryBlock, HistoryShare
from quorate.consensus.fsm.store.store import FAILED, SUCCEEDED, Store
from quorate.consensus.fsm.store.tables import encode
from quorate.consensus.protocol.commands import PurgedTask
from quorate.conversion.blobs import BlobId
from quorate.scheduling.model.footprint import Footprint
from quorate.scheduling.model.history import ArchivedRecord, HistoryRow, RetentionFloor
from quorate.scheduling.model.task import Task, TaskId

BLOCKS = 128
"""A block holds at most about 1/128 of the capacity of its pool, and spans at most 1/128 of the retention period."""
MIN_BLOCK_MS = 1_000
PAGE_BYTES = 4_096
ROW_BYTES = 228
"""The size of the fixed fields in the row of a task."""
INDEX_BYTES = 156
"""The size of the fixed fields in the index entries of that row."""
RECORD_BYTES = 200
"""The size of the fixed fields in the row of an archived record and in its index entries."""
LINEAGE_BYTES = 128
"""The size of a parent and a root in a history row. Their index entries take about as much again."""
LABEL_BYTES = 24
ID_BYTES = 28

_last_seq_of = attrgetter("last_seq")


# --- sizes


def payload_bytes(row: HistoryRow) -> int:
    """Return the size of the fields of a task or record that can be large."""
    if isinstance(row, ArchivedRecord):
        return len(row.name) + len(row.data)
    size = len(row.args) + len(row.result or b"") + len(row.timeline) + ID_BYTES * len(row.after)
    if row.options or row.runtime or row.error or row.labels or row.retry:
        size += len(encode((row.options, row.runtime, row.error, row.labels, row.retry)))
    return size


def estimate_task_bytes(task: Task, payload: int) -> int:
    """Estimate the disk space of a task's row, including its index entries and the unused part of its pages.

    `payload` is the task's `payload_bytes`.
    """
    names = len(task.namespace) + len(task.queue) + len(task.handler) + len(task.key)
    lineage = 0 if task.lineage is None else LINEAGE_BYTES
    texts = len(task.principal) + len(task.trace) + len(task.types_digest)
    # The names are counted twice, because they are both in columns of their own and in the encoded task.
    row = _round_to_pages(ROW_BYTES + 2 * names + texts + payload + lineage)
    if task.labels:
        # Each label is also stored in a table and in the index of that table.
        row += 2 * (len(encode(task.labels)) + LABEL_BYTES * len(task.labels))
    # The remaining terms estimate the index entries of the row, which repeat its names and its lineage.
    return row + INDEX_BYTES + names + len(task.namespace) + lineage


def _round_to_pages(size: int) -> int:
    """Return the disk space of a row: its share of a page that is filled with equal rows, or else whole pages."""
    if size <= PAGE_BYTES:
        rows_per_page = PAGE_BYTES // size
        return PAGE_BYTES // rows_per_page
    pages = (size + PAGE_BYTES - 1) // PAGE_BYTES
    return pages * PAGE_BYTES


def footprint_of(row: HistoryRow) -> Footprint:
    """Return the position, pool and size of one row, which is all that the accounting needs to know."""
    seq = row.end_seq
    if isinstance(row, Task):
        # Only a failed run can be retried, so only its dropped signals are counted as waiting for a retry.
        dropped = row.runtime.summary.dropped_signals if row.runtime is not None and row.state is FAILED else 0
        return Footprint(seq, seq, row.namespace, row.is_failure, row.history_bytes, tasks=1, dropped_signals=dropped)
    # The row is an `ArchivedRecord`. Its namespace and name count several times, because indexes also store them.
    size = _round_to_pages(RECORD_BYTES + 3 * (len(row.namespace) + len(row.name)) + len(row.data))
    return Footprint(seq, seq, row.namespace, row.is_failure, size, named_records=1 if row.name else 0)


def footprints_of(task: Task) -> tuple[Footprint, ...]:
    """Return the footprint of an ended task's row, followed by that of its archive if it has one."""
    return (footprint_of(task),) if task.archive is None else (footprint_of(task), task.archive)


def purge_target(task: Task) -> PurgedTask:
    """Describe an ended task for a `PurgeTasks` command."""
    return PurgedTask(task.id, footprints_of(task))


# --- retention periods


def is_failure_row(task: Task) -> bool:
    """Return whether a task that is ending gets the retention of failures, because a retry may need it."""
    if task.state is FAILED:
        return True
    if task.runtime is None:
        return False
    # The retry of a workflow continues its cancelled child workflows from their journals. A task has a `lineage` if
    # another task created it.
    is_cancelled_child = task.state is not SUCCEEDED and task.runtime.has_journal and task.lineage is not None
    return is_cancelled_child or task.runtime.is_needed_for_retry


def retention_ms(store: Store, is_failure: bool) -> int:
    """Return the retention period of a pool. Failures are never kept for less time than other tasks."""
    return max(store.bounds.failure_ms, store.bounds.history_ms) if is_failure else store.bounds.history_ms


def current_age(store: Store) -> int:
    """Return the `ended_age` of a new row: the cluster's age, without downtime that a clock correction disproved."""
    return max(0, store.age - store.now.adjustments.revoked_ms)


def find_floor(store: Store, age: int) -> RetentionFloor:
    """Return the floor of the history: the thresholds at or below which a row has expired.

    Each pool has a threshold for `ended_age`, which trails `age` by the pool's retention period. Each share has one for
    `end_seq`, which rises when a full pool expires rows early. `age` is the present time on the scale of `ended_age`,
    as `current_age` returns it.
    """
    # The `*_kept_from` fields have the lowest `ended_age` that had not expired when the limits last changed. All lower
    # ages stay expired, so a longer retention period does not bring back expired rows.
    history_age = max(age - store.bounds.history_ms, store.now.history_kept_from - 1)
    failure_age = max(age - retention_ms(store, is_failure=True), store.now.failures_kept_from - 1)
    return RetentionFloor(history_age, failure_age, store.history.index.floors)


def record_floor(store: Store) -> None:
    """Store the age up to which rows have expired under the current limits. Call this before the limits change.

    If the retention period grows from one day to seven, peers may already have deleted the rows that are two days old.
    Those rows must stay expired on all peers.
    """
    clocks = store.now.adjustments
    # Peers delete nothing on account of downtime that a clock correction has disproved or may yet disprove.
    floor = find_floor(store, store.age - clocks.revoked_ms - clocks.unconfirmed_ms)
    # The floor has the highest expired age of each pool, whereas these fields store the lowest retained age.
    store.now.history_kept_from = floor.history_age + 1
    store.now.failures_kept_from = floor.failure_age + 1


def deletion_time(store: Store, ended_age: int, is_failure: bool) -> int:
    """Return the cluster monotonic time at which a row that has ended at `ended_age` may be deleted.

    Retention is measured in the cluster's age, which is its monotonic time plus its downtime (time without a leader).
    Subtracting the downtime therefore converts an age to a monotonic time. Downtime is measured with wall clocks, so
    the part that a clock correction has disproved (revoked) or may yet disprove (unconfirmed) does not count.
    """
    kept_from = store.now.failures_kept_from if is_failure else store.now.history_kept_from
    if ended_age < kept_from:
        return 0  # The row had already expired when the limits last changed.
    clocks = store.now.adjustments
    confirmed_downtime_ms = clocks.downtime_ms - clocks.revoked_ms - clocks.unconfirmed_ms
    expiry_age = ended_age + retention_ms(store, is_failure)
    return max(0, expiry_age - confirmed_downtime_ms)


def next_expiry(is_failure: bool, store: Store, timer: tuple[int, str]) -> int:
    """Return the cluster monotonic time at which the oldest block of a share expires."""
    oldest_age, _ = timer
    return deletion_time(store, oldest_age, is_failure)


def expire(is_failure: bool, store: Store, timer: tuple[int, str]) -> None:
    """Stop counting the oldest block of a share, whose retention period has ended. Delete a share without blocks.

    `timer` is an item of `HistoryPool.expiring`. A share also tells peers which rows a full pool has expired early.
    An empty share is therefore deleted only by a later call, when the retention period of those rows has ended too.
    """
    _, namespace = timer
    share = store.history.shares.records[is_failure, namespace]
    if share.blocks:
        with store.history.shares.edit(share):
            _pop_block(share)
    else:
        store.history.shares.drop(share.id)


# --- capacity


def count_rows(store: Store, footprint: Footprint, *, starts_block: bool = True) -> None:
    """Add rows that have just been created to the newest block of their share, or to a new block.

    With `starts_block=False`, the rows join the newest block even if it is full, to expire with the previous rows.
    """
    share = store.history.shares.records.get((footprint.is_failure, footprint.namespace))
    age = current_age(store)
    if share is None or not share.blocks or (starts_block and _needs_new_block(store, share, age)):
        share = _open_block(store, footprint, age)
    store.history.shares.touch(share.id)
    block = share.blocks[-1]
    block.last_seq = footprint.last_seq
    block.from_age = min(block.from_age, age)  # A clock correction can lower the cluster's age.
    _add_usage(store, share, block, footprint, 1)


def _needs_new_block(store: Store, share: HistoryShare, age: int) -> bool:
    """Return whether the newest block of a share is too old or too large to take further rows."""
    block = share.blocks[-1]
    bounds = store.bounds
    # The second limit is the lower one if the retention period has been shortened since the block began.
    if age > block.until_age or age > block.from_age + _block_span_ms(store, share.is_failure):
        return True
    # A block is full at 1/`BLOCKS` of a limit of its pool. The pool of failures has no limit on its number of tasks.
    if share.is_failure:
        return block.size_bytes * BLOCKS >= bounds.failure_bytes
    return block.size_bytes * BLOCKS >= bounds.history_bytes or block.tasks * BLOCKS >= bounds.history_rows


def _block_span_ms(store: Store, is_failure: bool) -> int:
    return max(MIN_BLOCK_MS, retention_ms(store, is_failure) // BLOCKS)


def _open_block(store: Store, footprint: Footprint, age: int) -> HistoryShare:
    """Begin a new block at the position of `footprint`, and return its share, which is created if necessary.

    The caller adds the rows to the block's totals. `age` is the cluster's current age, and the block accepts further
    rows until `until_age` at the latest.
    """
    is_failure = footprint.is_failure
    namespace = footprint.namespace
    share = store.history.shares.records.get((is_failure, namespace))
    if share is None:
        store.history.shares.put(share := HistoryShare(is_failure, namespace))
    until_age = age + _block_span_ms(store, is_failure)
    with store.history.shares.edit(share):
        share.blocks.append(HistoryBlock(footprint.first_seq, footprint.last_seq, age, until_age))
    # Make sure that housekeeping runs when the share's oldest block expires.
    store.timers.expect(deletion_time(store, share.oldest_age, is_failure))
    return share


def _add_usage(store: Store, share: HistoryShare, block: HistoryBlock, footprint: Footprint, change: int) -> None:
    """Add rows to the totals of a block, its share and its pool if `change` is 1, or subtract them if it is -1.

    The caller must have marked the share as changed with the table's `touch`. The share is then updated in place,
    because the table's `edit` would index the whole share again for every task that ends.

    Only the block counts dropped signals and named records.
    """
    size_bytes = footprint.size_bytes
    tasks = footprint.tasks
    if change < 0:  # The footprint can come from a command, and must not make a total negative.
        size_bytes = -min(size_bytes, block.size_bytes)
        tasks = -min(tasks, block.tasks)
    if footprint.named_records or footprint.dropped_signals:
        block.named_records = max(0, block.named_records + change * footprint.named_records)
        block.dropped_signals = max(0, block.dropped_signals + change * footprint.dropped_signals)
    block.size_bytes += size_bytes
    block.tasks += tasks
    store.history.index.add_usage(share, size_bytes, tasks)


def enforce_limits(store: Store) -> None:
    """Expire the oldest rows of the largest shares until both pools fit in their limits."""
    ordinary = store.history.index.ordinary
    failures = store.history.index.failures
    bounds = store.bounds
    # The key of a share is `(is_failure, namespace)`.
    while ordinary.tasks > bounds.history_rows and (namespace := ordinary.by_tasks.find_largest()) is not None:
        _evict_block(store, store.history.shares.records[False, namespace], "history_rows")
    while ordinary.size_bytes > bounds.history_bytes and (namespace := ordinary.by_bytes.find_largest()) is not None:
        _evict_block(store, store.history.shares.records[False, namespace], "history_bytes")
    while failures.size_bytes > bounds.failure_bytes and (namespace := failures.by_bytes.find_largest()) is not None:
        _evict_block(store, store.history.shares.records[True, namespace], "failure_bytes")


def _evict_block(store: Store, share: HistoryShare, limit: CapacityLimit) -> None:
    """Expire the oldest block of a share to make room, and release the blobs of its rows.

    `limit` names the limit that was exceeded, for the report of the early expiry.
    """
    with store.history.shares.edit(share):
        block = _pop_block(share)
        # The floor tells every peer to delete the share's rows up to this one.
        share.floor = block.last_seq
        # `until_age` is the cluster's age by which all rows of the block had ended. The share must keep its floor until
        # the retention period has passed since then.
        share.floor_age = block.until_age
    # After the retention period was shortened, the next block can expire before the evicted one would have.
    store.timers.expect(deletion_time(store, share.oldest_age, share.is_failure))
    # This index lists each namespace's rows that refer to blobs, oldest first. `drop` removes a row from the index.
    with_blobs = store.blob_index.pool_of(share.is_failure).by_namespace
    while share.namespace in with_blobs and with_blobs[share.namespace][0] <= share.floor:
        store.history.blob_rows.drop(with_blobs[share.namespace][0])
    block_age_ms = current_age(store) - block.until_age
    is_early = block_age_ms < retention_ms(store, share.is_failure)
    if is_early:
        report_early_expiry(store, share, block.tasks + block.named_records, limit)


def _pop_block(share: HistoryShare) -> HistoryBlock:
    """Remove and return the oldest block of a share. The caller must be editing the share."""
    block = share.blocks.pop(0)
    share.size_bytes -= block.size_bytes
    share.tasks -= block.tasks
    return block


def report_early_expiry(store: Store, share: HistoryShare, count: int, limit: CapacityLimit) -> None:
    """Count rows that `limit` has removed before the end of their retention period, for health and metrics."""
    if not count:
        return
    store.history.shares.touch(share.id)
    share.expired_early += count
    share.expired_early_age = store.age
    share.expired_early_limit = limit
    if share.is_failure:
        store.now.failures_expired_early += count
    else:
        store.now.history_expired_early += count
    store.output.expired_early.append(EarlyExpiry(share.is_failure, share.namespace, count, limit))


def retain_blobs(store: Store, task: TaskId, footprints: tuple[Footprint, ...], blobs: Iterable[BlobId]) -> None:
    """Keep blobs for as long as the rows that refer to them. The first footprint must be that of the newest row."""
    if distinct := list(dict.fromkeys(blobs)):
        store.history.blob_rows.put(HistoryBlobs(footprints, current_age(store), distinct, task))


# --- early deletion

Span = tuple[int, int]
"""An inclusive range of completion sequence numbers (`end_seq`)."""


def find_block(store: Store, footprint: Footprint) -> HistoryBlock | None:
    """Return the block that counts some rows, or None if they have expired."""
    share = store.history.shares.records.get((footprint.is_failure, footprint.namespace))
    if share is None:
        return None
    position = bisect_left(share.blocks, footprint.last_seq, key=_last_seq_of)
    if position == len(share.blocks):
        return None
    block = share.blocks[position]
    # If the rows' own block has expired, `block` is a later one, which fails the first comparison. The second rules out
    # a reversed range, because a footprint can come from a command.
    return block if block.first_seq <= footprint.first_seq <= footprint.last_seq else None


def is_retained(store: Store, footprint: Footprint) -> bool:
    """Return whether rows have neither expired nor been deleted."""
    return find_block(store, footprint) is not None and not is_purged(store, footprint.first_seq)


def delete_rows(store: Store, footprint: Footprint) -> None:
    """Delete rows from the history of every peer, and free their capacity and their blobs.

    This only marks the rows in the bitmap and lists them in `store.output.purged`. Each peer then deletes them from its
    own database.
    """
    block = find_block(store, footprint)
    # Rows that have expired or were deleted before must not be subtracted from the totals again.
    if block is None or is_purged(store, footprint.first_seq):
        return
    share = store.history.shares.records[footprint.is_failure, footprint.namespace]
    store.history.shares.touch(share.id)
    _add_usage(store, share, block, footprint, -1)
    for end_seq in footprint.end_seqs:
        _mark_purged(store, share, end_seq)
        # The replicated state may still have the row's blob references, or a copy of the row.
        for table in (store.history.blob_rows, store.history.recent_records):
            if end_seq in table.records:
                table.drop(end_seq)


def _mark_purged(store: Store, share: HistoryShare, end_seq: int) -> None:
    """Set the bit of a row in the bitmap of purged rows, so that every peer deletes the row from its history.

    `end_seq` is the row's position in the history, and the number of its bit. The bitmap is stored in `PurgedBlock`
    records, which are unrelated to the blocks of a share.
    """
    number, bit = divmod(end_seq, PURGED_BLOCK_SIZE)
    block = store.history.purged.records.get(number)
    if block is None:
        _trim_bitmap(store)
        block = PurgedBlock(number, bytes(PURGED_BLOCK_SIZE // 8))
    bits = bytearray(block.bits)
    bits[bit // 8] |= 1 << (bit % 8)
    # The block lists the last marked row of each share. `_trim_bitmap` deletes the block once those rows have expired.
    last_seqs = {(is_failure, namespace): seq for is_failure, namespace, seq in block.last_seqs}
    last_seqs[share.id] = max(end_seq, last_seqs.get(share.id, 0))
    by_share = tuple([(*share_id, seq) for share_id, seq in last_seqs.items()])
    store.history.purged.put(PurgedBlock(number, bytes(bits), by_share))
    store.output.purged.append(end_seq)


def _trim_bitmap(store: Store) -> None:
    """Delete the parts of the bitmap that mark only expired rows, so that it does not grow forever."""
    for block in [block for block in store.history.purged.records.values() if not _marks_unexpired_row(store, block)]:
        store.history.purged.drop(block.block)


def _marks_unexpired_row(store: Store, block: PurgedBlock) -> bool:
    """Return whether a block of the bitmap marks a row that its share would otherwise still retain.

    `last_seqs` has the newest row that `block` marks in each share. `share.blocks` are not blocks of the bitmap, but
    the share's retained rows, oldest first.
    """
    for is_failure, namespace, last_seq in block.last_seqs:
        share = store.history.shares.records.get((is_failure, namespace))
        if share is not None and share.blocks and share.blocks[0].first_seq <= last_seq:
            return True
    return False


def is_purged(store: Store, end_seq: int) -> bool:
    """Return whether a purge or a retry has deleted a row before its expiry."""
    number, bit = divmod(end_seq, PURGED_BLOCK_SIZE)
    block = store.history.purged.records.get(number)
    return block is not None and bool(block.bits[bit // 8] & (1 << (bit % 8)))


def purged_spans(store: Store) -> list[Span]:
    """Return the completion sequence numbers of the purged tasks, as ascending inclusive ranges."""
    return spans_of(
        end_seq for _, block in sorted(store.history.purged.records.items()) for end_seq in _list_marked(block)
    )


def _list_marked(block: PurgedBlock) -> Iterator[int]:
    """Yield the position in the history (`end_seq`) of each row that a part of the bitmap marks for deletion.

    The loop visits only the bits that are set, which are often few.
    """
    bits = int.from_bytes(block.bits, "little")
    first_seq = block.block * PURGED_BLOCK_SIZE
    while bits:
        lowest_set_bit = bits & -bits  # For example, 0b0110 gives 0b0010.
        offset = lowest_set_bit.bit_length() - 1
        yield first_seq + offset
        bits ^= lowest_set_bit


def spans_of(numbers: Iterable[int]) -> list[Span]:
    """Merge ascending numbers into inclusive ranges. For example, 1, 2, 3, 7 become (1, 3) and (7, 7)."""
    spans: list[Span] = []
    for number in numbers:
        if spans and spans[-1][1] == number - 1:  # The number continues the last range.
            first, _ = spans[-1]
            spans[-1] = (first, number)
        else:
            spans.append((number, number))
    return spans
