"""The example agent on a simulated cluster. The fixture replays a workflow after each step."""

import ast
import asyncio
import subprocess
import sys
from collections.abc import Callable
from typing import Any

import pytest
from pydantic_ai import ModelResponse, ToolCallPart
from pydantic_ai.models.function import FunctionModel

import quorate
from examples.agent import assistant, offline, shop, support
from quorate.testing import Cluster
from tests.agents.test_guide import BLOCKS
from tests.live.processes import ROOT

pytestmark = pytest.mark.slow

UseModel = Callable[[Any], None]


@pytest.fixture
def use_model(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> UseModel:
    cluster.register(support)
    return lambda respond: monkeypatch.setattr(assistant.agent, "model", FunctionModel(respond))


def test_example_passes_its_tests_including_crash_everywhere() -> None:
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "examples/agent"]
    ran = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stdout


@pytest.mark.quorate(crash_everywhere=True)
def test_crash_repeats_no_recorded_request(cluster: Cluster, use_model: UseModel) -> None:
    def is_recorded(call_id: str) -> bool:
        return any(entry.event == "ended" and entry.call == call_id for entry in cluster.journal(handle.id))

    async def respond(messages: list[Any], info: Any) -> Any:
        call_id = quorate.current().call_id
        requests.append((call_id, is_recorded(call_id)))
        cluster.effect("model")
        return await offline.respond(messages, info)

    requests: list[tuple[str, bool]] = []
    use_model(respond)
    handle = support.resolve.submit("Where is o-3?")
    assert handle.result().reply == "The parcel of o-3 was delivered."
    assert all(is_recorded(call_id) and not was_recorded for call_id, was_recorded in requests)
    assert len(requests) in (2, 3)  # The crash repeats at most the request that it interrupts.


def test_concurrent_customers_receive_their_own_responses(cluster: Cluster, use_model: UseModel) -> None:
    async def respond(messages: list[Any], info: Any) -> Any:
        cluster.effect("model")
        await asyncio.sleep(10 if "o-3" in messages[0].parts[0].content else 1)
        return await offline.respond(messages, info)

    use_model(respond)
    orders = ["o-3", "o-4", "o-5"]
    resolutions = quorate.gather([support.resolve.submit(f"Where is {order}?") for order in orders])
    assert [each.reply for each in resolutions] == [f"The parcel of {order} was delivered." for order in orders]
    assert len(cluster.effects("model")) == 6


def test_tools_of_one_response_run_in_parallel(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    async def read(_order: str) -> int:
        return await asyncio.sleep(100, 1)

    monkeypatch.setattr(shop, "read_price", read)
    monkeypatch.setattr(shop, "read_delivery", read)
    cluster.register(support)
    assert support.resolve.submit("Where is o-3?").result(timeout=150).refunded_cents == 0


def test_agent_that_never_answers_fails(cluster: Cluster, use_model: UseModel) -> None:
    async def respond(_messages: object, _info: object) -> Any:
        cluster.effect("model")
        return ModelResponse([ToolCallPart("track_parcel", {"order": "o-3"})])

    use_model(respond)
    with pytest.raises(quorate.TaskFailedError, match="has not answered after 20 turns"):
        support.resolve.submit("Where is o-3?").result()
    assert len(cluster.effects("model")) == support.TURNS_MAX


def test_example_and_guide_use_no_private_names() -> None:
    sources = [*BLOCKS, *(path.read_text("utf-8") for path in (ROOT / "examples/agent").glob("*.py"))]
    names: list[str] = []
    for node in (node for source in sources for node in ast.walk(ast.parse(source))):
        if isinstance(node, ast.ImportFrom):
            names += str(node.module).split(".")
        elif isinstance(node, ast.alias | ast.FunctionDef | ast.AsyncFunctionDef):
            names += node.name.split(".")
        elif isinstance(node, ast.Attribute):
            names.append(node.attr)
    assert "pydantic_ai" in names
    assert [name for name in names if name.startswith("_") and not name.endswith("__")] == []
