"""Run the code blocks of the guide to agents, and check what its text says about them."""

import asyncio
import gc
import importlib
import re
import sys
from collections.abc import Iterator
from datetime import date
from pathlib import Path
from typing import Any

import pytest
from pydantic import BaseModel
from pydantic_ai import Agent, ModelResponse, ModelRetry, RunContext, RunUsage, TextPart, ToolCallPart, ToolReturnPart
from pydantic_ai.conversation import Conversation
from pydantic_ai.models.function import FunctionModel

import quorate
from quorate.testing import Cluster
from tests.live.processes import ROOT

pytestmark = pytest.mark.slow

PAGE = (ROOT / "docs/guide/agents.md").read_text("utf-8")
BLOCKS: list[str] = re.findall(r"^```python\n(.*?)^```", PAGE, re.MULTILINE | re.DOTALL)
DAY_S = 86_400


class Slot(BaseModel):
    day: date


@pytest.fixture
def guide(cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    (tmp_path / "agent_guide.py").write_text("\n\n".join(BLOCKS).replace('"openai:gpt-5"', '"test"'), "utf-8")
    monkeypatch.syspath_prepend(tmp_path)
    module = importlib.import_module("agent_guide")
    cluster.register(module)
    yield module
    del sys.modules["agent_guide"]


def create_model(cluster: Cluster, tool: str, *arguments: dict[str, Any]) -> Any:
    """Return a model that calls a tool once with each of the arguments, and then answers with the results."""

    async def respond(messages: list[Any], _info: object) -> Any:
        cluster.effect("model")
        number = sum(isinstance(message, ModelResponse) for message in messages)
        if number < len(arguments):
            return ModelResponse([ToolCallPart(tool, arguments[number], tool_call_id="reused")])
        parts = [part for message in messages for part in message.parts if isinstance(part, ToolReturnPart)]
        return ModelResponse([TextPart(" ".join(str(part.content) for part in parts))])

    return FunctionModel(respond)


def list_steps(cluster: Cluster, task: str) -> list[str]:
    return [entry.name for entry in cluster.journal(task) if entry.event == "called" and entry.kind == "step"]


@pytest.mark.quorate(crash_everywhere=True)
def test_sample_test_passes_despite_crashes(cluster: Cluster, guide: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    guide.test_resolve(cluster, monkeypatch)


def test_only_the_refund_that_a_decision_names_is_paid(cluster: Cluster, guide: Any) -> None:
    guide.agent.model = create_model(cluster, "refund", {"order": "o-1"}, {"order": "o-2"})
    handle = guide.resolve.submit("Two parcels are lost.")
    for decisions in ([True, True], [False]):
        cluster.run(60)
        proposal = handle.read(guide.pending).value["proposal"]
        for is_approved in decisions:
            handle.signal(guide.decision, guide.Decision(proposal, is_approved))
    assert handle.result() == "paid The call was denied."
    assert len(cluster.effects("model")) == 3


def test_tool_receives_its_types_and_can_ask_the_model_to_retry(cluster: Cluster, guide: Any) -> None:
    async def book(slot: Slot) -> Slot:
        if slot.day.year < 2030:
            raise ModelRetry("too early")
        return slot

    guide.TOOLS["book"] = book
    guide.toolset.wrapped.add_function(book)
    guide.agent.model = create_model(cluster, "book", {"day": "2029-01-01"}, {"day": "2030-01-01"})
    assert guide.resolve.submit("Book a delivery.").result() == "too early {'day': '2030-01-01'}"


def test_invalid_arguments_are_corrected_within_a_turn(cluster: Cluster, guide: Any) -> None:
    guide.agent.model = create_model(cluster, "track_parcel", {}, {"order": "o-1"})
    handle = guide.resolve.submit("Where is o-1?")
    assert handle.result().endswith("lost")
    assert list_steps(cluster, handle.id) == ["take_turn", "call_tool", "take_turn"]
    assert len(cluster.effects("model")) == 3


def test_manual_retry_continues_from_the_failed_tool(cluster: Cluster, guide: Any) -> None:
    async def fail(order: str) -> str:
        raise ConnectionError(order)

    guide.TOOLS["track_parcel"] = fail
    guide.agent.model = create_model(cluster, "track_parcel", {"order": "o-1"})
    handle = guide.resolve.submit("Where is o-1?")
    with pytest.raises(ConnectionError):
        handle.result()
    guide.TOOLS["track_parcel"] = guide.track_parcel
    handle.retry()
    assert handle.result() == "lost"
    assert len(cluster.effects("model")) == 2


def test_deploy_that_reorders_two_runs_holds_the_workflow(cluster: Cluster, guide: Any) -> None:
    def release(customers: list[str]) -> Any:
        @quorate.workflow("letters")
        async def letters() -> dict[str, str]:
            drafts = {customer: await guide.write_letter(customer) for customer in customers}
            await asyncio.sleep(2 * DAY_S)
            return drafts

        cluster.deploy(letters)
        return letters

    async def respond(messages: list[Any], _info: object) -> Any:
        return ModelResponse([TextPart(messages[-1].instructions)])

    guide.writer.model = FunctionModel(respond)
    letters = release(["eve", "ada"])
    assert letters.submit().result() == {"eve": "Write to eve.", "ada": "Write to ada."}
    handle = letters.submit()
    cluster.run(DAY_S)
    release(["ada", "eve"])
    cluster.run(3 * DAY_S)
    assert handle.state == "held"


@pytest.mark.quorate(crash_everywhere=True)
def test_messages_of_a_new_conversation_are_the_same_in_every_replay(cluster: Cluster, guide: Any) -> None:
    @quorate.step
    async def begin() -> str:
        run = await guide.writer.run("Hello.", deps="ada", conversation=Conversation())
        return str(run.all_messages_json().decode())

    @quorate.step
    async def store(messages: str) -> str:
        return messages

    @quorate.workflow("chat")
    async def chat() -> bool:
        messages = await begin()
        stored = await store(messages)
        await asyncio.sleep(DAY_S)
        return stored == messages

    cluster.register(chat)
    assert chat.submit().result()


def test_usage_of_a_delegate_counts_although_its_tool_fails(cluster: Cluster, guide: Any) -> None:
    async def send(context: RunContext[None]) -> None:
        await guide.writer.run("Write.", deps="ada", usage=context.usage)
        raise ConnectionError

    @quorate.step
    async def count_requests() -> int:
        usage = RunUsage()
        with pytest.raises(ConnectionError):
            await Agent("test", tools=[send]).run("Hello.", usage=usage)
        return int(usage.requests)

    @quorate.workflow("chat")
    async def chat() -> int:
        return await count_requests()

    cluster.register(chat)
    assert chat.submit().result() == 2


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_run_in_the_body_fails_before_its_first_request(cluster: Cluster, guide: Any) -> None:
    @quorate.workflow("careless")
    async def careless() -> None:
        await guide.agent.run("go")

    guide.agent.model = create_model(cluster, "track_parcel")
    cluster.register(careless)
    with pytest.raises(RuntimeError, match="such as Pydantic AI, in a step"):
        careless.submit().result()
    assert not cluster.effects("model")
    gc.collect()  # The coroutines that the library has abandoned must not warn in a later test.
