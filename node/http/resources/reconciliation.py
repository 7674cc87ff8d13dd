"""Reconciliations and conflicts as they are told, and how one is decided.

`/v1/reconciliations` and `/v1/conflicts`: what islands brought back, and what a person has to decide.

Law: HTTP decides nothing; a conflict shows what both sides say, its rule and its outcome, to whoever may read its
namespace.
"""

import asyncio
from collections.abc import Callable
from typing import Annotated, Final, Literal, TypeVar, get_args

import msgspec
from aiohttp import web
from msgspec import Meta

from quorate.consensus.fsm.queries.reconciliation import ReconciliationQueries
from quorate.consensus.fsm.records.conflicts import ConflictRecord, ConflictSide, Phase, ReconciliationRecord
from quorate.consensus.protocol.commands import ResolveConflict
from quorate.consensus.protocol.commands.reconciliation import ConflictResolution
from quorate.node.admission.decode import decode
from quorate.node.admission.errors import ProblemError, invalid_field
from quorate.node.http.request import HttpRequest
from quorate.node.http.service import HttpService
from quorate.node.http.tasks.get import prepare_read
from quorate.node.http.tasks.search import parse_limit
from quorate.node.http.tasks.task_info import (
    ErrorInfo,
    encode,
    format_hlc,
    format_optional_hlc,
    format_time,
    render_error,
)
from quorate.scheduling.model.hlc import wall_ms_of

ReconciliationPhase = Literal["telling", "open", "settled"]


class ReconciliationDurationsInfo(msgspec.Struct):
    """Seconds. `cut`: without a majority. Then: until the log `heard` of it, until all was `told`, until nothing of it
    was open (`settled`); `total`: from the end of the cut to there. null: it goes on."""

    cut: float
    heard: float
    told: float | None
    settled: float | None
    total: float | None


class ReconciliationInfo(msgspec.Struct):
    """One peer after one cut. phase: `telling` (more follows), `open` (some conflicts are), `settled`.

    seen: the peers it saw meanwhile, itself included. deeds: what its island had done. Of these: `taken`, what the
    cluster did not know; `joined`, what nobody ran any more; `known`, what it had heard already; `conflicts`, of which
    `open` wait. over_quota: of those taken, the ones that their namespace had no room for.
    """

    id: str
    peer: str
    phase: ReconciliationPhase
    cut_at: str
    healed_at: str
    seen: tuple[str, ...]
    deeds: int
    taken: int
    joined: int
    known: int
    conflicts: int
    open: int
    over_quota: int
    seconds: ReconciliationDurationsInfo


class ReconciliationListInfo(msgspec.Struct):
    """Newest first. `cursor`: ask with it for what comes next; null at the end.

    Of the peer that answers: `untold`, what it has done on islands and the cluster has not heard; `held_up`, why the
    cluster does not take it now.
    """

    reconciliations: list[ReconciliationInfo]
    cursor: str | None
    untold: int
    held_up: str | None


class ConflictSideInfo(msgspec.Struct):
    """What one side has to say of the task."""

    state: str
    peer: str | None
    attempts: int
    started_at: str | None
    ended_at: str | None
    result: msgspec.Raw
    error: ErrorInfo | None


class ConflictInfo(msgspec.Struct):
    """A task that an island has done, and of which the cluster has something else to say.

    cause: in the cluster it was `running`, had `ended`, was `cancelled`, by its `deadline` too; its key was that of
    another task (`key_reused`); it was `gone`. phase: `settled`, or it is open: `waiting` for the end of the cluster's
    attempt, `merging`, `undoing` (by `by_task`), `asked`: a person has to decide. outcome: whose result stands
    (`cluster`, `island`, `merged`), or `undone`: the cluster's, and what the island did is undone.
    """

    id: str
    reconciliation: str | None
    task: str
    namespace: str
    handler: str
    cause: str
    on_conflict: str
    phase: str
    outcome: str | None
    detail: str
    by_task: str | None
    since: str
    settled_at: str | None
    decided_by: str | None
    island: ConflictSideInfo
    cluster: ConflictSideInfo | None


class ConflictListInfo(msgspec.Struct):
    """Newest first. `cursor`: as in other lists."""

    conflicts: list[ConflictInfo]
    cursor: str | None


class ResolveRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Decide an open conflict."""

    keep: Annotated[
        ConflictResolution,
        Meta(description="whose result stands; merge: made of both; undo: the cluster's, the island's is undone"),
    ]


def _current_phase(record: ReconciliationRecord) -> ReconciliationPhase:
    if not record.uploaded_stamp:
        return "telling"
    return "open" if record.open else "settled"


def render_reconciliation(record: ReconciliationRecord) -> ReconciliationInfo:
    branch = record.episode
    return ReconciliationInfo(
        id=str(record.number),
        peer=branch.peer,
        phase=_current_phase(record),
        cut_at=format_time(branch.started_ms),
        healed_at=format_time(branch.healed_ms),
        seen=branch.seen,
        deeds=record.uploaded,
        taken=record.taken,
        joined=record.joined,
        known=record.known,
        conflicts=record.conflicts,
        open=record.open,
        over_quota=record.over_quota,
        seconds=_render_durations(record),
    )


def _render_durations(record: ReconciliationRecord) -> ReconciliationDurationsInfo:
    branch, settled = record.episode, record.settled_stamp
    healed = branch.healed_ms
    return ReconciliationDurationsInfo(
        cut=_seconds_between(branch.started_ms, healed),
        heard=_seconds_between(healed, wall_ms_of(record.since)),
        told=_seconds_between(wall_ms_of(record.since), wall_ms_of(record.uploaded_stamp))
        if record.uploaded_stamp
        else None,
        settled=_seconds_between(wall_ms_of(record.uploaded_stamp), wall_ms_of(settled)) if settled else None,
        total=_seconds_between(healed, wall_ms_of(settled)) if settled else None,
    )


def _seconds_between(first_ms: int, second_ms: int) -> float:
    """The clocks of two machines may differ a little."""
    return max(0, second_ms - first_ms) / 1000


def render_conflict(conflict: ConflictRecord, records: ReconciliationQueries) -> ConflictInfo:
    branch = records.episode(conflict.episode)
    return ConflictInfo(
        id=str(conflict.number),
        reconciliation=None if branch is None else str(branch.number),
        task=conflict.task,
        namespace=conflict.namespace,
        handler=conflict.handler,
        cause=conflict.cause,
        on_conflict=conflict.rule,
        phase=conflict.phase,
        outcome=conflict.outcome or None,
        detail=conflict.detail,
        by_task=conflict.awaits if conflict.phase in ("merging", "undoing") else None,
        since=format_hlc(conflict.since),
        settled_at=format_optional_hlc(conflict.settled_stamp),
        decided_by=conflict.by or None,
        island=_render_side(conflict.island),
        cluster=None if conflict.cluster is None else _render_side(conflict.cluster),
    )


def _render_side(account: ConflictSide) -> ConflictSideInfo:
    return ConflictSideInfo(
        state=account.state,
        peer=account.peer or None,
        attempts=account.attempts,
        started_at=format_optional_hlc(account.began_stamp),
        ended_at=format_optional_hlc(account.ended_stamp),
        result=msgspec.Raw(account.result or b"null"),
        error=render_error(account.error),
    )


R = TypeVar("R", ConflictRecord, ReconciliationRecord)

YIELD_EVERY: Final = 1_000
"""Records looked at between two turns of the loop."""


async def list_reconciliations(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    asked = call.query("peer", "phase", "limit", "cursor", "consistency")
    peer, phase = asked.get("peer"), _parse_choice("phase", asked.get("phase"), get_args(ReconciliationPhase))
    limit, below = parse_limit(asked.get("limit")), _parse_cursor(asked.get("cursor"))
    index, headers = await prepare_read(service, call, asked.get("consistency"))

    def wanted(record: ReconciliationRecord) -> bool:
        return peer in (None, record.episode.peer) and phase in (None, _current_phase(record))

    records = service.peer.machine.reconciliation
    page, cursor = await _paginate(records.episodes(below), wanted, limit)
    untold, held_up = service.peer.island.offline_log.pending_upload, service.peer.uploader.last_rejection or None
    told = ReconciliationListInfo([render_reconciliation(record) for record in page], cursor, untold, held_up)
    return service.responses.json(encode(told), index=index, headers=headers)


async def get_reconciliation(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    asked = call.query("consistency")
    number = _number_from_path(call)
    index, headers = await prepare_read(service, call, asked.get("consistency"))
    record = service.peer.machine.reconciliation.episode_by_number(number)
    if record is None:
        raise _not_found("reconciliation", number)
    return service.responses.json(encode(render_reconciliation(record)), index=index, headers=headers)


async def list_conflicts(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    asked = call.query(
        "reconciliation", "phase", "namespace", "handler", "task", "limit", "cursor", "consistency"
    )  # fmt: skip
    phase, namespace = _parse_choice("phase", asked.get("phase"), ("open", *get_args(Phase))), asked.get("namespace")
    call.authorize(namespace)
    of = None if "reconciliation" not in asked else _parse_integer("reconciliation", asked["reconciliation"])
    limit, below = parse_limit(asked.get("limit")), _parse_cursor(asked.get("cursor"))
    index, headers = await prepare_read(service, call, asked.get("consistency"))
    records = service.peer.machine.reconciliation
    branch = None if of is None else records.episode_by_number(of)
    if of is not None and branch is None:
        raise _not_found("reconciliation", of)

    def wanted(conflict: ConflictRecord) -> bool:
        return (
            branch in (None, records.episode(conflict.episode))
            and (phase in (None, conflict.phase) or (phase == "open" and conflict.phase != "settled"))
            and namespace in (None, conflict.namespace)
            and asked.get("handler") in (None, conflict.handler)
            and asked.get("task") in (None, conflict.task)
        )

    room = service.settings.limits.page_bytes
    page, cursor = await _paginate(records.conflicts(below), wanted, limit, lambda conflict: conflict.size, room)
    told = ConflictListInfo([render_conflict(conflict, records) for conflict in page], cursor)
    return service.responses.json(encode(told), index=index, headers=headers)


async def get_conflict(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    asked = call.query("consistency")
    number = _number_from_path(call)
    index, headers = await prepare_read(service, call, asked.get("consistency"))
    return service.responses.json(_encode_conflict(service, call, number), index=index, headers=headers)


async def resolve_conflict(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    call.query()
    timeout_s, number = call.timeout_s(), _number_from_path(call)
    asked = decode(await call.json_body(), ResolveRequest)
    await service.gateway.read_index(timeout_s)
    _encode_conflict(service, call, number)
    index = await service.gateway.propose(ResolveConflict(number, asked.keep, call.principal), timeout_s)
    return service.responses.json(_encode_conflict(service, call, number), index=index)


def _encode_conflict(service: HttpService, call: HttpRequest, number: int) -> bytes:
    """As it is told. Raises Problem if there is none, or it is not this principal's to see."""
    records = service.peer.machine.reconciliation
    conflict = records.conflict(number)
    if conflict is None:
        raise _not_found("conflict", number)
    call.authorize(conflict.namespace, "number")
    return encode(render_conflict(conflict, records))


