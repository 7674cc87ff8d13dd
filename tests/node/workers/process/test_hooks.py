"""Worker hooks, attempt middleware and the logging of failures."""

import asyncio
import dataclasses
import logging
import threading
from collections.abc import AsyncIterator, Iterator
from datetime import UTC, datetime
from typing import Any

import pytest
from structlog.testing import capture_logs

import quorate
from quorate.node.handlers.registry import HandlerRegistry
from quorate.scheduling.model.task import Failed
from tests.node.workers import handlers
from tests.node.workers.harness import error_type, pool_harness, value_of


def registry_with(*definitions: Any) -> HandlerRegistry:
    registry = HandlerRegistry(definitions)
    registry.load(handlers.__name__)
    return registry


async def test_hooks_run_once_in_order_and_async_ones_share_the_loop_of_the_handlers() -> None:
    calls: list[object] = []

    async def record_loop() -> None:
        calls.append(id(asyncio.get_running_loop()))

    def fail() -> None:
        raise OSError("already closed")

    registry = registry_with(
        quorate.on_worker_start(lambda: calls.append("start")),
        quorate.on_worker_start(record_loop),
        quorate.on_worker_stop(lambda: calls.append("stop")),
        quorate.on_worker_stop(fail),
        quorate.on_worker_stop(record_loop),
    )
    async with pool_harness(registry=registry) as harness:
        harness.gate().touch()
        loop = value_of(await harness.outcome(harness.start_gated(handler="t.async_gate")))
        assert calls == ["start", loop]
    assert calls == ["start", loop, loop, "stop"]


async def test_frozen_exception_keeps_its_type_when_it_passes_through_middleware() -> None:
    @dataclasses.dataclass(frozen=True)
    class DeclinedError(Exception):
        code: int

    @quorate.task("t.declined")
    def declined() -> None:
        raise DeclinedError(51)

    @quorate.attempt_middleware
    def passive(context: quorate.Context) -> Iterator[None]:
        yield

    async with pool_harness(registry=registry_with(declined, passive)) as harness:
        assert error_type(await harness.outcome(harness.start("t.declined"))) == "DeclinedError"


async def test_outbox_hooks_see_every_delivery_before_the_stop_hooks_even_if_one_raises() -> None:
    calls: list[object] = []
    registry = registry_with(
        quorate.on_outbox_delivery(lambda delivery: 1 / (delivery.entry - 1)),
        quorate.on_outbox_delivery(lambda delivery: calls.append(delivery.entry)),
        quorate.on_worker_stop(lambda: calls.append("stop")),
    )
    now = datetime.now(UTC)
    async with pool_harness(registry=registry) as harness:
        for entry in (1, 2):
            harness.pool.report_outbox_delivery(quorate.OutboxDelivery("t", "h", "n", "q", "", "a", entry, now, now))
        await asyncio.sleep(0)
    assert calls == [1, 2, "stop"]


async def test_outbox_hooks_that_are_skipped_are_logged_with_their_task(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("quorate.node.workers.pool.notices.DELIVERIES_MAX", 1)
    monkeypatch.setattr("quorate.node.workers.process.runner.DELIVERIES_MAX", 0)
    now = datetime.now(UTC)
    async with pool_harness(registry=registry_with(quorate.on_outbox_delivery(lambda _: None))) as harness:
        with capture_logs() as lines:
            for task in ("first", "second"):
                harness.pool.report_outbox_delivery(quorate.OutboxDelivery(task, "h", "n", "q", "", "a", 1, now, now))
        await asyncio.sleep(0)
    assert [(line["event"], line["task"]) for line in lines] == [("outbox_hook_skipped", "first")]
    assert "were skipped for task second" in caplog.text


async def test_middleware_wraps_attempts_in_order_and_on_the_thread_of_the_handler() -> None:
    calls: list[str] = []

    @quorate.attempt_middleware
    def outer(context: quorate.Context) -> Iterator[None]:
        assert quorate.current() is context
        calls.append(f"outer {context.handler} on {threading.current_thread().name.split('-')[1]}")
        yield
        calls.append("outer done")

    @quorate.attempt_middleware
    async def inner(context: quorate.Context) -> AsyncIterator[None]:
        calls.append("inner")
        yield
        await asyncio.sleep(0)
        calls.append("inner done")

    async with pool_harness(registry=registry_with(outer, inner)) as harness:
        assert value_of(await harness.run("t.add", {"a": 1})) == 2
        assert calls == ["outer t.add on worker", "outer done"]
        calls.clear()
        assert value_of(await harness.run("t.async_facts"))
        assert calls == ["outer t.async_facts on loop", "inner", "inner done", "outer done"]


async def test_middleware_can_replace_or_suppress_an_exception_or_refuse_the_attempt() -> None:
    @quorate.attempt_middleware
    def translate(context: quorate.Context) -> Iterator[None]:
        if context.handler == "t.add":
            raise PermissionError("not allowed")
        try:
            yield
        except handlers.GatewayDown as error:
            raise quorate.RetryAfter(7) from error
        except SystemExit:
            return

    async with pool_harness(registry=registry_with(translate)) as harness:
        replaced = await harness.run("t.raise")
        assert isinstance(replaced, Failed)
        assert (replaced.retry_override, replaced.delay_ms) == ("retry", 7_000)
        assert "GatewayDown: the gateway is down" in replaced.error.traceback
        assert value_of(await harness.run("t.exit")) is None
        assert error_type(await harness.run("t.add", {"a": 1})) == "PermissionError"


def generator() -> Iterator[None]:
    yield


@pytest.mark.parametrize(
    ("decorator", "function", "message"),
    [
        (quorate.on_worker_start, generator, "expected a function that does not yield"),
        (quorate.on_worker_stop, lambda worker: worker, "it is called as"),
        (quorate.attempt_middleware, lambda context: context, "expected a generator function"),
        (quorate.attempt_middleware, generator, r"it is called as generator\(context\)"),
    ],
)
def test_invalid_hook_fails_at_the_decorator(decorator: Any, function: Any, message: str) -> None:
    with pytest.raises(TypeError, match=message):
        decorator(function)


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("handler", "args", "timeout_s", "error"),
    [
        ("t.raise", {}, 300, "GatewayDown"),
        ("t.add", {"a": "s3cret"}, 300, "BadArguments"),
        ("t.object", {}, 300, "ResultNotSerializable"),
        ("t.async_wait", {}, 0.05, "TimeoutError"),
        ("t.segfault", {}, 300, "ProcessDied"),
    ],
)
async def test_failed_attempt_is_logged_once_with_its_exception_and_task_but_not_its_arguments(
    caplog: pytest.LogCaptureFixture, handler: str, args: dict[str, str], timeout_s: float, error: str
) -> None:
    async with pool_harness() as harness:
        attempt = harness.start(handler, args, timeout_s=timeout_s)
        assert error_type(await harness.outcome(attempt)) == error
        await harness.wait_until(lambda: "failed" in caplog.text, "the failure is logged")
    (record,) = [record for record in caplog.records if record.name == "quorate.worker"]
    assert (record.levelno, vars(record)["quorate_task"]) == (logging.ERROR, attempt.task)
    assert record.exc_info
    assert type(record.exc_info[1]).__name__ == error
    assert "s3cret" not in caplog.text
