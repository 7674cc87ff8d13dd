"""What is known when all has healed: what the outboxes say, what was reconciled, and the book.

Law: plain data, asked of the peers and read from the book; the checks look at nothing else.
"""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import msgspec

from quorate.netsim.live.checks.evidence import Evidence
from quorate.netsim.live.cluster.convergence import (
    PAGE_SIZE,
    POLL_INTERVAL_S,
    REQUEST_TIMEOUT_S,
    EvidenceUnavailableError,
)
from quorate.netsim.live.cluster.http_client import PeerHttpClient
from quorate.netsim.live.orders.ledger import OrderLedger
from quorate.netsim.live.orders.order import ShopOrder
from quorate.netsim.live.orders.workload import OrderReceipt

RECONCILIATION_TIMEOUT_S = 120.0


class ObservedOutboxEntry(msgspec.Struct, frozen=True):
    """A request in an outbox, as `GET /v1/outbox` tells it."""

    number: int
    state: str
    became: list[str] = []
    why: str = ""


class ObservedReconciliation(msgspec.Struct, frozen=True):
    """A peer after a cut, as `GET /v1/reconciliations` tells it."""

    id: str
    peer: str
    phase: str
    deeds: int
    conflicts: int
    seconds: dict[str, float | None]


class ObservedConflictSide(msgspec.Struct, frozen=True):
    state: str
    peer: str | None = None
    result: Any = None

    @property
    def run(self) -> str:
        """That wrote into the book; "": none did."""
        return str(self.result.get("run", "")) if isinstance(self.result, dict) else ""


class ObservedConflict(msgspec.Struct, frozen=True):
    """What both sides did, as `GET /v1/conflicts` tells it."""

    id: str
    task: str
    cause: str
    phase: str
    island: ObservedConflictSide
    reconciliation: str | None = None
    outcome: str | None = None
    detail: str = ""
    cluster: ObservedConflictSide | None = None


class ObservedPartitionState(msgspec.Struct, frozen=True):
    """What the peers say. letters: peer -> number -> letter. untold: peer -> how much it has done on islands that the
    cluster has not heard."""

    letters: dict[str, dict[int, ObservedOutboxEntry]]
    untold: dict[str, int]
    branches: list[ObservedReconciliation]
    conflicts: list[ObservedConflict]

    @property
    def is_settled(self) -> bool:
        """Nothing is open any more."""
        letters = [letter for outbox in self.letters.values() for letter in outbox.values()]
        phases = {one.phase for one in self.branches} | {one.phase for one in self.conflicts}
        is_waiting = any(letter.state == "waiting" for letter in letters)
        return phases <= {"settled"} and not is_waiting and not any(self.untold.values())


class OrderEvidence(msgspec.Struct, frozen=True, kw_only=True):
    """`tried`: whatever was asked for at least once."""

    evidence: Evidence
    tried: frozenset[ShopOrder]
    receipts: list[OrderReceipt]
    told: ObservedPartitionState
    book: OrderLedger


async def wait_for_reconciliation(asking: PeerHttpClient) -> ObservedPartitionState:
    """What the peers say when nothing is open any more, or the time is up. Raises CannotTell."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + RECONCILIATION_TIMEOUT_S
    while True:
        told = await _fetch_state(asking)
        if told.is_settled or loop.time() > deadline:
            return told
        await asyncio.sleep(POLL_INTERVAL_S)


async def _fetch_state(asking: PeerHttpClient) -> ObservedPartitionState:
    letters, untold = {}, {}
    for peer in asking.peers:
        found = [one async for one in _paginate(asking, peer, "/v1/outbox", "letters")]
        letters[peer] = {letter.number: letter for letter in msgspec.convert(found, list[ObservedOutboxEntry])}
        untold[peer] = int((await _fetch_page(asking, peer, "/v1/reconciliations", ""))["untold"])
    first = asking.peers[0]
    branches = [one async for one in _paginate(asking, first, "/v1/reconciliations", "reconciliations")]
    conflicts = [one async for one in _paginate(asking, first, "/v1/conflicts", "conflicts")]
    return ObservedPartitionState(
        letters,
        untold,
        msgspec.convert(branches, list[ObservedReconciliation]),
        msgspec.convert(conflicts, list[ObservedConflict]),
    )


async def _paginate(asking: PeerHttpClient, peer: str, path: str, name: str) -> AsyncIterator[Any]:
    cursor: str | None = ""
    while cursor is not None:
        page = await _fetch_page(asking, peer, path, cursor)
        for one in page[name]:
            yield one
        cursor = page["cursor"]


async def _fetch_page(asking: PeerHttpClient, peer: str, path: str, cursor: str) -> dict[str, Any]:
    query = f"?limit={PAGE_SIZE}" + (f"&cursor={cursor}" if cursor else "")
    answer = await asking.request(peer, "GET", path + query, timeout_s=REQUEST_TIMEOUT_S)
    if answer.status != 200:
        raise EvidenceUnavailableError(f"{peer} was asked for {path} and answered {answer.error_text}")
    page: dict[str, Any] = answer.body
    return page
