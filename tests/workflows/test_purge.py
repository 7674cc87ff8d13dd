"""Purging a workflow purges its descendants, or else leaves all of them."""

from datetime import timedelta
from typing import Any
from unittest import mock

import pytest

import quorate
from quorate.consensus.protocol.commands import PurgeTasks, Unknown
from quorate.node.http.gateway import PeerGateway
from quorate.node.http.tasks import bulk, purge
from quorate.testing import Cluster


@quorate.task("purge.leaf")
def leaf() -> None: ...


@quorate.task("purge.spawn")
def spawn() -> None:
    leaf.submit()


@quorate.workflow("purge.inner")
def inner() -> None:
    spawn()


@quorate.workflow("purge.outer")
def outer(delay: int = 0) -> None:
    """Create five descendants on three levels."""
    inner()
    leaf()
    quorate.current().submit_detached(leaf.options(delay=delay))


@pytest.fixture(autouse=True)
def handlers(cluster: Cluster) -> None:
    cluster.register(leaf, spawn, inner, outer)


def run(cluster: Cluster, delay: int = 0) -> str:
    handle = outer.submit(delay)
    cluster.run(60)
    return handle.id


def list_handlers(cluster: Cluster) -> list[str]:
    return sorted(task.handler.removeprefix("purge.") for task in cluster.tasks())


@pytest.mark.parametrize(
    ("filters", "done", "descendants", "left"),
    [
        ({"handler": "purge.outer"}, 2, 10, []),
        ({"all": True}, 12, 0, []),
        ({"search": "er"}, 4, 8, []),
        ({"handler": "purge.inner"}, 2, 4, ["leaf"] * 4 + ["outer"] * 2),
        ({"handler": "purge.spawn"}, 2, 0, ["inner"] * 2 + ["leaf"] * 6 + ["outer"] * 2),
    ],
)
def test_preview_and_purge_count_each_descendant_once(
    cluster: Cluster, filters: Any, done: int, descendants: int, left: list[str]
) -> None:
    run(cluster)
    run(cluster)
    preview, report = cluster.bulk.preview("purge", **filters), cluster.bulk.purge(**filters)
    assert (preview.done, preview.descendants) == (report.done, report.descendants) == (done, descendants)
    assert list_handlers(cluster) == left


def test_unfinished_descendant_keeps_the_whole_workflow(cluster: Cluster) -> None:
    workflow = run(cluster, delay=3_600)
    preview, report = cluster.bulk.preview("purge", ids=[workflow]), cluster.bulk.purge(ids=[workflow])
    assert preview.reasons == report.reasons == {"descendant_not_ended": 1}
    [detached] = cluster.tasks(state="scheduled")
    assert detached.id in report.problems[0].detail
    assert len(list_handlers(cluster)) == 6
    cluster.cancel(detached.id)
    assert cluster.bulk.purge(ids=[workflow]).descendants == 5


def test_descendant_that_another_task_needs_keeps_the_whole_workflow(cluster: Cluster) -> None:
    workflow = run(cluster)
    [needed] = cluster.tasks(handler="purge.spawn")
    leaf.options(after=[needed.id], delay=3_600).submit()
    assert cluster.bulk.purge(ids=[workflow]).reasons == {"needed": 1}
    assert len(list_handlers(cluster)) == 7


@pytest.mark.parametrize("handler", ["purge.outer", "purge.inner"])
def test_repeated_purge_finds_what_an_interrupted_one_has_left(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, handler: str
) -> None:
    run(cluster)
    try_propose, commands = PeerGateway.try_propose, list[PurgeTasks]()

    async def lose_every_second(gateway: PeerGateway, command: Any, timeout_s: float) -> Any:
        commands.append(command)
        return await try_propose(gateway, command, timeout_s) if len(commands) % 2 else Unknown("the leader changed")

    monkeypatch.setattr(purge, "PAGE_SIZE", 1)
    monkeypatch.setattr(PeerGateway, "try_propose", lose_every_second)
    reports = [cluster.bulk.purge(handler=handler) for _ in range(6)]
    assert reports[0].unknown == 1
    assert list_handlers(cluster) == ([] if handler == "purge.outer" else ["leaf", "leaf", "outer"])


def test_descendant_is_purged_although_its_parent_is_gone(cluster: Cluster) -> None:
    workflow = run(cluster)
    cluster.bulk.purge(handler="purge.spawn")
    assert cluster.bulk.purge(ids=[workflow]).descendants == 4
    assert list_handlers(cluster) == []


@pytest.mark.quorate(peers=1)
@pytest.mark.parametrize("batch_size", [2, 200])
def test_purge_reports_the_unfinished_matches(
    cluster: Cluster, batch_size: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bulk, "BATCH_SIZE", batch_size)
    ids = [leaf.options(held=is_held).submit().id for is_held in (True, False, True, True, True, False, False, True)]
    cluster.run(60)
    selections: list[dict[str, Any]] = [{"handler": "purge.leaf"}, {"ids": ids}]
    for selection in selections:
        preview = cluster.bulk.preview("purge", **selection)
        assert (preview.matched, preview.done, preview.reasons) == (8, 3, {"not_ended": 5})
    assert cluster.bulk.preview("purge", ended_before=cluster.wall_time).reasons == {}
    report = cluster.bulk.purge(handler="purge.leaf")
    assert (report.done, report.reasons, list_handlers(cluster)) == (3, {"not_ended": 5}, ["leaf"] * 5)


