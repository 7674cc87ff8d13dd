"""The `Endpoint` declaration, which describes one HTTP operation to the server, OpenAPI and the clients.

The functions and `Resource` at the end declare the usual kinds of endpoint. Their `options` are the keyword
arguments of `Endpoint`.
"""

import re
from dataclasses import KW_ONLY, dataclass
from enum import Enum
from functools import cached_property, partial
from typing import Any, Final, Generic, Literal, NamedTuple, TypeVar, cast
from urllib.parse import quote

import msgspec

from quorate.api.compatibility import decode_response
from quorate.api.parameters import PATH_PARAMETERS, Query, ReadQuery
from quorate.errors import InvalidResponseError, OutcomeUnknownError, QuorateError

JSON: Final = "application/json"
BINARY: Final = "application/octet-stream"
NDJSON: Final = "application/x-ndjson"
SSE: Final = "text/event-stream"
PROBLEM_TYPE_PREFIX: Final = "urn:quorate:problem:"
"""The start of the `type` field in every error response of a peer."""
STALE_HEADER: Final = "Quorate-Stale-Seconds"
"""Response header with the age of the state in a stale read."""
TIMEOUT_HEADERS: Final = ("Quorate-Timeout",)
WAIT_HEADERS: Final = (*TIMEOUT_HEADERS, "Prefer")
KEY_HEADERS: Final = ("Idempotency-Key", *TIMEOUT_HEADERS)

Permission = Literal["submit", "read", "operate", "admin", "metrics"]
"""`submit` creates tasks and writes keys, `read` inspects state, `operate` changes existing tasks and resources, and
`admin` manages membership, leadership, credentials, namespaces and backups. `metrics` is the part of `read` that
Prometheus needs."""

ANY_PERMISSION: Final = "any"
"""The rule of an endpoint that every known principal may call, whatever its permissions and namespaces."""
Body = type[msgspec.Struct] | None
PathParameter = str | int | tuple[str, ...]
ResponseT = TypeVar("ResponseT")
T = TypeVar("T")


class RetrySafety(Enum):
    """What happens when a client repeats a request whose outcome it does not know."""

    READ_ONLY = "read_only"
    """The request changes nothing."""
    IDEMPOTENT = "idempotent"
    """Repeating the request has no further effect. If it has an idempotency key, the same key must be sent again."""
    NOT_IDEMPOTENT = "not_idempotent"
    """A repeated request may take effect twice, or may be rejected because the first request succeeded."""


IDEMPOTENT: Final = RetrySafety.IDEMPOTENT


@dataclass(frozen=True, slots=True)
class ResponseVariant:
    """A response that an operation can return instead of its usual one, other than an error problem.

    Attributes:
        status: Status code.
        content_type: Media type.
        description: When the server sends this response.
        types: Possible types of the body, or of each line of a stream. Empty if the body is not JSON.
    """

    status: int
    content_type: str
    description: str
    types: tuple[type[msgspec.Struct], ...] = ()


class PathField(NamedTuple):
    """The declaration of a path parameter."""

    field: str
    kind: Any
    description: str


