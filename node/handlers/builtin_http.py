"""The `builtin.http` handler, which calls URLs on an allow-list.

Invariants:
- A URL must be under an allowed prefix. URLs are compared after parsing, by whole path segments. Redirects are
  returned, never followed.
- One call sends one request. A task cannot set the headers that frame or route it, and the connection is not reused.
- The request ends with the attempt: the timeout covers the whole exchange, and cancellation closes the connection.
"""

import re
import socket
import ssl
import unicodedata
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple
from urllib.parse import SplitResult, unquote_to_bytes, urlsplit

import msgspec

from quorate.node.handlers.context import Context, current

if TYPE_CHECKING:
    import http.client

BODY_MAX_BYTES = 192 * 1024
"""Maximum response body size. It leaves space for headers and JSON escaping within the result size limit."""
CHUNK_BYTES = 16 * 1024
MAX_SOCKET_TIMEOUT_S = 300.0
"""Socket timeout that applies even if the attempt has no timeout."""
METHODS = frozenset({"GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"})
PORTS = {"http": 80, "https": 443}
MAX_DECODING_PASSES = 4
"""Number of times that a chain of proxies and servers is assumed to percent-decode a path, at most."""

_HEADER_NAME = re.compile(r"[A-Za-z0-9!#$%&'*+.^_`|~-]+")
_HEADER_VALUE = re.compile(r"[\t\x20-\x7e\xa0-\xff]*")
_RESERVED_HEADER = re.compile(
    # Message framing and connection management (RFC 9110, section 7.6.1).
    r"content-length|transfer-encoding|connection|keep-alive|te|trailer|upgrade|expect|http2-settings|proxy(-.*)?"
    # Headers from which proxies and web frameworks take the host, path, method or client address.
    r"|host|forwarded|x-(forwarded|original|rewrite|envoy|middleware|proxy)(-.*)?|x-(host|real-ip|script-name)"
    r"|x-(http-)?(method|host|url|path)-override|x-override-url|x-http-method|script-name|path-info"
)
_AMBIGUOUS_BYTES = re.compile(
    # Control characters, overlong UTF-8, and the nonstandard escape %uXXXX.
    rb"[\x00-\x1f\x7f]|[\xc0\xc1]|\xe0[\x80-\x9f]|\xf0[\x80-\x8f]|[\xf8-\xfd][\x80-\x87]|%[uU][0-9a-fA-F]{4}"
)
# Some servers remove path parameters or spaces, or parse the decoded path again, before they resolve dot segments.
_DOT_SEGMENT = re.compile(r"[/\\][ +]*\.[. +]*(?:[/\\;?#]|$)")


class UrlNotAllowedError(Exception):
    """The URL is not under any prefix of `http_allow`."""


class HttpError(Exception):
    """The response status is 400 or higher. `code` is the status."""

    def __init__(self, status: int, body: str) -> None:
        super().__init__(f"status {status}: {body[:500]}")
        self.code = status


class ResponseTooLargeError(Exception):
    """The response body does not fit into a task result."""


class ParsedUrl(NamedTuple):
    scheme: str
    host: str
    port: int
    path: str


class HttpCaller:
    def __init__(self, allow: Sequence[str]) -> None:
        """Parse the allowed URL prefixes, such as `https://api.example.com/v1/`.

        Raises ValueError if one is invalid.
        """
        self._allow = [_parse_url(prefix) for prefix in allow]

    def call(
        self, url: str, method: str = "GET", headers: Mapping[str, str] | None = None, body: Any = None
    ) -> dict[str, Any]:
        """Send an HTTP request.

        Args:
            url: Target URL.
            method: HTTP method.
            headers: Request headers. `Idempotency-Key` defaults to the task ID, because attempts may be repeated.
                Headers that frame or route the request, such as `Content-Length` and `Host`, are not allowed.
            body: A string is sent unchanged. Any other value is encoded as JSON.

        Returns:
            A dict with `status`, `headers` and `body`. A JSON body is decoded.

        Raises:
            ValueError: The URL, the method or a header is invalid or not allowed.
            UrlNotAllowedError: The URL is not on the allow-list.
            HttpError: The response status is 400 or higher.
            ResponseTooLargeError: The response body exceeds the size limit.
            OSError: The connection failed.
        """
        target = _parse_url(url)
        if not any(target[:3] == prefix[:3] and _is_under(target.path, prefix.path) for prefix in self._allow):
            raise UrlNotAllowedError(f"URL {url!r} is not allowed; add its prefix to `http_allow` in the cluster file")
        if method not in METHODS:
            raise ValueError(f"method: got {method!r}, expected one of {sorted(METHODS)}")
        # Without `Connection: close`, a server that ignores the body would parse it as another request.
        defaults = {"Connection": "close", "Idempotency-Key": current().task, "User-Agent": "quorate"}
        payload = body.encode() if isinstance(body, str) else None if body is None else msgspec.json.encode(body)
        if body is not None and not isinstance(body, str):
            defaults["Content-Type"] = "application/json"
        query = urlsplit(url).query
        path = f"{target.path}?{query}" if query else target.path
        return _send_request(target, method, path, payload, _merge_headers(defaults, headers or {}))


