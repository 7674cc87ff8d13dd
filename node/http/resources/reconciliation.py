"""`/v1/reconciliations` and `/v1/conflicts`: reports on tasks that peers ran during a network partition.

Those peers upload their results when the network recovers. An operator can resolve any result that conflicts with the
cluster's state. A conflict is visible to every principal that can read the task's namespace.
"""

import asyncio
from collections.abc import Callable
from typing import Final, TypeVar

from quorate.api import reconciliation as api
from quorate.api.reconciliation import (
    ConflictInfo,
    ConflictListInfo,
    ConflictQuery,
    ConflictSideInfo,
    ReconciliationDurationsInfo,
    ReconciliationInfo,
    ReconciliationListInfo,
    ReconciliationPhase,
    ReconciliationQuery,
    ResolveRequest,
)
from quorate.consensus.fsm.reconciliation.conflicts import ReconciliationQueries
from quorate.consensus.fsm.records.conflicts import ConflictRecord, ConflictSide, ReconciliationRecord
from quorate.consensus.protocol.commands import ResolveConflict
from quorate.node.admission.errors import ProblemError, not_found
from quorate.node.http.parameters import decode_number_cursor
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import route
from quorate.node.http.serialization import copy_fields, format_hlc, format_optional_hlc, format_time, render_value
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
    def seconds(first_ms: int, second_ms: int) -> float:
        return max(0, second_ms - first_ms) / 1000  # The two times can come from different clocks.

    healed = record.episode.healed_ms
    began, uploaded, settled = map(wall_ms_of, (record.since, record.uploaded_stamp, record.settled_stamp))
    return ReconciliationDurationsInfo(
        partition=seconds(record.episode.started_ms, healed),
        first_upload=seconds(healed, began),
        upload=seconds(began, uploaded) if record.uploaded_stamp else None,
        resolution=seconds(uploaded, settled) if record.settled_stamp else None,
        total=seconds(healed, settled) if record.settled_stamp else None,
    )


def render_conflict(conflict: ConflictRecord, records: ReconciliationQueries) -> ConflictInfo:
    episode = records.episode(conflict.episode)
    return copy_fields(
        ConflictInfo,
        conflict,
        id=str(conflict.number),
        reconciliation=None if episode is None else str(episode.number),
        on_conflict=conflict.rule,
        outcome=conflict.outcome or None,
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
        result=render_value(side.result or b"null"),
        error=render_error(side.error),
    )


@route(api.LIST)
async def list_reconciliations(
    service: HttpService, _request: HttpRequest, query: ReconciliationQuery
) -> ReconciliationListInfo:
    peer = query.peer
    phase = query.phase

    def matches(record: ReconciliationRecord) -> bool:
        return peer in (None, record.episode.peer) and phase in (None, _current_phase(record))

    records = service.peer.machine.reconciliation
    page, cursor = await _paginate(service, records.episodes(decode_number_cursor(query.cursor)), matches, query.limit)
    pending = service.peer.island.offline_log.pending_upload
    error = service.peer.uploader.last_rejection or None
    return ReconciliationListInfo([render_reconciliation(record) for record in page], cursor, pending, error)


@route(api.GET)
async def get_reconciliation(service: HttpService, request: HttpRequest) -> ReconciliationInfo:
    number = int(request.path_param)
    record = service.peer.machine.reconciliation.episode_by_number(number)
    if record is None:
        raise _not_found("reconciliation", number)
    return render_reconciliation(record)


@route(api.LIST_CONFLICTS)
async def list_conflicts(service: HttpService, _request: HttpRequest, query: ConflictQuery) -> ConflictListInfo:
    phase = query.phase
    namespace = query.namespace
    number = query.reconciliation
    records = service.peer.machine.reconciliation
    episode = None if number is None else records.episode_by_number(number)
    if number is not None and episode is None:
        raise _not_found("reconciliation", number)

    def matches(conflict: ConflictRecord) -> bool:
        return (
            episode in (None, records.episode(conflict.episode))
            and (phase in (None, conflict.phase) or (phase == "open" and conflict.phase != "settled"))
            and namespace in (None, conflict.namespace)
            and query.handler in (None, conflict.handler)
            and query.task in (None, conflict.task)
        )

    page, cursor = await _paginate(service, records.conflicts(decode_number_cursor(query.cursor)), matches, query.limit)
    return ConflictListInfo([render_conflict(conflict, records) for conflict in page], cursor)


@route(api.GET_CONFLICT)
async def get_conflict(service: HttpService, request: HttpRequest) -> ConflictInfo:
    return _find_conflict(service, request, int(request.path_param))


@route(api.RESOLVE_CONFLICT)
async def resolve_conflict(service: HttpService, request: HttpRequest, body: ResolveRequest) -> ConflictInfo:
    timeout_s = request.timeout_s()
    number = int(request.path_param)
    await service.gateway.read_index(timeout_s)
    _find_conflict(service, request, number)
    await service.gateway.propose(ResolveConflict(number, body.keep, request.principal), timeout_s)
    return _find_conflict(service, request, number)


def _find_conflict(service: HttpService, request: HttpRequest, number: int) -> ConflictInfo:
    """Return a reconciliation conflict, without what the caller may not read.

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
    return info


async def _paginate(
    service: HttpService, records: list[R], matches: Callable[[R], bool], limit: int
) -> tuple[list[R], str | None]:
    """Return a page of matching records, limited by count and by bytes, and the cursor of the next page."""
    page: list[R] = []
    total_bytes = 0
    for seen, record in enumerate(records, start=1):
        if seen % YIELD_EVERY == 0:
            await asyncio.sleep(0)
        if matches(record):
            total_bytes += getattr(record, "size", 0)  # Only a conflict contains payloads.
            if len(page) == limit or (page and total_bytes > service.settings.limits.page_bytes):
                return page, str(page[-1].number)
            page.append(record)
    return page, None


def _not_found(resource: str, number: int) -> ProblemError:
    return not_found("number", f"{resource} {number} not found; the ID is wrong or the record has been purged")
