"""The records that account for the history, and their in-memory indexes. See `history/retention.py`."""

from collections.abc import Callable, Mapping
from operator import attrgetter
from typing import Literal

import msgspec

from quorate.consensus.fsm.records.sorted_index import SortedIndex
from quorate.scheduling.model.history import ShareId
from quorate.scheduling.model.types import Count, Instant

CapacityLimit = Literal["history_rows", "history_bytes", "failure_bytes", "blob_bytes"]


class HistoryBlock(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
    """Consecutive rows of one share that expire together, so that the state needs no entry per row."""

    first_seq: Count
    last_seq: Count
    from_age: Instant
    """No row of the block has ended earlier than this, so none expires before that age does."""
    until_age: Instant
    """No row of the block has ended later than this."""
    size_bytes: Count = 0
    tasks: Count = 0
    named_records: Count = 0
    dropped_signals: Count = 0


class HistoryShare(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
    """The failures of one namespace in the history, or its other rows."""

    is_failure: bool
    namespace: str
    blocks: list[HistoryBlock] = []
    """The retained rows, oldest first."""
    size_bytes: Count = 0
    tasks: Count = 0
    floor: Count = 0
    """The highest `end_seq` that a lack of capacity has expired."""
    floor_age: Instant = 0
    """No row that has expired early has ended later than this. The record is needed until that age has expired too."""
    expired_early: Count = 0
    """The number of tasks and named records that a lack of capacity has expired."""
    expired_early_age: Instant = 0
    """The cluster's age when that last happened."""
    expired_early_limit: CapacityLimit | None = None
    """The limit that caused it."""

    @property
    def id(self) -> ShareId:
        return self.is_failure, self.namespace

    @property
    def dropped_signals(self) -> int:
        return sum([block.dropped_signals for block in self.blocks])

    @property
    def oldest_age(self) -> int:
        """The age whose expiry requires the next change to this record."""
        return self.blocks[0].until_age if self.blocks else self.floor_age


class EarlyExpiry(msgspec.Struct, frozen=True, gc=False):
    """A report that tasks or named records have left the history before the end of their retention period."""

    is_failure: bool
    namespace: str
    count: int
    limit: CapacityLimit


class ShareRanking:
    """Ranks the shares of one pool by `usage_of`, which returns their size in bytes or their number of tasks.

    The ranking is rarely needed, so a share that changes is only noted in `changed` until the next `find_largest`.
    """

    def __init__(self, usage_of: Callable[[HistoryShare], int]) -> None:
        self._usage_of = usage_of
        self._order: SortedIndex[tuple[int, int, str]] = SortedIndex()
        self._positions: dict[str, tuple[int, int, str]] = {}
        self.changed: dict[str, HistoryShare] = {}

    def forget(self, namespace: str) -> None:
        self.changed.pop(namespace, None)
        if namespace in self._positions:
            self._order.remove(self._positions.pop(namespace))

    def find_largest(self) -> str | None:
        """Return the namespace that uses the most. Among equals, return the one with the oldest rows.

        The changed shares are ranked again first. The result is None if no share has rows.
        """
        for share in list(self.changed.values()):
            self.forget(share.namespace)  # This removes its old position and its entry in `changed`.
            if share.blocks:  # The blocks describe the share's rows, oldest first.
                position = (-self._usage_of(share), share.blocks[0].first_seq, share.namespace)
                self._positions[share.namespace] = position
                self._order.add(position)
        return self._order[0][2] if self._order else None


class HistoryPool:
    """The totals of all shares of failures, or of all other shares."""

    def __init__(self) -> None:
        self.size_bytes = 0
        self.tasks = 0
        self.expiring: SortedIndex[tuple[int, str]] = SortedIndex()
        """(`HistoryShare.oldest_age`, namespace) of each share."""
        self.by_bytes = ShareRanking(attrgetter("size_bytes"))
        self.by_tasks = ShareRanking(attrgetter("tasks"))


class HistoryIndex:
    """In-memory index of the shares, rebuilt on restore."""

    def __init__(self) -> None:
        self.ordinary = HistoryPool()
        self.failures = HistoryPool()
        self._floors: dict[ShareId, int] = {}
        self._copied_floors: dict[ShareId, int] | None = None

    def pool_of(self, is_failure: bool) -> HistoryPool:
        return self.failures if is_failure else self.ordinary

    @property
    def floors(self) -> Mapping[ShareId, int]:
        """The floors that are not 0. Later entries do not change the result, so other threads can use it."""
        if self._copied_floors is None:
            self._copied_floors = dict(self._floors)
        return self._copied_floors

    def adjust(self, share: HistoryShare, change: int) -> None:
        """Add a share to the index if `change` is 1, or remove it if `change` is -1.

        This updates the totals of the share's pool, the order in which its shares expire, and their rankings by size.

        The index also keeps the share's *floor*, which is the position in completion order (`end_seq`) up to which its
        rows have expired early for lack of capacity. The floor is 0 if no row has expired early.
        """
        pool = self.pool_of(share.is_failure)
        pool.size_bytes += change * share.size_bytes
        pool.tasks += change * share.tasks
        pool.expiring.adjust((share.oldest_age, share.namespace), change)
        for ranking in (pool.by_bytes, pool.by_tasks):
            ranking.forget(share.namespace)
            if change > 0:
                ranking.changed[share.namespace] = share
        if share.floor:
            self._copied_floors = None  # `floors` makes a new copy, because other threads may still use the old one.
            if change > 0:
                self._floors[share.id] = share.floor
            else:
                del self._floors[share.id]

    def add_usage(self, share: HistoryShare, size_bytes: int, tasks: int) -> None:
        """Change the totals of a share and of its pool together. The amounts can be negative.

        The caller must have marked the share as changed with `touch`, so that the state hash is updated. The rankings
        only note the share in `changed`, and the next `find_largest` ranks it again.
        """
        share.size_bytes += size_bytes
        share.tasks += tasks
        pool = self.failures if share.is_failure else self.ordinary
        pool.size_bytes += size_bytes
        pool.tasks += tasks
        pool.by_bytes.changed[share.namespace] = share
        pool.by_tasks.changed[share.namespace] = share
