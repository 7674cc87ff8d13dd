"""HTTP requests and responses as plain values."""

import math
import re
from collections.abc import Mapping
from typing import Any, NamedTuple, Protocol, TypedDict, Unpack
from urllib.parse import quote, unquote, urlencode

import msgspec

from quorate.api import channel
from quorate.api.compatibility import omit_defaults
from quorate.api.endpoint import JSON, PROBLEM_TYPE_PREFIX, Endpoint, PathParameter, RetrySafety
from quorate.api.selectors import check_selector
from quorate.client.protocol.filters import DEFAULT_NAMESPACE
from quorate.conversion.blobs import value_size
from quorate.conversion.plain import has_marker
from quorate.conversion.uploads import DOCUMENT_TAG
from quorate.errors import RequestRejectedError, make_rejection_error
from quorate.scheduling.model.addresses import parse_address

Query = Mapping[str, str | int | None]
MAX_BODY_BYTES = 4 * 1024 * 1024
"""The default size limit of a request. A peer accepts a larger one only if it contains large values."""
_SUBJECT_PATH = re.compile(
    r"/v1/(?:namespaces/(?P<namespace>[^/]+)|(?:tasks|sessions)/(?!wait$|bulk$)(?P<identifier>[^/]+))"
)


class ClientRequest(NamedTuple):
    """An encoded request that can be sent to any peer. See `RequestOptions` for the fields."""

    method: str
    path: str
    retry: RetrySafety
    query: Mapping[str, str] = {}
    body: bytes = b""
    content_type: str = JSON
    headers: Mapping[str, str] = {}
    wait_s: float = 0.0
    peer_timeout_s: float = 0.0
    namespace: str = ""
    identifier: str = ""
    shard: str = ""
    transfer_bytes: int = 0
    deadline: float = math.inf
    """The time at which to give up, if that is earlier than the client's timeout allows."""
    probe: "ClientRequest | None" = None
    watch: bool = False
    fits_channel: bool = False
    """Whether a channel can carry the request."""

    def __repr__(self) -> str:
        """Omit the headers and the body, because error trackers record local variables."""
        return f"<ClientRequest {self.method} {self.path}>"

    def find_subject(self) -> tuple[str, str]:
        """Return the namespace and the task or session ID that determine the shard. At least one of them is empty.

        The path takes precedence over the query and over `namespace` and `identifier`, which repeat values in the body.
        In place of an ID, a path may have an address, which names a task by its namespace and key.
        """
        if match := _SUBJECT_PATH.match(self.path):  # It captures either a namespace or an identifier.
            identifier = match["identifier"] or ""
            if (address := parse_address(unquote(identifier))) is not None:
                return address.namespace, ""
            return match["namespace"] or "", identifier
        if namespace := self.namespace or self.query.get("namespace", ""):
            return namespace, ""
        return "", self.identifier or self.query.get("parent", "")  # Children are listed in their parent's shard.

    @property
    def target(self) -> str:
        """The path and the query string, percent-encoded."""
        return f"{self.path}?{urlencode(self.query, safe=':/,', quote_via=quote)}" if self.query else self.path


class RequestOptions(TypedDict, total=False):
    """The per-call parts of an HTTP request. The method and path come from the API endpoint's definition.

    Attributes:
        body: A value to encode as JSON, or bytes to send unchanged.
        content_type: Media type of the body.
        query: Query parameters. Those that are None or have their default are omitted.
        headers: Additional headers.
        key: Value of the `Idempotency-Key` header.
        retry: Whether the request is safe to resend, if that differs from the endpoint's default.
        wait_s: Time for which the peer may deliberately delay its response (a long poll).
        peer_timeout_s: Seconds to wait beyond `wait_s` before trying the next peer, or 0 for the default.
        namespace: The namespace in the body, by which the client chooses a shard.
        identifier: A task ID in the body, by which the client chooses a shard.
        shard: The shard for a request without a namespace or ID, instead of the one in the client's settings.
        transfer_bytes: Size of the large values that the peer must receive, send or check before it has responded.
        probe: A request to which a peer must respond successfully before this one is retried there.
        watch: Whether a channel should push the result of the task in the path, as it does after a submission.
    """

    body: msgspec.Struct | Mapping[str, Any] | bytes
    content_type: str
    query: Query
    headers: Mapping[str, str]
    key: str
    retry: RetrySafety
    wait_s: float
    peer_timeout_s: float
    namespace: str
    identifier: str
    shard: str
    transfer_bytes: int
    probe: ClientRequest
    watch: bool


