"""Which ends of tasks history forgets before their time: somebody said so, or the task lives again.

Law: the state alone says it, one bit for each; every peer's history follows, however late. So a peer that was away,
restarts or installs a snapshot forgets the same, and never takes an earlier end of a task for its last. What retention
has dropped anyway needs no bit.
"""

from collections.abc import Iterable, Iterator

from quorate.consensus.fsm.records.core import PURGED_BLOCK_SIZE, PurgedBlock
from quorate.consensus.fsm.store.store import Store

Span = tuple[int, int]
"""First and last `end_seq`."""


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


def _drop_old(store: Store) -> None:
    """Blocks all of which retention has dropped: there are never more than history has rows for, and one."""
    floor = store.now.end_seq - store.bounds.history_rows
    for number in sorted(store.purged.records):
        if (number + 1) * PURGED_BLOCK_SIZE > floor:
            return
        store.purged.drop(number)


def is_retained(store: Store, end_seq: int) -> bool:
    """Whether history may still have that end, as far as retention goes."""
    return max(0, store.now.end_seq - store.bounds.history_rows) < end_seq <= store.now.end_seq


def is_purged(store: Store, end_seq: int) -> bool:
    number, bit = divmod(end_seq, PURGED_BLOCK_SIZE)
    block = store.purged.records.get(number)
    return block is not None and bool(block.bits[bit >> 3] >> (bit & 7) & 1)


def purged_spans(store: Store) -> Iterator[Span]:
    """All of them, lowest first."""
    return spans_of(end for number in sorted(store.purged.records) for end in _ends_in(store, number))


def spans_of(ends: Iterable[int]) -> Iterator[Span]:
    """Rising numbers as spans."""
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
    for place, byte in enumerate(store.purged.records[number].bits):
        if byte:
            start = number * PURGED_BLOCK_SIZE + place * 8
            yield from (start + bit for bit in range(8) if byte >> bit & 1)