def _merge_headers(defaults: Mapping[str, str], headers: Mapping[str, str]) -> dict[str, str]:
    """Validate a task's headers and add the defaults that it does not set."""
    for name, value in headers.items():
        if not _HEADER_NAME.fullmatch(name):
            raise ValueError(f"headers: {name!r} is not a valid header name")
        # CGI and WSGI servers do not distinguish `-` from other punctuation.
        if _RESERVED_HEADER.fullmatch(re.sub(r"[^a-z0-9]", "-", name.lower())):
            raise ValueError(f"headers: {name!r} is not allowed, because it frames or routes the request; remove it")
        if not _HEADER_VALUE.fullmatch(value):
            raise ValueError(f"headers: the value of {name!r} must be a Latin-1 string without control characters")
    given = {name.lower() for name in headers}
    return {**{name: value for name, value in defaults.items() if name.lower() not in given}, **headers}


def _send_request(
    target: ParsedUrl, method: str, path: str, payload: bytes | None, headers: dict[str, str]
) -> dict[str, Any]:
    import http.client  # Most workers never need it.

    context = current()
    open_connection = http.client.HTTPSConnection if target.scheme == "https" else http.client.HTTPConnection
    tls: dict[str, Any] = {"context": ssl.create_default_context()} if target.scheme == "https" else {}
    timeout_s = min(context.deadline.remaining_s, MAX_SOCKET_TIMEOUT_S)
    connection = open_connection(target.host, target.port, timeout=timeout_s, **tls)
    try:
        connection.connect()
        # shutdown() wakes a blocked read. Unlike close(), it keeps the descriptor valid until the read returns.
        with context.notifier.listening(partial(_shut_down, connection.sock)):
            connection.request(method, path, payload, headers)
            response = connection.getresponse()
            body = _read_body(context, response)
    finally:
        connection.close()
    text = body.decode("utf-8", "replace")
    if response.status >= 400:
        raise HttpError(response.status, text)
    is_json = response.headers.get_content_type() == "application/json"
    parsed = msgspec.json.decode(body) if is_json and body else text
    return {"status": response.status, "headers": {k.lower(): v for k, v in response.getheaders()}, "body": parsed}


def _shut_down(sock: socket.socket) -> None:
    with suppress(OSError):
        sock.shutdown(socket.SHUT_RDWR)


def _read_body(context: Context, response: "http.client.HTTPResponse") -> bytes:
    """Read the body, checking the deadline after each chunk so that a slow server cannot extend it."""
    body = bytearray()
    while chunk := response.read1(CHUNK_BYTES):
        body += chunk
        if len(body) > BODY_MAX_BYTES:
            raise ResponseTooLargeError(f"the response body exceeds {BODY_MAX_BYTES} bytes")
        if context.cancelled or context.deadline.remaining_s == 0:
            raise TimeoutError("the attempt timed out or was cancelled while reading the response")
    return bytes(body)


def _parse_url(url: str) -> ParsedUrl:
    """Parse a URL. Raises ValueError if different parsers could resolve it to different targets."""
    if not isinstance(url, str):
        raise ValueError(f"url: got {url!r}, expected a string")
    if any(ord(character) <= 32 or ord(character) == 127 for character in url) or "\\" in url or "#" in url:
        raise ValueError(f"url: {url!r} has spaces, control characters, a backslash or a fragment")
    parts = urlsplit(url)
    if parts.scheme not in PORTS or not parts.hostname:
        raise ValueError(f"url: got {url!r}, expected http://host/... or https://host/...")
    if "@" in parts.netloc:
        raise ValueError("url: must not contain credentials; pass them in `headers`")
    return ParsedUrl(parts.scheme, parts.hostname, parts.port or PORTS[parts.scheme], _validate_path(parts))


def _validate_path(parts: SplitResult) -> str:
    """Return the path, or raise ValueError if a server could find a dot segment in it after decoding."""
    path = decoded = parts.path or "/"
    for _ in range(MAX_DECODING_PASSES + 1):
        raw = unquote_to_bytes(decoded)
        if _AMBIGUOUS_BYTES.search(raw):
            raise ValueError(f"url: the path {path!r} must not encode control characters or use nonstandard escapes")
        previous = decoded
        decoded = unicodedata.normalize("NFKC", raw.decode("utf-8", "ignore"))
        if _DOT_SEGMENT.search(decoded):
            raise ValueError(f"url: the path {path!r} must not contain `.` or `..` segments, in any encoding")
        if decoded == previous:
            return path
    raise ValueError(f"url: the path {path!r} is percent-encoded more than {MAX_DECODING_PASSES} times")


def _is_under(path: str, prefix: str) -> bool:
    return path == prefix or path.startswith(prefix if prefix.endswith("/") else f"{prefix}/")
