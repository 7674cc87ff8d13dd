"""Slow, unauthenticated or excessive connections must not affect other clients."""

import asyncio
import gc
import json
from hashlib import sha256
from types import SimpleNamespace

import pytest
from aiohttp.http_parser import HttpRequestParserPy
from structlog.testing import capture_logs

from quorate.node.admission.errors import ProblemError, no_quorum
from quorate.node.http import HttpLimits, HttpSettings
from quorate.node.http.authentication import parse_host
from quorate.node.http.connection_limits import ConnectionLimiter, address_group
from quorate.node.http.overload import RequestPermit
from quorate.node.http.request import HttpRequest
from tests.node.http.conftest import OpenSite, Site
from tests.polling import eventually_async, wait_until

HEAD = b"POST /v1/tasks HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n"


async def _raw(site: Site, sent: bytes, timeout_s: float = 5.0) -> bytes:
    """Send raw bytes and return everything received until the server closes the connection."""
    reader, writer = await asyncio.open_connection("127.0.0.1", site.port)
    try:
        writer.write(sent)
        return await asyncio.wait_for(reader.read(), timeout_s)
    except ConnectionResetError:
        return b""
    finally:
        writer.close()


def _status(response: bytes) -> int:
    return int(response.split(b" ", 2)[1]) if response else 0


SLOW = HttpSettings(limits=HttpLimits(pre_auth_s=0.3, head_s=0.3, body_stall_s=0.3, body_s=0.6))


@pytest.mark.parametrize(
    "sent",
    [
        b"",
        b"GET /v1/clus",
        b"GET /v1/cluster HTTP/1.1\r\nHost: localhost\r\nX-Slow: 1",
        HEAD + b"Content-Length: 100\r\n\r\n",
        HEAD + b'Content-Length: 100\r\n\r\n{"handler',
        HEAD + b"Transfer-Encoding: chunked\r\n\r\n",
    ],
)
async def test_incomplete_request_times_out_with_408(open_site: OpenSite, sent: bytes) -> None:
    site = await open_site(SLOW)
    response = await _raw(site, sent, timeout_s=3.0)
    assert _status(response) == 408
    assert json.loads(response.partition(b"\r\n\r\n")[2])["outcome"] == "refused"
    assert not site.peer.submitted


async def test_slowly_sent_bytes_do_not_extend_deadline(open_site: OpenSite) -> None:
    site = await open_site(SLOW)
    reader, writer = await asyncio.open_connection("127.0.0.1", site.port)

    async def send_byte_and_check_closed() -> bool:
        writer.write(b"x")
        return site.server._limiter.timed_out == 1 and len(site.server._limiter) == 0

    writer.write(HEAD + b"X-Drip: ")
    await eventually_async(send_byte_and_check_closed, 3.0, "the connection closes although bytes keep arriving")
    writer.close()
    del reader


