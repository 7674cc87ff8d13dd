"""`client.reconciliations`: what peers that had been cut off have brought back, and what a person has to decide.

Law: a conflict shows what both sides say; it is settled once.
"""

from collections.abc import Callable, Coroutine, Sequence
from datetime import datetime
from typing import Any, Literal, TypedDict, Unpack

import msgspec

from quorate.client.protocol.filters import Consistency
from quorate.client.protocol.messages import ClientRequest, Effect
from quorate.client.transport.http import HttpTransport

PAGE = "1000"

Keep = Literal["cluster", "island", "merge", "compensate"]


class ReconciliationInfo(msgspec.Struct, frozen=True):
    """What one peer brought back after one cut.

    phase: `telling` (more follows), `open` (some conflicts are), `settled`. seen: the peers it saw meanwhile. deeds:
    what its island had done; of these `taken` were new to the cluster, `joined` waited there and ran nowhere, `known`
    it had heard of, the rest are `conflicts`. seconds: `cut`, then until `heard`, `told`, `settled`; `total` from the
    end of the cut on.
    """

    id: str
    peer: str
    phase: str
    cut_at: datetime
    healed_at: datetime
    seen: tuple[str, ...] = ()
    deeds: int = 0
    taken: int = 0
    joined: int = 0
    known: int = 0
    conflicts: int = 0
    open: int = 0
    over_quota: int = 0
    seconds: dict[str, float | None] = {}


class UntoldInfo(msgspec.Struct, frozen=True):
    """What one peer has done on islands and the cluster has not heard; held_up: why that does not take it now."""

    untold: int = 0
    held_up: str | None = None


class AccountInfo(msgspec.Struct, frozen=True):
    """What one side has to say of a task."""

    state: str
    peer: str | None = None
    attempts: int = 0
    started_at: datetime | None = None
    ended_at: datetime | None = None
    result: Any = None
    error: dict[str, str] | None = None


class ConflictInfo(msgspec.Struct, frozen=True):
    """A task that an island has done, and of which the cluster has something else to say.

    phase: `settled`; or `waiting`, `merging`, `compensating`; or `needs_intervention`: a person has to decide, and `detail` says why.
    outcome: `cluster`, `island`, `merged` or `compensated`; None while it is open.
    """

    id: str
    task: str
    cause: str
    on_conflict: str
    phase: str
    island: AccountInfo
    cluster: AccountInfo | None = None
    outcome: str | None = None
    reconciliation: str | None = None
    namespace: str = ""
    handler: str = ""
    detail: str = ""
    by_task: str | None = None
    since: datetime | None = None
    settled_at: datetime | None = None
    decided_by: str | None = None


class ConflictFilters(TypedDict, total=False):
    """phase: also `open`, for all that are not settled."""

    reconciliation: str
    phase: str
    namespace: str
    handler: str
    task: str


class _Reconciliations(msgspec.Struct, frozen=True):
    reconciliations: list[ReconciliationInfo]
    cursor: str | None


class _Conflicts(msgspec.Struct, frozen=True):
    conflicts: list[ConflictInfo]
    cursor: str | None


_read_one = msgspec.json.Decoder(ReconciliationInfo).decode
_read_untold = msgspec.json.Decoder(UntoldInfo).decode
_read_many = msgspec.json.Decoder(_Reconciliations).decode
_read_conflict = msgspec.json.Decoder(ConflictInfo).decode
_read_conflicts = msgspec.json.Decoder(_Conflicts).decode


