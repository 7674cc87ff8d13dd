"""The request object that handlers receive: caller, parameters, deadline, idempotency key and body."""

import asyncio
import re
from collections.abc import AsyncIterator, Sequence
from hashlib import blake2b
from typing import Any, Final, Protocol, cast
from urllib.parse import unquote, unquote_to_bytes

import msgspec
from aiohttp import web
from aiohttp.web_request import BaseRequest

from quorate.api.endpoint import ANY_PERMISSION, JSON, Endpoint, Permission
from quorate.api.shards import FORWARDED_HEADER, PRINCIPAL_HEADER, SHARD_HEADER
from quorate.api.tasks import LINKS_HEADER
from quorate.api.types import MAX_WAIT_S, PATTERN_END
from quorate.consensus.protocol.commands import Command, IdempotentCommand
from quorate.consensus.protocol.commands.entry import scope_key
from quorate.conversion.uploads import PendingBlobs
from quorate.node.admission.errors import ProblemError, bad_request, invalid_field, too_large
from quorate.node.http.audit import AuditedStart, AuditRecord
from quorate.node.http.connection import HttpConnection
from quorate.node.http.overload import RequestPermit
from quorate.node.http.settings import HttpSettings
from quorate.node.security.authorization import AccessDeniedError, Caller
from quorate.scheduling.model.addresses import Address, parse_address
from quorate.scheduling.model.task import TaskId
from quorate.scheduling.model.types import TRACEPARENT_PATTERN

MIN_TIMEOUT_S: Final = 0.01
MAX_TIMEOUT_S: Final = MAX_WAIT_S + 60.0
STREAMED_BODY_BYTES: Final = 1024 * 1024
TRANSFER_BYTES: Final = 1024 * 1024
MIN_BODY_BYTES_PER_S: Final = 10_000
"""The slowest accepted upload of a large value."""

_KEY: Final = re.compile(r"^[\x21-\x7e](?:[\x20-\x7e]{0,198}[\x21-\x7e])?" + PATTERN_END)
_QUOTED: Final = re.compile(r'^"((?:[^"\\]|\\["\\])*)"$')
_TRACE: Final = re.compile(TRACEPARENT_PATTERN + PATTERN_END)
# The quantifiers are possessive, because backtracking over a run of spaces would take cubic time.
_WAIT: Final = re.compile(r'^wait\s*=\s*+"?([^";]*+)"?\s*+(?:;.*)?$', re.IGNORECASE)


class BodyWriter(Protocol):
    async def write(self, data: bytes, /) -> None: ...

    async def write_eof(self) -> None: ...


