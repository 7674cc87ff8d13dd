"""The retention of the task history: size accounting, the cutoff, and the bitmap of rows to delete early.

The replicated bitmap has one bit per finished task. A row is marked when its task is purged, or when a manual retry
makes the recorded outcome obsolete. Rows past the cutoff need no bit.

Invariants:
- The cutoff of the history is computed from the replicated state, so all peers expire the same tasks at the same index.
- Sizes do not depend on the encoded `Task`, which grows when a release appends a field.
- Every peer deletes the marked rows from its local task history. Even a peer that was offline, restarted or installed a
  snapshot therefore never reports an outdated outcome.
"""

from collections.abc import Iterable

from quorate.consensus.fsm.records.blobs import HistoryBlobs
from quorate.consensus.fsm.records.core import PURGED_BLOCK_SIZE, HistoryUsage, PurgedBlock
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.store.tables import encode
from quorate.conversion.blobs import find_blobs
from quorate.scheduling.model.task import Task, all_arguments

BLOCKS = 128
"""The history expires in blocks of about 1/128 of `Limits.history_bytes`, so that the state needs no size per task."""
PAGE_BYTES = 4_096
ROW_BYTES = 228
"""The size of the fixed fields in a history row."""
INDEX_BYTES = 138
"""The size of the fixed fields in the index entries of a history row."""
LINEAGE_BYTES = 128
"""The size of a parent and a root in a history row. Their index entries take about as much again."""
LABEL_BYTES = 24
ID_BYTES = 28


def payload_bytes(task: Task) -> int:
    """Return the size of the fields of a task that can be large."""
    size = len(task.args) + len(task.result or b"") + len(task.timeline) + ID_BYTES * len(task.after)
    if task.options or task.runtime or task.error or task.labels or task.retry:
        size += len(encode((task.options, task.runtime, task.error, task.labels, task.retry)))
    return size


def _stored_bytes(task: Task, payload: int) -> int:
    """Estimate the disk space of a history row, including its index entries and the unused part of its pages."""
    names = len(task.namespace) + len(task.queue) + len(task.handler) + len(task.key)
    lineage = 0 if task.lineage is None else LINEAGE_BYTES
    row = ROW_BYTES + 2 * names + len(task.principal) + len(task.trace) + len(task.types_digest) + payload + lineage
    row = PAGE_BYTES // (PAGE_BYTES // row) if row <= PAGE_BYTES else -(-row // PAGE_BYTES) * PAGE_BYTES
    if task.labels:
        # Each label is also stored in a table and in the index of that table.
        row += 2 * (len(encode(task.labels)) + LABEL_BYTES * len(task.labels))
    return row + INDEX_BYTES + names + lineage


def add_to_history(store: Store, task: Task, payload: int) -> None:
    """Count a task that has just ended, and expire the oldest tasks if the history exceeds its byte limit."""
    if store.blobs.records:
        _retain_blobs(store, task)
    usage, limit = store.now.history, store.bounds.history_bytes
    size = _stored_bytes(task, payload)
    usage.total_bytes += size
    usage.open_bytes += size
    if usage.open_bytes * BLOCKS >= limit:
        usage.blocks.append((task.end_seq, usage.open_bytes))
        usage.open_bytes = 0
    if usage.total_bytes > limit:
        trim_history(usage, limit)


def _retain_blobs(store: Store, task: Task) -> None:
    handled = task.runtime and task.runtime.handled
    values = [all_arguments(task), task.result or b"", handled or b""]
    # A journal can be large, so it is searched only in a cluster that has blobs.
    if store.blobs.records and (journal := store.workflows.records.get(task.id)) is not None:
        values += [store.journal_chunks.records[task.id, number].data for number in range(journal.chunks)]
    if (checkpoints := store.checkpoints.records.get(task.id)) is not None:
        values += [saved.state for saved in checkpoints.saved]
    if blobs := list(dict.fromkeys(find_blobs(b"".join(values)))):
        store.history_blobs.put(HistoryBlobs(task.end_seq, task.ended_age, blobs, task.id))


def release_history_blobs(store: Store, end_seq: int) -> None:
    """Release the blobs of a finished task that leaves the history."""
    if end_seq in store.history_blobs.records:
        store.history_blobs.drop(end_seq)


def trim_history(usage: HistoryUsage, limit_bytes: int) -> None:
    """Expire the oldest blocks of tasks until the rest fits in the limit."""
    while usage.total_bytes > limit_bytes and usage.blocks:
        end_seq, size = usage.blocks.pop(0)
        usage.floor = max(usage.floor, end_seq)
        usage.total_bytes -= size


def expired_end_seq(store: Store) -> int:
    """Return the highest completion sequence number that the limits on rows and bytes have expired, or 0."""
    return max(store.now.history.floor, store.now.end_seq - store.bounds.history_rows)


Span = tuple[int, int]
"""An inclusive range of completion sequence numbers (`end_seq`)."""


def mark_purged(store: Store, end_seq: int) -> None:
    number, bit = divmod(end_seq, PURGED_BLOCK_SIZE)
    block = store.purged.records.get(number)
    if block is None:  # Delete the blocks that cover only expired rows, so that the bitmap does not grow forever.
        for old in [old for old in store.purged.records if (old + 1) * PURGED_BLOCK_SIZE <= expired_end_seq(store)]:
            store.purged.drop(old)
    bits = bytearray(PURGED_BLOCK_SIZE // 8 if block is None else block.bits)
    bits[bit >> 3] |= 1 << (bit & 7)
    store.purged.put(PurgedBlock(number, bytes(bits)))
    store.output.purged.append(end_seq)
    release_history_blobs(store, end_seq)


def is_retained(store: Store, end_seq: int) -> bool:
    """Return whether a history row is still within the retention limits on rows and bytes."""
    return expired_end_seq(store) < end_seq <= store.now.end_seq


def is_purged(store: Store, end_seq: int) -> bool:
    number, bit = divmod(end_seq, PURGED_BLOCK_SIZE)
    block = store.purged.records.get(number)
    return block is not None and bool(block.bits[bit >> 3] >> (bit & 7) & 1)


def purged_spans(store: Store) -> list[Span]:
    """Return the completion sequence numbers of the purged tasks, as ascending inclusive ranges."""
    return spans_of(
        number * PURGED_BLOCK_SIZE + offset * 8 + bit
        for number, block in sorted(store.purged.records.items())
        for offset, byte in enumerate(block.bits)
        for bit in range(byte.bit_length())
        if byte >> bit & 1
    )


def spans_of(ends: Iterable[int]) -> list[Span]:
    """Merge ascending numbers into inclusive ranges."""
    spans: list[Span] = []
    for end in ends:
        spans.append((spans.pop()[0] if spans and spans[-1][1] == end - 1 else end, end))
    return spans
