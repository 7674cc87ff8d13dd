"""Encode HTTP/1.1 requests and parse responses (RFC 9112) for requests between shards.

httptools does the parsing.
"""

import re
from collections.abc import Mapping

import httptools

MAX_HEAD_BYTES = 1024 * 1024
_LINE_BREAK = re.compile(r"[\r\n\0]")
_INVALID_TARGET = re.compile(r"[^!-~]")


def encode_request(method: str, target: str, host: str, headers: Mapping[str, str], body: bytes) -> bytes:
    """Return the bytes of a request. Raise `ValueError` if its path or a header cannot be sent."""
    if _INVALID_TARGET.search(target):
        raise ValueError(f"the request path {target!r:.200} contains a space, a control or a non-ASCII character")
    lines = [f"{method} {target} HTTP/1.1", f"Host: {host}", "Accept-Encoding: identity"]
    if body or method not in ("GET", "HEAD"):
        lines.append(f"Content-Length: {len(body)}")
    for name, value in headers.items():
        if _LINE_BREAK.search(value):
            raise ValueError(f"the value of the {name} header contains a line break or a null character")
        lines.append(f"{name}: {value}")
    return "\r\n".join(lines).encode(errors="surrogateescape") + b"\r\n\r\n" + body


class ResponseParser:
    """Parses the response to one request. httptools calls the `on_*` methods.

    Attributes:
        status: The status code, or 0 until the headers of the final response have arrived.
        headers: The headers, with names in title case.
        is_complete: Whether the whole response has arrived.
        keep_alive: Whether the connection can carry another request after a complete response.
    """

    def __init__(self, method: str) -> None:
        self.status = 0
        self.headers: dict[str, str] = {}
        self.is_complete = False
        self.keep_alive = False
        self._has_body = method != "HEAD"
        self._head_bytes = 0
        self._chunks: list[bytes] = []
        self._parser: httptools.HttpResponseParser | None = httptools.HttpResponseParser(self)

    def feed(self, data: bytes) -> None:
        """Parse received bytes, or b"" at the end of the stream. Raise `ConnectionError` for an invalid response."""
        assert self._parser is not None
        if not data:
            self._on_eof()
            return
        try:
            self._parser.feed_data(data)
        except (httptools.HttpParserError, httptools.HttpParserUpgrade) as error:
            raise ConnectionError(f"invalid HTTP response: {error!r:.200}") from error
        if not self.status:
            self._head_bytes += len(data)
            if self._head_bytes > MAX_HEAD_BYTES:
                raise ConnectionError(f"invalid HTTP response: the headers exceed {MAX_HEAD_BYTES} bytes")

    def take_body(self) -> bytes:
        """Return the part of the body that has arrived since the last call."""
        chunks, self._chunks = self._chunks, []
        return b"".join(chunks)

    def close(self) -> None:
        """Release the parser, which refers to this object, without waiting for the garbage collector."""
        self._parser = None

    def _on_eof(self) -> None:
        if not self.status:
            raise ConnectionError("invalid or missing HTTP response: the connection was closed")
        if "Content-Length" in self.headers or "Transfer-Encoding" in self.headers:
            raise ConnectionError("the connection was closed before the end of the response")
        self.is_complete, self.keep_alive = True, False

    def on_message_begin(self) -> None:
        if self.is_complete:
            raise ValueError("the server sent a second response")

    def on_header(self, name: bytes, value: bytes) -> None:
        if not self.status:  # Trailers are ignored.
            self.headers[name.decode("latin-1").title()] = value.decode("latin-1")

    def on_headers_complete(self) -> None:
        assert self._parser is not None
        status = self._parser.get_status_code()
        if status < 200:  # An interim response precedes the final one.
            self.headers = {}
            return
        self.status, self.keep_alive = status, self._parser.should_keep_alive()
        self.is_complete = not self._has_body

    def on_body(self, chunk: bytes) -> None:
        self._chunks.append(chunk)

    def on_message_complete(self) -> None:
        self.is_complete = self.status != 0
