"""A fake cluster: several HTTP servers in one thread that share a task table.

It implements idempotency keys, task states and error responses, and injects network failures on request.
"""

import asyncio
import itertools
import json
import socket
import threading
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from typing import Any

import msgspec
import pytest
from aiohttp import ClientError, ClientSession, web

from quorate.api.tasks import WaitRequest
from tests.quorate.responses import cluster_info, member_info

ACCEPT_ITERATIONS = 5
"""Event-loop iterations needed to finish accepting a pending connection, so that shutdown closes it too."""

ScriptedResponse = tuple[int, dict[str, str], dict[str, Any]]
REJECTED = {"title": "Rejected", "outcome": "refused"}
ENDED = {"succeeded", "failed", "cancelled"}
NO_QUORUM: ScriptedResponse = (
    503,
    {"Retry-After": "0"},
    {"type": "urn:quorate:problem:no_quorum", "detail": "no majority"},
)
UNKNOWN: ScriptedResponse = (504, {}, {"type": "urn:quorate:problem:unknown", "detail": "no answer in time"})


def slow_down(seconds: float) -> ScriptedResponse:
    return 429, {"Retry-After": f"{seconds:g}"}, {"type": "urn:quorate:problem:overloaded", "detail": "too much"}


@dataclass
class FakePeer:
    name: str
    url: str = ""
    requests: list[tuple[str, str, dict[str, str]]] = field(default_factory=list)
    """The method, path with query, and headers of every request received, except those of endpoint discovery."""
    script: deque[ScriptedResponse | str] = field(default_factory=deque)
    """How the fake peer handles its next requests, one item per request.

    An item is a fixed response, `drop` (disconnect), `drop-after` (apply the request, then disconnect) or `freeze`
    (hang).
    """

    upgrades: int = 0
    """The number of attempts to open a channel."""

    def transports(self) -> list[str]:
        return [headers.get("Transport", "http") for *_, headers in self.requests]

    def paths(self) -> list[str]:
        return [f"{method} {path}" for method, path, _ in self.requests]


http_only = pytest.mark.parametrize("client_transport", ["http"])
"""Marks a client test that counts or scripts HTTP requests which a channel replaces."""


