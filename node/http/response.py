"""Responses, built with as little as possible: 3,000 of them a second leave half a core to everything else."""

from collections.abc import Callable, Mapping, Sequence
from typing import Final

from aiohttp import web

from quorate.node.admission.errors import ProblemError
from quorate.node.http.tasks.task_info import encode

JSON: Final = "application/json"
PROBLEM_JSON: Final = "application/problem+json"
NDJSON: Final = "application/x-ndjson"
TEXT: Final = "text/plain; charset=utf-8"

ISLAND_HEADER: Final = "Quorate-Island"
"""Only in answers of a peer that is cut off."""
MEMBERS_HEADER: Final = "Quorate-Members"
"""A number that rises when members come or go: a client that sees another than before asks who is there now."""

Headers = dict[str, str]


class ResponseBuilder:
    """What every answer of this peer carries."""

    def __init__(self, peer_id: str, island: Callable[[], Sequence[str]], members: Callable[[], int]) -> None:
        """`island`: the peers that are cut off together with this one; none as long as it reaches a majority.
        `members`: the number of the configuration in force.
        """
        self._static_headers: Headers = {
            "Quorate-Peer": peer_id,
            "Server": "quorate",
            "X-Content-Type-Options": "nosniff",
        }
        self._island = island
        self._members = members

    @property
    def common_headers(self) -> Headers:
        common = {**self._static_headers, MEMBERS_HEADER: str(self._members())}
        if island := self._island():
            common[ISLAND_HEADER] = ",".join(island)
        return common

    def json(
        self, body: bytes, *, status: int = 200, index: int | None = None, headers: Mapping[str, str] | None = None
    ) -> web.Response:
        return self.build(body, JSON, status=status, index=index, headers=headers)

    def build(
        self,
        body: bytes,
        kind: str,
        *,
        status: int = 200,
        index: int | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> web.Response:
        told = {**self.common_headers, "Content-Type": kind}
        if index is not None:
            told["Quorate-Index"] = str(index)
        if headers:
            told.update(headers)
        return web.Response(body=body, status=status, headers=told)

    def problem(self, problem: ProblemError) -> web.Response:
        headers = dict(problem.headers or {})
        if problem.retry_after_s:
            headers["Retry-After"] = str(problem.retry_after_s)
        response = self.build(encode(problem.to_info()), PROBLEM_JSON, status=problem.status, headers=headers)
        if problem.status in CLOSING_STATUSES:
            response.force_close()
        return response


CLOSING_STATUSES: Final = frozenset({408, 413, 431})
"""After these the rest of what the client sends is not read."""


def serialize_problem(problem: ProblemError) -> bytes:
    """A whole response, for a connection on which no request is being answered. It says that the connection ends."""
    body = encode(problem.to_info())
    retry = f"Retry-After: {problem.retry_after_s}\r\n" if problem.retry_after_s else ""
    head = (
        f"HTTP/1.1 {problem.status} {_PHRASES.get(problem.status, 'Refused')}\r\nServer: quorate\r\n"
        f"Content-Type: {PROBLEM_JSON}\r\n"
        f"Content-Length: {len(body)}\r\n{retry}Connection: close\r\n\r\n"
    )
    return head.encode() + body


_PHRASES: Final = {
    408: "Request Timeout",
    429: "Too Many Requests",
    431: "Request Header Fields Too Large",
    503: "Service Unavailable",
}
