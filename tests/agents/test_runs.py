"""What a run records, and what its replays see. The fixture replays a workflow after each step."""

import asyncio
import math
import subprocess
import sys
from collections.abc import AsyncIterator
from datetime import date
from decimal import Decimal
from pathlib import Path
from typing import Any

import anyio
import msgspec
import pytest
from pydantic import BaseModel
from pydantic_ai import (
    AbstractToolset,
    BinaryContent,
    CancellationToken,
    ConcurrencyLimiter,
    DeferredToolRequests,
    FallbackExceptionGroup,
    FunctionToolset,
    ModelMessage,
    ModelRequest,
    ModelResponse,
    ModelRetry,
    RunContext,
    ToolApproved,
    ToolCallPart,
    ToolReturnPart,
    UserError,
    UserPromptPart,
)
from pydantic_ai.capabilities import HandleDeferredToolCalls, ModelFallback
from pydantic_ai.conversation import Conversation
from pydantic_ai.exceptions import ModelHTTPError, ModelRateLimitError
from pydantic_ai.external_events import wait_for_external_event
from pydantic_ai.models.fallback import FallbackModel
from pydantic_ai.models.function import FunctionModel
from pydantic_ai.toolsets import DynamicToolset

import quorate
from quorate.contrib.pydantic_ai import QuorateDurability
from quorate.testing import Cluster
from tests.agents.scripts import create_agent, create_model, list_steps, store, submit, submit_run

pytestmark = pytest.mark.slow


class Invoice(BaseModel):
    due: date
    total: Decimal


async def wait(seconds: int) -> int:
    await asyncio.sleep(seconds)
    return seconds


def reject_request(*_request: object) -> None:
    raise ModelHTTPError.for_category(
        ModelRateLimitError, status_code=429, model_name="busy", body="x" * 50_000, headers={"policy": "x" * 50_000}
    )


def test_example_passes_its_tests_including_crash_everywhere() -> None:
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "examples/agent"]
    ran = subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stdout


def test_requests_and_parallel_tools_are_steps(cluster: Cluster) -> None:
    agent = create_agent(cluster, [("wait", {"seconds": 20}), ("wait", {"seconds": 15})], "done", tools=[wait])
    handle = submit_run(cluster, agent)
    assert handle.result(timeout=30) == "done"
    assert list_steps(cluster, handle.id) == ["bot.model", "bot.tool.wait", "bot.tool.wait", "bot.model", "store"]
    assert len(cluster.effects("model")) == 2


async def test_agent_is_unchanged_outside_a_workflow(cluster: Cluster) -> None:
    agent = create_agent(cluster, model="test", tools=[wait])
    assert (await agent.run("go")).output == '{"wait":0}'


def test_structured_output_is_validated_and_retried(cluster: Cluster) -> None:
    turns = [[("final_result", {"due": "2030-01-02", "total": total})] for total in ("much", "0", "1.50")]
    agent = create_agent(cluster, "plain text", *turns, output_type=Invoice, retries=5)

    @agent.output_validator
    def require_total(invoice: Invoice) -> Invoice:
        if not invoice.total:
            raise ModelRetry("the total is missing")
        return invoice

    async def body() -> Invoice:
        result = await agent.run("go")
        await store(result.all_messages_json().decode())
        return result.output

    assert submit(cluster, body).result() == Invoice(due=date(2030, 1, 2), total=Decimal("1.50"))
    assert len(cluster.effects("model")) == 4


@pytest.mark.parametrize(
    "value",
    [
        math.nan,
        2**70,
        BinaryContent(b"\xff", media_type="image/png"),
        {"b": 1, "$result": 2},
        date.min,
        ["x" * 300_000],
    ],
    ids=type,
)
def test_unusual_result_of_a_tool_is_recorded(cluster: Cluster, value: object) -> None:
    def read() -> Any:
        return value

    assert submit_run(cluster, create_agent(cluster, [("read", {})], "done", tools=[read])).result() == "done"


