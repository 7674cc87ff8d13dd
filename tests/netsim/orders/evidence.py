"""Collect the data that the checks of the shop orders test examine.

It consists of the ledger of charges and the peers' reports on network partitions: submissions stored for later delivery
(outboxes), uploads of results (reconciliations) and conflicting results. The checks use only this data and never
contact the cluster.
"""

import contextlib
from typing import Any

import msgspec

from quorate.netsim.live.evidence import Evidence
from quorate.netsim.live.harness import PAGE_SIZE, REQUEST_TIMEOUT_S, fetch_items
from quorate.netsim.live.http_client import PeerHttpClient
from tests.netsim.orders.ledger import OrderLedger
from tests.netsim.orders.order import ShopOrder
from tests.netsim.orders.workload import OrderReceipt
from tests.polling import eventually_async

RECONCILIATION_TIMEOUT_S = 120.0


class ObservedOutboxEntry(msgspec.Struct, frozen=True):
    """An outbox entry from `GET /v1/outbox`."""

    number: int
    state: str
    committed_ids: list[str] = []
    reason: str = ""


class ObservedReconciliation(msgspec.Struct, frozen=True):
    """An item of `GET /v1/reconciliations`: the merging of one peer's results after a network partition."""

    id: str
    peer: str
    phase: str
    results: int
    conflicts: int
    seconds: dict[str, float | None]


class ObservedConflictSide(msgspec.Struct, frozen=True):
    state: str
    peer: str | None = None
    result: Any = None

    @property
    def run(self) -> str:
        """The ID of the handler run that produced this result, or "" if there is none."""
        return str(self.result.get("run", "")) if isinstance(self.result, dict) else ""


class ObservedConflict(msgspec.Struct, frozen=True):
    """An item of `GET /v1/conflicts`: a task that has competing results after a network partition."""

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
    """What the peers report about the submissions and results that they stored during network partitions.

    Outbox entries are keyed by peer and then by entry number.
    """

    outboxes: dict[str, dict[int, ObservedOutboxEntry]]
    pending_uploads: dict[str, int]
    reconciliations: list[ObservedReconciliation]
    conflicts: list[ObservedConflict]

    @property
    def is_settled(self) -> bool:
        """Whether all submissions, results and conflicts left over from network partitions have been processed."""
        entries = [entry for outbox in self.outboxes.values() for entry in outbox.values()]
        phases = {item.phase for item in self.reconciliations} | {item.phase for item in self.conflicts}
        is_waiting = any(entry.state == "waiting" for entry in entries)
        return phases <= {"settled"} and not is_waiting and not any(self.pending_uploads.values())


class OrderEvidence(msgspec.Struct, frozen=True, kw_only=True):
    """Everything that the order checks examine. `tried` holds every order that was submitted at least once."""

    evidence: Evidence
    tried: frozenset[ShopOrder]
    receipts: list[OrderReceipt]
    partition_state: ObservedPartitionState
    ledger: OrderLedger


async def wait_for_reconciliation(http: PeerHttpClient) -> ObservedPartitionState:
    """Wait until the cluster has merged all work done during network partitions, and return what the peers report.

    A timeout raises no error, because the checks report what is left.
    """

    async def is_settled() -> bool:
        return (await _fetch_state(http)).is_settled

    with contextlib.suppress(AssertionError):
        await eventually_async(is_settled, RECONCILIATION_TIMEOUT_S)
    return await _fetch_state(http)


async def _fetch_state(http: PeerHttpClient) -> ObservedPartitionState:
    entries, pending_uploads = {}, {}
    for peer in http.peers:
        found = await fetch_items(http, peer, f"/v1/outbox?limit={PAGE_SIZE}", "entries")
        entries[peer] = {entry.number: entry for entry in msgspec.convert(found, list[ObservedOutboxEntry])}
        response = await http.request(peer, "GET", "/v1/reconciliations", timeout_s=REQUEST_TIMEOUT_S)
        pending_uploads[peer] = int(response.body["pending_uploads"])
    first = http.peers[0]
    reconciliations = await fetch_items(http, first, f"/v1/reconciliations?limit={PAGE_SIZE}", "reconciliations")
    conflicts = await fetch_items(http, first, f"/v1/conflicts?limit={PAGE_SIZE}", "conflicts")
    return ObservedPartitionState(
        entries,
        pending_uploads,
        msgspec.convert(reconciliations, list[ObservedReconciliation]),
        msgspec.convert(conflicts, list[ObservedConflict]),
    )
