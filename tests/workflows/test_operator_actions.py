"""Bulk actions, purges and the retention of the history do not make a workflow fail or repeat its work."""

import asyncio
from datetime import timedelta

import msgspec
import pytest

import quorate
from quorate.node.http.tasks import bulk
from quorate.testing import Cluster
from tests.workflows.test_large_values import make_data
from tests.workflows.test_retries import retry
from tests.workflows.test_scenarios import DAY, Outside, Style, approval, book_travel, inline, style, work

pytestmark = pytest.mark.exhaustive

__all__ = ["style"]


@pytest.fixture(params=[1, 200])
def batch_size(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bulk, "BATCH_SIZE", request.param)


@pytest.mark.usefixtures("batch_size")
def test_bulk_cancellation_reaches_workflows_before_their_children(cluster: Cluster, style: Style) -> None:
    def flow(depth: int) -> None:
        (workflow.submit(depth - 1) if depth else work.options(delay=DAY).submit("late")).result()

    async def flow_async(depth: int) -> None:
        await (workflow.submit(depth - 1) if depth else work.options(delay=DAY).submit("late"))

    workflow = style.deploy(flow, flow_async)
    workflow.options(on_failure=work.request("alert")).submit(2)
    cluster.run(60)
    assert cluster.bulk.cancel(namespace="default").refused == 0
    cluster.run(60)
    assert ([task.state for task in cluster.tasks()], Outside.calls()) == (["cancelled"] * 4, [])


def test_bulk_cancellation_leaves_a_workflow_that_does_not_match(cluster: Cluster, style: Style) -> None:
    def flow() -> None:
        work.options(delay=DAY).submit("late").result()

    async def flow_async() -> None:
        await work.options(delay=DAY).submit("late")

    handle = style.deploy(flow, flow_async).submit()
    cluster.run(60)
    cluster.bulk.cancel(handler="t.work")
    assert isinstance(handle.exception(), quorate.TaskFailedError)


@pytest.mark.usefixtures("batch_size")
def test_bulk_retry_repeats_a_compensated_call_only_through_its_workflow(cluster: Cluster, style: Style) -> None:
    def flow() -> None:
        with quorate.saga():
            book_travel("charge")

    async def flow_async() -> None:
        async with quorate.saga():
            await book_travel.submit("charge")

    Outside.broken = {"charge", "plain"}
    handle = style.deploy(flow, flow_async).submit()
    assert handle.exception() is not None
    assert work.submit("plain").exception() is not None
    Outside.broken = set()
    report = cluster.bulk.retry(state="failed")
    cluster.run(60)
    assert (report.done, report.refused, handle.state) == (2, 0, "succeeded")
    assert sorted(Outside.calls()) == ["charge", "charge", "plain", "plain", "undo charge"]
    assert cluster.bulk.retry(parent=handle.id).reasons == {"call_of_workflow": 1}


@pytest.mark.parametrize("is_purged", [False, True])
def test_handle_of_a_child_can_be_passed_on_after_the_child_has_left_the_history(
    cluster: Cluster, style: Style, is_purged: bool
) -> None:
    wait = DAY if is_purged else 30 * DAY

    def flow() -> str:
        handle = work.submit("a")
        quorate.sleep(wait)
        return work(handle.output)

    async def flow_async() -> str:
        handle = work.submit("a")
        await asyncio.sleep(wait)
        return await work.submit(handle.output)

    handle = style.deploy(flow, flow_async).submit()
    cluster.run(600)
    if is_purged:
        assert cluster.bulk.purge(state="succeeded").done == 1
    assert (handle.result(), Outside.calls()) == ("A", ["a", "A"])


def test_retry_starts_a_purged_child_workflow_anew_only_on_request(cluster: Cluster, style: Style) -> None:
    @quorate.workflow("t.child")
    def child() -> None:
        inline("charge")
        inline("ship")

    async def flow_async() -> None:
        await child.submit()

    Outside.broken = {"ship"}
    cluster.register(child)
    handle = style.deploy(lambda: child.submit().result(), flow_async).submit()
    assert handle.exception() is not None
    assert cluster.bulk.purge(handler="t.child").done == 1
    with pytest.raises(quorate.ConflictError, match="journal has expired"):
        retry(cluster, handle)
    assert Outside.calls() == ["charge", "ship"]
    Outside.broken = set()
    handle.retry(from_="failure").result()
    assert Outside.calls() == ["charge", "ship"] * 2


