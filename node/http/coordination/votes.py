"""Proposing, voting, and hearing the result.

Law: a vote is in the log. Who asks for its result may do so at any peer, and until it is forgotten.
"""

from itertools import islice

import msgspec
from aiohttp import web

from quorate.consensus.fsm.records.votes import OPEN, VoteRecord
from quorate.consensus.protocol.commands import CastVote, CloseVote, Command, Done, OpenVote
from quorate.consensus.protocol.commands.votes import Voter
from quorate.node.admission.decode import decode
from quorate.node.admission.errors import ProblemError, invalid_field, problem_from_outcome
from quorate.node.http.coordination.acquire import encode_value
from quorate.node.http.coordination.owners import parse_address, parse_namespace
from quorate.node.http.coordination.queries import decode_name_cursor, encode_name_cursor
from quorate.node.http.request import HttpRequest, parse_seconds
from quorate.node.http.service import HttpService
from quorate.node.http.tasks.get import prepare_read
from quorate.node.http.tasks.search import parse_limit
from quorate.node.http.tasks.task_info import encode
from quorate.node.wire.model import MAX_WAIT_S, EmptyRequest
from quorate.node.wire.voting_model import BallotRequest, ProposalRequest, VoteInfo, VoteListInfo


async def propose(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    _, namespace, name = parse_address(call, "vote", call.query("namespace"))
    asked = decode(await call.json_body(), ProposalRequest)
    strangers = sorted(set(asked.veto) - asked.voters.keys())
    if strangers:
        raise invalid_field("veto", f"{strangers[0]!r} is not among the voters")
    total = sum(asked.voters.values()) if asked.rule == "weighted" else len(asked.voters)
    if (asked.quorum or 0) > total:
        raise invalid_field("quorum", f"got {asked.quorum}, but all voters together have {total}")
    voters = tuple([Voter(voter, weight, voter in asked.veto) for voter, weight in sorted(asked.voters.items())])
    value, patience_ms, kept_ms = encode_value(asked.value), round(asked.timeout * 1000), round(asked.keep * 1000)
    command = OpenVote(
        namespace, name, value, voters, asked.rule, asked.quorum or 0, patience_ms, kept_ms, call.principal
    )
    return await _apply_and_respond(service, call, command)


async def cast(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    _, namespace, name = parse_address(call, "vote", call.query("namespace"))
    asked = decode(await call.json_body(), BallotRequest)
    return await _apply_and_respond(service, call, CastVote(namespace, name, asked.voter, asked.choice, call.principal))


async def close(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    _, namespace, name = parse_address(call, "vote", call.query("namespace"))
    decode(await call.optional_json_body(), EmptyRequest)
    return await _apply_and_respond(service, call, CloseVote(namespace, name, call.principal))


async def _apply_and_respond(service: HttpService, call: HttpRequest, command: Command) -> web.StreamResponse:
    """The vote as it stands then; with `Prefer: wait=5` the answer waits for the decision."""
    outcome = await service.gateway.try_propose(command, call.timeout_s())
    if not isinstance(outcome, Done):
        raise problem_from_outcome(outcome)
    number, wait_s = int(outcome.value[0]), call.preferred_wait_s()
    if wait_s and outcome.value[1] == OPEN:
        await service.waiters.wait_for_result(number, call.clamp_wait_s(wait_s))
    headers = {"Preference-Applied": call.applied_preference} if call.applied_preference else None
    body = encode(_render_vote(service, service.peer.machine.coordination.votes.get(number)))
    return service.responses.json(body, index=service.peer.machine.index, headers=headers)


async def get_vote(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    asked = call.query("namespace", "wait", "consistency")
    _, namespace, name = parse_address(call, "vote", asked)
    wait_s = parse_seconds(asked["wait"], "wait", 0.0, MAX_WAIT_S) if "wait" in asked else call.preferred_wait_s()
    index, headers = await prepare_read(service, call, asked.get("consistency"))
    coordination = service.peer.machine.coordination
    vote = coordination.vote(namespace, name)
    if vote is not None and vote.state == OPEN and wait_s:
        await service.waiters.wait_for_result(vote.number, call.clamp_wait_s(wait_s))
        vote, index = coordination.votes.get(vote.number), service.peer.machine.index
    return service.responses.json(encode(_render_vote(service, vote)), index=index, headers=headers)


async def list_votes(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    asked = call.query("namespace", "prefix", "limit", "cursor", "consistency")
    namespace, prefix = parse_namespace(call, asked), asked.get("prefix", "")
    limit, after = parse_limit(asked.get("limit")), decode_name_cursor(asked.get("cursor"))
    index, headers = await prepare_read(service, call, asked.get("consistency"))
    coordination = service.peer.machine.coordination
    found = list(islice(coordination.vote_addresses(namespace, prefix, after), limit + 1))
    page = [_render_vote(service, coordination.vote(*address[1:])) for address in found[:limit]]
    cursor = encode_name_cursor(page[-1].name) if len(found) > limit else None
    return service.responses.json(encode(VoteListInfo(page, cursor)), index=index, headers=headers)


def _render_vote(service: HttpService, vote: VoteRecord | None) -> VoteInfo:
    """Raises Problem (404)."""
    if vote is None:
        raise ProblemError(404, "not_found", "there is no such vote (any more)", field="name")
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
        max(0, vote.until - service.peer.machine.elapsed) / 1000,
        vote.principal,
    )