def test_result_that_is_not_json_fails_without_a_retry(cluster: Cluster) -> None:
    def read() -> Any:
        cluster.effect("read")
        return object()

    durability = QuorateDurability(tool_retry=quorate.Retry(max=3))
    handle = submit_run(cluster, create_agent(cluster, [("read", {})], tools=[read], capabilities=[durability]))
    assert "cannot be recorded" in str(handle.exception())
    assert len(cluster.effects("read")) == 1


@pytest.mark.parametrize(("error", "requests", "keys"), [(ModelRetry, 3, 2), (ConnectionError, 2, 1)])
def test_tool_is_retried_by_the_model_or_the_policy(cluster: Cluster, error: Any, requests: int, keys: int) -> None:
    calls = []

    def read() -> None:
        calls.append(quorate.current().call_id)
        if len(calls) == 1:
            raise error("try again")

    turns: list[Any] = [[("read", {})]] * keys
    durability = QuorateDurability(tool_retry=quorate.Retry(max=1))
    agent = create_agent(cluster, *turns, "done", tools=[read], capabilities=[durability])
    assert submit_run(cluster, agent).result() == "done"
    assert (len(calls), len(set(calls)), len(cluster.effects("model"))) == (2, keys, requests)


def test_failed_workflow_is_retried_from_its_failed_tool(cluster: Cluster) -> None:
    errors = [PermissionError("no access")]

    def read() -> None:
        if errors:
            raise errors.pop()

    agent = create_agent(cluster, [("wait", {"seconds": 9}), ("read", {})], "done", tools=[read, wait])
    handle = submit_run(cluster, agent)
    with pytest.raises(PermissionError):
        handle.result()
    cluster.retry(handle.id)
    assert handle.result() == "done"
    assert len(cluster.effects("model")) == 2


def test_error_of_the_model_keeps_its_class_after_the_retries(cluster: Cluster) -> None:
    durability = QuorateDurability(model_retry=quorate.Retry(max=2))
    agent = create_agent(cluster, model=FunctionModel(reject_request), capabilities=[durability])

    async def body() -> int:
        with pytest.raises(ModelRateLimitError) as caught:
            await agent.run("go")
        assert isinstance(caught.value, ModelHTTPError)
        return caught.value.status_code

    handle = submit(cluster, body)
    assert handle.result() == 429
    assert sum(entry.error is not None for entry in cluster.journal(handle.id)) == 3


def test_failure_of_all_fallback_models_keeps_its_class(cluster: Cluster) -> None:
    model = FallbackModel(FunctionModel(reject_request), FunctionModel(reject_request))
    with pytest.raises(FallbackExceptionGroup):
        submit_run(cluster, create_agent(cluster, model=model)).result()


def test_failed_attempt_before_a_fallback_has_the_same_times_in_each_replay(cluster: Cluster) -> None:
    capabilities = [ModelFallback("spare"), QuorateDurability(models={"spare": create_model(cluster, "done")})]
    agent = create_agent(cluster, model=FunctionModel(reject_request), capabilities=capabilities)
    assert submit_run(cluster, agent).result() == "done"


@pytest.mark.parametrize(("is_step", "step"), [(True, "bot.tool.ask"), (False, "expert.model")])
def test_usage_of_a_delegate_survives_replays(cluster: Cluster, is_step: bool, step: str) -> None:
    expert = create_agent(cluster, "42", name="expert")
    agent = create_agent(cluster, [("ask", {}), ("ask", {})], "done")

    @agent.tool(durable=is_step)
    async def ask(context: RunContext) -> str:
        return (await expert.run("why?", usage=context.usage)).output

    seen = set()

    async def body() -> None:
        seen.add((await agent.run("go")).usage.requests)
        await asyncio.sleep(60)

    cluster.force_replays = False
    handle = submit(cluster, body)
    cluster.run(30)
    cluster.evict_workflows()
    handle.result()
    assert seen == {4}
    assert list_steps(cluster, handle.id) == ["bot.model", step, step, "bot.model"]


def test_concurrent_runs_keep_their_own_responses(cluster: Cluster) -> None:
    agent = create_agent(cluster, [("wait", {"seconds": 1})], "done", tools=[wait])

    async def body() -> int:
        results = await asyncio.gather(*[agent.run("go") for _ in range(3)])
        await store(*[result.all_messages_json().decode() for result in results])
        return len({result.run_id for result in results})

    assert submit(cluster, body).result() == 3
    assert len(cluster.effects("model")) == 6