class AsyncReconciliations:
    """As `Reconciliations`; what blocks there is awaited here."""

    def __init__(self, calls: HttpTransport) -> None:
        self._calls = calls

    async def list(
        self, *, peer: str = "", phase: str = "", limit: int = 1_000, consistency: Consistency = "linearizable"
    ) -> Sequence[ReconciliationInfo]:
        """Newest first."""
        query = {"consistency": consistency, **({"peer": peer} if peer else {}), **({"phase": phase} if phase else {})}
        found: list[ReconciliationInfo] = []
        cursor: str | None = ""
        while cursor is not None and len(found) < limit:
            page = _read_many(await self._page("/v1/reconciliations", query, cursor))
            found, cursor = found + page.reconciliations, page.cursor
        return found[:limit]

    async def pending_upload(self) -> UntoldInfo:
        """Of the peer that answers: use a client of that peer alone. Also while it is cut off."""
        query = {"limit": "1", "consistency": "stale"}
        return _read_untold(
            (await self._calls.send(ClientRequest("GET", "/v1/reconciliations", Effect.READ, query=query))).body
        )

    async def get(self, reconciliation: str) -> ReconciliationInfo:
        """Raises NotFound."""
        call = ClientRequest("GET", f"/v1/reconciliations/{reconciliation}", Effect.READ)
        return _read_one((await self._calls.send(call)).body)

    async def conflicts(self, limit: int = 1_000, **filters: Unpack[ConflictFilters]) -> Sequence[ConflictInfo]:
        """Newest first."""
        query = {name: str(value) for name, value in filters.items() if value}
        found: list[ConflictInfo] = []
        cursor: str | None = ""
        while cursor is not None and len(found) < limit:
            page = _read_conflicts(await self._page("/v1/conflicts", query, cursor))
            found, cursor = found + page.conflicts, page.cursor
        return found[:limit]

    async def conflict(self, conflict: str) -> ConflictInfo:
        """Raises NotFound."""
        return _read_conflict(
            (await self._calls.send(ClientRequest("GET", f"/v1/conflicts/{conflict}", Effect.READ))).body
        )

    async def resolve(self, conflict: str, keep: Keep) -> ConflictInfo:
        """Decide an open one. Raises Conflict if it is settled otherwise, or cannot be settled so."""
        body = msgspec.json.encode({"keep": keep})
        call = ClientRequest("POST", f"/v1/conflicts/{conflict}/resolve", Effect.SAFE, body=body)
        return _read_conflict((await self._calls.send(call)).body)

    async def _page(self, path: str, query: dict[str, str], cursor: str) -> bytes:
        query = {**query, "limit": PAGE, **({"cursor": cursor} if cursor else {})}
        return (await self._calls.send(ClientRequest("GET", path, Effect.READ, query=query))).body


Run = Callable[[Callable[[HttpTransport], Coroutine[Any, Any, Any]]], Any]


class Reconciliations:
    """What peers that had been cut off have brought back. Safe from any thread."""

    def __init__(self, run: Run) -> None:
        self._run = run

    def list(
        self, *, peer: str = "", phase: str = "", limit: int = 1_000, consistency: Consistency = "linearizable"
    ) -> Sequence[ReconciliationInfo]:
        """Newest first."""
        told: Sequence[ReconciliationInfo] = self._run(
            lambda calls: AsyncReconciliations(calls).list(peer=peer, phase=phase, limit=limit, consistency=consistency)
        )
        return told

    def pending_upload(self) -> UntoldInfo:
        """Of the peer that answers: use a client of that peer alone. Also while it is cut off."""
        told: UntoldInfo = self._run(lambda calls: AsyncReconciliations(calls).pending_upload())
        return told

    def get(self, reconciliation: str) -> ReconciliationInfo:
        """Raises NotFound."""
        told: ReconciliationInfo = self._run(lambda calls: AsyncReconciliations(calls).get(reconciliation))
        return told

    def conflicts(self, limit: int = 1_000, **filters: Unpack[ConflictFilters]) -> Sequence[ConflictInfo]:
        """Newest first."""
        told: Sequence[ConflictInfo] = self._run(lambda calls: AsyncReconciliations(calls).conflicts(limit, **filters))
        return told

    def conflict(self, conflict: str) -> ConflictInfo:
        """Raises NotFound."""
        told: ConflictInfo = self._run(lambda calls: AsyncReconciliations(calls).conflict(conflict))
        return told

    def resolve(self, conflict: str, keep: Keep) -> ConflictInfo:
        """Decide an open one. Raises Conflict if it is settled otherwise, or cannot be settled so."""
        told: ConflictInfo = self._run(lambda calls: AsyncReconciliations(calls).resolve(conflict, keep))
        return told
