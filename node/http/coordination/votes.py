"""`/v1/votes`: lets applications propose a value, vote on it and read the result.

This is unrelated to Raft elections.

Invariant: votes are replicated, so any peer can return a result until its retention period ends.
"""

from itertools import islice

import msgspec

from quorate.api import barriers as api
from quorate.api.barriers import BallotRequest, ProposalRequest, VoteInfo, VoteListInfo, VoteQuery
from quorate.api.parameters import PrefixQuery
from quorate.consensus.fsm.records.coordination import OPEN, VoteRecord
from quorate.consensus.protocol.commands import CastVote, CloseVote, Command, OpenVote
from quorate.consensus.protocol.commands.coordination import Voter
from quorate.node.admission.errors import invalid_field, not_found
from quorate.node.admission.locks import encode_value
from quorate.node.http.coordination.owners import parse_address
from quorate.node.http.parameters import decode_name_cursor, encode_name_cursor
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import route
from quorate.node.http.serialization import copy_fields
from quorate.node.http.service import HttpService


@route(api.PROPOSE_VOTE)
async def propose(service: HttpService, request: HttpRequest, body: ProposalRequest) -> VoteInfo:
    _, namespace, name = parse_address(request, "vote")
    unknown_voters = sorted(set(body.veto) - body.voters.keys())
    if unknown_voters:
        raise invalid_field(
            "veto", f"{unknown_voters[0]!r} is listed in `veto` but is not among the voters; add it to `voters`"
        )
    total = sum(body.voters.values()) if body.rule == "weighted" else len(body.voters)
    if (body.quorum or 0) > total:
        raise invalid_field(
            "quorum",
            f"the quorum {body.quorum} can never be reached, because all voters together have only {total} votes",
        )
    voters = tuple([Voter(voter, weight, voter in body.veto) for voter, weight in sorted(body.voters.items())])
    value = encode_value(body.value)
    timeout_ms = round(body.timeout * 1000)
    retention_ms = round(body.retention * 1000)
    command = OpenVote(
        namespace, name, value, voters, body.rule, body.quorum or 0, timeout_ms, retention_ms, request.principal
    )
    return await _apply_and_respond(service, request, command)


@route(api.CAST_VOTE)
async def cast(service: HttpService, request: HttpRequest, body: BallotRequest) -> VoteInfo:
    _, namespace, name = parse_address(request, "vote")
    command = CastVote(namespace, name, body.voter, body.choice, request.principal)
    return await _apply_and_respond(service, request, command)


@route(api.CLOSE_VOTE)
async def close(service: HttpService, request: HttpRequest) -> VoteInfo:
    _, namespace, name = parse_address(request, "vote")
    return await _apply_and_respond(service, request, CloseVote(namespace, name, request.principal))


async def _apply_and_respond(service: HttpService, request: HttpRequest, command: Command) -> VoteInfo:
    """Commit a change to a vote and respond with its state. With `Prefer: wait`, first wait until it is decided."""
    value = await service.gateway.propose(command, request.timeout_s())
    number = int(value[0])
    wait_s = request.preferred_wait_s()
    if wait_s and value[1] == OPEN:
        await service.waiters.wait_for_result(number, request.clamp_wait_s(wait_s))
    return _render_vote(service, service.peer.machine.coordination.votes.get(number))


@route(api.GET_VOTE)
async def get_vote(service: HttpService, request: HttpRequest, query: VoteQuery) -> VoteInfo:
    _, namespace, name = parse_address(request, "vote")
    wait_s = request.preferred_wait_s() if query.wait is None else query.wait
    coordination = service.peer.machine.coordination
    vote = coordination.vote(namespace, name)
    if vote is not None and vote.state == OPEN and wait_s:
        service.waiters.require_capacity(1)
        await service.waiters.wait_for_result(vote.number, request.clamp_wait_s(wait_s))
        vote = coordination.votes.get(vote.number)
        request.index = service.peer.machine.index
    return _render_vote(service, vote)


@route(api.LIST_VOTES)
async def list_votes(service: HttpService, _request: HttpRequest, query: PrefixQuery) -> VoteListInfo:
    namespace = query.namespace
    prefix = query.prefix
    limit = query.limit
    after = decode_name_cursor(query.cursor)
    coordination = service.peer.machine.coordination
    found = list(islice(coordination.addresses("vote", namespace, prefix, (namespace, after)), limit + 1))
    page = [_render_vote(service, coordination.vote(*address[1:])) for address in found[:limit]]
    cursor = encode_name_cursor(page[-1].name) if len(found) > limit else None
    return VoteListInfo(page, cursor)


def _render_vote(service: HttpService, vote: VoteRecord | None) -> VoteInfo:
    if vote is None:
        raise not_found("name", "vote not found; the name is wrong, or the vote was deleted after its retention period")
    return copy_fields(
        VoteInfo,
        vote,
        generation=vote.number,
        value=msgspec.Raw(vote.value),
        voters={voter.name: voter.weight for voter in vote.voters},
        veto=[voter.name for voter in vote.voters if voter.may_veto],
        ballots=dict(vote.cast),
        ends_in=service.seconds_until(vote.until),
    )
