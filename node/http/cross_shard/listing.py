"""Merges the pages of all shards into one listing.

Tasks are listed newest first, and the cursor holds a position in each shard. The other listings are sorted
by name, so the last name is the position in all shards.

Invariants:
- A shard contributes a prefix of its own page, and its position advances past exactly that prefix.
- A merged page ends at the last item that a shard returned if that shard has more, because they may come next.
- A shard that is unavailable is left out of the rest of the listing, and every later page names it. The order
  therefore holds, and only one page waits for the shard.
- Only the merged page and `MAX_CONCURRENT_PAGES` pages of shards are in memory at a time.
"""

import asyncio
import copy
import heapq
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from operator import attrgetter
from typing import Annotated, Any, Final, NamedTuple, cast
from urllib.parse import urlencode

import msgspec
from aiohttp import web

from quorate.api.compatibility import decode_response
from quorate.api.endpoint import STALE_HEADER, Endpoint
from quorate.api.parameters import PageQuery
from quorate.api.shards import ShardState
from quorate.api.tasks import TaskCountsInfo
from quorate.node.admission.errors import ProblemError
from quorate.node.http.cross_shard.status import fetch_status, select_shards, spans_shards
from quorate.node.http.parameters import encode_address_cursor, invalid_cursor
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import Middleware, RouteHandler, authorize_query
from quorate.node.http.serialization import OMITTED, encode
from quorate.node.http.service import HttpService
from quorate.node.http.shards.client import ShardRequest
from quorate.scheduling.model.shards import derive_tag
from quorate.scheduling.model.task import Task

MAX_CONCURRENT_PAGES: Final = 16
TIMEOUT_SHARE: Final = 0.8
"""The part of the request's timeout that the shards get, so that the caller is still waiting for the merged page."""


class _Cursor(msgspec.Struct, array_like=True, forbid_unknown_fields=True):
    """Shards are identified by their tags, so that the cursor of `MAX_SHARDS` shards still fits in a URL."""

    positions: dict[str, Annotated[int, msgspec.Meta(ge=0, lt=10**15)]]
    """The shards that have more items, and the sequence number below which they continue, or 0."""
    missing: dict[str, str]
    after: str = ""
    """In a listing by name, the cursor of all shards."""


class _SortFields(msgspec.Struct):
    submitted_at: str = ""
    namespace: str = ""
    name: str = ""


class _Row(NamedTuple):
    fields: _SortFields
    tag: str
    position: int
    is_last: bool
    """Whether the shard's page ends with this item."""
    has_more: bool
    body: bytes


@dataclass(frozen=True)
class _Listing:
    endpoint: Endpoint[Any]
    field: str
    position_cursor: Callable[[int], str] | None
    handler: RouteHandler


def merge_shards(field: str, position_cursor: Callable[[int], str] | None = None) -> Middleware:
    """Make a handler that lists this shard's items list those of all shards, unless the request is for one shard.

    Args:
        field: The field of the response that holds the items.
        position_cursor: Converts a sequence number to the handler's cursor. None for a listing by name.
    """

    async def handle(listing: _Listing, service: HttpService, request: HttpRequest) -> web.StreamResponse:
        if not spans_shards(service, request):
            return await listing.handler(service, request)
        return await _PageMerger(listing, service, request).respond()

    return lambda endpoint, handler: partial(handle, _Listing(endpoint, field, position_cursor, handler))


def list_positions(service: HttpService, request: HttpRequest, page: Sequence[Task]) -> list[int]:
    """Return the `positions` field of a page, which is omitted unless the page may be merged with others."""
    return [item.seq for item in page] if service.shards.enabled and "namespace" not in request.query else OMITTED


