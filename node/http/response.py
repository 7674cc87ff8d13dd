"""Builds HTTP responses. This code runs for every request, so it does as little work as possible."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from http import HTTPStatus
from typing import Final

from aiohttp import web

from quorate.api.endpoint import JSON, NDJSON, SSE
from quorate.consensus.peer import Peer
from quorate.node.admission.errors import ProblemError
from quorate.node.http.serialization import encode

PROBLEM_JSON: Final = "application/problem+json"
TEXT: Final = "text/plain; charset=utf-8"

ISLAND_HEADER: Final = "Quorate-Island"
"""Response header that lists the peers on this side of a network partition. It is sent only without a quorum."""
MEMBERS_HEADER: Final = "Quorate-Members"
"""Response header with the version of the member list. A client refreshes its peer addresses when it changes."""

_STATIC_HEADERS: Final = {"Server": "quorate", "X-Content-Type-Options": "nosniff", "Cache-Control": "no-store"}
"""A cache would answer a linearizable read with old state, and without checking the caller's credentials."""

Headers = dict[str, str]


@dataclass
class ResponseBuilder:
    """Creates responses with the headers that identify this peer and its shard."""

    peer: Peer
    shard_headers: Callable[[], Headers]

    @property
    def common_headers(self) -> Headers:
        common = {"Quorate-Peer": self.peer.id, MEMBERS_HEADER: str(self.peer.raft.config.index)}
        if island := self.peer.island.members:
            common[ISLAND_HEADER] = ",".join(island)
        return common | _STATIC_HEADERS | self.shard_headers()

    def build(
        self,
        body: bytes,
        content_type: str = JSON,
        *,
        status: int = 200,
        index: int | None = None,
        headers: Mapping[str, str] = {},
    ) -> web.Response:
        all_headers = {**self.common_headers, **headers}
        if status != 204:  # A response without content has no media type.
            all_headers["Content-Type"] = content_type
        if index is not None:
            all_headers["Quorate-Index"] = str(index)
        return web.Response(body=body, status=status, headers=all_headers)

    def stream(
        self, content_type: str, index: int | None = None, headers: Mapping[str, str] = {}, status: int = 200
    ) -> web.StreamResponse:
        """Create a response whose body is written in parts."""
        all_headers = {**self.common_headers, **headers, "Content-Type": content_type}
        if content_type in (NDJSON, SSE):  # Each line must reach the client at once, but nginx would buffer it.
            all_headers["X-Accel-Buffering"] = "no"
        if index is not None:
            all_headers["Quorate-Index"] = str(index)
        return web.StreamResponse(status=status, headers=all_headers)

    def problem(self, problem: ProblemError) -> web.Response:
        headers = dict(problem.headers or {})
        if problem.retry_after_s:
            headers["Retry-After"] = str(problem.retry_after_s)
        response = self.build(encode(problem.to_info()), PROBLEM_JSON, status=problem.status, headers=headers)
        if problem.status in CLOSING_STATUSES:
            response.force_close()
        return response


CLOSING_STATUSES: Final = frozenset({408, 413, 431})
"""Statuses after which the server closes the connection without reading the rest of the request."""


def serialize_problem(problem: ProblemError) -> bytes:
    """Serialize a complete `Connection: close` response, to be written directly to a socket."""
    body = encode(problem.to_info())
    retry = f"Retry-After: {problem.retry_after_s}\r\n" if problem.retry_after_s else ""
    head = (
        f"HTTP/1.1 {problem.status} {HTTPStatus(problem.status).phrase}\r\nServer: quorate\r\n"
        f"Content-Type: {PROBLEM_JSON}\r\n"
        f"Content-Length: {len(body)}\r\n{retry}Connection: close\r\n\r\n"
    )
    return head.encode() + body
