"""Clients do not notice a restart, and what they are told about an update is true however its run ends."""

import asyncio
import contextlib
from pathlib import Path
from typing import Any

import pytest

import quorate
from quorate.scheduling.model.journal import MAX_CANCELLED_RESTARTS
from quorate.testing import Cluster, replay_journals, save_journal

pytestmark = pytest.mark.exhaustive

add = quorate.Update("add", int, int)
go = quorate.Signal("go", int)
total = quorate.Published("total", int)
TRACE: list[str] = []


@pytest.fixture(autouse=True)
def _clear_trace() -> None:
    TRACE.clear()


@quorate.step
def note(text: str, seconds: int = 0) -> None:
    TRACE.append(text)
    quorate.current().sleep(seconds)


def answer(request: Any, count: int, restarts: bool) -> int:
    total.set(count + 1)
    request.reply(count + 1)
    if restarts:
        quorate.restart(restarts, count + 1)
    return count + 1


@quorate.workflow("restarts.sync")
def sync_counter(restarts: bool, count: int = 0) -> None:
    try:
        while True:
            count = answer(add.get(), count, restarts)
    except quorate.Cancelled:
        note("cleanup")
        raise


@quorate.workflow("restarts.async")
async def async_counter(restarts: bool, count: int = 0) -> None:
    try:
        while True:
            count = answer(await add, count, restarts)
    except asyncio.CancelledError:
        note("cleanup")
        raise


@quorate.workflow("restarts.branch")
async def branching_counter(restarts: bool, count: int = 0) -> None:
    async def serve(count: int) -> None:
        while True:
            count = answer(await add, count, restarts)

    try:
        await asyncio.create_task(serve(count))
    except asyncio.CancelledError:
        note("cleanup")
        raise


@pytest.fixture(params=[sync_counter, async_counter, branching_counter], ids=["sync", "async", "branch"])
def counter(cluster: Cluster, request: pytest.FixtureRequest) -> Any:
    cluster.register(request.param)
    return request.param


def send(handle: Any, keys: Any) -> None:
    for key in keys:
        with contextlib.suppress(TimeoutError):
            handle.update(add, 1, key=str(key), timeout=0)


def find_outcome(handle: Any, key: object) -> object:
    try:
        return handle.update(add, 1, key=str(key))
    except quorate.QuorateError as error:
        return type(error)


# --- Cancellation ---


@pytest.mark.parametrize("restarts", [True, False])
@pytest.mark.parametrize("cause", ["cancel", "total_timeout"])
def test_cancellation_keeps_its_place_among_the_updates(
    cluster: Cluster, counter: Any, restarts: bool, cause: str
) -> None:
    handle = counter.options(total_timeout=60).submit(restarts)
    assert handle.update(add, 1) == 1
    cluster.pause("handler", counter.name)
    send(handle, "abc")
    if cause == "cancel":
        handle.cancel()
    else:
        cluster.run(61)
    send(handle, "de")
    cluster.resume("handler", counter.name)
    assert [find_outcome(handle, key) for key in "abcde"] == [2, 3, 4, *[quorate.UpdateUnreadError] * 2]
    assert (handle.state, TRACE) == ("cancelled" if cause == "cancel" else "failed", ["cleanup"])


def test_backlog_postpones_a_cancellation_by_a_limited_number_of_restarts(cluster: Cluster, counter: Any) -> None:
    handle = counter.submit(True)
    handle.update(add, 1)
    cluster.pause("handler", counter.name)
    send(handle, range(MAX_CANCELLED_RESTARTS + 20))
    handle.cancel()
    cluster.resume("handler", counter.name)
    assert isinstance(handle.exception(), quorate.TaskCancelledError)
    assert (handle.read(total).value, TRACE) == (MAX_CANCELLED_RESTARTS + 2, ["cleanup"])


@pytest.mark.parametrize("is_async", [False, True])
def test_total_timeout_ends_a_workflow_that_only_restarts(cluster: Cluster, is_async: bool) -> None:
    def spin() -> None:
        quorate.restart()

    async def spin_async() -> None:
        quorate.restart()

    cluster.register(flow := quorate.workflow("restarts.spin")(spin_async if is_async else spin))
    handle = flow.options(total_timeout=0.1).submit()
    cluster.run(1)
    error = cluster.info(handle.id).error
    assert error is not None
    assert error.type == "TotalTimeout"


def test_journal_with_a_carried_cancellation_can_be_saved_and_replayed(
    cluster: Cluster, counter: Any, tmp_path: Path
) -> None:
    handle = counter.submit(True)
    handle.update(add, 1)
    cluster.pause("handler", counter.name)
    send(handle, "ab")
    handle.cancel()
    send(handle, "c")
    cluster.resume("handler", counter.name)
    handle.exception()
    save_journal(cluster, handle.id, tmp_path)
    replay_journals(tmp_path, counter)