@dataclass(frozen=True)
class Endpoint(Generic[ResponseT]):
    """One operation of the HTTP API.

    Attributes:
        method: HTTP method.
        path: Path template with parameters in braces.
        name: Operation name in OpenAPI, metrics and the audit log.
        summary: One-line description for OpenAPI.
        response: Type of the response body, or of each line of a stream. `bytes` if the body is empty or untyped.
        requests: Accepted types of the request body.
        body_required: Whether the request must have a body. `PUT` and a required field imply this.
        accepts_any_json: Whether the body is an arbitrary JSON value instead of one of the request types.
        accepts_binary: Whether the body may also be arbitrary bytes.
        accepts_stream: Whether the body may also be NDJSON, with one value of the first request type per line.
        status: Status code of a successful response. It is 204 for a write without a response type.
        content_type: Media type of a successful response.
        other_responses: Further types that a successful response or stream can contain.
        may_be_pending: Whether the operation responds with 202 when the caller has to keep waiting.
        variants: Responses with another status code or media type.
        response_headers: Headers of a successful response that the query parameters and request headers do not imply.
        query: Type of the query, whose fields are the accepted parameters. The server rejects all others.
        headers: Request headers that the operation supports.
        permission: Permission that the caller needs, or `ANY_PERMISSION`. Only a public operation may have None.
        public: Whether the operation is available without authentication.
        namespaced: Whether principals that are restricted to some namespaces may call the operation. A query with a
            `namespace` implies this, and the server checks that namespace. The handler must check any other.
        retry: Whether a client may safely repeat the request. `GET` and `HEAD` are always read-only, and `PUT` and an
            operation with an `Idempotency-Key` are always idempotent.
    """

    method: str
    path: str
    name: str
    summary: str
    response: type[ResponseT]
    _: KW_ONLY
    permission: Permission | Literal["any"] | None
    retry: RetrySafety = RetrySafety.NOT_IDEMPOTENT
    requests: tuple[type[msgspec.Struct], ...] = ()
    body_required: bool = False
    accepts_any_json: bool = False
    accepts_binary: bool = False
    accepts_stream: bool = False
    status: int = 200
    content_type: str = JSON
    other_responses: tuple[type[msgspec.Struct], ...] = ()
    may_be_pending: bool = False
    variants: tuple[ResponseVariant, ...] = ()
    response_headers: tuple[str, ...] = ()
    query: type[Query] = Query
    headers: tuple[str, ...] = TIMEOUT_HEADERS
    public: bool = False
    namespaced: bool = False

    def __post_init__(self) -> None:
        imply = partial(object.__setattr__, self)
        if self.method in ("GET", "HEAD"):
            imply("retry", RetrySafety.READ_ONLY)
        elif self.response is bytes:
            imply("status", 204)
        if self.method == "PUT" or "Idempotency-Key" in self.headers:
            imply("retry", RetrySafety.IDEMPOTENT)
        if self.method == "PUT" or any(map(_has_required_field, self.requests)):
            imply("body_required", True)
        if self.has_parameter("namespace"):
            imply("namespaced", True)

    def has_parameter(self, name: str) -> bool:
        """Return whether the operation accepts a query parameter."""
        return name in self.query.__struct_fields__

    @cached_property
    def path_parameters(self) -> list[PathField]:
        """The parameters in the path, in order."""
        return [
            PathField(name, *PATH_PARAMETERS.get(f"{segment}/{{{name}}}") or PATH_PARAMETERS[f"{{{name}}}"])
            for segment, name in re.findall(r"([^/]+)/{(\w+)}", self.path)
        ]

    def format_path(self, parameter: PathParameter = "") -> str:
        """Return the request path, with the percent-encoded parameter or parameters in place of the placeholders."""
        path = self.path
        for value in parameter if isinstance(parameter, tuple) else (parameter,):
            prefix, brace, rest = path.partition("{")
            path = prefix + quote(str(value), safe="") + rest.partition("}")[2] if brace else prefix
        return path

    def decode(self, body: bytes) -> ResponseT:
        """Decode a successful response body, or one line of a stream. It may come from a newer release.

        Raises:
            InvalidResponseError: The body does not match the response type, and the endpoint is read-only.
            OutcomeUnknownError: The body does not match the response type, and the request may have taken effect.
        """
        if self.response is bytes:
            return cast(ResponseT, body)
        return self.decode_as(body, self.response)

    def decode_as(self, body: bytes, response: type[T]) -> T:
        """Decode a response body as the given type, for an endpoint that has more than one response type."""
        try:
            return decode_response(body, response)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            raise self.invalid_response(error) from error

    def invalid_response(self, problem: object) -> QuorateError:
        """Create the error for a successful response that the client cannot decode."""
        message = (
            f"invalid response to {self.method} {self.path}: {problem}; "
            "check that the endpoint is a Quorate peer of a compatible version"
        )
        return InvalidResponseError(message) if self.retry is RetrySafety.READ_ONLY else OutcomeUnknownError(message)


