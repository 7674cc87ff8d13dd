"""Tests of manual retries over HTTP: the operator's choice, the preview, and repeated requests."""

import asyncio
from typing import Any

import pytest

from quorate.consensus.protocol.commands import AppendJournal
from quorate.node.http.settings import HttpSettings
from quorate.scheduling.model.journal import Called, Raised, WorkflowStatus
from quorate.scheduling.model.retries import RetryPoint
from quorate.scheduling.model.task import State, TaskId
from tests.node.http.conftest import OpenSite, Site
from tests.node.http.tasks.test_bulk import post_bulk
from tests.node.http.tasks.test_workflows import FLOW, declare, explain
from tests.polling import wait_until

SAFE = RetryPoint("ship", completed=("charge",))
COMPENSATED = RetryPoint("reserve")
REPORTED = RetryPoint("ship", after_error=("set_status",), completed=("charge",))
REPORTED_EFFECT = "continue at `ship`, although `set_status` ran after the error"


@pytest.fixture
async def site(open_site: OpenSite) -> Site:
    site = await open_site(HttpSettings())
    declare(site)
    return site


def fail_workflow(site: Site, point: RetryPoint, task: TaskId | None = None) -> TaskId:
    """Fail a new workflow, or one that has been retried, with a journal that gives it this point."""
    task = task or site.peer.put(handler=FLOW)
    raised = Raised(point=point, error_type="GatewayDown")
    site.peer._apply(AppendJournal(task, site.peer.start(task), 1, WorkflowStatus(1), (raised,)))
    site.peer.fail_running(task, "GatewayDown")
    return task


async def interrupt_cleanup(site: Site) -> TaskId:
    """Fail a workflow during the cleanup after its total timeout, so that it can only start again."""
    task = TaskId((await site.post("/v1/tasks", {"handler": FLOW, "total_timeout": 1}))[1]["id"])
    charge = Called(TaskId("01JD2X5Q8ZK4M7N9P3R6T1V0WB"), "step", "charge")
    site.peer._apply(AppendJournal(task, site.peer.start(task), 1, WorkflowStatus(1), (charge,)))
    site.peer.advance_time(2)
    site.peer.fail_running(task, "WorkerLost")
    return task


def state_of(site: Site, task: TaskId) -> State:
    found = site.peer.find(task)
    assert found is not None
    return found.state


async def test_safe_retry_needs_no_choice_and_keeps_the_id(site: Site) -> None:
    task = fail_workflow(site, SAFE)
    workflow = (await site.get(f"/v1/tasks/{task}"))[1]["workflow"]
    assert (workflow["retry_effect"], workflow["retry_needs"]) == ("continue at `ship`", None)
    advice = f"A retry would continue at `ship`. Retry it with `quorate task retry {task}`."
    assert (await explain(site, task)).endswith(advice)
    status, retried = await site.post(f"/v1/tasks/{task}/retry", {})
    assert (status, retried["id"], retried["state"], retried["workflow"]["retry_effect"]) == (200, task, "ready", None)


@pytest.mark.parametrize("choice", ["failure", "start"])
async def test_call_after_the_error_needs_a_choice(site: Site, choice: str) -> None:
    task = fail_workflow(site, REPORTED)
    workflow = (await site.get(f"/v1/tasks/{task}"))[1]["workflow"]
    assert (workflow["retry_effect"], workflow["retry_needs"]) == (REPORTED_EFFECT, "failure")
    status, problem = await site.post(f"/v1/tasks/{task}/retry", {})
    assert (status, problem["type"].endswith("needs_choice"), state_of(site, task)) == (409, True, State.FAILED)
    assert REPORTED_EFFECT in problem["detail"]
    assert (await site.post(f"/v1/tasks/{task}/retry", {"from": choice}))[1]["state"] == "ready"


async def test_workflow_that_can_only_start_again_rejects_a_retry_from_the_failure(site: Site) -> None:
    task = await interrupt_cleanup(site)
    assert "--from start" in await explain(site, task)
    status, problem = await site.post(f"/v1/tasks/{task}/retry", {"from": "failure"})
    assert status == 409
    assert "start again, because the cleanup was interrupted, and repeat `charge`" in problem["detail"]
    assert (await site.post(f"/v1/tasks/{task}/retry", {"from": "start"}))[0] == 200


@pytest.mark.parametrize("value", ["", "Start", "middle", True, 1, ["start"]])
async def test_unknown_choice_is_rejected(site: Site, value: object) -> None:
    task = fail_workflow(site, SAFE)
    for path, body in ((f"{task}/retry", {}), ("bulk", {"action": "retry", "all": True})):
        status, problem = await site.post(f"/v1/tasks/{path}", {**body, "from": value})
        assert (status, problem["field"]) == (400, "from")
    assert state_of(site, task) is State.FAILED


async def test_choice_is_rejected_for_another_bulk_action(site: Site) -> None:
    status, problem = await site.post("/v1/tasks/bulk", {"action": "cancel", "all": True, "from": "start"})
    assert (status, problem["field"]) == (400, "from")


async def test_repeated_retry_is_rejected_as_already_retried_until_the_task_fails_again(site: Site) -> None:
    task = fail_workflow(site, SAFE)
    assert (await site.post(f"/v1/tasks/{task}/retry", {}))[0] == 200
    status, problem = await site.post(f"/v1/tasks/{task}/retry", {"from": "start"})
    assert (status, problem["detail"]) == (409, f"task {task} was already retried, and now has the state ready")
    fail_workflow(site, SAFE, task)
    assert (await site.post(f"/v1/tasks/{task}/retry", {}))[0] == 200
    site.peer.succeed(task)
    assert "was already retried" in (await site.post(f"/v1/tasks/{task}/retry", {}))[1]["detail"]


@pytest.mark.parametrize("choice", [None, "start"])
@pytest.mark.parametrize("selection", ["error", "ids"])
@pytest.mark.parametrize("fails_again", [False, True])
async def test_concurrent_bulk_retries_have_one_effect(
    site: Site, monkeypatch: pytest.MonkeyPatch, choice: str | None, selection: str, fails_again: bool
) -> None:
    tasks = [fail_workflow(site, SAFE) for _ in range(3)]
    proposals = list[tuple[tuple[Any, ...], dict[str, Any]]]()
    retry = site.peer.retry
    monkeypatch.setattr(site.peer, "retry", lambda *arguments, **options: proposals.append((arguments, options)))
    body = {"action": "retry", "filter": {selection: tasks if selection == "ids" else "GatewayDown"}, "from": choice}

    # The second action has selected the tasks, but its proposals arrive only after those of the first.
    second = asyncio.create_task(post_bulk(site, **body))
    await wait_until(lambda: len(proposals) == len(tasks))
    monkeypatch.undo()
    assert (await post_bulk(site, **body))[1]["done"] == 3
    for task in tasks if fails_again else ():
        fail_workflow(site, SAFE, task)
    for arguments, options in proposals:
        retry(*arguments, **options)

    _, summary = await second
    assert (summary["done"], summary["reasons"]) == (0, {"already_retried": 3})
    assert {state_of(site, task) for task in tasks} == {State.FAILED if fails_again else State.READY}