@pytest.mark.quorate(peers=1)
@pytest.mark.parametrize("from_", ["failure", "start"])
def test_purge_of_a_workflow_includes_the_calls_that_retries_have_discarded(cluster: Cluster, from_: Any) -> None:
    @quorate.step
    def begin() -> None: ...

    begin.compensation(leaf)

    @quorate.workflow("purge.saga")
    def saga() -> None:
        with quorate.saga():
            begin()
            raise ConnectionError

    cluster.register(saga)
    handle = saga.options(key="order-1").submit()
    for _ in range(2):
        handle.exception()
        handle.retry(from_=from_)
    handle.exception()
    preview, report = cluster.bulk.preview("purge", search="order-1"), cluster.bulk.purge(search="order-1")
    assert (preview.done, preview.descendants) == (report.done, report.descendants) == (1, 3)
    assert list_handlers(cluster) == []


@pytest.mark.quorate(peers=1)
def test_purge_of_a_child_workflow_finds_the_descendants_behind_an_expired_call(cluster: Cluster) -> None:
    @quorate.task("purge.fail")
    def fail() -> None:
        raise ConnectionError

    @quorate.task("purge.relay")
    def relay() -> None:
        fail.submit()

    @quorate.workflow("purge.middle")
    def middle() -> None:
        relay()
        raise ConnectionError

    @quorate.workflow("purge.top")
    def top() -> None:
        relay()
        middle()

    cluster.register(fail, relay, middle, top)
    top.submit()
    cluster.run(timedelta(days=10))  # Failures last longer than successes.
    assert list_handlers(cluster) == ["fail", "fail", "middle", "top"]
    assert cluster.bulk.preview("purge", handler=middle.name).descendants == 1
    assert cluster.bulk.purge(handler=middle.name).descendants == 1
    assert list_handlers(cluster) == ["fail", "top"]


class Gateway:
    """An external service, and the tasks that use it."""

    def __init__(self, cluster: Cluster) -> None:
        self.is_up = False
        self.charges = 0

        @quorate.task("purge.charge", retry=quorate.Retry(max=0))
        def charge() -> None:
            if not self.is_up:
                raise ConnectionError
            self.charges += 1

        @quorate.workflow("purge.order")
        def order(waits: bool) -> None:
            handle = charge.submit()
            if waits:
                handle.result()

        @quorate.workflow("purge.hasty_order")
        def hasty_order() -> None:
            handle = charge.options(delay=60).submit()
            handle.result(timeout=40)

        cluster.register(charge, order, hasty_order)
        self.order = order
        self.hasty_order = hasty_order


def charge_after_the_failure(cluster: Cluster, gateway: Gateway) -> quorate.Handle[None]:
    """Let a call succeed between the failure of its workflow and the cancellation, which normally follows at once."""
    gateway.is_up = True
    with mock.patch("quorate.consensus.fsm.tasks.endings.cancel_gracefully"):
        workflow = gateway.hasty_order.submit()
        assert workflow.exception() is not None
        cluster.run(600)
    return workflow


@pytest.mark.quorate(peers=1)
def test_purge_leaves_a_success_that_the_retry_of_its_workflow_would_repeat(cluster: Cluster) -> None:
    gateway = Gateway(cluster)
    workflow = charge_after_the_failure(cluster, gateway)
    preview, report = cluster.bulk.preview("purge", state="succeeded"), cluster.bulk.purge(state="succeeded")
    assert preview.reasons == report.reasons == {"needed_for_retry": 1}
    workflow.retry().result()
    assert gateway.charges == 1
    assert cluster.bulk.purge(handler="purge.charge").done == 1


@pytest.mark.quorate(peers=1)
@pytest.mark.parametrize("selection", ["all", "workflow", "ids"])
def test_success_that_a_retry_needs_is_purged_with_its_workflow(cluster: Cluster, selection: str) -> None:
    workflow = charge_after_the_failure(cluster, Gateway(cluster))
    filters: dict[str, Any] = {
        "all": {"all": True},
        "workflow": {"ids": [workflow.id]},
        "ids": {"ids": [task.id for task in cluster.tasks()]},
    }
    assert cluster.bulk.purge(**filters[selection]).reasons == {}
    assert list_handlers(cluster) == []


@pytest.mark.quorate(peers=1)
def test_purge_of_successes_leaves_an_open_failure_below_a_successful_workflow(cluster: Cluster) -> None:
    workflow = Gateway(cluster).order.submit(waits=False)
    cluster.run(60)
    preview, report = cluster.bulk.preview("purge", state="succeeded"), cluster.bulk.purge(state="succeeded")
    assert preview.reasons == report.reasons == {"descendant_failed": 1}
    assert list_handlers(cluster) == ["charge", "order"]
    assert cluster.bulk.purge(ids=[workflow.id]).descendants == 1
