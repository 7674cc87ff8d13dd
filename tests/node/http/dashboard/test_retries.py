"""Tests of retrying workflows from the dashboard."""

import pytest

from quorate.consensus.protocol.commands import AppendJournal, StageTasks
from quorate.node.http.settings import HttpSettings
from quorate.scheduling.model.journal import Called, WorkflowStatus
from quorate.scheduling.model.task import NewTask, State
from tests.node.http.conftest import OpenSite, Site
from tests.node.http.dashboard.visitor import Visitor
from tests.node.http.tasks.test_retries import COMPENSATED, REPORTED, SAFE, fail_workflow, interrupt_cleanup, state_of
from tests.node.http.tasks.test_workflows import FLOW, declare

REPORTED_EFFECT = "continue at <code>ship</code>, although <code>set_status</code> ran after the error"


@pytest.fixture
async def site(open_site: OpenSite) -> Site:
    site = await open_site(HttpSettings())
    declare(site)
    return site


async def test_page_of_a_workflow_offers_the_retry_that_it_needs(site: Site) -> None:
    visitor = Visitor(site)
    cases = [
        (fail_workflow(site, SAFE), "Retry", "A retry would continue at <code>ship</code>."),
        (fail_workflow(site, REPORTED), "Retry from the failure", f"from the failure would {REPORTED_EFFECT}."),
        (await interrupt_cleanup(site), "Retry from the start", "was interrupted, and repeat <code>charge</code>."),
    ]
    for task, button, effect in cases:
        page = await visitor.get(f"task?id={task}")
        assert effect in page.html
        assert "`" not in page.html
        assert page.html.count('value="retry') == (2 if button == "Retry from the failure" else 1)
        await visitor.press(page, button)
        assert state_of(site, task) is State.READY
        assert "was already retried" in (await visitor.press(page, button)).text


async def test_call_whose_error_a_running_workflow_has_received_offers_no_retry(site: Site) -> None:
    workflow = site.peer.put(handler=FLOW)
    call = NewTask(site.peer.new_id(), "shop.charge", b"{}")
    records = (Called(call.id, "task", call.handler),)
    fence = site.peer.start(workflow)
    site.peer._apply(AppendJournal(workflow, fence, 1, WorkflowStatus(1), records, StageTasks((call,))))
    for task, can_retry in ((call.id, False), (site.peer.put(), True)):
        site.peer.fail(task)
        assert ('value="retry' in (await Visitor(site).get(f"task?id={task}")).html) == can_retry
        assert ((await site.post(f"/v1/tasks/{task}/retry", {}))[0] == 200) == can_retry


async def test_bulk_retry_leaves_the_workflows_that_need_a_choice(site: Site) -> None:
    safe = [fail_workflow(site, point) for point in (SAFE, SAFE, COMPENSATED)]
    reported = fail_workflow(site, REPORTED)
    visitor = Visitor(site)
    page = await visitor.post("confirm-tasks?state=failed", [("action", "retry:matching")])
    assert "2 tasks will continue at <code>ship</code>." in page.html
    assert "1 task will continue at <code>reserve</code>." in page.html
    assert f"1 workflow would {REPORTED_EFFECT}." in page.html
    assert "1 workflow would start again, and repeat <code>charge</code>." in page.html
    done = await visitor.press(page, "Retry 3 tasks")
    assert "Retried 3 tasks. Left 1 (a retry may not be safe" in done.text
    assert [task for task in [*safe, reported] if task in done.text] == safe
    assert state_of(site, reported) is State.FAILED


@pytest.mark.parametrize("scope", ["matching", "selected"])
async def test_choice_is_previewed_before_it_is_applied(site: Site, scope: str) -> None:
    tasks = [fail_workflow(site, SAFE), fail_workflow(site, REPORTED), await interrupt_cleanup(site)]
    visitor = Visitor(site)
    fields = [("action", f"retry:{scope}"), *[("id", task) for task in tasks]]
    page = await visitor.post("confirm-tasks?state=failed", fields)
    from_start = await visitor.press(page, "Preview a retry from the start")
    assert "2 tasks will start again, and repeat <code>charge</code>." in from_start.html
    assert "Retry 3 tasks?" in from_start.text
    from_failure = await visitor.press(page, "Preview a retry from the failure")
    assert f"1 task will {REPORTED_EFFECT}." in from_failure.html
    assert {state_of(site, task) for task in tasks} == {State.FAILED}
    await visitor.press(from_failure, "Retry 2 tasks")
    assert [state_of(site, task) for task in tasks] == [State.READY, State.READY, State.FAILED]


@pytest.mark.parametrize("scope", ["matching", "selected"])
async def test_repeated_confirmation_leaves_a_workflow_that_has_failed_again(site: Site, scope: str) -> None:
    task = fail_workflow(site, SAFE)
    visitor = Visitor(site)
    page = await visitor.post("confirm-tasks?state=failed", [("action", f"retry:{scope}"), ("id", task)])
    await visitor.press(page, "Retry 1 task")
    site.peer.advance_time(1)
    fail_workflow(site, SAFE, task)
    repeated = await visitor.press(page, "Retry 1 task")
    assert 'role="status">Retried 0 tasks. Left 1 (already retried or purged).' in repeated.html
    assert state_of(site, task) is State.FAILED


async def test_unknown_choice_is_rejected(site: Site) -> None:
    task = fail_workflow(site, SAFE)
    fields = [("action", "retry"), ("count", "1"), ("as_of", "2100-01-01T00:00:00Z"), ("from", "middle")]
    assert "middle" in (await Visitor(site).post("change-tasks?state=failed", fields)).text
    assert state_of(site, task) is State.FAILED
