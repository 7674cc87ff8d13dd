"""The inline mode, in which a task runs to completion inside the call that submits it."""

import asyncio
import contextlib
import contextvars
import logging
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from unittest import mock

import pytest
from fastapi import FastAPI
from fastapi.testclient import TestClient

import quorate
from quorate.testing import WaitLimitError, current_cluster, override_mode, submitted_tasks, take_failures

calls: list[object] = []
approval = quorate.Signal("approval", bool)


@pytest.fixture(autouse=True)
def _inline() -> Iterator[None]:
    calls.clear()
    with override_mode("inline"):
        yield


@dataclass
class Order:
    due: date


@quorate.task("modes.note")
def note(value: int) -> int:
    calls.append(value)
    return value


@quorate.task("modes.note_later")
async def note_later(value: int) -> int:
    await asyncio.sleep(60)
    calls.append(value)
    return value


@quorate.task("modes.by_name", priority=7)
def by_name() -> None:
    calls.append("by name")


@quorate.task("modes.nightly", cron="* * * * *")
def nightly() -> None:
    calls.append("nightly")


@quorate.workflow("modes.refund")
def refund() -> str:
    note(1)
    try:
        calls.append(approval.get(timeout=timedelta(days=3)))
    except TimeoutError:
        return "expired"
    return "decided"


def test_task_runs_on_the_callers_thread_with_converted_arguments() -> None:
    variable = contextvars.ContextVar[str]("variable")
    variable.set("of the test")
    order = Order(date(2030, 1, 1))

    @quorate.task("modes.local")
    def local(order: Order) -> None:
        calls.extend([order, threading.current_thread(), variable.get()])
        variable.set("of the task")

    local.submit(order)
    assert calls == [order, threading.current_thread(), "of the test"]
    assert calls[0] is not order
    assert variable.get() == "of the test"
    with pytest.raises(TypeError, match="due"):
        local.submit(Order("soon"))  # type: ignore[arg-type]


def test_tasks_of_a_task_run_after_it_and_only_if_it_succeeds() -> None:
    @quorate.task("modes.parent", retry=quorate.Retry(max=1))
    def parent() -> None:
        attempt = quorate.current().attempt
        note.submit(attempt)
        quorate.current().submit("modes.by_name")
        calls.append("parent")
        if attempt == 1:
            raise OSError

    parent.submit()
    assert calls == ["parent", "parent", "by name", 2]
    assert [task.priority for task in submitted_tasks(by_name)] == [7]


def test_attempts_do_not_interleave() -> None:
    @quorate.task("modes.slow")
    def slow(name: str) -> None:
        calls.append(name)
        quorate.current().sleep(30)
        calls.append(name)

    current_cluster().submit_many([slow.request("a"), slow.request("b")])
    assert calls == ["a", "a", "b", "b"]


def test_delays_and_backoffs_pass_in_virtual_time() -> None:
    @quorate.task("modes.flaky", retry=quorate.Retry(schedule=[3600, 7200]))
    def flaky() -> datetime:
        if quorate.current().attempt < 3:
            raise OSError
        return quorate.current().now()

    started = datetime.now(UTC)
    with mock.patch("time.sleep", side_effect=AssertionError):
        handle = flaky.options(not_before=started + timedelta(days=40)).submit()
    assert handle.state == "succeeded"
    assert timedelta(0) <= handle.result() - started - timedelta(days=40, hours=3) < timedelta(minutes=1)


def test_finished_tasks_outlast_a_long_delay() -> None:
    note.submit(1)
    note.options(delay=timedelta(days=90)).submit(2)
    assert [task.result for task in submitted_tasks()] == [1, 2]


def test_rate_limit_and_open_breaker_pass_in_virtual_time() -> None:
    @quorate.task("modes.guarded", breaker=quorate.Breaker(failures=1), retry=quorate.Retry(max=1))
    def guarded() -> None:
        if quorate.current().attempt == 1:
            raise OSError

    for value in range(3):
        note.options(throttle={"key": "api", "starts": 1, "per": 3600}).submit(value)
    assert calls == [0, 1, 2]
    assert guarded.submit().state == "succeeded"


def test_held_task_runs_inside_the_call_that_releases_it() -> None:
    handle = note.options(held=True).submit(1)
    assert calls == []
    current_cluster().ready(handle.id)
    assert calls == [1]


def test_declared_schedule_does_not_fire() -> None:
    nightly.submit()
    note.options(delay=3600).submit(1)
    assert calls == ["nightly", 1]


