"""Who holds what, and who waits."""

import binascii
from base64 import urlsafe_b64decode, urlsafe_b64encode
from itertools import islice
from typing import Final

import msgspec
from aiohttp import web

from quorate.consensus.fsm.queries.coordination import CoordinationQueries
from quorate.consensus.fsm.records.locks import Address, LockTicket
from quorate.consensus.protocol.commands.coordination import MEMBERS_MAX, UNLIMITED, PrimitiveKind
from quorate.node.admission.errors import invalid_field
from quorate.node.http.coordination.owners import parse_address, parse_namespace
from quorate.node.http.request import HttpRequest
from quorate.node.http.service import HttpService
from quorate.node.http.tasks.get import prepare_read
from quorate.node.http.tasks.search import parse_limit
from quorate.node.http.tasks.task_info import encode, format_hlc
from quorate.node.wire.lock_model import MAX_NAME_LENGTH, BreakInfo, HolderInfo, PrimitiveInfo, PrimitiveListInfo

MAX_LISTED_WAITERS: Final = 100
MAX_LISTED_HOLDERS: Final = MEMBERS_MAX


async def get_primitive(kind: PrimitiveKind, service: HttpService, call: HttpRequest) -> web.StreamResponse:
    """Also of one that nobody uses: it is free."""
    asked = call.query("namespace", "consistency")
    address = parse_address(call, kind, asked)
    _, headers = await prepare_read(service, call, asked.get("consistency"))
    # Exactly what it shows: whoever watches goes on with the events after it.
    index = service.peer.machine.index
    return service.responses.json(
        encode(_render_primitive(service, address, MAX_LISTED_WAITERS)), index=index, headers=headers
    )


async def list_primitives(kind: PrimitiveKind, service: HttpService, call: HttpRequest) -> web.StreamResponse:
    asked = call.query("namespace", "prefix", "limit", "cursor", "consistency")
    namespace, prefix = parse_namespace(call, asked), asked.get("prefix", "")
    limit, after = parse_limit(asked.get("limit")), decode_name_cursor(asked.get("cursor"))
    index, headers = await prepare_read(service, call, asked.get("consistency"))
    found = list(islice(service.peer.machine.coordination.addresses(kind, namespace, prefix, after), limit + 1))
    page = [_render_primitive(service, address, 0) for address in found[:limit]]
    cursor = encode_name_cursor(page[-1].name) if len(found) > limit else None
    return service.responses.json(encode(PrimitiveListInfo(page, cursor)), index=index, headers=headers)


def _render_primitive(service: HttpService, address: Address, line: int) -> PrimitiveInfo:
    machine = service.peer.machine
    coordination = machine.coordination
    known = coordination.primitive(address)
    limit, rests_until, broken = (0, 0, None) if known is None else (known.limit, known.delayed_until, known.broken)
    return PrimitiveInfo(
        address[1],
        address[2],
        [_render_holder(coordination, place) for place in coordination.holders(address)[:MAX_LISTED_HOLDERS]],
        coordination.waiting_count(address),
        [_render_holder(coordination, place) for place in coordination.waiting(address, line)],
        limit if 0 < limit < UNLIMITED else None,
        max(0, rests_until - machine.elapsed) / 1000,
        None
        if broken is None
        else BreakInfo(format_hlc(broken.stamp), broken.principal, broken.reason, broken.owner, broken.fence),
    )


def _render_holder(coordination: CoordinationQueries, place: LockTicket) -> HolderInfo:
    session = coordination.sessions.get(place.lease)
    return HolderInfo(
        place.lease,
        place.owner,
        place.fence or None,
        place.share or None,
        place.priority,
        format_hlc(place.since),
        place.principal,
        msgspec.Raw(place.data) if place.data else None,
        "" if session is None else session.label,
    )


def encode_name_cursor(name: str) -> str:
    return urlsafe_b64encode(name.encode()).rstrip(b"=").decode()


def decode_name_cursor(cursor: str | None) -> str:
    if cursor is None:
        return ""
    try:
        name = urlsafe_b64decode(cursor.encode("ascii") + b"=" * (-len(cursor) % 4)).decode()
    except (binascii.Error, ValueError):
        name = ""
    if not 0 < len(name) <= MAX_NAME_LENGTH or encode_name_cursor(name) != cursor:
        raise invalid_field(
            "cursor", "this is no cursor of such a list; send back what the last page gave, or leave it out"
        )
    return name
