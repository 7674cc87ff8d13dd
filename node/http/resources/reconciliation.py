"""`/v1/reconciliations` and `/v1/conflicts`: reports on tasks that peers ran during a network partition.

Those peers upload their results when the network recovers. An operator can resolve any result that conflicts with the
cluster's state. A conflict is visible to every principal that can read the task's namespace.
"""

import asyncio
from collections.abc import Callable
from typing import Final, TypeVar, get_args

import msgspec
from aiohttp import web

from quorate.api import reconciliation as api
from quorate.api.reconciliation import (
    ConflictInfo,
    ConflictListInfo,
    ConflictSideInfo,
    ReconciliationDurationsInfo,
    ReconciliationInfo,
    ReconciliationListInfo,
    ReconciliationPhase,
    ResolveRequest,
)
from quorate.consensus.fsm.queries.reconciliation import ReconciliationQueries
from quorate.consensus.fsm.records.conflicts import ConflictRecord, ConflictSide, Phase, ReconciliationRecord
from quorate.consensus.protocol.commands import ResolveConflict
from quorate.consensus.protocol.rejections import expand_message
from quorate.node.admission.decode import decode
from quorate.node.admission.errors import ProblemError, invalid_field
from quorate.node.http.consistency import prepare_read
from quorate.node.http.pagination import parse_integer, parse_limit
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import route
from quorate.node.http.serialization import encode, format_hlc, format_optional_hlc, format_time
from quorate.node.http.service import HttpService
from quorate.node.http.task_info import render_error
from quorate.scheduling.model.hlc import wall_ms_of

R = TypeVar("R", ConflictRecord, ReconciliationRecord)
YIELD_EVERY: Final = 1_000
"""Number of records to scan before yielding to the event loop."""


def _current_phase(record: ReconciliationRecord) -> ReconciliationPhase:
    if not record.uploaded_stamp:
        return "uploading"
    return "open" if record.open else "settled"


def render_reconciliation(record: ReconciliationRecord) -> ReconciliationInfo:
    episode = record.episode
    return ReconciliationInfo(
        id=str(record.number),
        peer=episode.peer,
        phase=_current_phase(record),
        partitioned_at=format_time(episode.started_ms),
        healed_at=format_time(episode.healed_ms),
        island_peers=episode.seen,
        results=record.uploaded,
        imported=record.taken,
        adopted=record.joined,
        duplicates=record.known,
        conflicts=record.conflicts,
        open=record.open,
        over_quota=record.over_quota,
        seconds=_render_durations(record),
    )


def _render_durations(record: ReconciliationRecord) -> ReconciliationDurationsInfo:
    episode, settled = record.episode, record.settled_stamp
    healed = episode.healed_ms
    return ReconciliationDurationsInfo(
        partition=_seconds_between(episode.started_ms, healed),
        first_upload=_seconds_between(healed, wall_ms_of(record.since)),
        upload=_seconds_between(wall_ms_of(record.since), wall_ms_of(record.uploaded_stamp))
        if record.uploaded_stamp
        else None,
        resolution=_seconds_between(wall_ms_of(record.uploaded_stamp), wall_ms_of(settled)) if settled else None,
        total=_seconds_between(healed, wall_ms_of(settled)) if settled else None,
    )


def _seconds_between(first_ms: int, second_ms: int) -> float:
    """Return the interval in seconds, clamped at 0 because the two times can come from different clocks."""
    return max(0, second_ms - first_ms) / 1000


def render_conflict(conflict: ConflictRecord, records: ReconciliationQueries) -> ConflictInfo:
    episode = records.episode(conflict.episode)
    return ConflictInfo(
        id=str(conflict.number),
        reconciliation=None if episode is None else str(episode.number),
        task=conflict.task,
        namespace=conflict.namespace,
        handler=conflict.handler,
        cause=conflict.cause,
        on_conflict=conflict.rule,
        phase=conflict.phase,
        outcome=conflict.outcome or None,
        detail=expand_message(conflict.detail),
        resolver_task=conflict.awaits if conflict.phase in ("merging", "compensating") else None,
        since=format_hlc(conflict.since),
        settled_at=format_optional_hlc(conflict.settled_stamp),
        decided_by=conflict.by or None,
        island=_render_side(conflict.island),
        cluster=None if conflict.cluster is None else _render_side(conflict.cluster),
    )


def _render_side(side: ConflictSide) -> ConflictSideInfo:
    return ConflictSideInfo(
        state=side.state,
        peer=side.peer or None,
        attempts=side.attempts,
        started_at=format_optional_hlc(side.began_stamp),
        ended_at=format_optional_hlc(side.ended_stamp),
        result=msgspec.Raw(side.result or b"null"),
        error=render_error(side.error),
    )


