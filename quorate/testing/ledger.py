"""A fake external store, standing in for a payment provider or a database.

The ledger records the highest fencing token for each key and rejects lower ones. A call without a token is always
accepted, as it would be by most real services.
"""

from collections.abc import Mapping
from typing import Any

from quorate.errors import LeaseLostError
from quorate.testing.effects import ExternalSystems

Entry = Mapping[str, Any]


class LedgerFenceError(LeaseLostError):
    """A ledger rejected a fencing token because a later attempt has already used the key.

    Attributes:
        key: The ledger key.
        fence: The rejected token.
        highest: The highest token seen for the key.
    """

    def __init__(self, key: str, fence: int, highest: int) -> None:
        super().__init__(f"{key}: stale fencing token {fence}; the highest seen is {highest}")
        self.key = key
        self.fence = fence
        self.highest = highest


class Ledger:
    """A fake append-only store, created by `cluster.ledger(name)`.

    A call from a handler has simulated network latency. Each call appears in `cluster.effects()` as `<name>.read` or
    `<name>.add`, or as `<name>.refused` if its fencing token was stale.
    """

    def __init__(self, name: str, external: ExternalSystems) -> None:
        self.name = name
        self._external = external
        self._entries: dict[str, list[Entry]] = {}
        self._highest: dict[str, int] = {}

    def read(self, key: str, *, fence: int | None = None) -> list[Entry]:
        """Read the entries under a key.

        Args:
            key: Ledger key.
            fence: Fencing token to check, if any.

        Returns:
            The entries, oldest first.

        Raises:
            LedgerFenceError: The token is stale.
        """
        return self._external.call(f"{self.name}.read", self._read, key, fence)

    def add(self, key: str, *, fence: int | None = None, **data: Any) -> None:
        """Append an entry under a key.

        Args:
            key: Ledger key.
            fence: Fencing token to check, if any.
            **data: Fields of the entry.

        Raises:
            LedgerFenceError: The token is stale.
        """
        self._external.call(f"{self.name}.add", self._add, key, fence, data)

    def _read(self, key: str, fence: int | None) -> list[Entry]:
        self._check_fence(key, fence)
        self._external.effect(f"{self.name}.read", {"key": key})
        return list(self._entries.get(key, ()))

    def _add(self, key: str, fence: int | None, data: Entry) -> None:
        self._check_fence(key, fence)
        self._entries.setdefault(key, []).append(data)
        self._external.effect(f"{self.name}.add", {"key": key, **data})

    def _check_fence(self, key: str, fence: int | None) -> None:
        if fence is None:
            return
        highest = self._highest.get(key, 0)
        if fence < highest:
            self._external.effect(f"{self.name}.refused", {"key": key, "fence": fence, "highest": highest})
            raise LedgerFenceError(key, fence, highest)
        self._highest[key] = fence
