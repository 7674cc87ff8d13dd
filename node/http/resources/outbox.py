"""`?accept=local` and `/v1/outbox`: what this peer takes in for the cluster while it reaches no majority.

Law: 201 says that a majority has it on its disks, 202 that this peer has. Whoever does not ask for the latter never
gets it.
"""

from collections.abc import Sequence
from itertools import islice
from typing import Final

import msgspec
from aiohttp import web
from msgspec import UNSET, UnsetType

from quorate.consensus.islands.outbox import OutboxEntry
from quorate.consensus.protocol.commands import Done, OfflineResult, SetError, SetResult
from quorate.node.admission.errors import ProblemError, invalid_field, problem_from_outcome
from quorate.node.http.request import HttpRequest
from quorate.node.http.service import HttpService
from quorate.node.http.tasks.search import parse_limit
from quorate.node.http.tasks.task_info import ErrorInfo, encode, render_error
from quorate.scheduling.model.hlc import format_rfc3339, wall_ms_of
from quorate.scheduling.model.task import NewTask

ACCEPT: Final = "accept"


class OfflineResultInfo(msgspec.Struct):
    """What an island did for a task, before the cluster has heard of it. One of `result` and `error`."""

    task: str
    peer: str
    attempts: int
    ended_at: str
    result: msgspec.Raw
    error: ErrorInfo | None


class OutboxEntryInfo(msgspec.Struct):
    """A request in the outbox of `peer`. state: `waiting` for a majority; `taken` by the cluster; `refused` by it, and
    `why`; `unreadable`. ids: under which its tasks were accepted. became: what they are in the cluster: other tasks,
    where their keys had been used meanwhile."""

    number: int
    peer: str
    state: str
    accepted_at: str
    settled_at: str | None
    ids: list[str]
    became: list[str]
    why: str
    done: list[OfflineResultInfo] | UnsetType = UNSET
    """Of its tasks, those that an island has run, until the cluster has heard of them."""


class OutboxInfo(msgspec.Struct):
    """The oldest first. waiting: how many the cluster does not have yet. cursor: ask with it for what comes next; null
    at the end."""

    waiting: int
    letters: list[OutboxEntryInfo]
    cursor: str | None


def accepts_locally(asked: dict[str, str]) -> bool:
    """Raises Problem."""
    said = asked.get(ACCEPT)
    if said not in (None, "local", "cluster"):
        raise invalid_field(
            ACCEPT, f"got {said[:40]!r}, expected `cluster` (a majority has it) or `local` (this peer has it)"
        )
    return said == "local"


async def submit_to_outbox(service: HttpService, call: HttpRequest, tasks: Sequence[NewTask]) -> web.Response:
    """Raises Problem."""
    outcome, _ = await service.gateway.submit_to_outbox(tasks, call.timeout_s())
    if not isinstance(outcome, Done):
        raise problem_from_outcome(outcome)
    letter = service.peer.outbox.entries[int(outcome.value[0])]
    headers = {"Location": f"/v1/outbox/{letter.number}"}
    return service.responses.json(encode(_render_entry(service, letter)), status=202, headers=headers)


async def list_entries(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    """A page of them."""
    asked = call.query("limit", "cursor")
    limit = parse_limit(asked.get("limit"))
    after = _parse_number(asked["cursor"], "cursor") if "cursor" in asked else 0
    outbox = service.peer.outbox
    found = list(islice((one for one in outbox.entries.values() if one.number > after), limit + 1))
    cursor = str(found[limit - 1].number) if len(found) > limit else None
    letters = [_render_entry(service, letter) for letter in found[:limit]]
    return service.responses.json(encode(OutboxInfo(outbox.waiting, letters, cursor)))


async def get_entry(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    call.query()
    letter = service.peer.outbox.entries.get(_parse_number(call.path_param, "number"))
    if letter is None:
        raise _no_such_entry(service, call)
    return service.responses.json(encode(_render_entry(service, letter)))


async def delete_entry(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    """One that waits is taken back; of one that is settled somebody has taken note."""
    call.query()
    number = _parse_number(call.path_param, "number")
    if number not in service.peer.outbox.entries:
        raise _no_such_entry(service, call)
    if not service.peer.outbox.delete(number):
        raise ProblemError(409, "conflict", "it is on its way to the cluster, or run on an island", field="number")
    service.gateway.wake()
    return service.responses.json(b"", status=204)


def _parse_number(text: str, field: str) -> int:
    if not (text.isascii() and text.isdigit() and len(text) <= 12):
        raise invalid_field(field, f"got {text[:40]!r}, expected the number of a letter, as it came with 202")
    return int(text)


def _no_such_entry(service: HttpService, call: HttpRequest) -> ProblemError:
    detail = f"the outbox of peer {service.peer.id!r} holds no {call.path_param[:40]!r}; each peer has its own"
    return ProblemError(404, "not_found", detail, field="number")


def _render_entry(service: HttpService, letter: OutboxEntry) -> OutboxEntryInfo:
    deeds = service.peer.island.offline_log.results
    settled = format_rfc3339(letter.settled_ms) if letter.settled_ms else None
    return OutboxEntryInfo(
        letter.number,
        service.peer.id,
        letter.state,
        format_rfc3339(letter.accepted_ms),
        settled,
        list(letter.ids),
        list(letter.task_ids),
        letter.reason,
        [_render_offline_result(deeds[task]) for task in letter.ids if task in deeds] or UNSET,
    )


def _render_offline_result(deed: OfflineResult) -> OfflineResultInfo:
    result = next((op.result for op in deed.ops if isinstance(op, SetResult)), b"null")
    error = next((op.error for op in deed.ops if isinstance(op, SetError)), None)
    ended_at = format_rfc3339(wall_ms_of(deed.ended_stamp))
    return OfflineResultInfo(deed.task, deed.peer, deed.attempts, ended_at, msgspec.Raw(result), render_error(error))
