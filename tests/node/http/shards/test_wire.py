"""Tests for the HTTP framing of requests between shards."""

import pytest

from quorate.node.http.shards.connections import MAX_HEAD_BYTES, ResponseParser, encode_request

OK = b"HTTP/1.1 200 OK\r\n"


def parse(data: bytes, method: str = "GET") -> ResponseParser:
    """Feed a response byte by byte, and close the connection if it is incomplete."""
    parser = ResponseParser(method)
    for position in range(len(data)):
        parser.feed(data[position : position + 1])
    if not parser.is_complete:
        parser.feed(b"")
    return parser


@pytest.mark.parametrize(
    ("data", "keep_alive"),
    [
        (OK + b"x-a: 1\r\ncontent-length: 2\r\n\r\nhi", True),
        (OK + b"X-A: 1\r\nContent-Length: 2\r\nConnection: close\r\n\r\nhi", False),
        (OK + b"X-A: 1\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nh\r\n1\r\ni\r\n0\r\nX-A: 2\r\n\r\n", True),
        (OK + b"X-A: 1\r\n\r\nhi", False),
        (b"HTTP/1.0 200 OK\r\nX-A: 1\r\nContent-Length: 2\r\n\r\nhi", False),
        (b"HTTP/1.1 103 Early Hints\r\nX-A: 2\r\n\r\n" + OK + b"X-A: 1\r\nContent-Length: 2\r\n\r\nhi", True),
    ],
)
def test_each_kind_of_framing_is_parsed(data: bytes, keep_alive: bool) -> None:
    parser = parse(data)
    assert (parser.status, parser.headers["X-A"], parser.take_body()) == (200, "1", b"hi")
    assert parser.keep_alive is keep_alive


def test_response_to_head_has_no_body() -> None:
    assert parse(OK + b"Content-Length: 5\r\n\r\n", "HEAD").keep_alive


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"SSH-2.0-OpenSSH\r\n",
        OK + b"Content-Length: 5\r\n\r\nhi",
        OK + b"Transfer-Encoding: chunked\r\n\r\n2\r\nhi\r\n",
        (OK + b"Content-Length: 0\r\n\r\n") * 2,
    ],
)
def test_invalid_or_truncated_response_is_a_connection_error(data: bytes) -> None:
    with pytest.raises(ConnectionError):
        parse(data)


def test_headers_are_bounded() -> None:
    with pytest.raises(ConnectionError, match="exceed"):
        ResponseParser("GET").feed(OK + b"X-A: " + b"a" * MAX_HEAD_BYTES)


def test_line_break_cannot_inject_a_header() -> None:
    with pytest.raises(ValueError, match="Idempotency-Key"):
        encode_request("GET", "/", "host", {"Idempotency-Key": "a\r\nX-A: 1"}, b"")
    with pytest.raises(ValueError, match="path"):
        encode_request("GET", "/a b", "host", {}, b"")
