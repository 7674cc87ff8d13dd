"""How cancellation, sagas, retries, restarts and deadlines of workflows interact, with sync and async bodies."""

import asyncio
from datetime import timedelta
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
    inline,
    inline_async,
    message,
    original,
    original_async,
    owe,
    style,
    trip,
    trip_async,
    work,
    work_async,
)

pytestmark = pytest.mark.exhaustive

__all__ = ["style"]


def test_cancellation_compensates_only_after_the_running_call_has_stopped(cluster: Cluster, style: Style) -> None:
    @quorate.task("t.stubborn")
    def stubborn() -> None:
        quorate.current().cancelled.wait()
        Outside.call("charge")

    def flow() -> None:
        with quorate.saga():
            owe("refund")
            stubborn()

    async def flow_async() -> None:
        async with quorate.saga():
            owe("refund")
            await stubborn.submit()

    cluster.latency = (0.4, 0.4)
    cluster.register(stubborn)
    handle = style.deploy(flow, flow_async).submit()
    cluster.run(5)
    handle.cancel()
    assert isinstance(handle.exception(), quorate.TaskCancelledError)
    assert Outside.calls() == ["charge", "refund"]


def test_cancellation_does_not_interrupt_compensations(cluster: Cluster, style: Style) -> None:
    Outside.broken = {"car"}
    handle = style.deploy(trip, trip_async).submit()
    cluster.latency = (0.3, 0.3)
    cluster.run_until(lambda: "undo car" in Outside.calls())
    handle.cancel()
    handle.exception()
    assert Outside.calls()[3:] == ["undo car", "undo hotel", "undo flight"]


def test_skipped_compensation_is_omitted(cluster: Cluster, style: Style) -> None:
    Outside.broken = {"car", "undo hotel"}
    handle = style.deploy(trip, trip_async).submit()
    cluster.run(60)
    cluster.ready(handle.id, skip=True)
    assert "car is broken" in str(handle.exception())
    assert Outside.calls()[3:] == ["undo car", "undo hotel", "undo flight"]
    with pytest.raises(quorate.ConflictError, match=r"keep `t\.book_room`, which the saga has not undone"):
        cluster.retry(handle.id)
    with pytest.raises(quorate.ConflictError):
        handle.signal(approval, True)


def test_forced_cancellation_skips_the_cleanup(cluster: Cluster, style: Style) -> None:
    handle = style.deploy(original, original_async).submit()
    cluster.run(HOUR)
    handle.cancel(force=True)
    cluster.run(2 * DAY)
    assert (handle.state, Outside.calls()) == ("cancelled", ["charge"])


@pytest.mark.parametrize(("option", "state"), [("deadline", "cancelled"), ("total_timeout", "failed")])
def test_time_limit_runs_the_compensations(cluster: Cluster, style: Style, option: str, state: str) -> None:
    options = {option: timedelta(hours=1)} | ({"at_deadline": "cancel"} if option == "deadline" else {})
    handle = style.deploy(original, original_async).options(**options).submit()
    handle.exception()
    assert (handle.state, Outside.calls()) == (state, ["charge", "refund"])
    assert cluster.now < HOUR + 5


def test_signal_that_was_committed_before_the_timeout_wins_however_late_the_replay(
    cluster: Cluster, style: Style
) -> None:
    def flow() -> bool:
        return approval.get(timeout=HOUR)

    async def flow_async() -> bool:
        return await asyncio.wait_for(approval, HOUR)

    workflow = style.deploy(flow, flow_async)
    early, late = workflow.submit(), workflow.submit()
    cluster.run(60)
    cluster.pause("queue", "default/default")
    early.signal(approval, True)
    cluster.run(DAY)
    late.signal(approval, True)
    cluster.resume("queue", "default/default")
    assert early.result() is True
    assert isinstance(late.exception(), TimeoutError)
    assert getattr(late.info().workflow, "unread_signals", None) == 1


@pytest.mark.usefixtures("unchecked_signals")
def test_signal_of_the_wrong_type_is_skipped(cluster: Cluster, style: Style) -> None:
    def flow() -> bool:
        return approval.get()

    async def flow_async() -> bool:
        return await approval

    handle = style.deploy(flow, flow_async).submit()
    cluster.signal(handle.id, "approval", "yes")
    cluster.run(5)
    handle.signal(approval, False)
    assert handle.result() is False
    assert [entry.event for entry in cluster.journal(handle.id)].count("signal_skipped") == 1


def test_retry_repeats_the_failed_call_and_its_cancelled_siblings(cluster: Cluster, style: Style) -> None:
    def flow() -> list[str]:
        return quorate.gather([work.submit("a"), work.submit("b", 5), work.submit("c", 20)])

    async def flow_async() -> list[str]:
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(work_async(*args)) for args in (("a",), ("b", 5), ("c", 20))]
        return [task.result() for task in tasks]

    Outside.broken = {"b"}
    handle = style.deploy(flow, flow_async).submit()
    handle.exception()
    cluster.run(60)
    assert Outside.calls() == ["a", "b"]
    cluster.retry(handle.id)
    assert cluster.task(handle.id).exception() is not None
    Outside.broken.clear()
    cluster.retry(handle.id)
    assert cluster.task(handle.id).result() == ["A", "B", "C"]
    assert Outside.calls() == ["a", "b", "b", "b", "c"]