def test_workflows_run_their_steps_sleeps_and_children() -> None:
    @quorate.step
    def double(value: int) -> int:
        calls.append("step")
        return 2 * value

    @quorate.step
    async def triple(value: int) -> int:
        await asyncio.sleep(10)
        return 3 * value

    @quorate.workflow("modes.inner")
    async def inner(value: int) -> int:
        await asyncio.sleep(86_400)
        return sum(await asyncio.gather(triple(value), note_later(value)))

    @quorate.workflow("modes.outer")
    def outer() -> int:
        quorate.sleep(timedelta(days=2))
        return inner.submit(note(double(1))).result()

    outer.submit()
    assert calls == ["step", 2, 2]
    assert [task.result for task in submitted_tasks(outer)] == [8]


def test_workflow_that_waits_for_a_signal_continues_inside_the_signal_call() -> None:
    handle = refund.submit()
    assert (calls, handle.done()) == ([1], False)
    handle.signal(approval, True)
    assert calls == [1, True]


def test_waiting_for_a_result_lets_the_timeout_of_a_signal_expire() -> None:
    assert refund.submit().result() == "expired"


def test_task_cannot_wait_for_a_task_as_in_production() -> None:
    @quorate.task("modes.waiter")
    def waiter() -> None:
        current_cluster().run(note, 1)

    waiter.submit()
    assert [task.error and task.error.type for task in take_failures()] == ["WaitInHandlerError"]


def test_task_that_resubmits_itself_forever_raises() -> None:
    @quorate.task("modes.forever")
    def forever() -> None:
        calls.append(0)
        forever.options(delay=600).submit()

    current_cluster().attempt_limit = 5  # type: ignore[attr-defined]
    with pytest.raises(WaitLimitError, match=r"run 5 attempts.*modes\.forever"):
        forever.submit()
    assert len(calls) == 6


def test_attempt_times_out_in_virtual_time() -> None:
    @quorate.task("modes.stubborn", timeout=10, retry=quorate.Retry(max=1))
    def stubborn() -> None:
        calls.append("start")
        try:
            if quorate.current().attempt == 1:
                quorate.current().sleep(3600)
        finally:
            calls.append("end")

    assert stubborn.submit().state == "succeeded"
    assert calls == ["start", "end", "start", "end"]


async def test_async_test_submits_both_kinds_of_task() -> None:
    handle = await note_later.asubmit(1)
    note.submit(2)
    assert calls == [1, 2]
    assert await handle.result() == 1


def test_async_handler_waits_for_real_sockets_and_threads() -> None:
    @quorate.task("modes.io")
    async def exchange() -> bytes:
        with ThreadPoolExecutor(1) as pool:
            await asyncio.wait_for(asyncio.wrap_future(pool.submit(threading.Event().wait, 0.05)), 200)

        async def answer(_reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            writer.write(b"hello")
            writer.close()

        async with await asyncio.start_server(answer, "127.0.0.1", 0) as server:
            reader, writer = await asyncio.open_connection(*server.sockets[0].getsockname())
            data = await asyncio.wait_for(reader.read(), 200)
            writer.close()
        return data

    assert exchange.submit().result() == b"hello"


def test_web_test_client_runs_tasks_from_its_threads() -> None:
    app = FastAPI()

    @app.post("/sync")
    def submit() -> int:
        note.submit(1)
        return len(calls)

    @app.post("/async")
    async def submit_async() -> int:
        await note_later.asubmit(2)
        return len(calls)

    with TestClient(app) as client:
        assert [client.post(path).json() for path in ("/sync", "/async")] == [1, 2]


def test_concurrent_threads_take_turns() -> None:
    with ThreadPoolExecutor(4) as pool:
        states = list(pool.map(lambda value: note.submit(value).state, range(8)))
    assert states == ["succeeded"] * 8
    assert len(calls) == 8


def test_handlers_log_to_the_test(caplog: pytest.LogCaptureFixture) -> None:
    @quorate.workflow("modes.chatty")
    def chatty() -> None:
        logging.getLogger("shop").warning("once")
        note(1)

    chatty.submit()
    assert caplog.messages == ["once"]


def test_retry_waits_for_a_handler_that_ignores_its_timeout() -> None:
    @quorate.task("modes.deaf", timeout=1, retry=quorate.Retry(schedule=[0]))
    def deaf() -> None:
        calls.append("start")
        try:
            while quorate.current().attempt == 1:
                with contextlib.suppress(quorate.Interrupted):
                    current_cluster().effect("poll")
        finally:
            calls.append("end")

    assert deaf.submit().state == "succeeded"
    assert calls == ["start", "end", "start", "end"]


def test_pipelined_tasks_have_run_when_the_block_ends() -> None:
    with quorate.pipeline():
        for value in range(3):
            note.submit(value)
    assert calls == [0, 1, 2]


def test_hook_in_the_module_of_a_task_applies(monkeypatch: pytest.MonkeyPatch) -> None:
    hook = quorate.on_worker_start(lambda: calls.append("started"))
    monkeypatch.setitem(globals(), "hook", hook)
    note.submit(1)
    note.submit(2)
    assert calls == ["started", 1, 2]
