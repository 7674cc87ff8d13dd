"""The external services of the shop: bank, warehouse and carrier. Tests replace them with simulated ledgers."""

from collections.abc import Mapping, Sequence
from typing import Any, Protocol


class Partner(Protocol):
    """A service that stores entries by key and rejects fencing tokens lower than one it has seen."""

    def read(self, key: str, *, fence: int | None = None) -> Sequence[Mapping[str, Any]]: ...

    def add(self, key: str, *, fence: int | None = None, **data: Any) -> None: ...


class Partners:
    bank: Partner
    warehouse: Partner
    carrier: Partner


partners = Partners()
"""The application or the test sets the three services at startup."""