def test_retry_continues_a_failed_child_workflow_from_its_journal(cluster: Cluster, style: Style) -> None:
    def flow(depth: int) -> Any:
        work(f"w{depth}")
        return nested(depth + 1) if depth < 2 else inline("leaf")

    async def flow_async(depth: int) -> Any:
        await work_async(f"w{depth}")
        return await (nested(depth + 1) if depth < 2 else inline_async("leaf"))

    Outside.broken = {"leaf"}
    nested = style.deploy(flow, flow_async)
    handle = nested.submit(0)
    handle.exception()
    Outside.broken.clear()
    cluster.run(DAY)
    cluster.retry(handle.id)
    assert cluster.task(handle.id).result() == "LEAF"
    assert Outside.calls() == ["w0", "w1", "w2", "leaf", "leaf"]


@pytest.mark.slow
def test_endless_nesting_fails(cluster: Cluster, style: Style) -> None:
    def flow() -> None:
        nested()

    async def flow_async() -> None:
        await nested()

    nested = style.deploy(flow, flow_async)
    assert "32" in str(nested.submit().exception())


def test_schedule_starts_workflows_that_sleep(cluster: Cluster, style: Style) -> None:
    cluster.schedules.set("weekly", "0 9 * * mon", style.deploy(original, original_async).request())
    cluster.run(timedelta(days=14))
    assert Outside.calls() == ["charge", "ship"] * 2


@pytest.mark.slow
def test_workflow_is_not_quarantined_by_crashes_between_which_it_advances(cluster: Cluster, style: Style) -> None:
    def flow() -> None:
        for number in range(8):
            inline(f"{number}")

    async def flow_async() -> None:
        for number in range(8):
            await inline_async(f"{number}")

    def crash_first_tries(effect: Any) -> None:
        if len(cluster.effects("call", what=effect.data["what"])) == 1:
            cluster.kill(effect.peer, for_s=0.1)
        cluster.when("call", crash_first_tries)

    cluster.when("call", crash_first_tries)
    cluster.run(style.deploy(flow, flow_async))
    assert len(Outside.calls()) == 16


@pytest.mark.slow
@pytest.mark.quorate(crash_everywhere=True)
def test_restarts_read_each_signal_once_despite_a_crash(cluster: Cluster, style: Style) -> None:
    def flow(read: list[str | None]) -> list[str | None]:
        if len(read) < 3:
            quorate.restart([*read, inline(f"{message.get()}")])
        return read

    async def flow_async(read: list[str | None]) -> list[str | None]:
        if len(read) < 3:
            quorate.restart([*read, await inline_async(f"{await message}")])
        return read

    handle = style.deploy(flow, flow_async).submit([])
    for text in "abc":
        handle.signal(message, text)
    assert handle.result() == ["A", "B", "C"]


@pytest.mark.slow
@pytest.mark.quorate(crash_everywhere=True)
def test_cancellation_compensates_despite_a_crash(cluster: Cluster, style: Style) -> None:
    handle = style.deploy(original, original_async).submit()
    cluster.run(HOUR)
    handle.cancel()
    assert isinstance(handle.exception(), quorate.TaskCancelledError)
    assert list(dict.fromkeys(Outside.calls())) == ["charge", "refund"]


@pytest.mark.slow
def test_step_that_crashes_peers_is_quarantined_although_another_branch_advances(cluster: Cluster) -> None:
    @quorate.step
    async def tick(is_fatal: bool) -> None:
        await asyncio.sleep(1 if is_fatal else 0.3)
        if is_fatal:
            cluster.effect("crash")

    async def advance() -> None:
        while True:
            await tick(False)

    @quorate.workflow("t.poison")
    async def flow() -> None:
        await asyncio.gather(advance(), tick(True))

    def crash(effect: Any) -> None:
        cluster.kill(effect.peer, for_s=0.1)
        if len(cluster.effects("crash")) < 5:
            cluster.when("crash", crash)

    cluster.register(flow)
    cluster.when("crash", crash)
    handle = flow.submit()
    cluster.run_until(lambda: cluster.info(handle.id).reason == "quarantined", 30)
    handle.cancel(force=True)


def test_cancellation_between_a_restart_and_the_next_attempt_runs_the_cleanup(cluster: Cluster, style: Style) -> None:
    def flow(is_restarted: bool = False) -> None:
        if not is_restarted:
            inline("reserve")
            quorate.restart(True)
        try:
            quorate.sleep(DAY)
        finally:
            inline("release")

    async def flow_async(is_restarted: bool = False) -> None:
        if not is_restarted:
            await inline_async("reserve")
            quorate.restart(True)
        try:
            await asyncio.sleep(DAY)
        finally:
            await inline_async("release")

    cluster.latency, cluster.force_replays = (0.3, 0.3), False
    handle = style.deploy(flow, flow_async).submit()
    cluster.run_until(lambda: bool(Outside.calls()))
    cluster.pause("handler", "t.flow")
    cluster.run(10)
    assert (handle.state, list(cluster.journal(handle.id))) == ("ready", [])
    handle.cancel()
    cluster.resume("handler", "t.flow")
    assert isinstance(handle.exception(), quorate.TaskCancelledError)
    assert Outside.calls() == ["reserve", "release"]


def test_skip_omits_only_the_compensation_that_the_hold_names(cluster: Cluster, style: Style) -> None:
    async def branch(name: str, seconds: int) -> None:
        async with quorate.saga():
            owe(name, seconds)
            raise ValueError

    async def flow() -> None:
        await asyncio.gather(branch("first", 0), branch("second", 20), return_exceptions=True)

    Outside.broken = {"first", "second"}
    handle = style.deploy(flow, flow).submit()
    cluster.run(60)
    assert "first" in cluster.why(handle.id).explanation
    Outside.broken = set()
    cluster.ready(handle.id, skip=True)
    handle.result()
    assert Outside.calls() == ["first", "second", "second"]
