"""Which calls and waits the retry of a failed workflow repeats."""

import asyncio
import contextlib
from typing import Any

import pytest

import quorate
from quorate.testing import Cluster
from tests.workflows.test_scenarios import (
    DAY,
    HOUR,
    Outside,
    Style,
    approval,
    inline_async,
    owe,
    style,
    work,
    work_async,
)

pytestmark = pytest.mark.exhaustive

__all__ = ["style"]


def retry(cluster: Cluster, handle: Any) -> Any:
    """Wait for a failure, fix its cause a day later, and retry the workflow."""
    assert handle.exception() is not None
    cluster.run(DAY)
    Outside.broken.clear()
    cluster.retry(handle.id)
    return cluster.task(handle.id)


@pytest.mark.parametrize("style", ["async"], indirect=True)
@pytest.mark.parametrize("call", [work_async, inline_async], ids=["task", "step"])
def test_retry_continues_a_fan_out_under_a_semaphore(cluster: Cluster, style: Style, call: Any) -> None:
    async def flow() -> Any:
        async def limited(name: str) -> Any:
            async with semaphore, asyncio.timeout(HOUR):
                return await call(name)

        semaphore = asyncio.Semaphore()
        return await asyncio.gather(*map(limited, "abc"))

    Outside.broken = {"b"}
    assert retry(cluster, style.deploy(None, flow).submit()).result() == ["A", "B", "C"]
    assert Outside.calls() == ["a", "b", "b", "c"]


@pytest.mark.parametrize("style", ["async"], indirect=True)
@pytest.mark.parametrize("has_gone_on", [False, True])
def test_retry_repeats_a_caught_saga_unless_a_call_or_timer_has_followed(
    cluster: Cluster, style: Style, has_gone_on: bool
) -> None:
    async def flow() -> Any:
        slow: Any = work.submit("slow", 100)
        with contextlib.suppress(ValueError):
            async with quorate.saga():
                owe("undo")
                raise ValueError
        if has_gone_on:
            await asyncio.sleep(1)
        return await slow

    Outside.broken = {"slow"}
    assert retry(cluster, style.deploy(None, flow).submit()).result() == "SLOW"
    assert Outside.calls() == (["undo", "slow", "slow"] if has_gone_on else ["undo", "slow", "undo", "slow"])


def test_retry_restarts_the_timeout_that_failed_the_workflow(cluster: Cluster, style: Style) -> None:
    def flow() -> bool:
        quorate.sleep(DAY)
        return approval.get(timeout=HOUR)

    async def flow_async() -> bool:
        await asyncio.sleep(DAY)
        return await asyncio.wait_for(approval, HOUR)

    handle = retry(cluster, style.deploy(flow, flow_async).submit())
    retried = cluster.now
    assert isinstance(handle.exception(), TimeoutError)
    assert cluster.now - retried == pytest.approx(HOUR, abs=10)
    handle = retry(cluster, handle)
    cluster.run(HOUR - 10)
    handle.signal(approval, True)
    assert handle.result() is True


def test_timeout_that_only_the_retry_needs_starts_with_the_retry(cluster: Cluster, style: Style) -> None:
    def flow() -> str:
        handle = work.submit("a", 1)
        quorate.sleep(HOUR)
        return handle.result(timeout=60)

    async def flow_async() -> str:
        handle = work.submit("a", 1)
        await asyncio.sleep(HOUR)
        async with asyncio.timeout(60):
            return await handle

    Outside.broken = {"a"}
    assert retry(cluster, style.deploy(flow, flow_async).submit()).result() == "A"


def test_retry_leaves_an_earlier_compensated_saga_alone(cluster: Cluster, style: Style) -> None:
    def flow() -> str:
        with contextlib.suppress(quorate.Fail), quorate.saga():
            owe("refund")
            work.submit("unnoticed")
            work("charge", 2)
        return work("mail")

    async def flow_async() -> str:
        with contextlib.suppress(quorate.Fail):
            async with quorate.saga():
                owe("refund")
                work.submit("unnoticed")
                await work_async("charge", 2)
        return await work_async("mail")

    Outside.broken = {"unnoticed", "charge", "mail"}
    assert retry(cluster, style.deploy(flow, flow_async).submit()).result() == "MAIL"
    assert Outside.calls() == ["unnoticed", "charge", "refund", "mail", "mail"]


def test_retry_does_not_repeat_a_skipped_compensation(cluster: Cluster, style: Style) -> None:
    def flow() -> str:
        with contextlib.suppress(quorate.Fail), quorate.saga():
            owe("refund")
            work("charge")
        return work("mail")

    async def flow_async() -> str:
        with contextlib.suppress(quorate.Fail):
            async with quorate.saga():
                owe("refund")
                await work_async("charge")
        return await work_async("mail")

    Outside.broken = {"charge", "refund", "mail"}
    handle = style.deploy(flow, flow_async).submit()
    cluster.run(HOUR)
    cluster.ready(handle.id, skip=True)
    assert retry(cluster, handle).result() == "MAIL"
    assert Outside.calls() == ["charge", "refund", "mail", "mail"]


@pytest.mark.parametrize("style", ["async"], indirect=True)
@pytest.mark.parametrize("call", [work_async, inline_async], ids=["task", "step"])
@pytest.mark.parametrize(
    ("reaction", "executions"), [("nothing", 2), ("call", 1), ("timer", 1)], ids=["nothing", "call", "timer"]
)
def test_retry_repeats_a_caught_error_unless_a_call_or_timer_has_followed(
    cluster: Cluster, style: Style, call: Any, reaction: str, executions: int
) -> None:
    async def flow() -> Any:
        slow: Any = work.options(delay=HOUR).submit("slow")
        with contextlib.suppress(quorate.Fail):
            await call("caught")
        if reaction == "call":
            await call("reaction")
        elif reaction == "timer":
            await asyncio.sleep(1)
        return await slow

    Outside.broken = {"caught", "slow"}
    assert retry(cluster, style.deploy(None, flow).submit()).result() == "SLOW"
    assert Outside.calls().count("caught") == executions