def test_parent_cancels_a_child_that_restarts(cluster: Cluster) -> None:
    @quorate.workflow("restarts.spin")
    def spin() -> None:
        quorate.restart()

    @quorate.workflow("restarts.parent")
    def parent() -> bool:
        child = spin.submit()
        quorate.sleep(0.1)
        child.cancel()
        return isinstance(child.exception(timeout=1), quorate.TaskCancelledError)

    cluster.register(spin, parent)
    assert parent.submit().result()


# --- Children and progress ---


@pytest.mark.parametrize(
    ("ending", "is_cancelled"),
    [("cancel", True), ("force", True), ("total_timeout", True), ("return", False), ("raise", False)],
)
def test_child_from_before_a_restart_is_cancelled_with_its_workflow(
    cluster: Cluster, ending: str, is_cancelled: bool
) -> None:
    @quorate.task("restarts.child")
    def child() -> None: ...

    @quorate.workflow("restarts.parent")
    def parent(runs: int) -> None:
        if runs:
            child.options(delay=100).submit()
            quorate.restart(runs - 1)
        if go.get():
            raise ValueError

    cluster.register(child, parent)
    handle = parent.options(total_timeout=50).submit(2)
    cluster.run(1)
    if ending in ("cancel", "force"):
        handle.cancel(force=ending == "force")
    elif ending != "total_timeout":
        handle.signal(go, int(ending == "raise"))
    cluster.run(200)
    states = [task.state for task in cluster.tasks() if task.handler == child.name]
    assert states == ["cancelled" if is_cancelled else "succeeded"] * 2


def test_progress_outlasts_a_restart(cluster: Cluster) -> None:
    @quorate.workflow("restarts.import")
    def load(is_first: bool) -> None:
        if is_first:
            quorate.current().progress(3, 10)
            quorate.restart(False)
        go.get()

    cluster.register(load)
    handle = load.submit(True)
    cluster.run(1)
    workflow = cluster.info(handle.id).workflow
    assert workflow is not None
    assert workflow.progress is not None
    assert (workflow.progress.done, workflow.progress.total) == (3, 10)


# --- Updates ---


@pytest.mark.parametrize("with_start", [False, True])
@pytest.mark.parametrize("wait", ["step", "timer", "restart"])
def test_update_that_a_race_saw_early_counts_as_read_when_its_step_starts(
    cluster: Cluster, with_start: bool, wait: str
) -> None:
    @quorate.workflow("restarts.account")
    def account(is_first: bool = True) -> None:
        if is_first and wait == "restart":
            quorate.restart(False)
        next(quorate.as_completed([add]))
        if wait == "timer":
            quorate.sleep(1)
        else:
            note("before")
        request = add.get()
        note("book", 100)
        request.reply(0)

    cluster.register(account)
    configured = account.options(unique_key="ada", delay=1)
    handle = configured.submit()
    if with_start:
        with pytest.raises(TimeoutError):
            configured.options(key="k").update_with_start(add, 1, reply_timeout=0)
    else:
        send(handle, "k")
    cluster.run_until(lambda: "book" in TRACE)
    handle.cancel(force=True)
    assert find_outcome(handle, "k") is quorate.UpdateUnansweredError
    cluster.run(200)
    assert TRACE.count("book") == 1


def test_no_reply_overtakes_a_published_value_in_a_long_outbox(cluster: Cluster, counter: Any) -> None:
    handle = counter.options(held=True).submit(False)
    send(handle, range(400))
    cluster.ready(handle.id)
    for key in (0, 200, 399):
        assert handle.update(add, 1, key=str(key)) == key + 1
        assert (handle.read(total).value or 0) > key


@pytest.mark.parametrize("ending", ["restart", "return"])
@pytest.mark.parametrize(("total_timeout", "state"), [(0, "cancelled"), (30, "failed")])
def test_cancellation_does_not_wait_for_room_for_the_last_children(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, ending: str, total_timeout: int, state: str
) -> None:
    monkeypatch.setattr("quorate.node.workflows.children.MAX_UNFINISHED_CHILDREN", 2)

    @quorate.task("restarts.remind")
    def remind(number: int) -> None:
        cluster.effect("remind", number=number)

    @quorate.workflow("restarts.fan_out")
    def fan_out(count: int) -> None:
        for number in range(count):
            remind.options(delay=1_000).submit(number)
        if not count:
            quorate.sleep(1)
        elif ending == "restart":
            quorate.restart(0)

    cluster.register(fan_out, remind)
    handle = fan_out.options(total_timeout=total_timeout).submit(3)
    cluster.run(10)
    if not total_timeout:
        handle.cancel()
    cluster.run(60)
    assert handle.state == state
    cluster.run(3_000)
    assert not cluster.effects("remind")
    if (ending, state) == ("return", "failed"):
        monkeypatch.undo()
        handle.retry()
        cluster.run(3_000)
        assert (handle.state, len(cluster.effects("remind"))) == ("succeeded", 3)