async def test_request_that_arrives_while_the_peer_is_paused_is_served(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", site.port)
    await wait_until(lambda: site.server._limiter.pending == 1, 2.0)
    site.server.sweeper.stop()
    writer.write(b"GET /livez HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
    resumed_at = asyncio.get_running_loop().time() + 60
    with monkeypatch.context() as paused:  # The overdue timer runs before the loop reads the socket.
        paused.setattr(site.server, "_loop", SimpleNamespace(time=lambda: resumed_at))
        site.server._sweep()
    assert _status(await reader.read()) == 200
    writer.close()


@pytest.mark.parametrize("is_replaying", [False, True])
async def test_request_that_the_peer_delays_does_not_time_out(
    site: Site, monkeypatch: pytest.MonkeyPatch, is_replaying: bool
) -> None:
    body = b'{"handler": "builtin.noop"}'
    head = HEAD + b"Connection: close\r\nContent-Length: %d\r\n\r\n" % len(body)
    reader, writer = await asyncio.open_connection("127.0.0.1", site.port)

    async def wait_a_minute(*_args: object) -> None:
        if is_replaying:
            writer.write(body)  # Many clients send the body in a second packet.
        site.server._limiter.sweep(asyncio.get_running_loop().time() + 60)

    if is_replaying:
        monkeypatch.setattr(site.peer.raft, "is_replaying", True)
        monkeypatch.setattr(site.server._service.gateway, "wait_for_replay", wait_a_minute)
    else:
        monkeypatch.setattr(RequestPermit, "wait_for_turn", wait_a_minute)
    writer.write(head if is_replaying else head + body)
    response = await reader.read()
    writer.close()
    assert _status(response) == 201


async def test_header_timeout_applies_to_keepalive_connections(open_site: OpenSite) -> None:
    site = await open_site(SLOW)
    reader, writer = await asyncio.open_connection("127.0.0.1", site.port)
    writer.write(b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n")
    await reader.readuntil(b"ok\n")
    idle_until = asyncio.get_running_loop().time() + 0.8  # An idle connection may outlast the header timeout.
    await wait_until(lambda: asyncio.get_running_loop().time() > idle_until, 2.0)
    writer.write(b"GET /livez HTTP/1.1\r\n")
    assert _status(await asyncio.wait_for(reader.read(), 3.0)) == 408
    writer.close()


async def test_half_open_connection_flood_does_not_block_other_clients(site: Site) -> None:
    assert (await site.get("/v1/cluster"))[0] == 200
    attackers = []
    for n in range(2_000):
        _, writer = await asyncio.open_connection("127.0.0.1", site.port)
        writer.write(HEAD if n % 2 else b"")
        attackers.append(writer)
        if n % 100 == 0:
            status, _ = await site.post("/v1/tasks", {"handler": "shop.ship"})
            assert status == 201
    assert site.server._limiter.pending <= HttpLimits().connections_per_address
    for _ in range(20):
        response = await _raw(site, b"GET /livez HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
        assert _status(response) == 200, "a new client at the same address is served"
    for writer in attackers:
        writer.close()


async def test_oldest_connection_with_incomplete_request_gets_429_at_per_address_limit(open_site: OpenSite) -> None:
    site = await open_site(HttpSettings(limits=HttpLimits(connections_per_address=2)))
    first, first_writer = await asyncio.open_connection("127.0.0.1", site.port)
    first_writer.write(b"GET /li")
    await wait_until(lambda: site.server._limiter.pending == 1, 2.0)
    others = [await asyncio.open_connection("127.0.0.1", site.port) for _ in range(2)]
    response = await asyncio.wait_for(first.read(), 2.0)
    assert _status(response) == 429
    assert b"Retry-After: 1" in response
    for _, writer in [(first, first_writer), *others]:
        writer.close()


def test_at_connection_limit_new_client_is_rejected_only_if_no_idle_one_can_be_evicted() -> None:
    limiter = ConnectionLimiter(HttpLimits(connections=2, connections_per_address=10))
    ended: list[str] = []
    first, second = limiter.admit("10.0.0.1", 0.0), limiter.admit("10.0.0.2", 0.0)
    first.close = lambda _: ended.append("one")
    second.close = lambda _: ended.append("two")
    limiter.mark_established(first)
    limiter.mark_established(second)
    with pytest.raises(ProblemError) as rejected:
        limiter.admit("10.0.0.3", 1.0)
    assert (rejected.value.status, ended) == (503, [])
    limiter.mark_idle(first)
    third = limiter.admit("10.0.0.3", 2.0)
    assert (ended, len(limiter), limiter.pending) == (["one"], 2, 1)
    limiter.release(first)
    limiter.release(third)
    limiter.release(second)
    assert len(limiter) == 0


def test_ipv6_subnet_counts_as_one_address_for_connection_limit() -> None:
    assert address_group("2001:db8::1") == address_group("2001:db8::ffff:1")
    assert address_group("2001:db8:0:1::1") != address_group("2001:db8::1")
    assert address_group("::ffff:10.0.0.1") == address_group("10.0.0.1")


@pytest.mark.parametrize(
    "sent",
    [
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",
        b"\x00" * 200,
        b"GET\r\n\r\n",
        b"GET / HTTP/9.9\r\n\r\n",
        b"GET /v1/cluster HTTP/1.1\r\nHost: localhost\r\nBad Header: 1\r\n\r\n",
        b"GET /v1/cluster HTTP/1.1\r\nHost: localhost\r\nContent-Length: -1\r\n\r\n",
        b"GET /v1/cluster HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n",
        b"SSH-2.0-OpenSSH_9.6\r\n",
    ],
)
async def test_malformed_http_gets_400_and_closes_connection(site: Site, sent: bytes) -> None:
    response = await _raw(site, sent)
    assert _status(response) == 400
    assert b"application/problem+json" in response
    assert (await site.get("/v1/cluster"))[0] == 200


@pytest.mark.parametrize(
    "headers",
    [
        b"X-Big: " + b"x" * (1 << 20),
        b"X" * (1 << 20) + b": 1",
        b"\r\n".join(b"X-%d: %b" % (n, b"x" * 500) for n in range(100)),
        b"\r\n".join(b"X-%d: 1" % n for n in range(5_000)),
    ],
    ids=["a megabyte value", "a megabyte name", "50 KiB in all", "5,000 headers"],
)
async def test_oversized_headers_are_rejected(site: Site, headers: bytes) -> None:
    response = await _raw(site, b"GET /v1/cluster HTTP/1.1\r\nHost: localhost\r\n" + headers + b"\r\n\r\n")
    assert _status(response) in (0, 400, 431)
    assert (await site.get("/v1/cluster"))[0] == 200


async def test_oversized_url_is_rejected(site: Site) -> None:
    response = await _raw(site, b"GET /v1/tasks?cursor=" + b"a" * 20_000 + b" HTTP/1.1\r\nHost: localhost\r\n\r\n")
    assert _status(response) in (400, 431)


@pytest.mark.parametrize("path", [b"/v1/tasks/\xff", b"/v1/locks/\xff", b"/v1/kv/%41\xff"])
async def test_path_that_is_not_utf8_is_rejected(site: Site, path: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    # aiohttp falls back to this parser on a platform for which it has no C extension.
    monkeypatch.setattr("aiohttp.web_protocol.HttpRequestParser", HttpRequestParserPy)
    response = await _raw(site, b"GET %b HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n" % path)
    assert _status(response) == 400
    assert b'"field":"path"' in response


async def test_malformed_chunked_encoding_is_rejected(site: Site) -> None:
    response = await _raw(site, HEAD + b"Transfer-Encoding: chunked\r\n\r\nzz\r\n{}\r\n")
    assert _status(response) == 400
    assert not site.peer.submitted


async def test_half_closed_connection_is_released(site: Site) -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", site.port)
    body = b'{"handler":"shop.ship"}'
    writer.write(HEAD + b"Content-Length: %d\r\nConnection: close\r\n\r\n" % len(body) + body)
    writer.write_eof()
    response = await asyncio.wait_for(reader.read(), 2.0)
    assert _status(response) in (0, 201)
    writer.close()
    await wait_until(lambda: len(site.server._limiter) == 0, 2.0)


async def test_expect_100_continue_is_answered_before_the_body(site: Site) -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", site.port)
    body = b'{"handler":"shop.ship"}'
    writer.write(HEAD + b"Content-Length: %d\r\nExpect: 100-continue\r\nConnection: close\r\n\r\n" % len(body))
    assert (await asyncio.wait_for(reader.readuntil(b"\r\n\r\n"), 2.0)).startswith(b"HTTP/1.1 100")
    writer.write(body)
    assert _status(await asyncio.wait_for(reader.read(), 2.0)) == 201
    writer.close()


async def test_pipelined_requests_are_answered_in_order(site: Site) -> None:
    item = b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n"
    two = b"GET /v1/cluster HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"
    response = await _raw(site, item + two)
    assert response.index(b"ok\n") < response.index(b'"cluster"')


async def test_client_that_stops_reading_response_is_disconnected(open_site: OpenSite) -> None:
    site = await open_site(HttpSettings(limits=HttpLimits(write_stall_s=0.3, page_bytes=64 << 20)))
    for _ in range(100):
        site.peer.succeed(site.peer.put(), b'"' + b"x" * 250_000 + b'"')
    reader, writer = await asyncio.open_connection("127.0.0.1", site.port, limit=1024)
    writer.write(b"GET /v1/tasks HTTP/1.1\r\nHost: localhost\r\n\r\n")
    assert _status(await reader.readline()) == 200
    await wait_until(lambda: len(site.server._limiter) == 0, 5.0, "the connection is dropped")
    writer.close()


async def test_concurrent_request_limit_returns_429(open_site: OpenSite) -> None:
    site = await open_site(HttpSettings(limits=HttpLimits(requests=1), request_timeout_s=60.0))
    site.peer.quorum = False
    pending = asyncio.create_task(site.get("/v1/tasks"))
    await wait_until(lambda: site.peer.reads, 2.0)
    assert (await site.get("/openapi.json"))[0] == 429
    pending.cancel()


TOKENS = HttpSettings(requires_auth=True, tokens={sha256(b"secret").hexdigest(): "alice"})


async def test_unauthenticated_caller_can_reach_only_health_endpoints(open_site: OpenSite) -> None:
    site = await open_site(TOKENS)
    for path in ("/v1/cluster", "/v1/tasks", "/metrics", "/openapi.json", "/v1/events", "/readyz?verbose", "/v1/locks"):
        async with site.http.get(path) as response:
            assert response.status == 401, path
            assert response.headers["WWW-Authenticate"].startswith("Bearer")
    for path in ("/livez", "/readyz"):
        async with site.http.get(path) as response:
            assert (response.status, await response.text()) == (200, "ok\n")
    for token in ("Bearer wrong", "Basic c2VjcmV0", "secret", "Bearer", "Bearer é"):
        assert (await site.get("/v1/cluster", Authorization=token))[0] == 401
    status, _ = await site.post("/v1/tasks", {"handler": "shop.ship"})
    assert (status, site.peer.submitted) == (401, [])


async def test_bearer_token_sets_task_principal(open_site: OpenSite) -> None:
    site = await open_site(TOKENS)
    status, data = await site.post("/v1/tasks", {"handler": "shop.ship"}, Authorization="Bearer secret")
    assert (status, data["principal"]) == (201, "alice")


async def test_audit_log_records_principal_but_no_payload(open_site: OpenSite) -> None:
    site = await open_site(TOKENS)
    alice = {"Authorization": "Bearer secret"}
    with capture_logs() as lines:
        _, data = await site.post("/v1/tasks", {"handler": "shop.ship", "args": {"card": "4711"}}, **alice)
        assert (await site.post(f"/v1/tasks/{data['id']}/cancel", {"reason": "card 4711"}, **alice))[0] == 200
        assert (await site.post("/v1/tasks/missing/cancel", {}, **alice))[0] == 404
        assert (await site.get(f"/v1/tasks/{data['id']}", **alice))[0] == 200
    seen = [
        (line["operation"], line["principal"], line["target"], line["status"])
        for line in lines
        if line["event"] == "audit"
    ]
    assert seen == [("cancel", "alice", data["id"], 200), ("cancel", "alice", "missing", 404)]
    assert "4711" not in str(lines)
    assert "secret" not in str(lines)


async def test_unauthenticated_connection_times_out_even_if_it_sends_a_request(open_site: OpenSite) -> None:
    settings = HttpSettings(requires_auth=True, limits=HttpLimits(pre_auth_s=0.3))
    site = await open_site(settings)
    reader, writer = await asyncio.open_connection("127.0.0.1", site.port)
    writer.write(b"GET /v1/cluster HTTP/1.1\r\nHost: localhost\r\n\r\n")
    response = await asyncio.wait_for(reader.read(), 3.0)
    assert response.startswith(b"HTTP/1.1 401")
    assert b"408 Request Timeout" in response
    writer.close()


ALLOWED_HOSTS = ["localhost", "127.0.0.1", "[::1]:80", "10.1.2.3:8080", "LOCALHOST:1", "shop.example:8443"]
REJECTED_HOSTS = ["evil.example", "127.0.0.1.evil.example", "[::1", "a b", "localhost:x", "", "exa\u00e4mple"]


@pytest.mark.parametrize("host", ALLOWED_HOSTS)
async def test_allowed_host_header_is_accepted(open_site: OpenSite, host: str) -> None:
    site = await open_site(HttpSettings(host_names=frozenset({"shop.example"})))
    assert (await site.get("/v1/cluster", Host=host))[0] == 200


@pytest.mark.parametrize("host", REJECTED_HOSTS)
def test_host_header_is_parsed_strictly(host: str) -> None:
    name = parse_host(host)
    assert name is None or name.endswith("evil.example")


async def test_only_same_origin_browser_requests_are_accepted(site: Site) -> None:
    origin = f"http://127.0.0.1:{site.port}"
    assert (await site.get("/v1/cluster", Origin=origin, Sec_Fetch_Site="same-origin"))[0] == 200
    assert (await site.get("/v1/cluster", Origin="http://127.0.0.1:1"))[0] == 403


async def test_internal_error_returns_500_and_server_keeps_running(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    def broken(_task: object) -> None:
        raise RuntimeError("boom")

    monkeypatch.setattr(site.peer, "find", broken)
    status, data = await site.get("/v1/tasks/01J00000000000000000000000")
    assert (status, data["outcome"]) == (500, "unknown")
    assert "boom" not in json.dumps(data)
    monkeypatch.undo()
    assert (await site.get("/v1/tasks/01J00000000000000000000000"))[0] == 404


@pytest.mark.parametrize("error", [RuntimeError("boom"), ConnectionError("boom"), no_quorum()], ids=repr)
async def test_error_after_response_has_started_closes_connection(
    site: Site, monkeypatch: pytest.MonkeyPatch, error: Exception
) -> None:
    def broken(*_args: object) -> None:
        raise error

    task = site.peer.put()
    monkeypatch.setattr("quorate.node.http.tasks.bulk._BulkAction._stop_reason", broken)
    body = b'{"action": "cancel", "all": true}'
    head = b"POST /v1/tasks/bulk HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n"
    reader, writer = await asyncio.open_connection("127.0.0.1", site.port)
    try:
        writer.write(head + b"Content-Length: %d\r\n\r\n" % len(body) + body)
        response = await asyncio.wait_for(reader.read(), 5)
    finally:
        writer.close()
    assert task.encode() in response, "lines written before the error must arrive"
    assert response.count(b"HTTP/1.1") == 1
    assert not response.endswith(b"0\r\n\r\n"), "a truncated stream must not look complete"
    assert (await site.get("/v1/cluster"))[0] == 200


async def test_rejected_join_requests_do_not_leak_memory(site: Site) -> None:
    body = {"token": "invalid", "peer_secret": "s" * 43, "raft": "127.0.0.1:1", "http": "127.0.0.1:2"}
    for _ in range(20):
        assert (await site.post("/v1/cluster/join", body))[0] == 403
    gc.collect()
    assert sum(type(item) is HttpRequest and item.raw.path == "/v1/cluster/join" for item in gc.get_objects()) <= 1
