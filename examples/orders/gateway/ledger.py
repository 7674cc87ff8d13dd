"""The gateway's append-only ledger, with a line for every payment request, including duplicates and failures.

Invariant: a line is written before the response is sent. Times are from the host's monotonic clock, which all demo
processes share.
"""

import os
from enum import StrEnum
from pathlib import Path

import msgspec

from examples.orders.gateway.faults import Fault


class TransferKind(StrEnum):
    CHARGE = "charge"
    REFUND = "refund"


class LedgerOutcome(StrEnum):
    MOVED = "moved"
    """The request charged or refunded money."""
    REPEATED = "repeated"
    """The request was a duplicate and received the original receipt."""
    REFUSED = "refused"
    """The gateway failed or rejected the request, and no money moved."""
    VOIDED = "voided"
    """The order was voided before it was charged, so there was nothing to refund."""


class LedgerLine(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    at_ns: int
    transfer: TransferKind
    key: str
    order: str
    cents: int
    previous_id: str
    """The ID of the record (such as a parcel) that the order's previous step created, or "" for the first step."""
    outcome: LedgerOutcome
    fault: Fault
    receipt: str
    """The receipt in the response, or "" if the request failed."""


class Ledger:
    """Writes the ledger. One gateway process owns the file."""

    def __init__(self, path: Path) -> None:
        """Create the ledger file, which must not exist yet.

        The gateway keeps idempotency keys only in memory, so it could not deduplicate the payments in an old ledger.
        """
        self._file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_APPEND, 0o644)
        self._encoder = msgspec.json.Encoder()

    def write(self, line: LedgerLine) -> None:
        os.write(self._file, self._encoder.encode(line) + b"\n")

    def close(self) -> None:
        os.close(self._file)


def read_ledger(path: Path) -> list[LedgerLine]:
    decoder = msgspec.json.Decoder(LedgerLine)
    return [decoder.decode(line) for line in path.read_bytes().splitlines()]