def test_conversation_and_messages_of_the_body_are_the_same_in_each_replay(cluster: Cluster) -> None:
    agent = create_agent(cluster, "done")

    async def body() -> int:
        call = ToolCallPart("greet", {})
        returned = ToolReturnPart("greet", "hi", call.tool_call_id)
        history = [ModelRequest([UserPromptPart("hi")]), ModelResponse([call]), ModelRequest([returned])]
        results = [await agent.run("go", conversation=Conversation(messages=list(history))) for _ in range(2)]
        await store(*[result.all_messages_json().decode() for result in results])
        return len({result.conversation_id for result in results})

    assert submit(cluster, body).result() == 2


def test_history_passes_through_a_restart(cluster: Cluster) -> None:
    agent = create_agent(
        cluster,
        [("wait", {"seconds": "x"}), ("wait", {"seconds": 1})],
        "one",
        "two",
        "three",
        system_prompt="Count.",
        tools=[wait],
    )

    async def body(history: list[ModelMessage] | None = None) -> int:
        result = await agent.run("next", message_history=history)
        await store(result.all_messages_json().decode())
        if result.output != "three":
            quorate.restart(result.all_messages())
        return len({message.run_id for message in result.all_messages()})

    assert submit(cluster, body).result() == 3


def test_journal_grows_linearly_with_a_conversation(cluster: Cluster) -> None:
    cluster.force_replays = False
    agent = create_agent(cluster, "a" * 500)

    async def body() -> None:
        history: list[Any] = []
        for _ in range(60):
            history = (await agent.run("q" * 500, message_history=history)).all_messages()

    handle = submit(cluster, body)
    handle.result()
    entries = list(cluster.journal(handle.id))
    assert len(entries) < 60 * 3 + 10
    assert len(msgspec.json.encode(entries)) < 60 * 2_500


def test_handler_of_deferred_calls_waits_for_a_signal(cluster: Cluster) -> None:
    approval = quorate.Signal("approval", bool)

    async def ask(_context: object, requests: Any) -> Any:
        return requests.build_results(approve_all=await approval)

    capabilities = [HandleDeferredToolCalls(ask), QuorateDurability()]
    agent = create_agent(cluster, [("wait", {"seconds": 1})], "done", capabilities=capabilities)
    agent.tool_plain(requires_approval=True)(wait)
    handle = submit_run(cluster, agent)
    cluster.run(3600)
    assert list_steps(cluster, handle.id) == ["bot.model"]
    handle.signal(approval, True)
    assert handle.result() == "done"


def test_stream_is_recorded_as_one_response(cluster: Cluster) -> None:
    async def stream(*_request: object) -> AsyncIterator[str]:
        yield "do"
        yield "ne"

    agent = create_agent(cluster, model=FunctionModel(stream_function=stream))

    async def body() -> list[str]:
        async with agent.run_stream("go") as result:
            texts = [text async for text in result.stream_text()]
        await store(result.all_messages_json().decode())
        return texts

    assert submit(cluster, body).result() == ["done"]


def test_approval_with_other_arguments_is_not_answered_by_the_recorded_call(cluster: Cluster) -> None:
    agent = create_agent(cluster, [("wait", {"seconds": 1})], "done", output_type=[str, DeferredToolRequests])
    agent.tool_plain(requires_approval=True)(wait)
    corrected = {"seconds": 2}

    async def body() -> None:
        first = await agent.run("go")
        approvals = {call.tool_call_id: ToolApproved(override_args=corrected) for call in first.output.approvals}
        decisions = first.output.build_results(approvals=approvals)
        await agent.run(message_history=first.all_messages(), deferred_tool_results=decisions)
        await asyncio.sleep(60)

    handle = submit(cluster, body)
    cluster.run(30)
    assert handle.state == "scheduled"
    corrected["seconds"] = 3
    cluster.run(60)
    assert handle.info().reason == "diverged"