async def _paginate(
    records: list[R], wanted: Callable[[R], bool], limit: int, size: Callable[[R], int] = lambda _: 0, room: int = 0
) -> tuple[list[R], str | None]:
    """The first `limit` that are wanted, fewer if they take more bytes than there is room for, and where the next page
    begins."""
    page: list[R] = []
    taken = 0
    for seen, record in enumerate(records, start=1):
        if seen % YIELD_EVERY == 0:
            await asyncio.sleep(0)
        if wanted(record):
            taken += size(record)
            if len(page) == limit or (page and taken > room):
                return page, str(page[-1].number)
            page.append(record)
    return page, None


def _parse_choice(field: str, text: str | None, words: tuple[str, ...]) -> str | None:
    if text is not None and text not in words:
        raise invalid_field(field, f"got {text[:40]!r}, expected one of {', '.join(words)}")
    return text


def _parse_cursor(text: str | None) -> int | None:
    return None if text is None else _parse_integer("cursor", text)


def _parse_integer(field: str, text: str) -> int:
    if not (text.isascii() and text.isdigit() and len(text) <= 15):
        raise invalid_field(field, f"got {text[:40]!r}, expected a number as a list told it")
    return int(text)


def _number_from_path(call: HttpRequest) -> int:
    return _parse_integer("number", call.task_id)


def _not_found(what: str, number: int) -> ProblemError:
    return ProblemError(404, "not_found", f"there is no {what} {number}, or it was settled long ago", field="number")
