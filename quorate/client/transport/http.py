"""Every call of the HTTP interface, carried out.

Law: this is the only file of a client that opens connections. A call goes to one peer after the other until it is
settled (`quorate.client.protocol.failover` decides), so that a dead, frozen or leaderless peer costs time and never a task.
Used from one event loop.
"""

import asyncio
import time
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any
from urllib.parse import quote

import aiohttp
import msgspec
from yarl import URL

from quorate.client.protocol.endpoints import EndpointPool
from quorate.client.protocol.failover import (
    MAX_BACKOFF_S,
    PEER_TIMEOUT_S,
    TRANSIENT_STATUSES,
    UNKNOWN_STATUSES,
    Failover,
    RequestAttempt,
)
from quorate.client.protocol.messages import NDJSON, ClientRequest, ClientResponse, Effect
from quorate.client.protocol.responses import (
    Event,
    Line,
    Page,
    TaskInfo,
    read_end,
    read_json,
    read_lines,
    read_page,
    read_task,
    read_tasks,
)
from quorate.client.protocol.settings import ConnectionSettings
from quorate.client.protocol.sse import EventReader
from quorate.client.protocol.tasks import KeyGenerator
from quorate.client.transport.discovery import EndpointDiscovery
from quorate.errors import ConnectError, NotFoundError, OutcomeUnknownError, QuorateError, make_rejection_error

_make_key = KeyGenerator()

MAX_RESPONSE_BYTES = 512 * 1024 * 1024
"""10,000 tasks with their results are far smaller; more is no answer of a peer."""
MAX_LINE_BYTES = 4 * 1024 * 1024
CONNECT_S = 2.0
"""For one connection to one peer, TLS included."""
MAX_CONNECTIONS = 256
"""To all peers together, for what is answered at once. What waits has connections of its own, as many as wait: else a
program with many waiters could not renew its session, and would lose what it holds."""
IDLE_CONNECTION_S = 30.0
"""Shorter than a peer's own patience, so that a request is never sent into a connection that is being closed."""
LONG_POLL_S = 5.0
"""A wait is asked for in pieces of this length: a peer that freezes meanwhile is noticed after one."""
RESPONSE_MARGIN_S = 1.5
"""A peer is told to answer this much before we stop listening: `Unknown` from a peer says more than silence."""
STREAM_READ_TIMEOUT_S = 45.0
"""An event stream says something, if only a comment, more often than this."""
REOPEN_PAUSE_S = 0.25


