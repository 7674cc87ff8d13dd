"""`GET /v1/tasks/{id}/published`: long polls, validation and retention."""

import asyncio
from typing import Any

import pytest

from quorate.consensus.fsm.recovery import start_recovered_cluster
from quorate.consensus.protocol.commands import AppendJournal, Cancel
from quorate.consensus.protocol.commands.entry import RecoveryEntry
from quorate.node.http.settings import HttpSettings
from quorate.node.security.authorization import Permissions
from quorate.scheduling.model.journal import WorkflowStatus
from quorate.scheduling.model.published import MAX_PUBLISHED_NAMES, Publication
from quorate.scheduling.model.task import TaskId
from tests.node.http.conftest import OpenSite, Site
from tests.node.http.tasks.test_workflows import FLOW, declare
from tests.polling import wait_until


def publish(site: Site, task: TaskId, **values: bytes) -> None:
    machine = site.peer.machine
    published = {name: Publication(value, (machine.index, 0, 1, 0)) for name, value in values.items()}
    status = WorkflowStatus(1, published=published)
    site.peer._apply(AppendJournal(task, machine.tasks[task].fence, machine.index, status, ()))


@pytest.fixture
def task(site: Site) -> TaskId:
    declare(site)
    task = site.peer.put(handler=FLOW)
    site.peer.start(task)
    publish(site, task, stage=b'"new"')
    return task


async def wait_for_reader(site: Site, request: "asyncio.Task[Any]") -> None:
    await wait_until(lambda: site.peer.reactor.readers or request.done(), 60)
    assert not request.done()


async def test_wait_for_one_name_outlasts_other_changes(site: Site, task: TaskId) -> None:
    path = f"/v1/tasks/{task}/published?name=stage&after=1"
    request = asyncio.ensure_future(site.http.get(path, headers={"Prefer": "wait=60"}))
    await wait_for_reader(site, request)
    publish(site, task, count=b"1")
    await wait_for_reader(site, request)
    site.peer.reactor.restart(site.peer.machine.index)  # A snapshot makes every reader look again.
    assert not site.peer.reactor.readers
    await wait_for_reader(site, request)
    publish(site, task, stage=b'"paid"')
    async with await request as response:
        values = {"stage": {"value": "paid", "version": 3}}
        assert await response.json() == {"id": task, "state": "running", "version": 3, "values": values}
    assert not site.peer.reactor.waiters


async def test_first_value_after_a_restore_is_newer_than_those_of_the_lost_cluster(site: Site, task: TaskId) -> None:
    silent, machine = site.peer.put(handler=FLOW), site.peer.machine
    site.peer.start(silent)
    start_recovered_cluster(machine._store, RecoveryEntry(site.peer.wall_ms()))
    publish(site, silent, stage=b'"new"')
    for each in (task, silent):
        assert (await site.get(f"/v1/tasks/{each}/published"))[1]["version"] > 10**9


async def test_wait_that_times_out_returns_the_current_values(site: Site, task: TaskId) -> None:
    status, info, *_ = await site.get(f"/v1/tasks/{task}/published?after=1&wait=0.01")
    assert (status, info["version"]) == (200, 1)
    assert not site.peer.reactor.readers


@pytest.mark.parametrize(("field", "value"), [("after", "-1"), ("name", "a/b"), ("wait", "soon")])
async def test_invalid_parameter_is_named(site: Site, task: TaskId, field: str, value: str) -> None:
    status, problem, *_ = await site.get(f"/v1/tasks/{task}/published?{field}={value}")
    assert (status, problem["field"]) == (400, field)


async def test_values_outlive_the_journal(site: Site, task: TaskId) -> None:
    site.peer._apply(Cancel(task, force=True))
    site.peer.machine._store.workflows.drop_journal(task)
    values = {"stage": {"value": "new", "version": 1}}
    assert (await site.get(f"/v1/tasks/{task}/published"))[1]["values"] == values
    assert (await site.get(f"/v1/tasks/{task}"))[1]["workflow"]["published"] == values


async def test_faulty_worker_cannot_exceed_the_limit_on_names(site: Site, task: TaskId) -> None:
    publish(site, task, **{f"part-{number}": b"1" for number in range(MAX_PUBLISHED_NAMES)})
    assert len((await site.get(f"/v1/tasks/{task}/published"))[1]["values"]) == MAX_PUBLISHED_NAMES


async def test_principal_that_may_only_signal_sees_no_values(open_site: OpenSite) -> None:
    site = await open_site(HttpSettings(principals={"anonymous": Permissions(None, frozenset({"submit"}))}))
    task = site.peer.put(handler=FLOW)
    site.peer.start(task)
    publish(site, task, stage=b'"secret"')
    assert (await site.post(f"/v1/tasks/{task}/signals/go", {}))[1]["workflow"]["published"] == {}
    assert (await site.get(f"/v1/tasks/{task}/published"))[0] == 403
