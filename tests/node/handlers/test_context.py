"""Tests of the context passed to a task handler: cancellation, deadlines and submission of child tasks."""

import contextvars
import threading
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Any

import msgspec
import pytest

from quorate.conversion.blobs import VALUE_MAX_BYTES
from quorate.node.handlers import context as handlers_context
from quorate.node.handlers import effects
from quorate.node.handlers.context import Context, NoContextError, current
from quorate.node.handlers.effects import InvalidEffectError, StagingSettings
from quorate.node.system.clock import BootClock
from quorate.scheduling.model.effects import ATOMIC_MAX_BYTES
from quorate.scheduling.model.hooks import Hooks, submit_middleware
from tests.node.workers.handlers import add
from tests.node.workers.harness import make_attempt


def context_of(handler: str, **fields: Any) -> Context:
    return Context(make_attempt(handler, **fields), StagingSettings())


@pytest.fixture
def context() -> Context:
    return context_of("t.add")


def test_getting_current_context_raises_outside_handler_and_in_new_threads(context: Context) -> None:
    with pytest.raises(NoContextError):
        current()
    token = handlers_context.set_current(context)
    try:
        seen: list[object] = []

        def read_context() -> None:
            try:
                seen.append(current())
            except NoContextError as error:
                seen.append(error)

        inherited = contextvars.copy_context()
        for target in (read_context, lambda: inherited.run(read_context)):
            thread = threading.Thread(target=target)
            thread.start()
            thread.join()
        assert isinstance(seen[0], NoContextError)
        assert seen[1] is context
    finally:
        handlers_context.reset_current(token)


def test_context_has_scheduled_time_only_for_tasks_created_by_a_schedule(context: Context) -> None:
    assert (context.schedule, context.occurrence) == ("", None)
    fired = context_of("t.add", schedule="shop/report", occurrence_ms=1_767_225_600_000)
    assert (fired.schedule, fired.occurrence) == ("shop/report", datetime(2026, 1, 1, tzinfo=UTC))
    triggered = context_of("t.add", schedule="shop/report")
    assert (triggered.schedule, triggered.occurrence) == ("shop/report", None)


def test_cancellation_signal_keeps_first_reason_when_set_twice(context: Context) -> None:
    assert not context.cancelled
    assert not context.cancelled.wait(0)
    context.cancelled.set("timeout")
    context.cancelled.set("cancelled")
    assert context.cancelled.is_set()
    assert context.cancelled.wait()
    assert context.cancelled.reason == "timeout"
    assert not context.lost


@pytest.mark.parametrize("signal", ["cancelled", "lost"])
def test_context_sleep_wakes_on_cancellation_or_lease_loss(context: Context, signal: str) -> None:
    assert context.sleep(0.001)
    timer = threading.Timer(0.05, getattr(context, signal).set, ["because"])
    timer.start()
    assert not context.sleep(3600)
    timer.join()


def test_now_continues_from_cluster_time_on_the_clock_of_the_peer() -> None:
    cluster_time = datetime(2040, 1, 1, tzinfo=UTC)
    offset_ms = round((cluster_time.timestamp() - BootClock().monotonic()) * 1000)
    attempt = msgspec.structs.replace(make_attempt("t.add"), clock_offset_ms=offset_ms)
    assert -0.002 <= (Context(attempt, StagingSettings()).now() - cluster_time).total_seconds() < 60


def test_context_deadline_is_earlier_of_attempt_timeout_and_task_deadline() -> None:
    now_ms = int(time.time() * 1000)
    by_timeout = context_of("t.add", timeout_s=10, deadline_ms=now_ms + 60_000).deadline
    by_task = context_of("t.add", timeout_s=60, deadline_ms=now_ms + 10_000).deadline
    for deadline in (by_timeout, by_task):
        assert 9 < deadline.remaining_s <= 10.1
        assert deadline.at is not None
        assert 9 < (deadline.at - datetime.now(UTC)).total_seconds() <= 10.1
    without = context_of("t.add", timeout_s=0).deadline
    assert without.remaining_s == float("inf")
    assert without.at is None
    assert context_of("t.add", deadline_ms=now_ms - 1).deadline.remaining_s == 0