class HttpRequest:
    """An authenticated request. Its parsing methods raise `ProblemError` on invalid input.

    The `authorize` methods raise `AccessDeniedError`, to which the server responds with 403.

    Attributes:
        raw: The underlying aiohttp request.
        caller: The principal and its permissions, once the server has authenticated the request.
        permit: The request's share of the peer's capacity, once the server has admitted the request.
        path: The path as it was received.
        path_params: The decoded parameters in the path.
        path_param: The first of them, which is an ID or a name. Empty if the path has no parameter.
        raw_path_param: The same parameter, still percent-encoded.
        address: The address that the path has in place of a task ID, if any. In a handler, `path_param` is the ID.
        query: The text of each query parameter. Handlers receive the parsed query struct instead.
        query_string: The query as it was received.
        started: The time at which the request arrived, on the event loop's clock.
        status: The status of the response, if the handler returns a struct.
        index: The log index that this response reports. By default, it is the index when the handler returns.
        response_headers: Further headers of this response.
        blobs: The large values that admission has taken from the body and that are not written yet.
        is_body_replaced: Whether references have replaced the large values in the body.
        audit: What the server logs when the request ends, if its endpoint is audited.
        audited_starts: The signals and updates in a submission, which the server logs with the response's status.
    """

    caller: Caller
    permit: RequestPermit
    audited_starts: Sequence[AuditedStart] = ()

    def __init__(
        self, raw: BaseRequest, endpoint: Endpoint[Any], path: str, query: str, settings: HttpSettings
    ) -> None:
        self.raw = raw
        self.headers = raw.headers
        self.connection = cast(HttpConnection, raw.protocol)
        self.path = path
        segments = zip(path.split("/"), endpoint.path.split("/"), strict=True) if endpoint.path_parameters else ()
        encoded = [segment for segment, template in segments if template.startswith("{")]
        self.path_params = [_percent_decode(segment) for segment in encoded]
        self.raw_path_param, self.path_param = (encoded[0], self.path_params[0]) if encoded else ("", "")
        self.address = _read_address(self.raw_path_param) if endpoint.path.startswith("/v1/tasks/{id}") else None
        # An address contains a key, which must not be logged.
        self.audit = AuditRecord(self.path_param if self.address is None else f"namespace {self.address.namespace}")
        self.query: dict[str, str] = {}
        self.query_string = query
        self.started = asyncio.get_running_loop().time()
        self.status = endpoint.status
        self.index: int | None = None
        self.response_headers: dict[str, str] = {}
        self._permission = endpoint.permission
        self.blobs = PendingBlobs()
        self.is_body_replaced = False
        self._body: bytes | None = None
        self._unread: list[bytes] = []
        """The start of a body that has turned out to exceed the request limit."""
        self._settings = settings
        self._limits = settings.limits

    @property
    def task_id(self) -> TaskId:
        return TaskId(self.path_param)

    @property
    def principal(self) -> str:
        return self.caller.principal

    @property
    def is_forwarded(self) -> bool:
        """Whether a peer of another shard sent the request. A client can claim this, so it grants nothing."""
        return FORWARDED_HEADER in self.headers

    @property
    def is_from_peer(self) -> bool:
        """Whether an authenticated peer sent the request. A public endpoint does not verify the header."""
        return PRINCIPAL_HEADER in self.headers and self._permission is not None

    @property
    def shard(self) -> str:
        """The shard that the request selects, or ""."""
        return self.headers.get(SHARD_HEADER, "")

    def authorize(self, namespace: str | None, field: str = "namespace") -> None:
        """Require the endpoint's permission in a namespace that the request names. None means all namespaces."""
        self.caller.check_namespace(self._required_permission(), namespace, field)

    def authorize_object(self, namespace: str, field: str = "id") -> None:
        """Require the endpoint's permission in the namespace of an object that the request identifies by its ID."""
        self.caller.check_object(self._required_permission(), namespace, field)

    def _required_permission(self) -> Permission:
        if self._permission is None or self._permission == ANY_PERMISSION:
            raise AccessDeniedError("principal", "this operation gives no access to any namespace")
        return self._permission

    def timeout_s(self) -> float:
        """Return the time allowed for the cluster to respond, excluding any wait for tasks to finish."""
        text = self.headers.get("Quorate-Timeout")
        if text is None:
            return self._settings.request_timeout_s
        return _parse_seconds(text, "Quorate-Timeout", MIN_TIMEOUT_S, MAX_TIMEOUT_S)

    def preferred_wait_s(self) -> float:
        """Return the seconds requested by `Prefer: wait=N` (RFC 7240), or 0. Other preferences are ignored."""
        if "Prefer" not in self.headers:
            return 0.0
        for preference in ",".join(self.headers.getall("Prefer")).split(","):
            found = _WAIT.match(preference.strip())
            if found:
                wait_s = _parse_seconds(found[1].strip(), "Prefer", 0.0, MAX_WAIT_S)
                self.response_headers["Preference-Applied"] = f"wait={found[1].strip()}"
                return wait_s
        return 0.0

    def queue_wait_s(self, timeout_s: float) -> float:
        """Return how long to stay open for a wait that the cluster ends after `timeout_s`, unless `Prefer` says so."""
        wait_s = self.preferred_wait_s()
        if "Preference-Applied" not in self.response_headers:
            wait_s = timeout_s + self.timeout_s()  # Allow extra time for the timeout to be committed.
        return self.clamp_wait_s(min(wait_s, MAX_WAIT_S))

    def result_wait_s(self) -> float:
        """Return how long a submission should wait for its outcome, which the caller must be allowed to read."""
        wait_s = self.preferred_wait_s()
        if wait_s:
            self.caller.check_permission("read", "Prefer")
        return wait_s

    def clamp_wait_s(self, wait_s: float) -> float:
        """Shorten `wait_s` so that the wait ends within the `Quorate-Timeout` of the request, if it has one."""
        if "Quorate-Timeout" not in self.headers:
            return wait_s
        spent_s = asyncio.get_running_loop().time() - self.started
        return min(wait_s, max(0.0, self.timeout_s() - spent_s))

    def idempotency_key(self) -> str:
        """Return the `Idempotency-Key` header without its optional quotes, or an empty string."""
        text = self.headers.get("Idempotency-Key")
        if text is None:
            return ""
        quoted = _QUOTED.match(text)
        key = re.sub(r"\\(.)", r"\1", quoted[1]) if quoted else text
        if not _KEY.match(key):
            raise invalid_field(
                "Idempotency-Key", "invalid idempotency key; expected 1 to 200 visible ASCII characters"
            )
        return key

    def wants_links(self) -> bool:
        """Return whether the response should refer to a large result instead of including it."""
        if (mode := self.headers.get(LINKS_HEADER, "include")) not in ("include", "link"):
            raise invalid_field(LINKS_HEADER, f"got {mode[:20]!r}, expected `include` or `link`")
        return mode == "link"

    def trace(self) -> str:
        """Return the `traceparent` header. An invalid value is ignored, as W3C Trace Context requires."""
        text = self.headers.get("traceparent")
        return text if text is not None and _TRACE.match(text) else ""

    def content_type(self) -> str:
        """Return the lowercase media type. Reject compressed bodies and charsets other than UTF-8 with 415."""
        kind, _, parameters = self.headers.get("Content-Type", "").partition(";")
        if parameters:
            charset = re.search(r"charset\s*=\s*\"?([^\s;\"]+)", parameters, re.IGNORECASE)
            if charset and charset[1].lower() not in ("utf-8", "utf8", "us-ascii"):
                raise _unsupported_media(f"got charset {charset[1][:40]!r}, expected utf-8")
        encoding = self.headers.get("Content-Encoding", "identity")
        if encoding.lower() != "identity":
            detail = f"unsupported content encoding {encoding[:40]!r}; send the body uncompressed"
            raise _unsupported_media(detail, "Content-Encoding")
        return kind.strip().lower()

    def outlive_credential(self) -> None:
        """Let this request finish even if it revokes the caller's own credential."""
        self.connection.token_hash = self.connection.client_certificate = self.connection.forwarded_certificate = None

    async def json_body(self, *, is_optional: bool = False) -> bytes:
        """Read the body, enforcing the JSON content type and the size and time limits.

        An optional body that is empty is returned as `{}`.
        """
        if is_optional and (self.headers.get("Content-Length") == "0" or not (self._body or self.raw.body_exists)):
            return b"{}"
        if is_optional and not self.headers.get("Content-Type"):
            if await self.body():
                raise _unsupported_media("the request body must be JSON; expected `Content-Type: application/json`")
        elif not (kind := self.content_type()):
            raise _unsupported_media("the request has no content type; expected `Content-Type: application/json`")
        elif kind != JSON:
            raise _unsupported_media(f"unsupported content type: got {kind[:80]!r}, expected application/json")
        return await self.body() or (b"{}" if is_optional else b"")

    async def body(self) -> bytes:
        """Read the body, or return it again if it has been read."""
        if self._body is None:
            self._body = await self._read_body()
        return self._body

    @property
    def has_large_unread_body(self) -> bool:
        """Whether the body is large or of unknown size, and has not been read."""
        length = self.raw.content_length
        return self._body is None and (self.raw.body_exists if length is None else length > STREAMED_BODY_BYTES)

    async def stream_body(self) -> AsyncIterator[bytes]:
        """Yield the body as it arrives, without keeping it. Whoever receives it must limit its size."""
        self.connection.mark_established()
        if not self._unread:
            await self.send_continue()
        while self._unread:
            yield self._unread.pop(0)
        now = asyncio.get_running_loop().time
        deadline = now() + self._limits.body_s
        while chunk := await self.next_chunk():
            deadline += len(chunk) / MIN_BODY_BYTES_PER_S
            if now() > deadline:
                detail = f"the request body arrives at less than {MIN_BODY_BYTES_PER_S:,} bytes per second"
                raise ProblemError(408, "request_timeout", detail)
            yield chunk

    def reserve_transfer(self, size_bytes: int = TRANSFER_BYTES) -> None:
        """Count the buffers for a large value against the peer's limit on request bodies."""
        self.permit.reserve_body(min(size_bytes, TRANSFER_BYTES, self._limits.request_bytes))

    def replace_body(self, body: bytes) -> None:
        self.permit.reserve_body(len(body))
        self._body = body
        self.is_body_replaced = True

    async def _read_body(self) -> bytes:
        content = self.raw.content
        limit = self._limits.request_bytes
        if content.is_eof():
            data = content.read_nowait(-1)
            if len(data) > limit:
                self._unread = [data]
                raise body_too_large(limit)
            self.permit.reserve_body(len(data))
            self.connection.mark_established()
            return data
        if (self.raw.content_length or 0) > limit:
            raise body_too_large(limit)
        await self.send_continue()
        chunks: list[bytes] = []
        size = 0
        try:
            async with asyncio.timeout(self._limits.body_s):
                while chunk := await self.next_chunk():
                    size += len(chunk)
                    if size > limit:
                        self._unread = [*chunks, chunk]
                        raise body_too_large(limit)
                    self.permit.reserve_body(size)
                    chunks.append(chunk)
        except TimeoutError:
            raise _body_timeout(self._limits.body_s) from None
        self.connection.mark_established()
        await self.permit.wait_for_turn()  # Many bodies can complete in the same iteration of the event loop.
        return b"".join(chunks)

    @property
    def has_response_started(self) -> bool:
        return self.raw.writer.output_size > 0

    async def start_response(self, response: web.StreamResponse, /) -> BodyWriter:
        """Send the headers of a streaming response, and return the writer of its body."""
        await response.prepare(self.raw)
        return response

    async def send_continue(self) -> None:
        """Send `100 Continue` if the client is waiting for it."""
        expected = self.headers.get("Expect")
        if expected is None:
            return
        if expected.lower() != "100-continue":
            raise ProblemError(
                417,
                "bad_request",
                f"unsupported Expect header: got {expected[:40]!r}, expected 100-continue or nothing",
                field="Expect",
            )
        await self.raw.writer.write(b"HTTP/1.1 100 Continue\r\n\r\n")
        self.raw.writer.output_size = 0  # The interim response must not count as the start of the final one.

    async def next_chunk(self) -> bytes:
        """Read the next chunk of the body, or `b""` at the end.

        Fail if the client stalls or the framing is invalid.
        """
        try:
            async with asyncio.timeout(self._limits.body_stall_s):
                return await self.raw.content.readany()
        except TimeoutError:
            raise _body_timeout(self._limits.body_stall_s) from None
        except web.RequestPayloadError:
            raise bad_request("the request body has invalid chunked encoding or a wrong Content-Length") from None


