"""`/v1/votes`: lets applications propose a value, vote on it and read the result.

This is unrelated to Raft elections.

Invariant: votes are replicated, so any peer can return a result until its retention period ends.
"""

from itertools import islice

import msgspec
from aiohttp import web

from quorate.api import votes as api
from quorate.api.types import MAX_WAIT_S, EmptyRequest
from quorate.api.votes import BallotRequest, ProposalRequest, VoteInfo, VoteListInfo
from quorate.consensus.fsm.records.votes import OPEN, VoteRecord
from quorate.consensus.protocol.commands import CastVote, CloseVote, Command, OpenVote
from quorate.consensus.protocol.commands.votes import Voter
from quorate.node.admission.decode import decode
from quorate.node.admission.errors import ProblemError, invalid_field
from quorate.node.admission.locks import encode_value
from quorate.node.http.consistency import prepare_read
from quorate.node.http.coordination.owners import parse_address
from quorate.node.http.pagination import decode_name_cursor, encode_name_cursor, parse_limit
from quorate.node.http.request import HttpRequest, parse_namespace, parse_seconds
from quorate.node.http.route import route
from quorate.node.http.serialization import encode
from quorate.node.http.service import HttpService


@route(api.PROPOSE)
async def propose(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    _, namespace, name = parse_address(request, "vote")
    body = decode(await request.json_body(), ProposalRequest)
    unknown_voters = sorted(set(body.veto) - body.voters.keys())
    if unknown_voters:
        raise invalid_field(
            "veto", f"{unknown_voters[0]!r} is listed in `veto` but is not among the voters; add it to `voters`"
        )
    total = sum(body.voters.values()) if body.rule == "weighted" else len(body.voters)
    if (body.quorum or 0) > total:
        raise invalid_field(
            "quorum",
            (f"the quorum {body.quorum} can never be reached, because all voters together have only {total} votes"),
        )
    voters = tuple([Voter(voter, weight, voter in body.veto) for voter, weight in sorted(body.voters.items())])
    value, timeout_ms, retention_ms = encode_value(body.value), round(body.timeout * 1000), round(body.retention * 1000)
    command = OpenVote(
        namespace, name, value, voters, body.rule, body.quorum or 0, timeout_ms, retention_ms, request.principal
    )
    return await _apply_and_respond(service, request, command)


@route(api.CAST)
async def cast(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    _, namespace, name = parse_address(request, "vote")
    body = decode(await request.json_body(), BallotRequest)
    return await _apply_and_respond(
        service, request, CastVote(namespace, name, body.voter, body.choice, request.principal)
    )


@route(api.CLOSE)
async def close(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    _, namespace, name = parse_address(request, "vote")
    decode(await request.optional_json_body(), EmptyRequest)
    return await _apply_and_respond(service, request, CloseVote(namespace, name, request.principal))


async def _apply_and_respond(service: HttpService, request: HttpRequest, command: Command) -> web.StreamResponse:
    """Commit a change to a vote and respond with its state. With `Prefer: wait`, first wait until it is decided."""
    outcome = await service.gateway.commit(command, request.timeout_s())
    number, wait_s = int(outcome.value[0]), request.preferred_wait_s()
    if wait_s and outcome.value[1] == OPEN:
        await service.waiters.wait_for_result(number, request.clamp_wait_s(wait_s))
    headers = {"Preference-Applied": request.applied_preference} if request.applied_preference else None
    body = encode(_render_vote(service, service.peer.machine.coordination.votes.get(number)))
    return service.responses.json(body, index=service.peer.machine.index, headers=headers)


@route(api.GET)
async def get_vote(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    query = request.query
    _, namespace, name = parse_address(request, "vote")
    wait_s = parse_seconds(query["wait"], "wait", 0.0, MAX_WAIT_S) if "wait" in query else request.preferred_wait_s()
    index, headers = await prepare_read(service, request, query.get("consistency"))
    coordination = service.peer.machine.coordination
    vote = coordination.vote(namespace, name)
    if vote is not None and vote.state == OPEN and wait_s:
        service.waiters.require_capacity(1)
        await service.waiters.wait_for_result(vote.number, request.clamp_wait_s(wait_s))
        vote, index = coordination.votes.get(vote.number), service.peer.machine.index
    return service.responses.json(encode(_render_vote(service, vote)), index=index, headers=headers)


@route(api.LIST)
async def list_votes(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    query = request.query
    namespace, prefix = parse_namespace(request), query.get("prefix", "")
    limit, after = parse_limit(query.get("limit")), decode_name_cursor(query.get("cursor"))
    index, headers = await prepare_read(service, request, query.get("consistency"))
    coordination = service.peer.machine.coordination
    found = list(islice(coordination.vote_addresses(namespace, prefix, after), limit + 1))
    page = [_render_vote(service, coordination.vote(*address[1:])) for address in found[:limit]]
    cursor = encode_name_cursor(page[-1].name) if len(found) > limit else None
    return service.responses.json(encode(VoteListInfo(page, cursor)), index=index, headers=headers)


def _render_vote(service: HttpService, vote: VoteRecord | None) -> VoteInfo:
    if vote is None:
        raise ProblemError(
            404,
            "not_found",
            "vote not found; the name is wrong, or the vote was deleted after its retention period",
            field="name",
        )
    return VoteInfo(
        vote.namespace,
        vote.name,
        vote.number,
        vote.state,
        vote.detail,
        msgspec.Raw(vote.value),
        vote.rule,
        vote.quorum,
        {voter.name: voter.weight for voter in vote.voters},
        [voter.name for voter in vote.voters if voter.may_veto],
        dict(vote.cast),
        max(0, vote.until - service.peer.replica.cluster_time.elapsed()) / 1000,
        vote.principal,
    )
