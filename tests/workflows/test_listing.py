"""Lists of workflows, and their filters."""

import asyncio
import contextlib
from typing import Any

import pytest

import quorate
from quorate.testing import Cluster

approval = quorate.Signal("approval", bool)
withdrawal = quorate.Signal("withdrawal", bool)


@quorate.task("listing.plain")
def plain() -> None:
    pass


@quorate.step
async def work() -> None:
    await asyncio.sleep(20)


@quorate.workflow("listing.child")
def child() -> bool:
    return approval.get()


@quorate.workflow("listing.parent")
def parent() -> bool:
    plain()
    return child()


def select(cluster: Cluster, **filters: Any) -> list[str]:
    return [info.handler.removeprefix("listing.") for info in cluster.tasks(**filters)]


def test_list_omits_children_unless_a_filter_asks_for_them(cluster: Cluster) -> None:
    cluster.register(parent, child, plain)
    plain.options(delay=3600).submit()
    handle = parent.submit()
    cluster.run(5)
    assert select(cluster, workflows=True) == select(cluster, workflows=True, state="waiting") == ["parent"]
    assert select(cluster, state="waiting") == ["child", "parent"]
    (awaiting,) = cluster.tasks(workflows=True, awaiting="approval")
    cluster.signal(awaiting.id, approval, True)
    assert handle.result()
    assert select(cluster, workflows=True) == select(cluster, workflows=True, state="succeeded") == ["parent"]
    assert select(cluster, workflows=True, handler="listing.child") == ["child"]
    assert select(cluster, state="waiting") == select(cluster, awaiting="approval") == []


def test_list_includes_workflows_that_are_detached_or_have_not_started(cluster: Cluster) -> None:
    @quorate.workflow("listing.starter")
    def starter() -> None:
        quorate.current().submit_detached(child)

    cluster.register(parent, child, starter)
    delayed = parent.options(delay=3600).submit()
    assert (select(cluster, workflows=True), select(cluster, state="waiting")) == (["parent"], [])
    delayed.cancel()
    starter.submit().result()
    assert select(cluster, workflows=True) == ["child", "starter", "parent"]


@pytest.mark.exhaustive
@pytest.mark.parametrize("force_replays", [False, True])
def test_awaited_signals_follow_timeouts_races_and_branches(cluster: Cluster, force_replays: bool) -> None:
    @quorate.workflow("listing.flow")
    async def flow() -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(20):
                await approval
        await work()
        await anext(aiter(quorate.as_completed([approval, withdrawal])))
        await asyncio.sleep(10)
        await asyncio.gather(work(), approval)

    def list_awaited(after_s: float) -> list[str]:
        cluster.run(after_s)
        return [name for name in ("approval", "approv", "withdrawal") if select(cluster, awaiting=name)]

    cluster.force_replays = force_replays
    cluster.register(flow)
    handle = flow.submit()
    assert [list_awaited(10), list_awaited(11), list_awaited(30)] == [["approval"], [], ["approval", "withdrawal"]]
    handle.signal(withdrawal, True)
    assert [list_awaited(5), list_awaited(6)] == [[], ["approval"]]
    assert handle.info().state == "running"
    handle.cancel(force=True)
    assert list_awaited(0) == []