def _parse_seconds(text: str, field: str, minimum: float, maximum: float) -> float:
    try:
        if len(text) <= 32 and text.isascii() and minimum <= (value := float(text)) <= maximum:
            return value
    except ValueError:
        pass
    raise invalid_field(field, f"invalid duration: got {text[:32]!r}, expected seconds from {minimum:g} to {maximum:g}")


def _unsupported_media(detail: str, field: str = "Content-Type") -> ProblemError:
    return ProblemError(415, "content_type", detail, field=field)


def body_too_large(limit: int) -> ProblemError:
    detail = f"the body is larger than {limit:,} bytes; send fewer tasks at once, or a stream (application/x-ndjson)"
    return too_large("", detail)


def _body_timeout(limit_s: float) -> ProblemError:
    return ProblemError(
        408, "request_timeout", f"timed out after {limit_s:g} s waiting for the request body; send it without pauses"
    )


def _read_address(raw_path_param: str) -> Address | None:
    try:
        return parse_address(unquote(raw_path_param, errors="strict"))
    except UnicodeDecodeError:
        return None


def _percent_decode(raw_path_param: str) -> str:
    """Percent-decode a path segment (RFC 3986, section 2.4).

    If the decoded text is not printable UTF-8, return the original segment.
    """
    try:
        decoded = unquote_to_bytes(raw_path_param).decode()
    except UnicodeDecodeError:
        return raw_path_param
    return decoded if decoded.isprintable() else raw_path_param


def make_idempotent(request: HttpRequest, command: Command, scope: str = "") -> Command:
    """Wrap a command with the request's idempotency key, if it has one.

    While the history retains the key, repeating it returns the first outcome without applying the command again.
    Reusing the key for a different command in the same `scope` fails with 422.
    """
    key = scoped_idempotency_key(request)
    if not key:
        return command
    recipient = None if request.address is None else (address_key(request), request.task_id)
    return IdempotentCommand(key + scope, msgspec.msgpack.encode(command), recipient)


def address_key(request: HttpRequest) -> str:
    """Return the key under which the cluster records the task that a request has reached by its address, or ""."""
    key = request.query.get("key") or request.idempotency_key()  # The query names an update whose reply is read.
    if not key or request.address is None:
        return ""
    address = str(request.address._replace(id=""))
    return f"{scope_key(request.principal, key)}\0{blake2b(address.encode(), digest_size=12).hexdigest()}"


def scoped_idempotency_key(request: HttpRequest) -> str:
    """Return the idempotency key prefixed with the principal, or an empty string if the request has none."""
    key = request.idempotency_key()
    return scope_key(request.principal, key) if key else ""