class FakeCluster:
    def __init__(self, peers: int) -> None:
        self.peers = [FakePeer(name) for name in "abcde"[:peers]]
        self.tasks: dict[str, dict[str, Any]] = {}
        self.submitted: dict[str, dict[str, Any]] = {}
        """The unmodified request body of each task."""
        self.ready_keys: set[str | None] = set()
        """The idempotency keys of the requests that successfully took a task off hold."""
        self.keys: dict[str, tuple[str, str]] = {}
        self.events: list[tuple[str, dict[str, Any]]] = []
        self.cut_streams_after = 10**9
        """The number of events after which a stream disconnects."""
        self.line_script: deque[dict[str, Any]] = deque()
        """Fixed results for the next lines of a streamed submission."""
        self.awaited: list[str] = []
        """The task IDs in the last wait request."""
        self.leader = ""
        """The peer that the others name in their responses to submissions, if any."""
        self.has_channels = False
        """Whether the peers accept channels. Otherwise, they behave like a proxy that refuses the upgrade."""
        self._number = itertools.count(1)
        self._loop = asyncio.new_event_loop()
        self._changed: asyncio.Event = asyncio.Event()
        self._runners: dict[str, web.AppRunner] = {}
        self._listeners: dict[str, socket.socket] = {}
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)

    @property
    def endpoints(self) -> list[str]:
        return [peer.url for peer in self.peers]

    def run_in_loop(self, action: Callable[[], None]) -> None:
        """Run `action` in the cluster's thread and wait for it."""

        async def run() -> None:
            action()
            self._wake()

        asyncio.run_coroutine_threadsafe(run(), self._loop).result(5)

    def finish(self, task: str, **fields: Any) -> None:
        self.run_in_loop(lambda: self.tasks[task].update({"state": "succeeded", **fields}))

    def kill(self, peer: FakePeer) -> None:
        """Close the peer's port and its open connections."""
        asyncio.run_coroutine_threadsafe(self._stop(peer), self._loop).result(5)

    def start(self) -> None:
        self._thread.start()
        for peer in self.peers:
            asyncio.run_coroutine_threadsafe(self._serve(peer), self._loop).result(5)

    def replace(self, old: FakePeer, name: str) -> None:
        """Replace a peer with a new one at a different address."""
        new = FakePeer(name)
        asyncio.run_coroutine_threadsafe(self._serve(new), self._loop).result(5)
        self.peers[self.peers.index(old)] = new
        self.kill(old)

    def stop(self) -> None:
        for peer in self.peers:
            self.kill(peer)
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(5)
        self._loop.close()

    async def _serve(self, peer: FakePeer) -> None:
        async def handle(request: web.BaseRequest) -> web.StreamResponse:
            if request.path == "/v1/cluster/peers":
                # Discovery runs on a timer, so it must not affect the requests that a test counts or scripts.
                return await self._dispatch(request, peer)
            if request.path == "/v1/channel":
                peer.upgrades += 1
                return await self._serve_channel(request, peer) if self.has_channels else web.Response(status=400)
            peer.requests.append((request.method, request.path_qs, dict(request.headers)))
            scripted = peer.script.popleft() if peer.script else None
            if isinstance(scripted, tuple):
                status, headers, body = scripted
                return web.json_response({"status": status, **body}, status=status, headers=headers)
            if scripted == "freeze":
                await asyncio.Event().wait()
            if scripted == "drop":
                return _drop_connection(request)
            response = await self._dispatch(request, peer)
            if request.path == "/v1/tasks" and self.leader not in ("", peer.name):
                response.headers["Quorate-Preferred-Peer"] = self.leader
            return _drop_connection(request) if scripted == "drop-after" else response

        server = web.Server(handle, handler_cancellation=True)
        runner = web.ServerRunner(server, shutdown_timeout=0.01)
        await runner.setup()
        self._listeners[peer.name] = socket.create_server(("127.0.0.1", 0))
        await web.SockSite(runner, self._listeners[peer.name]).start()
        self._runners[peer.name] = runner  # type: ignore[assignment]  # both kinds of runner are cleaned up alike
        peer.url = f"http://127.0.0.1:{runner.addresses[0][1]}"

    async def _serve_channel(self, request: web.BaseRequest, peer: FakePeer) -> web.StreamResponse:
        """Pass each message to the peer's own HTTP port, so that it is recorded and scripted like any request."""
        channel, pushes = web.WebSocketResponse(), list[asyncio.Task[None]]()
        await channel.prepare(request)
        common = {"Content-Type": "application/json", "Transport": "channel"}
        common |= {name: value for name, value in request.headers.items() if name == "Authorization"}
        try:
            async with ClientSession(peer.url, headers=common | {"Connection": "close"}) as http:
                async for received in channel:
                    message = received.json()
                    method, target, headers = message["method"], message["target"], message["headers"]
                    async with http.request(method, target, json=message.get("body"), headers=headers) as response:
                        body = await response.json(content_type=None)
                    task = body.get("id", "") if message.get("watch") and response.status == 201 else ""
                    reply = {"status": response.status, "headers": dict(response.headers), "body": body}
                    await channel.send_json({"type": "response", **reply, "watching": task})
                    if task:
                        pushes.append(asyncio.create_task(self._push_result(channel, task)))
        except (ClientError, ConnectionError):
            _drop_connection(request)
        finally:
            for push in pushes:
                push.cancel()
        return channel

    async def _push_result(self, channel: web.WebSocketResponse, task: str) -> None:
        await self._wait_for_end(task, 600.0)
        content = {"task": self.tasks[task]} if self.tasks[task]["state"] == "succeeded" else {}
        with suppress(ConnectionError):
            await channel.send_json({"type": "result", "id": task, **content})

    async def _stop(self, peer: FakePeer) -> None:
        if runner := self._runners.pop(peer.name, None):
            # An asyncio server leaks a connection that it has accepted but not set up when it closes, so it must stop
            # accepting first (https://github.com/python/cpython/issues/109564).
            self._loop.remove_reader(self._listeners.pop(peer.name))
            for _ in range(ACCEPT_ITERATIONS):
                await asyncio.sleep(0)
            await runner.cleanup()

    async def _dispatch(self, request: web.BaseRequest, responder: FakePeer) -> web.StreamResponse:
        parts = request.path.strip("/").split("/")
        match request.method, parts:
            case "POST", ["v1", "tasks"]:
                return await self._submit(request)
            case "POST", ["v1", "tasks", "wait"]:
                return await self._wait(request)
            case "GET", ["v1", "tasks"]:
                return self._list(request)
            case "GET", ["readyz"]:
                return web.Response(text="ok", headers={"Quorate-Peer": responder.name})
            case "GET", ["v1", "events"]:
                return await self._events(request)
            case "GET", ["v1", "cluster"]:
                status = cluster_info(peers=[member_info(peer.name) for peer in self.peers])
                return web.json_response(msgspec.to_builtins(status))
            case "GET", ["v1", "cluster", "peers"]:
                members = [{"id": peer.name, "http": peer.url, "incarnation": 1} for peer in self.peers]
                identity = {"cluster": "fake", "peer": responder.name, "incarnation": 1, "ready": True}
                return web.json_response({**identity, "peers": members})
            case _, ["v1", "tasks", task, *verb]:
                return await self._handle_task(request, task, "/".join(verb))
        return _problem(404, "not_found", "nothing here")

    async def _submit(self, request: web.BaseRequest) -> web.StreamResponse:
        if request.content_type == "application/x-ndjson":
            lines = [self._line(n, line) for n, line in enumerate((await request.read()).splitlines(), 1)]
            return web.Response(text="".join(json.dumps(line) + "\n" for line in lines))
        body = await request.json()
        many = "tasks" in body
        for n, task in enumerate(body["tasks"] if many else [body]):
            if rejection := self._validate(task):
                at = f"tasks[{n}]." if many else ""
                return _problem(*rejection[:3], field=at + rejection[3])
        stored = [self._store(task) for task in (body["tasks"] if many else [body])]
        if "Prefer" in request.headers:
            await self._wait_for_end(stored[0]["id"], float(request.headers["Prefer"].removeprefix("wait=")))
        return web.json_response({"tasks": stored} if many else stored[0], status=201)

    def _line(self, number: int, line: bytes) -> dict[str, Any]:
        if self.line_script:
            return {"line": number, **REJECTED, **self.line_script.popleft()}
        body = json.loads(line)
        if rejection := self._validate(body):
            status, kind, detail, where = rejection
            return {"line": number, "status": status, "type": kind, "detail": detail, "field": where, **REJECTED}
        return {"line": number, "status": 201, "id": self._store(body)["id"], "state": None, "replayed": False}

    def _validate(self, body: dict[str, Any]) -> tuple[int, str, str, str] | None:
        if body["handler"] == "unknown.handler":
            return 400, "bad_field", "no peer has ever registered it", "handler"
        known = self.keys.get(body.get("key", ""))
        if known is not None and known[1] != json.dumps(body, sort_keys=True):
            return 422, "key_reused", "the key was used with other contents", "key"
        return None

    def _store(self, body: dict[str, Any]) -> dict[str, Any]:
        key = body.get("key", "")
        if key in self.keys:
            return self.tasks[self.keys[key][0]]
        task = f"0{next(self._number):025d}"
        self.keys[key] = task, json.dumps(body, sort_keys=True)
        error = {"type": "Boom", "message": "it broke", "code": "", "traceback": "Traceback ..."}
        ends: dict[str, dict[str, Any]] = {
            "builtin.noop": {"state": "succeeded", "result": None},
            "builtin.echo": {"state": "succeeded", "result": body.get("args", {})},
            "builtin.fail": {"state": "failed", "error": error},
        }
        end = {"state": "held"} if body.get("held") else ends.get(body["handler"], {"state": "running"})
        self.tasks[task] = {"id": task, "attempt": 1, **{k: v for k, v in body.items() if k != "ref"}, **end}
        if "retry" in body:
            self.tasks[task]["retry"] = {"max": 0, "schedule": [], "on": [], **body["retry"]}
        self.submitted[task] = body
        return self.tasks[task]

    async def _handle_task(self, request: web.BaseRequest, name: str, verb: str) -> web.StreamResponse:
        task = self.tasks.get(name)
        if task is None:
            return _problem(404, "not_found", f"no task {name}")
        match request.method, verb:
            case "GET", "":
                await self._wait_for_end(name, float(request.query.get("wait", "0")))
                if request.query.get("consistency") == "stale":
                    return web.json_response(task, headers={"Quorate-Stale-Seconds": "0.000"})
            case "GET", "events":
                event = {"kind": "submitted", "at": "2026-11-20T18:00:00Z", "attempt": 0, "peer": None, "detail": ""}
                return web.json_response({"id": name, "events": [event], "dropped": 0})
            case "GET", "why":
                why = {"id": name, "state": task["state"], "reason": None, "explanation": f"it is {task['state']}"}
                return web.json_response(why | {"held_descendants": task.get("held_descendants", [])})
            case "POST", "cancel" if task["state"] in ENDED - {"cancelled"}:
                return _problem(409, "already_ended", f"it has {task['state']}")
            case "POST", "cancel" if task["state"] == "running" and (await request.json()).get("if_unstarted"):
                return _problem(409, "already_started", "it is running")
            case "POST", "cancel":
                task.update(state="cancelled", reason=(await request.json()).get("reason"))
            case "POST", "ready" if request.headers.get("Idempotency-Key") in self.ready_keys:
                pass
            case "POST", "ready" if task["state"] == "held":
                self.ready_keys.add(request.headers.get("Idempotency-Key"))
                later = (await request.json()).get("not_before")
                task.update(state="scheduled" if later else "running", not_before=later)
            case "POST", "retry" if task["state"] == "failed":
                task["state"] = "running"
            case _:
                return _problem(409, "wrong_state", f"it is {task['state']}")
        self._wake()
        return web.json_response(task)

    async def _wait(self, request: web.BaseRequest) -> web.StreamResponse:
        body = await request.json()
        response = web.StreamResponse()
        await response.prepare(request)
        self.awaited = body["ids"]
        left = dict.fromkeys(body["ids"])
        for name in [name for name in left if name not in self.tasks]:
            del left[name]
            missing = {
                "id": name,
                "status": 404,
                "problem": {"type": "x:not_found", "status": 404, **REJECTED, "detail": f"no task {name}"},
            }
            await response.write(json.dumps(missing).encode() + b"\n")
        until = self._loop.time() + body.get("wait", WaitRequest([]).wait)
        while True:
            for name in [name for name in left if self.tasks[name]["state"] in ENDED]:
                del left[name]
                await response.write(json.dumps(self.tasks[name]).encode() + b"\n")
            if not left or not await self._wait_for_change(until):
                break
        await response.write(b"".join(json.dumps(self.tasks[name]).encode() + b"\n" for name in left))
        await response.write_eof()
        return response

    def _list(self, request: web.BaseRequest) -> web.StreamResponse:
        state = request.query.get("state")
        found = [task for task in self.tasks.values() if state in (None, task["state"])][::-1]
        start, limit = int(request.query.get("cursor", "0")), int(request.query.get("limit", "2"))
        more = str(start + limit) if start + limit < len(found) else None
        return web.json_response({"tasks": found[start : start + limit], "cursor": more})

    async def _events(self, request: web.BaseRequest) -> web.StreamResponse:
        response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
        await response.prepare(request)
        await response.write(b"retry: 1000\n\n: hello\n\n")
        last = request.headers.get("Last-Event-ID")
        seen = [address for address, _ in self.events].index(last) + 1 if last else 0
        sent = 0
        while True:
            for address, data in self.events[seen:]:
                if sent >= self.cut_streams_after:
                    assert request.transport is not None
                    request.transport.close()  # flushes buffered data first
                    return response
                text = f"id: {address}\nevent: task\ndata: {json.dumps(data)}\n\n"
                await response.write(text.encode())
                seen, sent = seen + 1, sent + 1
            await self._wait_for_change(self._loop.time() + 60)

    async def _wait_for_end(self, task: str, wait_s: float) -> None:
        until = self._loop.time() + wait_s
        while self.tasks[task]["state"] not in ENDED and await self._wait_for_change(until):
            continue

    async def _wait_for_change(self, until: float) -> bool:
        """Wait for the fake cluster's state to change, and return whether it did so before the deadline."""
        try:
            async with asyncio.timeout_at(until):
                await self._changed.wait()
        except TimeoutError:
            return False
        return True

    def _wake(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()


def _problem(status: int, kind: str, detail: str, field: str = "") -> web.Response:
    body = {"type": f"urn:quorate:problem:{kind}", "status": status, "detail": detail, "field": field}
    return web.json_response(body, status=status)


def _drop_connection(request: web.BaseRequest) -> web.StreamResponse:
    assert request.transport is not None
    request.transport.abort()
    return web.Response()


@contextmanager
def fake_cluster(peers: int = 3) -> Iterator[FakeCluster]:
    cluster = FakeCluster(peers)
    cluster.start()
    try:
        yield cluster
    finally:
        cluster.stop()