class HttpTransport:
    """timeout_s: for each call, all attempts together. connect_s: as long as nobody was reached at all."""

    def __init__(self, access: ConnectionSettings, timeout_s: float, connect_s: float) -> None:
        self._ssl = access.ssl_context()
        self._pool = EndpointPool(access.endpoints)
        self._discovery = EndpointDiscovery(self._pool, self._send_to)
        self._token = access.token
        self.island: tuple[str, ...] = ()
        """The peers that are cut off from the majority, among them the one that answered last; none if it is not."""
        self.timeout_s = timeout_s
        self._connect_s = connect_s
        self._sessions: dict[int, aiohttp.ClientSession] = {}
        """By how many connections each may have; 0: any number."""

    @property
    def endpoints(self) -> tuple[str, ...]:
        return self._pool.endpoints

    async def close(self) -> None:
        await self._discovery.close()
        opened, self._sessions = self._sessions, {}
        for session in opened.values():
            await session.close()

    # --- tasks --------------------------------------------------------------------------------------------------------

    async def submit(self, task: bytes, wait_s: float = 0.0) -> TaskInfo:
        """One task object. wait_s: how long to wait for its end; then the task as it is."""
        headers = {"Prefer": f"wait={wait_s:g}"} if wait_s else {}
        call = ClientRequest("POST", "/v1/tasks", Effect.SAFE, body=task, headers=headers, wait_s=wait_s)
        return read_task((await self.send(call)).body)

    async def submit_all(self, tasks: Sequence[bytes]) -> list[TaskInfo]:
        """All or none."""
        body = b'{"tasks":[' + b",".join(tasks) + b"]}"
        return read_tasks((await self.send(ClientRequest("POST", "/v1/tasks", Effect.SAFE, body=body))).body)

    async def submit_lines(self, tasks: Sequence[bytes], begun: int) -> list[str]:
        """Each on its own; the ids in order. begun: tasks submitted before, for the numbers in refusals.

        Raises the first refusal: the lines before it, and some after it, are accepted then.
        """
        call = ClientRequest("POST", "/v1/tasks", Effect.SAFE, body=b"\n".join(tasks) + b"\n", content_type=NDJSON)
        deadline = time.monotonic() + self.timeout_s
        pause_s = REOPEN_PAUSE_S
        while True:
            lines = read_lines((await self.send(call)).body)
            refused = next((line for line in lines if not line.id), None)
            if refused is None and len(lines) == len(tasks):
                return [line.id for line in lines]
            if refused is not None and refused.status not in TRANSIENT_STATUSES | UNKNOWN_STATUSES:
                raise make_rejection_error(refused.status, refused.problem(begun + lines.index(refused)))
            if time.monotonic() + pause_s > deadline:
                raise _unsettled(refused, begun + lines.index(refused) if refused else begun)
            # All of them, since a line may name an earlier one; the keys make it the same submission.
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, MAX_BACKOFF_S)

    async def task(self, task: str, wait_s: float = 0.0, query: Mapping[str, str] | None = None) -> TaskInfo:
        """wait_s: how long to wait for its end; then the task as it is."""
        asked = {**(query or {}), **({"wait": f"{wait_s:g}"} if wait_s else {})}
        call = ClientRequest("GET", _path("tasks", task), Effect.READ, query=asked, wait_s=wait_s)
        return read_task((await self.send(call)).body)

    async def wait(self, tasks: Iterable[str], ended: Callable[[str, TaskInfo | NotFoundError], None]) -> None:
        """Tells tasks as they end, or that there is no such task, for up to `WAIT_S`; returns earlier when all have
        ended or the connection broke.
        """

        def take(lines: list[bytes]) -> None:
            for end in map(read_end, lines):
                if isinstance(end, NotFoundError):
                    ended(str(end.problem["task"]), end)
                elif end.has_ended:
                    ended(end.id, end)

        body = msgspec.json.encode({"ids": list(tasks), "wait": LONG_POLL_S})
        await self.long_poll(ClientRequest("POST", "/v1/tasks/wait", Effect.READ, body=body, wait_s=LONG_POLL_S), take)

    async def page(self, query: Mapping[str, str]) -> Page:
        return read_page((await self.send(ClientRequest("GET", "/v1/tasks", Effect.READ, query=query))).body)

    async def timeline(self, task: str) -> list[dict[str, Any]]:
        told = await self.send(ClientRequest("GET", _path("tasks", task, "events"), Effect.READ))
        return list(read_json(told.body)["events"])

    async def why(self, task: str) -> dict[str, Any]:
        return dict(read_json((await self.send(ClientRequest("GET", _path("tasks", task, "why"), Effect.READ))).body))

    async def placement(self, task: str) -> dict[str, Any]:
        return dict(
            read_json((await self.send(ClientRequest("GET", _path("tasks", task, "placement"), Effect.READ))).body)
        )

    async def ready(self, task: str, not_before: datetime | str | None) -> TaskInfo:
        moved = {} if not_before is None else {"not_before": not_before}
        return await self._act(task, "ready", moved)

    async def cancel(self, task: str, reason: str) -> TaskInfo:
        return await self._act(task, "cancel", {"reason": reason} if reason else {})

    async def retry(self, task: str) -> TaskInfo:
        return await self._act(task, "retry", {})

    async def _act(self, task: str, verb: str, body: Mapping[str, datetime | str]) -> TaskInfo:
        headers = {"Idempotency-Key": _make_key()}
        call = ClientRequest(
            "POST", _path("tasks", task, verb), Effect.SAFE, body=msgspec.json.encode(body), headers=headers
        )
        return read_task((await self.send(call)).body)

    async def stream_lines(self, call: ClientRequest) -> AsyncIterator[list[bytes]]:
        """Of an answer that goes on, until it ends. Raises a QuorateError, or what breaks a connection."""
        response = await self._open(call)
        try:
            async for lines in _read_lines(response):
                yield lines
        except (aiohttp.ClientError, TimeoutError, OSError):
            self._pool.mark_failed(str(response.url.origin()))
            raise
        finally:
            response.close()

    async def long_poll(self, call: ClientRequest, take: Callable[[list[bytes]], None]) -> None:
        """`take` is given the lines of an answer as they come. Returns when it has ended, has broken off, or came too
        late; then another peer is asked next. Raises a QuorateError if none begins to answer."""
        response = await self._open(call)
        try:
            async with asyncio.timeout(call.wait_s + (call.peer_timeout_s or PEER_TIMEOUT_S)):
                async for lines in _read_lines(response):
                    take(lines)
        except (aiohttp.ClientError, TimeoutError, OSError):
            self._pool.mark_failed(str(response.url.origin()))
        finally:
            response.close()

    # --- the cluster --------------------------------------------------------------------------------------------------

    async def cluster(self) -> dict[str, Any]:
        return dict(read_json((await self.send(ClientRequest("GET", "/v1/cluster", Effect.READ))).body))

    async def openapi(self) -> dict[str, Any]:
        return dict(read_json((await self.send(ClientRequest("GET", "/openapi.json", Effect.READ))).body))

    async def events(self, after: str, query: Mapping[str, str]) -> AsyncGenerator[list[Event], None]:
        """Endless: a broken stream goes on at another peer behind the last event seen.

        Raises CannotConnect, NoQuorum, Refused.
        """
        while True:
            headers = {"Accept": "text/event-stream"} | ({"Last-Event-ID": after} if after else {})
            call = ClientRequest("GET", "/v1/events", Effect.READ, query=query, headers=headers)
            response = await self._open(call)
            reader = EventReader()
            reader.last_id = after
            try:
                async for chunk in response.content.iter_any():
                    if events := reader.feed(chunk):
                        yield events
            except (aiohttp.ClientError, TimeoutError, OSError):
                self._pool.mark_failed(str(response.url.origin()))
            finally:
                response.close()
                after = reader.last_id
            await asyncio.sleep(REOPEN_PAUSE_S)

    async def download(self, path: str) -> AsyncIterator[bytes]:
        """The body of a long answer, as it comes. Raises CannotConnect if it breaks off."""
        response = await self._open(ClientRequest("GET", path, Effect.READ))
        try:
            async with response:
                async for chunk in response.content.iter_any():
                    yield chunk
        except (aiohttp.ClientError, TimeoutError, OSError) as error:
            raise ConnectError(f"{response.url.origin()} broke off: {error}") from error

    # --- one call, all attempts ---------------------------------------------------------------------------------------

    async def send(self, call: ClientRequest) -> ClientResponse:
        """The answer (below 400). Raises a QuorateError."""
        return await self._with_failover(call, lambda attempt: self._exchange(call, attempt))

    async def _send_to(self, endpoint: str, call: ClientRequest, within_s: float) -> ClientResponse:
        """Of that peer alone, asked once. Raises what breaks a connection."""
        return await self._exchange(call, RequestAttempt(endpoint, 0.0, within_s))

    async def _exchange(self, call: ClientRequest, attempt: RequestAttempt) -> ClientResponse:
        # Not by the library's own timer: when that strikes as somebody cancels the call, he is not heard.
        limits = aiohttp.ClientTimeout(total=None, sock_connect=CONNECT_S)
        async with asyncio.timeout(attempt.timeout_s), self._request(call, attempt, limits) as response:
            return ClientResponse(response.status, response.headers, await _read_body(response))

    async def _open(self, call: ClientRequest) -> aiohttp.ClientResponse:
        """A response whose body goes on; the caller closes it."""
        opened: list[aiohttp.ClientResponse] = []

        async def exchange(attempt: RequestAttempt) -> ClientResponse:
            limits = aiohttp.ClientTimeout(total=None, sock_connect=CONNECT_S, sock_read=STREAM_READ_TIMEOUT_S)
            async with asyncio.timeout(attempt.timeout_s):
                response = await self._request(call, attempt, limits)
            if response.status < 400:
                opened.append(response)
                return ClientResponse(response.status, response.headers, b"")
            async with response:
                return ClientResponse(response.status, response.headers, await _read_body(response))

        await self._with_failover(call, exchange)
        return opened[-1]

    async def _with_failover(
        self, call: ClientRequest, exchange: Callable[[RequestAttempt], Awaitable[ClientResponse]]
    ) -> ClientResponse:
        now = time.monotonic()
        attempts = Failover(call, self._pool, now + self.timeout_s, now + self._connect_s)
        while True:
            attempt = attempts.next_attempt(time.monotonic())
            if attempt.pause_s > 0:
                await asyncio.sleep(attempt.pause_s)
            try:
                answer = await exchange(attempt)
            except aiohttp.ClientConnectorError as error:
                # What the system says; what the library makes of it speaks of its own settings.
                why = error.os_error.strerror or str(error.os_error)
                attempts.on_unreachable(attempt.endpoint, why, time.monotonic())
            except aiohttp.ConnectionTimeoutError:
                attempts.on_unreachable(attempt.endpoint, f"no connection within {CONNECT_S:g} s", time.monotonic())
            except (aiohttp.ClientError, TimeoutError, OSError) as error:
                why = str(error) or f"silent for {attempt.timeout_s:.1f} s"
                attempts.on_no_response(attempt.endpoint, why, time.monotonic())
            else:
                self._discovery.on_members_version(answer.headers.get("Quorate-Members", ""))
                self.island = tuple(filter(None, answer.headers.get("Quorate-Island", "").split(",")))
                if attempts.on_response(attempt.endpoint, answer, time.monotonic()):
                    return answer
            self._discovery.request_refresh()

    def _request(self, call: ClientRequest, attempt: RequestAttempt, limits: aiohttp.ClientTimeout) -> Any:
        headers = dict(call.headers)
        margin_s = min(RESPONSE_MARGIN_S, attempt.timeout_s * 0.3)
        headers["Quorate-Timeout"] = f"{max(0.01, attempt.timeout_s - margin_s):.3f}"
        if call.method != "GET":
            headers["Content-Type"] = call.content_type
        return self._session(0 if call.wait_s else MAX_CONNECTIONS).request(
            call.method,
            URL(attempt.endpoint + call.path, encoded=True),  # else a lock called `..` would be a step upwards
            params=call.query or None,
            data=call.body or None,
            headers=headers,
            timeout=limits,
            allow_redirects=False,
        )

    def _session(self, connections: int) -> aiohttp.ClientSession:
        session = self._sessions.get(connections)
        if session is None:
            connector = aiohttp.TCPConnector(
                limit=connections, keepalive_timeout=IDLE_CONNECTION_S, ssl=True if self._ssl is None else self._ssl
            )
            headers = {"Authorization": f"Bearer {self._token}"} if self._token else {}
            session = aiohttp.ClientSession(connector=connector, headers=headers, raise_for_status=False)
            # It would send a PUT or DELETE again by itself, and nobody would know that the first may have been done.
            session._retry_connection = False
            self._sessions[connections] = session
        return session