def build_request(
    endpoint: Endpoint[Any], parameter: PathParameter = "", **options: Unpack[RequestOptions]
) -> ClientRequest:
    """Build a request for an endpoint, with `parameter` in place of the placeholder in its path.

    This encodes the body, omits the fields and query parameters that have their defaults, and turns `key` into a
    header. It also determines whether the request has large values (`transfer_bytes`) and whether a channel can carry
    it (`fits_channel`).
    """
    # In these paths, a peer treats text with "=" as an address, which selects a task by its key. A task ID may be
    # untrusted input, so such text raises `NotFoundError` unless Quorate itself has built it.
    if endpoint.path.startswith("/v1/tasks/{id}"):
        check_selector(parameter[0] if isinstance(parameter, tuple) else parameter)
    body = options.pop("body", b"{}" if endpoint.requests else b"")
    if endpoint.requests and not isinstance(body, bytes):
        schema = type(body) if isinstance(body, msgspec.Struct) else endpoint.requests[0]
        body = omit_defaults(schema, body)  # An older peer would reject a newer field even if it has its default.
    encoded = body if isinstance(body, bytes) else msgspec.json.encode(body)
    fields: dict[str, Any] = {"retry": endpoint.retry, **options, "body": encoded}
    if "key" in fields:
        fields["headers"] = {**options.get("headers", {}), "Idempotency-Key": fields.pop("key")}
    if "query" in fields:
        fields["query"] = _encode_query(endpoint, options["query"])
    if "transfer_bytes" not in fields and (len(encoded) > MAX_BODY_BYTES or has_marker(encoded, DOCUMENT_TAG)):
        fields["transfer_bytes"] = value_size(encoded)  # The peer must decode the large values before it can respond.
    # A channel (a WebSocket) carries only small JSON requests of certain endpoints.
    if endpoint.name in channel.OPERATIONS and len(encoded) < channel.MAX_REQUEST_BYTES:
        fields["fits_channel"] = fields.get("content_type", JSON) == JSON and not fields.get("transfer_bytes")
    return ClientRequest(endpoint.method, endpoint.format_path(parameter), **fields)


def _encode_query(endpoint: Endpoint[Any], query: Query) -> dict[str, str]:
    """Return the parameters that differ from their defaults, and the namespace, which selects the shard."""
    kept = {"namespace", *omit_defaults(endpoint.query, query)}
    return {name: str(value) for name, value in query.items() if value is not None and name in kept}


def namespace_of(request: Mapping[str, Any]) -> str:
    """Return the namespace of a task request."""
    return str(request.get("namespace") or DEFAULT_NAMESPACE)


def format_seconds(seconds: float) -> str | None:
    """Format a duration for a URL query. Return None for zero, so that the parameter is left out."""
    return f"{seconds:g}" if seconds else None


class ResponseStream(Protocol):
    """An HTTP response whose headers have arrived and whose body has not been read."""

    @property
    def status(self) -> int: ...

    @property
    def headers(self) -> Mapping[str, str]: ...

    async def read(self) -> bytes:
        """Return the next part of the body, or b"" at its end. Raise `OSError` if the connection breaks."""

    def close(self) -> None:
        """Release the connection, which is reused only if the body was read completely."""


class ClientResponse(NamedTuple):
    """An HTTP response with an undecoded body."""

    status: int
    headers: Mapping[str, str]
    body: bytes
    endpoint: str = ""
    follows_unanswered: bool = False
    """Whether an earlier attempt of the request may have taken effect."""
    stream: ResponseStream | None = None
    """The unread body, if the caller asked for a streamed response."""

    @property
    def is_success(self) -> bool:
        """Whether a peer reports success. Redirects and HTML pages, such as login forms, come from proxies."""
        return self.status < 300 and not self.headers.get("Content-Type", "").startswith("text/html")

    @property
    def is_peer_error(self) -> bool:
        """Whether the body is a peer's description of an error, as opposed to the error page of a proxy."""
        return str(self.problem().get("type", "")).startswith(PROBLEM_TYPE_PREFIX)

    @property
    def retry_after_s(self) -> float:
        """The value of the `Retry-After` header, or 0 if it is missing or invalid."""
        try:
            value = float(self.headers.get("Retry-After", ""))
        except ValueError:
            return 0.0
        return value if math.isfinite(value) and value > 0 else 0.0

    def problem(self) -> dict[str, Any]:
        """Decode the error details in the body.

        If the body is not a Quorate error, for example because a proxy sent it, return generic details based on the
        status.
        """
        try:
            body = msgspec.json.decode(self.body)
        except (msgspec.DecodeError, UnicodeDecodeError):
            body = None
        if isinstance(body, dict) and ("detail" in body or "title" in body):
            return body
        return {
            "status": self.status,
            "detail": f"HTTP {self.status} without error details; check that the endpoint leads to a Quorate peer",
        }

    def to_error(self) -> RequestRejectedError:
        """Convert an error response to an exception."""
        # A proxy's 404 must not be taken to mean that a key or a session does not exist.
        make_error = make_rejection_error if self.is_peer_error else RequestRejectedError
        return make_error(self.status, self.problem(), self.retry_after_s)