def test_message_that_a_tool_enqueues_is_not_lost_in_a_replay(cluster: Cluster) -> None:
    agent = create_agent(cluster, [("remind", {})], "done")

    @agent.tool
    async def remind(context: RunContext) -> None:
        context.enqueue("Be brief.")

    async def body() -> str:
        return (await agent.run("go")).all_messages_json().decode()

    assert "Be brief." in submit(cluster, body).result()


def test_dynamic_toolset_is_opened_and_closed_in_steps(cluster: Cluster) -> None:
    class Session(FunctionToolset):
        async def __aexit__(self, *_error: object) -> None:
            cluster.effect("close")  # This fails in a body.

    toolset = DynamicToolset(lambda _context: Session([wait]), id="session", per_run_step=False)
    agent = create_agent(cluster, [("wait", {"seconds": 1})], "done", toolsets=[toolset])
    assert submit_run(cluster, agent).result() == "done"
    assert cluster.effects("close")


class CustomToolset(AbstractToolset):
    id = "custom"

    async def get_tools(self, _context: object) -> dict[str, Any]:
        return {}

    async def call_tool(self, *_call: object) -> None:
        return None


@pytest.mark.parametrize(
    ("agent_options", "run_options", "advice"),
    [
        ({"capabilities": []}, {}, "QuorateDurability"),
        ({"max_concurrency": 2}, {}, "throttle"),
        ({"max_tool_concurrency": ConcurrencyLimiter(2)}, {}, "shared limiter"),
        ({"toolsets": [CustomToolset()]}, {}, "DynamicToolset"),
        ({}, {"toolsets": [FunctionToolset([wait])]}, "Quorate"),
        ({}, {"model": FunctionModel(reject_request)}, "models="),
        ({}, {"cancellation_token": CancellationToken()}, "cancellation_token"),
    ],
)
def test_run_that_cannot_be_replayed_is_rejected(
    cluster: Cluster, agent_options: dict[str, Any], run_options: dict[str, Any], advice: str
) -> None:
    with pytest.raises(UserError, match=advice):
        submit_run(cluster, create_agent(cluster, "done", **agent_options), **run_options).result()
    assert not cluster.effects("model")


@pytest.mark.parametrize("place", ["body", "durable tool", "other tool"])
def test_wait_for_an_external_event_is_rejected(cluster: Cluster, place: str) -> None:
    agent = create_agent(cluster, [("ask", {})], "done")
    tokens: list[str] = []

    @agent.tool_plain(durable=place == "durable tool")
    async def ask() -> None:
        await wait_for_external_event("approval", ask=tokens.append)

    handle = submit(cluster, ask) if place == "body" else submit_run(cluster, agent)
    with pytest.raises(UserError, match=r"external.event"):
        handle.result(timeout=30)
    assert not tokens


def test_tool_cannot_cancel_its_run(cluster: Cluster) -> None:
    agent = create_agent(cluster, [("stop", {})], "done")

    @agent.tool
    async def stop(context: RunContext) -> None:
        context.cancel()

    with pytest.raises(UserError, match="cancel"):
        submit_run(cluster, agent).result()


def test_realtime_session_is_rejected(cluster: Cluster) -> None:
    agent = create_agent(cluster, "done")

    async def body() -> None:
        async with agent.realtime("openai:gpt-realtime").session():
            pass

    with pytest.raises(UserError, match="Realtime sessions cannot run"):
        submit(cluster, body).result()


def test_synchronous_workflow_cannot_run_an_agent(cluster: Cluster) -> None:
    agent = create_agent(cluster, "done")
    with pytest.raises(UserError, match="async def"):
        submit(cluster, lambda: asyncio.run(agent.run("go")).output).result()


def test_task_group_of_anyio_is_rejected_after_a_run(cluster: Cluster) -> None:
    agent = create_agent(cluster, "done")

    async def body() -> None:
        await agent.run("go")
        async with anyio.create_task_group() as group:
            group.start_soon(asyncio.sleep, 1)

    with pytest.raises(quorate.TaskFailedError) as failure:
        submit(cluster, body).result()
    assert "use `asyncio.TaskGroup`" in failure.value.traceback
