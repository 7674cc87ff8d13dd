"""Tests for the transcript of a simulated test."""

import asyncio
import re
import uuid
from unittest import mock

import pytest

import quorate
from quorate.netsim.scenario.trace import TraceEvent
from quorate.testing import Cluster
from quorate.testing.transcript import LINES_MAX, format_excerpt, format_transcript


def test_transcript_reports_truncated_trace() -> None:
    assert "the trace is truncated" in format_transcript([TraceEvent(1.0, "truncated", "", {})])


def test_transcript_names_task_after_its_own_handler(cluster: Cluster) -> None:
    cleanup = {"handler": "builtin.noop"}
    cluster.options(key="order", on_failure=cleanup).submit("builtin.fail").exception()
    assert "builtin.fail order" in cluster.transcript()
    assert "builtin.noop order" not in cluster.transcript()


def test_excerpt_of_long_run_shows_both_runs_of_a_step_and_the_crash(cluster: Cluster) -> None:
    def pay(key: str) -> str:
        return "paid"

    @quorate.step("t.charge")
    def charge(cents: int) -> None:
        cluster.call_external(pay, str(uuid.uuid4()))
        quorate.current().sleep(10)
        cluster.effect("charged")

    @quorate.workflow("t.order")
    def order() -> None:
        charge(999)

    def add_other_lines() -> None:
        for _ in range(LINES_MAX):
            cluster.effect("other")

    cluster.register(order)
    cluster._crashes.target = 3  # Before the effect "charged".
    handle = order.submit()
    for _ in range(3):
        cluster.run(6)
        add_other_lines()
    handle.result()
    add_other_lines()
    excerpt = format_excerpt(cluster._world.trace.events, cluster._activity.list_repeated())
    call = r"pay\('[-\w]{36}'\) at test_transcript.py:\d+ returns 'paid' \(by step t.charge of t.order "
    story = ['starts step t.charge {"cents":999}', call, "left out", "crash point 3", "repeats step t.charge", call]
    assert re.search(".*".join([*story, "step t.charge returns null"]), excerpt, re.DOTALL), excerpt
    assert excerpt.count("\n") < LINES_MAX + 10


@pytest.mark.quorate(crash_everywhere=True)
def test_async_fake_takes_effect_between_its_crash_points(cluster: Cluster) -> None:
    bank = mock.AsyncMock(name="bank", **{"charge.return_value": "paid"})

    @quorate.task("t.pay")
    async def pay() -> object:
        with pytest.raises(TypeError, match="the async fake sleep must not wait"):
            await cluster.call_external(asyncio.sleep, 1)
        return await cluster.call_external(bank.charge, dict.fromkeys("abcde", 1))

    cluster.register(pay)
    assert cluster.run(pay) == "paid"
    calls = re.findall(r"bank.charge\(.*'e': 1}\) at .* returns 'paid'", cluster.transcript())
    assert len(calls) == bank.charge.await_count > 0
