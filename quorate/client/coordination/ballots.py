"""Votes, as peers serve them: what both clients do of it."""

from collections.abc import Mapping, Sequence
from typing import Any, Literal, NamedTuple
from urllib.parse import quote

import msgspec

from quorate.client.coordination.session import boottime_s
from quorate.client.protocol.messages import ClientRequest, Effect
from quorate.client.transport.http import LONG_POLL_S, HttpTransport

Choice = Literal["yes", "no", "abstain"]
Rule = Literal["majority", "weighted", "unanimous"]
Voters = Sequence[str] | Mapping[str, int]
A_DAY_S = 24 * 3600.0


class VoteInfo(msgspec.Struct, frozen=True):
    """`state`: `open`, `accepted`, `rejected`, `undecided` (too few have voted). `cast`: by voter. `ends_in`: seconds
    until it is decided, or forgotten."""

    name: str
    state: str
    value: Any
    detail: str = ""
    rule: str = "majority"
    quorum: int = 0
    voters: dict[str, int] = {}
    veto: tuple[str, ...] = ()
    cast: dict[str, Choice] = {}
    ends_in: float = 0.0
    principal: str = ""
    namespace: str = "default"

    @property
    def is_accepted(self) -> bool:
        return self.state == "accepted"


class Proposal(NamedTuple):
    """As `POST /v1/votes/{name}/propose` takes it."""

    value: Any
    voters: Voters
    rule: Rule
    quorum: int | None
    veto: Sequence[str]
    timeout_s: float
    keep_s: float

    def body(self) -> dict[str, Any]:
        voters = dict(self.voters) if isinstance(self.voters, Mapping) else dict.fromkeys(self.voters, 1)
        quorum = {} if self.quorum is None else {"quorum": self.quorum}
        told = {"value": self.value, "voters": voters, "rule": self.rule, "veto": list(self.veto)}
        return {**told, **quorum, "timeout": self.timeout_s, "keep": self.keep_s}


class _Page(msgspec.Struct, frozen=True):
    found: list[VoteInfo]
    cursor: str | None = None


_read_one = msgspec.json.Decoder(VoteInfo).decode
_read_page = msgspec.json.Decoder(_Page).decode


async def tell(calls: HttpTransport, name: str, namespace: str, verb: str, body: Mapping[str, Any]) -> VoteInfo:
    """`propose`, `cast` or `close`: each of them may be repeated."""
    encoded, query = msgspec.json.encode(body), {"namespace": namespace}
    return _read_one(
        (await calls.send(ClientRequest("POST", _path(name, verb), Effect.SAFE, query=query, body=encoded))).body
    )


async def look(calls: HttpTransport, name: str, namespace: str, wait_s: float = 0.0) -> VoteInfo:
    query = {"namespace": namespace} | ({"wait": f"{wait_s:g}"} if wait_s else {})
    return _read_one(
        (await calls.send(ClientRequest("GET", _path(name), Effect.READ, query=query, wait_s=wait_s))).body
    )


async def result(calls: HttpTransport, name: str, namespace: str, timeout_s: float | None) -> VoteInfo:
    """Raises TimeoutError."""
    until = float("inf") if timeout_s is None else boottime_s() + timeout_s
    while True:
        left_s = max(0.0, until - boottime_s())
        found = await look(calls, name, namespace, min(left_s, LONG_POLL_S))
        if found.state != "open":
            return found
        if not left_s:
            raise TimeoutError(f"vote {name!r} is not decided yet: {len(found.cast)} of {len(found.voters)} have voted")


async def page_of(calls: HttpTransport, prefix: str, namespace: str, cursor: str) -> tuple[list[VoteInfo], str]:
    query = {"namespace": namespace, "prefix": prefix} | ({"cursor": cursor} if cursor else {})
    page = _read_page((await calls.send(ClientRequest("GET", "/v1/votes", Effect.READ, query=query))).body)
    return page.found, page.cursor or ""


def _path(name: str, *verb: str) -> str:
    return "/".join(("/v1/votes", quote(name, safe=""), *verb))