def _path(*parts: str) -> str:
    return "/v1/" + "/".join(quote(part, safe="") for part in parts)


def _unsettled(line: Line | None, number: int) -> QuorateError:
    if line is None or line.status in UNKNOWN_STATUSES:
        return OutcomeUnknownError(
            "some lines of the stream were not answered; repeating them under the same keys is safe"
        )
    return make_rejection_error(line.status, line.problem(number))


async def _read_body(response: aiohttp.ClientResponse) -> bytes:
    if response.content_length is not None and response.content_length <= MAX_RESPONSE_BYTES:
        return await response.read()
    body = bytearray()
    async for chunk in response.content.iter_any():
        body += chunk
        if len(body) > MAX_RESPONSE_BYTES:
            raise ConnectError(
                f"{response.url.origin()} answers with more than {MAX_RESPONSE_BYTES} bytes: is this a Quorate peer?"
            )
    return bytes(body)


async def _read_lines(response: aiohttp.ClientResponse) -> AsyncIterator[list[bytes]]:
    """Complete lines, as many as came together; blank ones, sent to keep the connection alive, are left out."""
    rest = b""
    async for chunk in response.content.iter_any():
        *lines, rest = (rest + chunk).split(b"\n")
        if len(rest) > MAX_LINE_BYTES:
            raise ConnectError(
                f"{response.url.origin()} sends a line of more than {MAX_LINE_BYTES} bytes: is this a Quorate peer?"
            )
        if complete := [line for line in lines if line.strip()]:
            yield complete
