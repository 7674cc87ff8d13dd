"""The usage of runs and their delegates is complete, stable and limited."""

import asyncio
import contextlib
from decimal import Decimal
from types import SimpleNamespace
from typing import Any

import pytest
from pydantic_ai import (
    Agent,
    ModelResponse,
    ModelRetry,
    RequestUsage,
    RunContext,
    RunUsage,
    TextPart,
    UsageLimitExceeded,
    UsageLimits,
    _genai_prices,
    _usage_reservations,
)
from pydantic_ai.models.function import FunctionModel

import quorate
from quorate.contrib.pydantic_ai import QuorateDurability
from quorate.testing import Cluster
from tests.agents.scripts import create_agent, store, submit

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True, params=[True, False], ids=["replayed", "cached"])
def _replays(cluster: Cluster, request: pytest.FixtureRequest) -> None:
    cluster.force_replays = request.param


def create_expert(cluster: Cluster) -> Any:
    async def respond(*_request: object) -> Any:
        cluster.effect("model")
        await asyncio.sleep(1)
        return ModelResponse([TextPart("42")], usage=RequestUsage(input_tokens=1_000, details={"expert": 1}))

    return Agent(FunctionModel(respond), name="expert", capabilities=[QuorateDurability()])


def measure(cluster: Cluster, run: Any, error: Any = ()) -> Any:
    """Return the usage of a run, after a final replay has compared it with the first value."""

    async def body() -> tuple[int, int]:
        usage = RunUsage()
        with pytest.raises(error) if error else contextlib.nullcontext():
            await run(usage)
        await store(repr(usage))
        await asyncio.sleep(3600)
        return usage.requests, usage.details.get("expert", 0)

    handle = submit(cluster, body)
    cluster.run(600)
    cluster.evict_workflows()
    return handle.result()


@pytest.mark.parametrize("failures", [1, 3])
@pytest.mark.parametrize("error", [ConnectionError(), quorate.RetryAfter(5), ExceptionGroup("", [OSError()])], ids=type)
def test_usage_of_every_try_is_counted(cluster: Cluster, error: Exception, failures: int) -> None:
    expert = create_expert(cluster)
    durability = QuorateDurability(tool_retry=quorate.Retry(max=2))
    agent = create_agent(cluster, [("ask", {})], "done", capabilities=[durability])

    @agent.tool
    async def ask(context: RunContext) -> None:
        await expert.run("why?", usage=context.usage)
        if quorate.current().attempt <= failures:
            raise error

    counts = measure(cluster, lambda usage: agent.run("go", usage=usage), Exception if failures == 3 else ())
    assert counts == (4, 3 if failures == 3 else 2)
    assert len(cluster.effects("model")) == 4


def test_usage_of_a_try_that_times_out_is_counted(cluster: Cluster) -> None:
    expert = create_expert(cluster)
    agent = create_agent(cluster, [("ask", {})], "done")

    @agent.tool
    async def ask(context: RunContext) -> None:
        await expert.run("why?", usage=context.usage)
        await asyncio.sleep(1_000)

    assert measure(cluster, lambda usage: agent.run("go", usage=usage), TimeoutError) == (2, 1)


def test_usage_before_a_model_retry_is_counted(cluster: Cluster) -> None:
    expert, agent = create_expert(cluster), create_agent(cluster, [("ask", {})], "done")

    @agent.tool
    async def ask(context: RunContext) -> None:
        await expert.run("why?", usage=context.usage)
        raise ModelRetry("ask another way")

    assert measure(cluster, lambda usage: agent.run("go", usage=usage)) == (3, 1)


def create_team(cluster: Cluster, questions: int, *, is_step: bool = True, **options: Any) -> Any:
    expert = create_expert(cluster)
    agent = create_agent(cluster, [("ask", {"delay_s": number / 10}) for number in range(5)], "done", **options)

    @agent.tool(durable=is_step)
    async def ask(context: RunContext, delay_s: float) -> None:
        await asyncio.sleep(delay_s)
        for _ in range(questions):
            await expert.run("why?", usage=context.usage, usage_limits=context.usage_limits)

    return agent


@pytest.mark.parametrize("is_step", [True, False])
def test_parallel_delegates_can_use_the_whole_limit(cluster: Cluster, is_step: bool) -> None:
    agent, limits = create_team(cluster, 2, is_step=is_step), UsageLimits(request_limit=12, tool_calls_limit=5)
    assert measure(cluster, lambda usage: agent.run("go", usage=usage, usage_limits=limits)) == (12, 10)


@pytest.mark.parametrize("is_step", [True, False])
@pytest.mark.parametrize(
    ("limits", "requests_max"),
    [(UsageLimits(request_limit=4), 4), (UsageLimits(request_limit=8), 8), (UsageLimits(input_tokens_limit=3_500), 9)],
)
def test_parallel_delegates_share_the_limit(cluster: Cluster, limits: Any, requests_max: int, is_step: bool) -> None:
    durability = QuorateDurability(tool_retry=quorate.Retry(max=3))
    agent = create_team(cluster, 3, is_step=is_step, capabilities=[durability])
    measure(cluster, lambda usage: agent.run("go", usage=usage, usage_limits=limits), UsageLimitExceeded)
    assert 1 < len(cluster.effects("model")) <= requests_max
    assert not _usage_reservations._reserved


def test_run_in_the_body_shares_the_limit_with_running_delegates(cluster: Cluster) -> None:
    team, expert, limits = create_team(cluster, 1), create_expert(cluster), UsageLimits(request_limit=6)
    cluster.force_replays = False

    async def run(usage: Any) -> None:
        delegating = asyncio.create_task(team.run("go", usage=usage, usage_limits=limits))
        await asyncio.sleep(0.8)
        with pytest.raises(UsageLimitExceeded):
            await expert.run("why?", usage=usage, usage_limits=limits)
        await delegating

    assert measure(cluster, run, UsageLimitExceeded) == (6, 5)
    assert len(cluster.effects("model")) == 6


def test_retries_of_a_tool_share_the_limit(cluster: Cluster) -> None:
    expert, limits = create_expert(cluster), UsageLimits(request_limit=3)
    agent = create_agent(cluster, [("ask", {})], capabilities=[QuorateDurability(tool_retry=quorate.Retry(max=9))])

    @agent.tool
    async def ask(context: RunContext) -> None:
        await expert.run("why?", usage=context.usage, usage_limits=limits)
        raise ConnectionError

    assert measure(cluster, lambda usage: agent.run("go", usage=usage), UsageLimitExceeded) == (3, 2)


@pytest.mark.parametrize("first", [Decimal(1), None])
def test_cost_does_not_change_with_the_prices(cluster: Cluster, monkeypatch: pytest.MonkeyPatch, first: Any) -> None:
    agent, price = create_agent(cluster, "done"), SimpleNamespace(total_price=first)
    monkeypatch.setattr(_genai_prices, "best_effort_price", lambda *_usage, **_model: price)

    async def body() -> Decimal | None:
        result = await agent.run("go")
        await asyncio.sleep(60)
        return result.usage.cost

    handle = submit(cluster, body)
    cluster.run(30)
    price.total_price = Decimal(2)
    cluster.evict_workflows()
    assert handle.result() == first
