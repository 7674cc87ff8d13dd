"""A replicated bitmap that marks the task history rows to delete, with one bit per finished task.

A row is marked when its task is purged, or when a manual retry makes the recorded outcome obsolete.

Invariant: every peer deletes the marked rows from its local task history. Even a peer that was offline, restarted or
installed a snapshot therefore never reports an outdated outcome. Rows past the retention limit need no bit.
"""

from collections.abc import Iterable, Iterator

from quorate.consensus.fsm.records.core import PURGED_BLOCK_SIZE, PurgedBlock
from quorate.consensus.fsm.store.retention import expired_end_seq, release_history_blobs
from quorate.consensus.fsm.store.store import Store

Span = tuple[int, int]
"""An inclusive range of completion sequence numbers (`end_seq`)."""


def mark_purged(store: Store, end_seq: int) -> None:
    number, bit = divmod(end_seq, PURGED_BLOCK_SIZE)
    block = store.purged.records.get(number)
    if block is None:
        _drop_old(store)
        block = PurgedBlock(number, bytes(PURGED_BLOCK_SIZE // 8))
        store.purged.put(number, block)
    else:
        store.purged.touch(number)
    bits = bytearray(block.bits)
    bits[bit >> 3] |= 1 << (bit & 7)
    block.bits = bytes(bits)
    store.newly_purged.append(end_seq)
    release_history_blobs(store, end_seq)


def _drop_old(store: Store) -> None:
    """Delete the bitmap blocks that cover only expired task history rows, so that the bitmap does not grow forever."""
    floor = expired_end_seq(store)
    for number in sorted(store.purged.records):
        if (number + 1) * PURGED_BLOCK_SIZE > floor:
            return
        store.purged.drop(number)


def is_retained(store: Store, end_seq: int) -> bool:
    """Return whether a history row is still within the retention limits on rows and bytes."""
    return expired_end_seq(store) < end_seq <= store.now.end_seq


def is_purged(store: Store, end_seq: int) -> bool:
    number, bit = divmod(end_seq, PURGED_BLOCK_SIZE)
    block = store.purged.records.get(number)
    return block is not None and bool(block.bits[bit >> 3] >> (bit & 7) & 1)


def purged_spans(store: Store) -> Iterator[Span]:
    """Iterate over the completion sequence numbers of the purged tasks, as ascending inclusive ranges."""
    return spans_of(end for number in sorted(store.purged.records) for end in _ends_in(store, number))


def spans_of(ends: Iterable[int]) -> Iterator[Span]:
    """Merge ascending numbers into inclusive ranges."""
    first = last = -1
    for end in ends:
        if end != last + 1 or first < 0:
            if first >= 0:
                yield first, last
            first = end
        last = end
    if first >= 0:
        yield first, last


def _ends_in(store: Store, number: int) -> Iterator[int]:
    for offset, byte in enumerate(store.purged.records[number].bits):
        if byte:
            start = number * PURGED_BLOCK_SIZE + offset * 8
            yield from (start + bit for bit in range(8) if byte >> bit & 1)
