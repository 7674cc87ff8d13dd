"""The example agent on three real peers, with a real provider class and a local server in place of its API."""

import contextlib
import json
import subprocess
import sys
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest

import quorate
from tests.live.processes import LiveCluster
from tests.polling import eventually

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

PATIENCE_S = 180
MODULES = ("examples.agent.support", "tests.agents.served")
TURNS = [["first"], ["fast", "slow"]]
"""The orders that the model tracks in each response before its answer."""
ANSWER = {"reply": "done", "refunded_cents": 0}


def describe_call(call_id: str, tool: str, args: dict[str, Any]) -> dict[str, Any]:
    return {"id": call_id, "type": "function", "function": {"name": tool, "arguments": json.dumps(args)}}


class Provider(ThreadingHTTPServer):
    request_queue_size = 128  # The concurrent runs open more connections at once than the default of 5.

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), ProviderHandler)
        self.requests: list[str] = []
        self.released = threading.Event()


class ProviderHandler(BaseHTTPRequestHandler):
    server: Provider

    def do_GET(self) -> None:
        self.server.requests.append(self.path)
        if self.path.startswith("/slow"):
            self.server.released.wait()
        self._respond("text")

    def do_POST(self) -> None:
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        turn = sum(message["role"] == "assistant" for message in request["messages"])
        self.server.requests.append(f"model {turn}")
        if turn < len(TURNS):
            calls = [describe_call(order, "track_parcel", {"order": order}) for order in TURNS[turn]]
        else:
            calls = [describe_call("answer", "final_result", ANSWER)]
        message = {"role": "assistant", "content": None, "tool_calls": calls}
        choice = {"index": 0, "message": message, "finish_reason": "tool_calls"}
        usage = {"prompt_tokens": 5, "completion_tokens": 2, "total_tokens": 7}
        self._respond(
            {
                "id": "r",
                "object": "chat.completion",
                "created": 1,
                "model": "gpt-4o",
                "choices": [choice],
                "usage": usage,
            }
        )

    def _respond(self, value: Any) -> None:
        with contextlib.suppress(ConnectionError):  # The caller may have been killed.
            self.send_response(200)
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            self.wfile.write(json.dumps(value).encode())


@pytest.fixture
def provider() -> Iterator[Provider]:
    with Provider() as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.released.set()
        server.shutdown()


def test_no_recorded_request_is_repeated_after_kill_9(tmp_path: Path, provider: Provider) -> None:
    cluster = LiveCluster(tmp_path, more=f"modules: [{', '.join(MODULES)}]\n")
    urls = [cluster.url(peer) for peer in cluster.ids]
    env = {"OPENAI_BASE_URL": f"http://127.0.0.1:{provider.server_port}", "OPENAI_API_KEY": "none", "no_proxy": "*"}
    env["SUPPORT_MODEL"] = "openai-chat:gpt-4o"
    with cluster.running(env), quorate.Client(urls, timeout=PATIENCE_S) as client:
        with pytest.raises(RuntimeError, match="such as Pydantic AI, in a step"):
            client.submit("careless").result(PATIENCE_S)
        assert not provider.requests

        handle = client.submit("support.resolve", "go")

        def has_recorded_four_steps() -> bool:
            return sum(entry.outcome == "succeeded" for entry in client.journal(handle.id)) == 4

        eventually(has_recorded_four_steps, PATIENCE_S, "only the slow tool is left")
        slow = eventually(lambda: [path for path in provider.requests if "slow" in path], PATIENCE_S, "it has started")
        provider.requests.clear()

        command = [sys.executable, "-m", "quorate.cli", "task", "replay", *MODULES]
        subprocess.run(command, env=cluster.environment({**env, "QUORATE_ENDPOINTS": ",".join(urls)}), check=True)

        cluster.kill(eventually(lambda: handle.info().peer or "", PATIENCE_S, "the workflow runs"))
        provider.released.set()
        assert handle.result(PATIENCE_S) == ANSWER
        assert set(provider.requests) == {slow[0], "model 2"}

        concurrent = [client.submit("support.resolve", "go") for _ in range(10)]
        assert quorate.gather(concurrent, timeout=PATIENCE_S) == [ANSWER] * 10