def test_task_submitted_by_handler_inherits_principal_and_namespace(context: Context) -> None:
    handle = context.submit("t.add", a=1)
    (staged,) = context.staged
    assert (staged.id, staged.handler, staged.args) == (handle.id, "t.add", b'{"a":1}')
    assert (staged.principal, staged.namespace) == ("ann", "shop")


def test_tasks_submitted_by_handler_get_same_ids_on_every_attempt() -> None:
    first, second = (context_of("t.add", attempt=attempt) for attempt in (1, 2))
    ids = [[attempt_context.submit("t.add", a=n).id for n in range(3)] for attempt_context in (first, second)]
    assert ids[0] == ids[1]
    assert len(set(ids[0])) == 3


def test_tasks_submitted_by_same_handler_can_depend_on_each_other(context: Context) -> None:
    first = context.submit("t.add", a=1)
    reference: Any = {"$result": first.id}
    context.submit(add.options(after=[first], priority=3, labels={"k": "v"}), reference)
    second = context.staged[1]
    assert second.after == (first.id,)
    assert second.priority == 3
    assert first.id.encode() in second.args


def test_handler_cannot_wait_for_child_task_that_is_not_yet_committed(context: Context) -> None:
    with pytest.raises(RuntimeError, match="cannot wait for task"):
        context.submit("t.add", a=1).result(timeout=5)


@pytest.mark.parametrize(
    ("options", "field"),
    [
        ({"priority": 101}, "priority"),
        ({"priority": "high"}, "priority"),
        ({"queue": "no spaces"}, "queue"),
        ({"namespace": ""}, "namespace"),
        ({"timeout": -1.0}, "timeout"),
        ({"not_before": "2030-01-01T00:00:00"}, "not_before"),
        ({"not_before": "soon"}, "not_before"),
        ({"after": ["o-1"]}, "after[0]"),
        ({"key": "k" * 257}, "key"),
        ({"retry": {"max": -1}}, "retry.max"),
        ({"labels": {str(n): "" for n in range(65)}}, "labels"),
    ],
)
def test_submit_rejects_invalid_option(context: Context, options: dict[str, Any], field: str) -> None:
    with pytest.raises(InvalidEffectError) as caught:
        context.submit(add.options(**options), 1)
    assert caught.value.field == field
    assert context.staged == ()


def test_submit_rejects_invalid_arguments(context: Context) -> None:
    for value in (object(), "x" * VALUE_MAX_BYTES, "\ud800"):
        with pytest.raises(InvalidEffectError) as caught:
            context.submit("t.show", value=value)
        assert caught.value.field == "args"
    with pytest.raises(InvalidEffectError, match="handler"):
        context.submit("no spaces")
    assert context.staged == ()


def test_total_size_of_tasks_submitted_by_handler_is_limited(context: Context, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(effects, "STAGED_TASKS_MAX_BYTES", 100_000)

    def submit_many() -> None:
        for _ in range(100_000 // 900):
            context.submit("t.show", value="x" * 900)

    with pytest.raises(InvalidEffectError, match="in total"):
        submit_many()
    assert len(context.staged) > 100_000 // 1_100


def test_arguments_just_below_the_threshold_move_to_blobs_as_the_buffer_fills(context: Context) -> None:
    for _ in range(200):
        context.submit("t.show", value="x" * 60_000)
    assert sum(len(task.args) for task in context.staged) < ATOMIC_MAX_BYTES


def test_context_logger_adds_details_of_the_attempt_to_log_records(context: Context) -> None:
    bound = context.log._context
    assert (bound["task"], bound["attempt"], bound["handler"]) == (context.task, 1, "t.add")


def test_submit_middleware_modifies_refuses_and_observes_staged_tasks(context: Context) -> None:
    rejected: list[str] = []

    @submit_middleware
    def route(request: dict[str, Any]) -> Iterator[None]:
        if request["handler"] == "builtin.shell":
            raise PermissionError("no shell")
        request["queue"] = "children"
        try:
            yield
        except InvalidEffectError as error:
            rejected.append(error.field)

    context.hooks = Hooks(submit_middleware=[route])
    context.submit(add, 1, 2)
    context.submit_detached("builtin.noop")
    with pytest.raises(PermissionError):
        context.submit("builtin.shell")
    with pytest.raises(InvalidEffectError):
        context.submit("not a name")
    assert [task.queue for task in context.staged] == ["children", "children"]
    assert rejected == ["handler"]