def test_retry_restarts_the_relative_deadline_of_a_call(cluster: Cluster, style: Style) -> None:
    limited = work.options(deadline=timedelta(minutes=1), at_deadline="cancel")

    async def flow_async() -> str:
        return await limited.submit("a", 1)

    Outside.broken = {"a"}
    assert retry(cluster, style.deploy(lambda: limited.submit("a", 1).result(), flow_async).submit()).result() == "A"


def test_journals_of_ended_workflows_leave_room_for_large_values(cluster: Cluster, style: Style) -> None:
    @quorate.step
    def download(number: int) -> bytes:
        return make_data(100_000, number)

    def flow(number: int) -> int:
        return len(download(number))

    async def flow_async(number: int) -> int:
        return len(download(number))

    workflow = style.deploy(flow, flow_async)
    cluster.run(1)
    world, settings_of = cluster._world, cluster._world.settings_of
    limits = msgspec.structs.replace(settings_of("a").limits, blob_bytes=500_000)
    world.settings_of = lambda peer: msgspec.structs.replace(settings_of(peer), limits=limits)
    cluster.kill(*cluster.peers, for_s=1)
    cluster.run(10)
    assert [cluster.run(workflow, number) for number in range(8)] == [100_000] * 8


def test_bulk_cancellation_counts_and_reports_a_workflow_within_its_limit(cluster: Cluster, style: Style) -> None:
    def flow() -> None:
        try:
            quorate.gather([work.options(delay=DAY).submit(name) for name in "ab"])
        finally:
            quorate.sleep(600)

    async def flow_async() -> None:
        try:
            await asyncio.wait([asyncio.ensure_future(work.options(delay=DAY).submit(name)) for name in "ab"])
        finally:
            await asyncio.sleep(600)

    handle = style.deploy(flow, flow_async).submit()
    cluster.run(60)
    first = cluster.bulk.cancel(namespace="default", limit=1)
    assert (first.done, [task.state for task in cluster.tasks(parent=handle.id)]) == (1, ["scheduled"] * 2)
    assert first.cursor is not None
    assert cluster.bulk.cancel(namespace="default", cursor=first.cursor).matched == 2
    assert isinstance(handle.exception(), quorate.TaskCancelledError)


@pytest.mark.usefixtures("batch_size")
def test_bulk_cancellation_reaches_dependents_before_their_workflow(cluster: Cluster, style: Style) -> None:
    async def flow_async() -> None:
        await work.options(delay=DAY).submit("late")

    workflow = style.deploy(lambda: work.options(delay=DAY).submit("late").result(), flow_async)
    work.options(after=[workflow.options(delay=10).submit()]).submit("next")
    cluster.run(60)
    assert cluster.bulk.cancel(namespace="default").done == 3
    cluster.run(60)
    assert [task.state for task in cluster.tasks()] == ["cancelled"] * 3


def test_workflow_is_retried_after_its_dependency_has_left_the_history(cluster: Cluster, style: Style) -> None:
    def flow(name: str) -> str:
        quorate.sleep(30 * DAY)
        return work(name)

    async def flow_async(name: str) -> str:
        await asyncio.sleep(30 * DAY)
        return await work.submit(name)

    Outside.broken = {"A"}
    handle = style.deploy(flow, flow_async).submit(work.submit("a").output)
    for _ in range(2):
        assert handle.exception() is not None
        cluster.run(DAY)
        cluster.retry(handle.id)
    assert retry(cluster, handle).result() == "A"


@pytest.mark.parametrize("style", ["sync"], indirect=True)
@pytest.mark.parametrize("size", [1, 10_000])
@pytest.mark.usefixtures("style")
def test_retry_keeps_the_result_of_a_purged_dependency(cluster: Cluster, size: int) -> None:
    Outside.broken = {"A" * size}
    handle = work.submit(work.submit("a" * size).output)
    assert handle.exception() is not None
    assert cluster.bulk.purge(state="succeeded").done == 1
    assert retry(cluster, handle).result() == "A" * size


def test_explanation_does_not_present_a_timeout_as_the_expected_start(cluster: Cluster) -> None:
    cluster.register(workflow := quorate.workflow("operator.wait")(lambda: approval.get(timeout=DAY)))
    handle = workflow.submit()
    cluster.run(60)
    why = cluster.why(handle.id)
    assert "waiting for signal approval or a timer at" in why.explanation
    assert why.expected_start is None
