"""Sends HTTP requests to the peers of other shards, and supervises the background tasks that no caller awaits.

Invariants:
- A request is sent at most once. Another peer is tried only if no connection could be established.
- A request is sent only after the server's certificate has been checked, also on a connection that is reused.
- After a peer has failed to respond, its idle connections are not used again, because a firewall may have dropped all.
- A failure is reported as 503 if the request cannot have had an effect, and otherwise as 504.
- The requests in progress are limited per shard and in total, so unreachable shards cannot use up this peer's
  connections or its memory for request bodies.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Iterator, Mapping, MutableMapping
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import Final, NamedTuple, TypeVar

import msgspec
import structlog

from quorate.api.compatibility import decode_response
from quorate.api.endpoint import JSON, PROBLEM_TYPE_PREFIX, Endpoint
from quorate.api.shards import FORWARDED_HEADER, LEADER_HEADER, PRINCIPAL_HEADER, SHARD_HEADER
from quorate.api.types import ProblemInfo
from quorate.connections import UnreachableError
from quorate.connections.aio import AsyncExchange, AsyncPool
from quorate.connections.tls_errors import REMOTE_CLOCK_HINT
from quorate.consensus.protocol.revocations import Certificate
from quorate.node.admission.errors import ProblemError
from quorate.node.http.overload import SMALL_BODY_BYTES
from quorate.node.http.request import MAX_TIMEOUT_S, MIN_TIMEOUT_S, HttpRequest
from quorate.node.http.settings import ShardSettings
from quorate.node.http.shards.credentials import KEY_HEADER, Assertion, PeerKeys
from quorate.node.system.open_files import open_file_limit

T = TypeVar("T")

RESTART_DELAY_S: Final = 2.0

log = structlog.get_logger("quorate.peer")


class BackgroundTasks(dict[str, asyncio.Task[None]]):
    """The latest task with each name."""

    def start(self, name: str, run: Callable[[], Awaitable[None]]) -> None:
        """Call `run` until it returns, unless a task with this name is running. An exception is logged."""
        if name not in self or self[name].done():
            self[name] = asyncio.create_task(self._supervise(name, run), name=name)

    async def _supervise(self, name: str, run: Callable[[], Awaitable[None]]) -> None:
        while True:
            try:
                return await run()
            except Exception:
                log.exception("shards.internal_error", operation=name, retry_in_s=RESTART_DELAY_S)
            await asyncio.sleep(RESTART_DELAY_S)


CONNECT_TIMEOUT_S: Final = 1.0
GRACE_S: Final = 1.0
"""Extra time for a response, or its next part, to arrive after the timeout. It must exceed the round-trip time."""
STREAM_GRACE_S: Final = 30.0
"""Extra time between two parts of an open-ended response. Event streams send a keepalive more often."""
FAILING_S: Final = 5.0
"""How long a shard counts as failing after a request to it got no response."""
MAX_REQUESTS_PER_SHARD: Final = 512
MAX_BODIES_BYTES: Final = 32 * 1024 * 1024
"""The total size of the large request bodies in progress, half of what the server admits. One body may be larger."""
MAX_RESPONSE_BYTES: Final = 16 * 1024 * 1024

IsTrusted = Callable[[Mapping[str, object]], bool]
"""Returns whether a verified server certificate belongs to a peer of this cluster and is not revoked."""


class ShardResponse(NamedTuple):
    status: int
    headers: Mapping[str, str]
    body: bytes

    def decode(self, kind: type[T]) -> T:
        try:
            return decode_response(self.body, kind)
        except msgspec.DecodeError:
            raise self.to_problem() from None

    def to_problem(self) -> ProblemError:
        """Return the error in an unexpected response."""
        try:
            info = msgspec.json.decode(self.body, type=ProblemInfo)
        except msgspec.DecodeError:
            info = ProblemInfo("unknown", "", self.status, f"the other shard responded with status {self.status}", "")
        retry_after = self.headers.get("Retry-After", "")
        return ProblemError(
            self.status,
            info.kind.removeprefix(PROBLEM_TYPE_PREFIX),
            info.detail,
            field=info.field,
            retry_after_s=int(retry_after) if retry_after.isdecimal() else 0,
            headers={name: value for name, value in self.headers.items() if name.lower() == "www-authenticate"},
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class ShardRequest:
    """A request to another shard.

    Attributes:
        method: HTTP method.
        target: The percent-encoded path and query.
        headers: The headers, including those from `ShardClient.credentials`.
        body: The body, or its parts. These are read only once there is a connection, as fast as it sends them.
        timeout_s: Time for the other shard to respond.
        wait_s: Additional time for which the other shard may wait, for example for a task to finish.
        has_deadline: Whether to pass on what remains of `timeout_s` as `Quorate-Timeout`.
        is_open_ended: Whether the response is a stream that may pause after `timeout_s`, such as an event stream.
        is_critical: Whether the request may exceed the usual limit on requests, as a keepalive must.
        url: The only peer to try, from `ShardClient.peers_of`. By default, all are tried.
        before_send: Awaited once there is a connection, before the request is written to it.
    """

    method: str
    target: str
    headers: Mapping[str, str]
    body: bytes | AsyncIterable[bytes] = b""
    timeout_s: float
    wait_s: float = 0.0
    has_deadline: bool = True
    is_open_ended: bool = False
    is_critical: bool = False
    url: str = ""
    before_send: Callable[[], Awaitable[None]] | None = None


@dataclass(frozen=True)
class ShardStream:
    """A response whose body has not been read yet."""

    response: AsyncExchange
    deadline: float
    idle_s: float
    fail: Callable[[], ProblemError]

    async def next_chunk(self) -> bytes:
        """Return the next part of the body, or `b""` at the end. Raise `ProblemError` if the response breaks off."""
        try:
            async with asyncio.timeout_at(max(self.deadline, asyncio.get_running_loop().time() + self.idle_s)):
                return await self.response.read()
        except OSError:
            raise self.fail() from None

    async def read(self) -> ShardResponse:
        body = bytearray()
        while chunk := await self.next_chunk():
            body += chunk
            if len(body) > MAX_RESPONSE_BYTES:
                raise self.fail()
        return ShardResponse(self.response.status, self.response.headers, bytes(body))


class ShardClient:
    """Sends requests to other shards. Its methods raise `ProblemError` if the other shard does not respond."""

    def __init__(self, settings: ShardSettings, me: str, is_trusted: IsTrusted) -> None:
        self._settings = settings
        self._me = me
        self._is_trusted = is_trusted
        self._pool: AsyncPool | None = None
        self._is_aborted = False
        self._urls = {shard: [peer.http for peer in peers] for shard, peers in settings.peers.items()}
        """The peers of each shard, in the order in which to try them."""
        self._leaders: dict[str, str] = {}
        self._in_progress = Counter[str]()
        self._bodies_bytes = 0
        self._failed_at: dict[str, float] = {}
        self.keys = PeerKeys(settings, partial(self.fetch_public_header, name=KEY_HEADER, headers={}))
        self.tasks = BackgroundTasks()

    def abort(self) -> None:
        """Fail the requests in progress and all later ones."""
        self._is_aborted = True
        if self._pool is not None:
            self._pool.abort()

    async def aclose(self) -> None:
        for task in self.tasks.values():
            task.cancel()
        self.abort()
        if self._pool is not None:
            await self._pool.aclose()

    def is_failing(self, shard: str) -> bool:
        """Return whether the latest request to a shard was recent and got no response."""
        return shard in self._failed_at and asyncio.get_running_loop().time() < self._failed_at[shard] + FAILING_S

    def peers_of(self, shard: str) -> list[str]:
        """Return the URLs of a shard's peers, in the order in which requests try them."""
        return list(self._urls.get(shard, ()))

    def prefer(self, shard: str, url: str) -> None:
        """Make later requests try this peer first."""
        self._urls[shard].sort(key=lambda other: other != url)

    def credentials(self, request: HttpRequest | None) -> dict[str, str]:
        """Return the headers with which to act as the caller of a request or, given None, as this peer."""
        if request is None:
            return self.assert_principal(None)
        if (authorization := request.headers.get("Authorization")) is not None:
            return {"Authorization": f"Bearer {authorization.partition(' ')[2].strip()}"}
        if self._settings.tls is None:
            return {}  # Without a token, the caller can only be anonymous.
        return self.assert_principal(request.principal, request.connection.client_certificate)

    def assert_principal(self, principal: str | None, certificate: Certificate | None = None) -> dict[str, str]:
        """Return the headers with which this peer vouches for a principal."""
        headers = {PRINCIPAL_HEADER: msgspec.json.encode(Assertion(principal, certificate)).decode()}
        return headers if self._settings.tls is not None else {**headers, KEY_HEADER: self.keys.key}

    async def call(self, shard: str, endpoint: Endpoint[T], timeout_s: float, query: str = "", body: bytes = b"") -> T:
        """Call an endpoint as this peer."""
        headers = {**self.credentials(None), "Content-Type": JSON}
        target = endpoint.path + query
        request = ShardRequest(method=endpoint.method, target=target, headers=headers, body=body, timeout_s=timeout_s)
        return (await self.send(shard, request, endpoint.status)).decode(endpoint.response)

    async def send(self, shard: str, request: ShardRequest, status: int = 200) -> ShardResponse:
        """Send a request and read its response. One with another status is raised as `ProblemError`."""
        async with self.open(shard, request) as stream:
            response = await stream.read()
        if response.status != status:
            raise response.to_problem()
        return response

    @asynccontextmanager
    async def open(self, shard: str, request: ShardRequest) -> AsyncIterator[ShardStream]:
        """Send a request and yield the response as soon as its headers have arrived."""
        with self._reserve(shard, request):
            deadline = asyncio.get_running_loop().time() + request.timeout_s
            url, response = await self._send_to_any(shard, request, deadline)
            try:
                idle_s = request.timeout_s + STREAM_GRACE_S if request.is_open_ended else GRACE_S
                fail = partial(self._no_response, shard, url, request)
                stream = ShardStream(response, deadline + request.wait_s + GRACE_S, idle_s, fail)
                if response.status in (401, 421, 429, 503, 504):  # Another peer of that shard may do better.
                    self._demote(shard, url)
                elif not request.url and (leader := response.headers.get(LEADER_HEADER)):
                    self._prefer_leader(shard, leader)
                if response.status in (401, 421):
                    problem = (await stream.read()).to_problem()
                    if problem.kind == "unauthenticated":
                        raise problem
                    raise self._unreachable(shard, f"{url} does not accept this peer: {problem.detail}") from problem
                self._failed_at.pop(shard, None)
                yield stream
            finally:
                response.close()

    @contextmanager
    def _reserve(self, shard: str, request: ShardRequest) -> Iterator[None]:
        limit = min(MAX_REQUESTS_PER_SHARD, open_file_limit() // 16)
        limit += limit // 8 if request.is_critical else 0
        if self._in_progress.total() >= 2 * limit:  # Each shard keeps a share while others do not respond.
            limit = max(1, limit // max(1, len(self._urls)))
        body = request.body
        size_bytes = len(body) if isinstance(body, bytes) and len(body) > SMALL_BODY_BYTES else 0
        is_full = size_bytes and self._bodies_bytes and self._bodies_bytes + size_bytes > MAX_BODIES_BYTES
        if self._in_progress[shard] >= limit or is_full:
            detail = f"this peer is forwarding too many requests; send requests for shard {shard!r} to its own peers"
            raise ProblemError(429, "too_many", detail)
        self._in_progress[shard] += 1
        self._bodies_bytes += size_bytes
        try:
            yield
        finally:
            self._in_progress[shard] -= 1
            self._bodies_bytes -= size_bytes

    async def _send_to_any(self, shard: str, request: ShardRequest, deadline: float) -> tuple[str, AsyncExchange]:
        headers = {**request.headers, FORWARDED_HEADER: self._me, SHARD_HEADER: shard}
        reason = "it is not in this peer's cluster file"
        for url in [request.url] if request.url else self.peers_of(shard):
            try:
                return url, await self._request(url, request, headers, deadline)
            except UnreachableError as error:
                reason = f"{url}: {error}"
                self._demote(shard, url)
            except OSError as error:  # This includes a timeout.
                if error.__cause__ and isinstance(problem := error.__cause__.__cause__, ProblemError):
                    raise problem from None  # The source of the body failed, so the request is incomplete.
                may_be_rejected = url.startswith("https:") and not isinstance(error, TimeoutError)
                hint = f"; {REMOTE_CLOCK_HINT}" if may_be_rejected else ""
                raise self._no_response(shard, url, request, hint) from None
            except asyncio.CancelledError:
                self._demote(shard, url)  # The client gave up, possibly because that peer is frozen.
                raise
            if asyncio.get_running_loop().time() >= deadline:
                break
        raise self._unreachable(shard, reason)

    async def _request(
        self, url: str, request: ShardRequest, headers: dict[str, str], deadline: float
    ) -> AsyncExchange:
        """Send a request and wait for the response headers. The caller must close the response."""
        if self._is_aborted:
            raise UnreachableError("this peer is stopping")
        self._pool = self._pool or AsyncPool()
        tls = None if self._settings.tls is None else self._settings.tls()  # A new certificate gets new connections.
        loop = asyncio.get_running_loop()

        async def extend_timeout(chunks: AsyncIterable[bytes]) -> AsyncIterator[bytes]:
            """Let a streamed body take any time, as long as it makes progress."""
            async for chunk in chunks:
                with suppress(RuntimeError):  # The response has already arrived.
                    timeout.reschedule(loop.time() + STREAM_GRACE_S)
                yield chunk
            with suppress(RuntimeError):
                timeout.reschedule(loop.time() + request.timeout_s + request.wait_s + GRACE_S)

        body = request.body if isinstance(request.body, bytes) else extend_timeout(request.body)
        connect_by = loop.time() + CONNECT_TIMEOUT_S  # aiohttp's limit does not cover resolving the host name.
        timeout = asyncio.timeout_at(connect_by)

        async def before_send(transport: asyncio.Transport, sent_headers: MutableMapping[str, str]) -> None:
            if transport.is_closing():
                raise UnreachableError("the server closed the connection" + (f"; {REMOTE_CLOCK_HINT}" if tls else ""))
            if tls is not None and not self._is_trusted(transport.get_extra_info("peercert") or {}):
                raise UnreachableError("the server did not present a valid peer certificate")
            timeout.reschedule(None)
            if request.before_send is not None:
                await request.before_send()
            remaining_s = min(max(deadline - loop.time(), MIN_TIMEOUT_S), MAX_TIMEOUT_S)
            if request.has_deadline:
                sent_headers["Quorate-Timeout"] = f"{remaining_s:.3f}"
            timeout.reschedule(loop.time() + remaining_s + request.wait_s + GRACE_S)

        try:
            async with timeout:
                return await self._pool.open(request.method, url + request.target, headers, body, tls, before_send)
        except TimeoutError:
            if timeout.when() == connect_by:
                raise UnreachableError("connection timed out") from None
            raise

    async def fetch_public_header(self, url: str, name: str, headers: dict[str, str]) -> str:
        """Return a header of a peer's response to `/livez`, or "". The outcome does not affect other requests."""
        request = ShardRequest(method="GET", target="/livez", headers={}, timeout_s=CONNECT_TIMEOUT_S)
        try:
            response = await self._request(url, request, headers, asyncio.get_running_loop().time() + request.timeout_s)
        except OSError:
            return ""
        response.close()
        return response.headers.get(name, "")

    def _prefer_leader(self, shard: str, leader: str) -> None:
        """Try a new leader first, which saves a hop. Do so only once, because this peer may be unable to reach it."""
        if self._leaders.get(shard) != leader:
            self._leaders[shard] = leader
            urls = {peer.http for peer in self._settings.peers[shard] if peer.id == leader}
            self._urls[shard].sort(key=lambda url: url not in urls)

    def _demote(self, shard: str, url: str) -> None:
        self._urls[shard].sort(key=lambda other: other == url)

    def _unreachable(self, shard: str, reason: str) -> ProblemError:
        self._failed_at[shard] = asyncio.get_running_loop().time()
        return ProblemError(503, "shard_unreachable", f"cannot reach shard {shard!r} ({reason})", retry_after_s=1)

    def _no_response(self, shard: str, url: str, request: ShardRequest, hint: str = "") -> ProblemError:
        self._demote(shard, url)
        if self._pool is not None:
            self._pool.retire_connections(url)
        unreachable = self._unreachable(shard, f"no response from {url}{hint}")
        if request.method in ("GET", "HEAD"):
            return unreachable
        detail = f"shard {shard!r} did not respond ({url}{hint}); it is safe to retry with the same Idempotency-Key"
        return ProblemError(504, "unknown", detail, retry_after_s=1)