def read(
    path: str, name: str, summary: str, response: type[T], query: type[Query] = ReadQuery, **options: Any
) -> Endpoint[T]:
    """Declare a `GET` endpoint. It needs the `read` permission, unless `options` name another."""
    options.setdefault("permission", "read")
    return Endpoint("GET", path, name, summary, response, query=query, **options)


def read_local(
    path: str, name: str, summary: str, response: type[T], query: type[Query] = Query, **options: Any
) -> Endpoint[T]:
    """Like `read`, for a report on the responding peer's own state, which needs no quorum and has no timeout."""
    return read(path, name, summary, response, query, headers=(), **options)


def post(
    path: str, name: str, summary: str, permission: Permission, body: Body, response: type[T], **options: Any
) -> Endpoint[T]:
    """Declare a `POST` endpoint. `body` is None if no struct describes the request."""
    requests = (body,) if body else ()
    return Endpoint("POST", path, name, summary, response, permission=permission, requests=requests, **options)


def delete(path: str, name: str, summary: str, permission: Permission, **options: Any) -> Endpoint[bytes]:
    """Declare a `DELETE` endpoint whose response is empty."""
    return Endpoint("DELETE", path, name, summary, bytes, permission=permission, **options)


class Resource(NamedTuple):
    """Declares the endpoints at and below the path of one object, such as `/v1/locks/{name}/renew`.

    Attributes:
        path: Path of the object.
        prefix: Start of the name of each view and action, which ends with its last path segment, as in `lock_renew`.
        query: Query of the endpoints that change the object.
        namespaced: See `Endpoint`.
    """

    path: str
    prefix: str = ""
    query: type[Query] = Query
    namespaced: bool = False

    def get(
        self, name: str, summary: str, response: type[T], query: type[Query] = ReadQuery, **options: Any
    ) -> Endpoint[T]:
        """Declare the `GET` endpoint of the object itself."""
        return read(self.path, name, summary, response, query, namespaced=self.namespaced, **options)

    def put(
        self, name: str, summary: str, permission: Permission, body: Body, response: type[T], **options: Any
    ) -> Endpoint[T]:
        """Declare the `PUT` endpoint that creates or replaces the object."""
        options.setdefault("query", self.query)
        options["requests"] = (body,) if body else ()
        options["namespaced"] = self.namespaced
        return Endpoint("PUT", self.path, name, summary, response, permission=permission, **options)

    def delete(self, name: str, summary: str, permission: Permission, **options: Any) -> Endpoint[bytes]:
        """Declare the `DELETE` endpoint of the object."""
        return delete(self.path, name, summary, permission, query=self.query, namespaced=self.namespaced, **options)

    def view(
        self, segment: str, summary: str, response: type[T], query: type[Query] = ReadQuery, **options: Any
    ) -> Endpoint[T]:
        """Declare a `GET` endpoint below the object, which needs the `read` permission."""
        return read(*self._locate(segment), summary, response, query, namespaced=self.namespaced, **options)

    def action(
        self, segment: str, summary: str, permission: Permission, body: Body, response: type[T], **options: Any
    ) -> Endpoint[T]:
        """Declare a `POST` endpoint."""
        options.setdefault("query", self.query)
        return post(*self._locate(segment), summary, permission, body, response, namespaced=self.namespaced, **options)

    def _locate(self, segment: str) -> tuple[str, str]:
        return f"{self.path}/{segment}", self.prefix + segment.replace("-", "_")


def _has_required_field(kind: type[msgspec.Struct]) -> bool:
    return sum(default is not msgspec.NODEFAULT for default in kind.__struct_defaults__) < len(kind.__struct_fields__)
