"""Orders idempotency records by age, both overall and for each principal.

Invariant: the order depends only on the records, so a peer that restored a snapshot evicts the same ones.
"""

from collections import OrderedDict, deque

from quorate.consensus.fsm.records.core import IdempotencyRecord


class IdempotencyIndex:
    def __init__(self) -> None:
        self.by_age: OrderedDict[str, IdempotencyRecord] = OrderedDict()
        self.by_principal: dict[str, deque[str]] = {}
        """The keys of each principal that has records, oldest first."""

    def add(self, record: IdempotencyRecord) -> None:
        self.by_age[record.key] = record
        self.by_principal.setdefault(record.principal, deque()).append(record.key)

    def sort(self) -> None:
        """Restore the order after the records were added in an arbitrary one."""
        records = sorted(self.by_age.values(), key=lambda record: record.number)
        self.by_age.clear()
        self.by_principal.clear()
        for record in records:
            self.add(record)

    def next_expiry(self) -> int | None:
        return next(iter(self.by_age.values())).until if self.by_age else None

    def pop_oldest(self) -> str:
        """Remove the oldest record and return its key."""
        return self._pop(next(iter(self.by_age.values())).principal)

    def evict(self) -> str:
        """Remove the oldest record of the principal that has the most records, and return its key."""
        return self._pop(max(self.by_principal, key=lambda principal: (len(self.by_principal[principal]), principal)))

    def _pop(self, principal: str) -> str:
        keys = self.by_principal[principal]
        key = keys.popleft()
        if not keys:
            del self.by_principal[principal]
        del self.by_age[key]
        return key
