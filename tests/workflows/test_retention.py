"""What a retry needs is still there when the failure is weeks old, and the successes around it have expired."""

from datetime import timedelta

import pytest

import quorate
from quorate.testing import Cluster

WEEKS = timedelta(days=25)
outage = {"is_active": True}


@pytest.fixture(autouse=True)
def begin_outage() -> None:
    outage["is_active"] = True


def use_dependency() -> None:
    if outage["is_active"]:
        raise ConnectionError


def end_outage_weeks_later(cluster: Cluster) -> None:
    cluster.run(WEEKS)
    cluster.lose_power(*cluster.peers, for_s=1)
    cluster.run(10)
    outage["is_active"] = False


@pytest.mark.parametrize("page_bytes", [10, 50_000, 200_000], ids=["small", "several parts", "large values"])
def test_nested_workflows_resume_from_their_journals(cluster: Cluster, page_bytes: int) -> None:
    @quorate.step
    def read_page(number: int) -> str:
        cluster.effect("read")
        return str(number) * page_bytes

    store = quorate.step(use_dependency)

    @quorate.workflow("retention.child")
    def child() -> int:
        size = sum(len(read_page(number)) for number in range(8))
        store()
        return size

    @quorate.workflow("retention.parent")
    def parent() -> int:
        return len(read_page(9)) + child()

    cluster.register(child, parent)
    handle = parent.submit()
    assert handle.exception() is not None
    journal, before = list(cluster.journal(handle.id)), handle.info().workflow
    end_outage_weeks_later(cluster)
    assert (list(cluster.journal(handle.id)), cluster.task(handle.id).info().workflow) == (journal, before)
    cluster.retry(handle.id)
    assert cluster.task(handle.id).result() == 9 * page_bytes
    assert len(cluster.effects("read")) == 9


def test_cancelled_sibling_workflow_resumes_from_its_journal(cluster: Cluster) -> None:
    @quorate.step
    def reserve() -> None:
        cluster.effect("reserve")

    @quorate.task("retention.charge")
    def charge() -> None:
        quorate.current().sleep(5)
        use_dependency()

    @quorate.workflow("retention.ship")
    def ship() -> None:
        reserve()
        quorate.sleep(60)

    @quorate.workflow("retention.order")
    def order() -> None:
        quorate.gather([charge.submit(), ship.submit()])

    cluster.register(charge, ship, order)
    handle = order.submit()
    assert handle.exception() is not None
    end_outage_weeks_later(cluster)
    cluster.retry(handle.id)
    cluster.task(handle.id).result()
    assert len(cluster.effects("reserve")) == 1


@pytest.mark.parametrize("size_bytes", [20_000, 200_000])
def test_task_receives_the_result_of_an_expired_dependency(cluster: Cluster, size_bytes: int) -> None:
    @quorate.task("retention.export")
    def export() -> str:
        return "x" * size_bytes

    @quorate.task("retention.upload")
    def upload(text: str) -> int:
        use_dependency()
        return len(text)

    cluster.register(export, upload)
    exported = export.submit()
    handle = cluster.submit("retention.upload", text=exported)
    assert handle.exception() is not None
    end_outage_weeks_later(cluster)
    assert [task.id for task in cluster.tasks()] == [handle.id]
    cluster.retry(handle.id)
    assert cluster.task(handle.id).result() == size_bytes
