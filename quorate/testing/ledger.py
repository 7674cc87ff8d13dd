"""Something outside the cluster that keeps entries under keys: a payment provider, a warehouse, a row of a database.

Law: it knows nothing of the cluster. Shown a fence, it remembers the highest one per key and refuses every lower one,
for good; shown none, it does what it is asked, as most things do.
"""

from collections.abc import Mapping
from typing import Any

from quorate.testing.effects import ExternalSystems

Entry = Mapping[str, Any]


class LedgerFenceError(Exception):
    """The caller's attempt has been replaced: a later one has already shown its fence here."""

    def __init__(self, key: str, fence: int, highest: int) -> None:
        super().__init__(f"{key}: fence {fence} is stale, {highest} was shown before")
        self.key = key
        self.fence = fence
        self.highest = highest


class Ledger:
    """Made by `cluster.ledger(name)`. Its calls take virtual time in handlers; they are the effects `<name>.look` and
    `<name>.add`."""

    def __init__(self, name: str, outside: ExternalSystems) -> None:
        self.name = name
        self._external = outside
        self._entries: dict[str, list[Entry]] = {}
        self._highest: dict[str, int] = {}

    def read(self, key: str, *, fence: int | None = None) -> list[Entry]:
        """The entries under `key`, oldest first. Raises StaleFence."""
        return self._external.call(self._read, key, fence)

    def add(self, key: str, *, fence: int | None = None, **facts: Any) -> None:
        """One more entry. Raises StaleFence."""
        self._external.call(self._add, key, fence, facts)

    def _read(self, key: str, fence: int | None) -> list[Entry]:
        self._check_fence(key, fence)
        self._external.effect(f"{self.name}.look", {"key": key})
        return list(self._entries.get(key, ()))

    def _add(self, key: str, fence: int | None, facts: Entry) -> None:
        self._check_fence(key, fence)
        self._entries.setdefault(key, []).append(facts)
        self._external.effect(f"{self.name}.add", {"key": key, **facts})

    def _check_fence(self, key: str, fence: int | None) -> None:
        if fence is None:
            return
        highest = self._highest.get(key, 0)
        if fence < highest:
            self._external.effect(f"{self.name}.refused", {"key": key, "fence": fence, "highest": highest})
            raise LedgerFenceError(key, fence, highest)
        self._highest[key] = fence