class _PageMerger:
    """Builds one merged page."""

    def __init__(self, listing: _Listing, service: HttpService, request: HttpRequest) -> None:
        self._listing = listing
        self._service = service
        self._request = request
        query = cast(PageQuery, authorize_query(listing.endpoint, request))
        self._limit = query.limit
        self._is_stale = query.consistency == "stale"
        self._names = {derive_tag(name): name for name in select_shards(service, request.caller)}
        self._cursor = self._decode_cursor(query.cursor)
        self._deadline = asyncio.get_running_loop().time() + request.timeout_s() * TIMEOUT_SHARE
        self._slots = asyncio.Semaphore(MAX_CONCURRENT_PAGES)
        self._rows: list[_Row] = []
        self._is_oversized = False
        self._outdated: dict[str, ShardState] = {}
        self._ages_s: list[float] = []
        self._counts: list[TaskCountsInfo] = []
        self._totals: list[int] = []
        self._needs_total = getattr(query, "total", False) and query.cursor is None

    async def respond(self) -> web.Response:
        cursor = self._cursor
        service = self._service
        for error in await asyncio.gather(*map(self._add_shard, list(cursor.positions)), return_exceptions=True):
            if error is not None:
                raise error
        if not self._ages_s and "cursor" not in self._request.query:  # The client should try another peer.
            detail = f"peer {service.peer.id} reaches no shard that has a quorum; retry or use `consistency=stale`"
            raise ProblemError(503, "no_quorum", detail, retry_after_s=1)
        if self._is_oversized and len(self._rows) > 1:
            self._rows.pop()
        for row in self._rows:
            cursor.positions[row.tag] = row.position
            if row.is_last and not row.has_more:
                del cursor.positions[row.tag]
        if self._rows and self._listing.position_cursor is None:
            last = self._rows[-1].fields
            cursor.after = encode_address_cursor(last.namespace, last.name) if last.namespace else last.name
        unavailable = sorted((self._names[tag], state) for tag, state in (cursor.missing | self._outdated).items())
        encoded = urlsafe_b64encode(msgspec.msgpack.encode(cursor)).rstrip(b"=").decode() if cursor.positions else None
        items = [msgspec.Raw(row.body) for row in self._rows]
        page: dict[str, Any] = {self._listing.field: items, "cursor": encoded, "unreachable_shards": dict(unavailable)}
        if len(self._counts) == len(self._names):  # A later page does not ask the shards that have no more items.
            totals = sum((Counter(counts.tasks) for counts in self._counts), Counter[str]())
            truncated = sorted({name for counts in self._counts for name in counts.truncated})
            page["counts"] = TaskCountsInfo(totals, truncated)
        if len(self._totals) == len(self._names):
            page["total"] = sum(self._totals)
        elif self._needs_total:
            detail = f"cannot count the tasks, because these shards are unavailable: {', '.join(dict(unavailable))}"
            raise ProblemError(503, "no_quorum", detail, retry_after_s=1)
        headers = {STALE_HEADER: f"{max(self._ages_s, default=0):.3f}"} if self._is_stale else None
        return service.responses.build(encode(page), index=service.peer.raft.applied_index, headers=headers or {})

    def _decode_cursor(self, text: str | None) -> _Cursor:
        if text is None:
            return _Cursor(dict.fromkeys(self._names, 0), {})
        try:
            cursor = msgspec.msgpack.decode(urlsafe_b64decode(text + "=="), type=_Cursor)
        except (ValueError, msgspec.DecodeError):
            raise invalid_cursor() from None
        if not cursor.positions or not {*cursor.positions, *cursor.missing} <= self._names.keys():
            raise invalid_cursor()
        return cursor

    async def _add_shard(self, tag: str) -> None:
        # The status distinguishes an unavailable shard from a slow search. Waiting for it does not occupy a slot.
        state = (await fetch_status(self._service, self._names[tag])).state
        if state == "ok" or (state == "no_quorum" and self._is_stale):
            try:
                async with asyncio.timeout_at(self._deadline), self._slots:
                    self._merge(tag, await self._fetch_page(tag))
            except TimeoutError:
                state = "unreachable"
            except ProblemError as problem:
                if problem.status in (400, 429):
                    raise
                state = "no_quorum" if problem.kind == "no_quorum" else "unreachable"
            else:
                if state != "ok":
                    self._outdated[tag] = state
                return
        del self._cursor.positions[tag]
        self._cursor.missing[tag] = state

    async def _fetch_page(self, tag: str) -> bytes:
        listing = self._listing
        service = self._service
        position = self._cursor.positions[tag]
        query = {name: value for name, value in self._request.query.items() if name != "cursor"}
        if listing.position_cursor is not None and position:
            query["cursor"] = listing.position_cursor(position)
        elif listing.position_cursor is None and self._cursor.after:
            query["cursor"] = self._cursor.after
        if self._names[tag] == service.shards.local:
            request = copy.copy(self._request)
            request.query = query
            local = cast(web.Response, await listing.handler(service, request))
            self._ages_s.append(float(local.headers.get(STALE_HEADER, 0)))
            return cast(bytes, local.body)
        target = f"{listing.endpoint.path}?{urlencode(query)}"
        headers = service.shards.client.credentials(self._request)
        outgoing = ShardRequest(method="GET", target=target, headers=headers, timeout_s=self._request.timeout_s())
        response = await service.shards.client.send(self._names[tag], outgoing)
        self._ages_s.append(float(response.headers.get(STALE_HEADER, 0)))
        return response.body

    def _merge(self, tag: str, body: bytes) -> None:
        """Merge a shard's page into the rows, and drop those that no longer fit on the page."""
        page = msgspec.json.decode(body, type=dict[str, msgspec.Raw])
        if "counts" in page:
            self._counts.append(decode_response(page["counts"], TaskCountsInfo))
        if "total" in page:
            self._totals.append(msgspec.json.decode(page["total"], type=int))
        items = msgspec.json.decode(page[self._listing.field], type=list[msgspec.Raw])
        if not items:
            del self._cursor.positions[tag]
            return
        is_newest_first = self._listing.position_cursor is not None
        positions = msgspec.json.decode(page["positions"]) if is_newest_first else [0] * len(items)
        if is_newest_first:  # Exclude later submissions even if no item of the shard is on this page.
            self._cursor.positions[tag] = positions[0] + 1
        has_more = msgspec.json.decode(page["cursor"]) is not None
        rows = (
            _Row(msgspec.json.decode(item, type=_SortFields), tag, position, item is items[-1], has_more, bytes(item))
            for item, position in zip(items, positions, strict=True)
        )
        key = attrgetter(*(("fields.submitted_at", "tag") if is_newest_first else ("fields.namespace", "fields.name")))
        merged = heapq.merge(self._rows, rows, key=key, reverse=is_newest_first)
        self._rows = []
        size_bytes = 0
        for row in merged:
            self._rows.append(row)
            size_bytes += len(row.body)
            # The row that exceeds the limit stays until the end, so that no smaller row of another shard overtakes it.
            self._is_oversized = bool(self._limit) and size_bytes > self._service.settings.limits.page_bytes
            if self._is_oversized or len(self._rows) == self._limit or (row.is_last and row.has_more):
                break
