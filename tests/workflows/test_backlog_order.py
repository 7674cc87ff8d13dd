"""Calls inherit the priority and queue of their workflow, and started workflows finish before new ones start."""

import asyncio
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

import quorate
from quorate import patterns
from quorate.testing import Cluster

pytestmark = pytest.mark.quorate(peers=1)

go = quorate.Signal("go", str)


@quorate.step
def begin(label: str) -> None:
    pass


@begin.compensation
@quorate.task("order.note")
def note(label: str) -> None:
    pass


@quorate.task("order.ordinary", priority=0, queue="default")
def ordinary(label: str) -> None:
    pass


@quorate.task("order.work")
def work() -> None:
    quorate.current().sleep(1)


@quorate.workflow("order.inner")
def inner(label: str, delay: float = 0) -> None:
    note.options(delay=delay)(label)


@quorate.workflow("order.entity")
def entity() -> None:
    note(go.get())


@quorate.workflow("order.chain")
def chain() -> None:
    for _ in range(3):
        work()


@quorate.workflow("order.async_chain")
async def async_chain() -> None:
    for _ in range(3):
        await work.submit()
        await asyncio.sleep(0.01)


@pytest.fixture(autouse=True)
def _register(cluster: Cluster) -> None:
    cluster.register(note, ordinary, work, inner, entity, chain, async_chain)


def find_label(args: Any) -> Any:
    return args[0] if isinstance(args, list) else args["label"]


def find_places(cluster: Cluster) -> dict[str, tuple[int, str]]:
    """Return the priority and queue of each labelled task."""
    tasks = [task for task in cluster.tasks() if task.handler in ("order.note", "order.ordinary")]
    return {find_label(task.args): (task.priority, task.queue) for task in tasks}


def test_every_kind_of_call_inherits_unless_it_or_its_handler_sets_its_own(cluster: Cluster) -> None:
    @quorate.workflow("order.calls")
    def calls(has_restarted: bool = False) -> None:
        if not has_restarted:
            quorate.restart(True)
        note("child")
        inner("grandchild")
        quorate.current().submit_detached(note, "detached")
        note.options(namespace="other")("other namespace")
        patterns.worker_pool(["ready-made"], note)()
        note.options(priority=0)("own priority")
        note.options(queue="default")("own queue")
        ordinary("declared")
        entity.options(unique_key="shared").signal_with_start(go, "signal with start")
        with quorate.saga():
            begin("compensation")
            raise ValueError

    cluster.register(calls)
    assert calls.options(priority=7, queue="fast").submit().exception()
    cluster.run(1)
    inheriting = ["child", "grandchild", "detached", "other namespace", "ready-made", "compensation"]
    assert find_places(cluster) == dict.fromkeys(inheriting, (7, "fast")) | {
        "own priority": (0, "fast"),
        "own queue": (7, "default"),
        "declared": (0, "default"),
        "signal with start": (0, "default"),
    }


@pytest.mark.parametrize("forces_replays", [False, True])
def test_new_priority_reaches_the_waiting_and_the_later_calls(cluster: Cluster, forces_replays: bool) -> None:
    @quorate.workflow("order.changed")
    def changed() -> None:
        note("earlier")
        quorate.gather([inner.submit("waiting", 10), note.options(priority=1, delay=10).submit("own")])
        note("later")
        quorate.current().submit_detached(note, "detached")

    cluster.register(changed)
    cluster.force_replays = forces_replays
    handle = changed.options(priority=5).submit()
    cluster.run(2)
    cluster.bulk.set_priority(50, ids=[handle.id])
    handle.result()
    priorities = {label: priority for label, (priority, _) in find_places(cluster).items()}
    assert priorities == {"earlier": 5, "waiting": 50, "own": 1, "later": 50, "detached": 50}


def count_seconds_until_done(cluster: Cluster, handles: list[Any]) -> list[float]:
    start = cluster.wall_time
    quorate.gather(handles)
    return [(handle.info().ended_at - start).total_seconds() for handle in handles]


@pytest.mark.slow
@pytest.mark.parametrize("workflow", [chain, async_chain])
def test_first_workflows_of_a_backlog_finish_early(cluster: Cluster, workflow: Any) -> None:
    cluster.force_replays = False
    times = count_seconds_until_done(cluster, cluster.submit_many(workflow.request() for _ in range(200)))
    assert min(times) < max(times) / 4
    assert sorted(times)[100] < max(times) * 0.7


@pytest.mark.slow
def test_retried_workflows_drain_like_new_ones(cluster: Cluster) -> None:
    outage = [True]

    @quorate.workflow("order.fragile")
    def fragile() -> None:
        if outage:
            raise ConnectionError
        for _ in range(3):
            work()

    cluster.register(fragile)
    cluster.force_replays = False
    handles = cluster.submit_many(fragile.request() for _ in range(200))
    assert all(handle.exception() for handle in handles)
    outage.clear()
    cluster.bulk.retry(error="ConnectionError")
    times = count_seconds_until_done(cluster, handles)
    assert min(times) < max(times) / 4


@pytest.mark.slow
def test_busy_workflows_starve_neither_tasks_nor_new_workflows(cluster: Cluster) -> None:
    @quorate.workflow("order.endless")
    def endless() -> None:
        while True:
            work()

    cluster.register(endless)
    cluster.force_replays = False
    busy = cluster.submit_many(endless.request() for _ in range(30))
    cluster.run(20)
    task_s, workflow_s = count_seconds_until_done(cluster, [work.submit(), inner.submit("new")])
    cluster.bulk.cancel(ids=[handle.id for handle in busy])
    assert task_s < 10
    assert workflow_s < 60


@pytest.mark.parametrize(
    "options",
    [
        {"delay": -5},
        {"delay": timedelta(days=-4000)},
        {"not_before": datetime.min.replace(tzinfo=UTC)},
        {"deadline": -5},
        {"debounce": -5, "debounce_max": -7, "unique_key": "ada"},
    ],
)
def test_time_that_has_passed_means_now(cluster: Cluster, options: dict[str, Any]) -> None:
    @quorate.workflow("order.late")
    def late() -> None:
        quorate.current().submit_detached(note.options(**options), "from a workflow")
        quorate.sleep(-1)

    cluster.register(late)
    note.options(**options).submit("from a client").result(timeout=1)
    late.submit()
    cluster.run(1)
    assert [task.state for task in cluster.tasks()] == ["succeeded"] * 3


def test_expiry_that_has_passed_cancels_the_task(cluster: Cluster) -> None:
    handle = note.options(expires=-1).submit("late")
    cluster.run(1)
    assert (handle.state, handle.info().reason) == ("cancelled", "expired")


@pytest.mark.parametrize("outcome", [quorate.Snooze, quorate.RetryAfter])
def test_handler_that_asks_for_a_time_in_the_past_runs_again_at_once(cluster: Cluster, outcome: Any) -> None:
    @quorate.task("order.again", retry=quorate.Retry(schedule=[60], on="KeyError"))
    def again() -> None:
        if quorate.current().attempt == 1:
            raise outcome(timedelta(seconds=-3))

    cluster.register(again)
    again.submit().result(timeout=1)