@route(api.LIST)
async def list_reconciliations(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    query = request.query
    peer, phase = query.get("peer"), _parse_choice("phase", query.get("phase"), get_args(ReconciliationPhase))
    limit, below = parse_limit(query.get("limit")), _parse_cursor(query.get("cursor"))
    index, headers = await prepare_read(service, request, query.get("consistency"))

    def matches(record: ReconciliationRecord) -> bool:
        return peer in (None, record.episode.peer) and phase in (None, _current_phase(record))

    records = service.peer.machine.reconciliation
    page, cursor = await _paginate(records.episodes(below), matches, limit)
    pending_uploads, upload_error = (
        service.peer.islands.island.offline_log.pending_upload,
        service.peer.islands.uploader.last_rejection or None,
    )
    info = ReconciliationListInfo(
        [render_reconciliation(record) for record in page], cursor, pending_uploads, upload_error
    )
    return service.responses.json(encode(info), index=index, headers=headers)


@route(api.GET)
async def get_reconciliation(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    number = _number_from_path(request)
    index, headers = await prepare_read(service, request, request.query.get("consistency"))
    record = service.peer.machine.reconciliation.episode_by_number(number)
    if record is None:
        raise _not_found("reconciliation", number)
    return service.responses.json(encode(render_reconciliation(record)), index=index, headers=headers)


@route(api.LIST_CONFLICTS)
async def list_conflicts(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    query = request.query
    phase, namespace = _parse_choice("phase", query.get("phase"), ("open", *get_args(Phase))), query.get("namespace")
    request.authorize(namespace)
    number = None if "reconciliation" not in query else parse_integer(query["reconciliation"], "reconciliation")
    limit, below = parse_limit(query.get("limit")), _parse_cursor(query.get("cursor"))
    index, headers = await prepare_read(service, request, query.get("consistency"))
    records = service.peer.machine.reconciliation
    episode = None if number is None else records.episode_by_number(number)
    if number is not None and episode is None:
        raise _not_found("reconciliation", number)

    def matches(conflict: ConflictRecord) -> bool:
        return (
            episode in (None, records.episode(conflict.episode))
            and (phase in (None, conflict.phase) or (phase == "open" and conflict.phase != "settled"))
            and namespace in (None, conflict.namespace)
            and query.get("handler") in (None, conflict.handler)
            and query.get("task") in (None, conflict.task)
        )

    max_bytes = service.settings.limits.page_bytes
    page, cursor = await _paginate(records.conflicts(below), matches, limit, lambda conflict: conflict.size, max_bytes)
    info = ConflictListInfo([render_conflict(conflict, records) for conflict in page], cursor)
    return service.responses.json(encode(info), index=index, headers=headers)


@route(api.GET_CONFLICT)
async def get_conflict(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    number = _number_from_path(request)
    index, headers = await prepare_read(service, request, request.query.get("consistency"))
    return service.responses.json(_encode_conflict(service, request, number), index=index, headers=headers)


@route(api.RESOLVE_CONFLICT)
async def resolve_conflict(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    timeout_s, number = request.timeout_s(), _number_from_path(request)
    body = decode(await request.json_body(), ResolveRequest)
    await service.gateway.read_index(timeout_s)
    _encode_conflict(service, request, number)
    index = await service.gateway.propose(ResolveConflict(number, body.keep, request.principal), timeout_s)
    return service.responses.json(_encode_conflict(service, request, number), index=index)


def _encode_conflict(service: HttpService, request: HttpRequest, number: int) -> bytes:
    """Look up a reconciliation conflict and return it as JSON.

    Raises:
        ProblemError: The conflict does not exist.
        AccessDeniedError: The caller may not access it.
    """
    records = service.peer.machine.reconciliation
    conflict = records.conflict(number)
    if conflict is None:
        raise _not_found("conflict", number)
    request.authorize_object(conflict.namespace, "number")
    info = render_conflict(conflict, records)
    if not request.caller.allows("read", conflict.namespace):
        info.detail = ""
        for side in filter(None, (info.island, info.cluster)):
            side.result = side.error = None
    return encode(info)


async def _paginate(
    records: list[R],
    matches: Callable[[R], bool],
    limit: int,
    size: Callable[[R], int] = lambda _: 0,
    max_bytes: int = 0,
) -> tuple[list[R], str | None]:
    """Return a page of matching records, limited by count and by bytes, and the cursor of the next page."""
    page: list[R] = []
    total_bytes = 0
    for seen, record in enumerate(records, start=1):
        if seen % YIELD_EVERY == 0:
            await asyncio.sleep(0)
        if matches(record):
            total_bytes += size(record)
            if len(page) == limit or (page and total_bytes > max_bytes):
                return page, str(page[-1].number)
            page.append(record)
    return page, None


def _parse_choice(field: str, text: str | None, choices: tuple[str, ...]) -> str | None:
    if text is not None and text not in choices:
        raise invalid_field(field, f"got {text[:40]!r}, expected one of {', '.join(choices)}")
    return text


def _parse_cursor(text: str | None) -> int | None:
    return None if text is None else parse_integer(text, "cursor")


def _number_from_path(request: HttpRequest) -> int:
    return parse_integer(request.path_param, "number")


def _not_found(resource: str, number: int) -> ProblemError:
    return ProblemError(
        404,
        "not_found",
        f"{resource} {number} not found; the ID is wrong or the record has been purged",
        field="number",
    )
