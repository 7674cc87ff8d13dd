"""Builds HTTP responses. This code runs for every request, so it does as little work as possible."""

from collections.abc import Callable, Mapping, Sequence
from http import HTTPStatus
from typing import Final

from aiohttp import web

from quorate.api.endpoint import JSON
from quorate.node.admission.errors import ProblemError
from quorate.node.http.serialization import encode

PROBLEM_JSON: Final = "application/problem+json"
TEXT: Final = "text/plain; charset=utf-8"

ISLAND_HEADER: Final = "Quorate-Island"
"""Response header that lists the peers on this side of a network partition. It is sent only without a quorum."""
MEMBERS_HEADER: Final = "Quorate-Members"
"""Response header with the version of the member list. A client refreshes its peer addresses when it changes."""
STALE_HEADER: Final = "Quorate-Stale-Seconds"
"""Response header with the age of the state in a stale read."""

Headers = dict[str, str]


class ResponseBuilder:
    """Creates responses with the headers that identify this peer."""

    def __init__(
        self,
        peer_id: str,
        island: Callable[[], Sequence[str]],
        members: Callable[[], int],
        shard: Callable[[], Headers],
    ) -> None:
        """Initialize the builder.

        Args:
            peer_id: ID of this peer.
            island: Returns the peers in this peer's minority partition, or an empty sequence if it has quorum.
            members: Returns the current membership version.
            shard: Returns the headers that identify this peer's shard, if any.
        """
        self._static_headers: Headers = {
            "Quorate-Peer": peer_id,
            "Server": "quorate",
            "X-Content-Type-Options": "nosniff",
        }
        self._island = island
        self._members = members
        self._shard = shard

    @property
    def common_headers(self) -> Headers:
        common = {**self._static_headers, MEMBERS_HEADER: str(self._members()), **self._shard()}
        if island := self._island():
            common[ISLAND_HEADER] = ",".join(island)
        return common

    @property
    def stream_headers(self) -> Headers:
        """The headers of a response whose parts must reach the client at once, which nginx would otherwise buffer."""
        return {**self.common_headers, "X-Accel-Buffering": "no"}

    def json(
        self, body: bytes, *, status: int = 200, index: int | None = None, headers: Mapping[str, str] | None = None
    ) -> web.Response:
        return self.build(body, JSON, status=status, index=index, headers=headers)

    def build(
        self,
        body: bytes,
        content_type: str,
        *,
        status: int = 200,
        index: int | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> web.Response:
        all_headers = self.common_headers
        if status != 204:  # A response without content has no media type.
            all_headers["Content-Type"] = content_type
        if index is not None:
            all_headers["Quorate-Index"] = str(index)
        if headers:
            all_headers.update(headers)
        return web.Response(body=body, status=status, headers=all_headers)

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
