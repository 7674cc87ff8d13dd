"""How `why`, the health report, the metrics and the dashboard show held descendants and blocked schedules."""

from typing import Any

import pytest

from quorate.consensus.fsm.queries import holds
from quorate.consensus.protocol.commands import AppendJournal, Finish, SetResult, StageTasks
from quorate.node.http.settings import HttpSettings
from quorate.node.security.authorization import Permissions
from quorate.node.security.tokens import hash_token
from quorate.scheduling.model.journal import Called, Hold, Suspend, WorkflowStatus
from quorate.scheduling.model.task import NewTask, TaskId
from tests.node.http.access_cases import CALLER, FOREIGN, OTHER, OWN, Scene
from tests.node.http.cluster.test_problems import problems
from tests.node.http.conftest import OpenSite, Site
from tests.node.http.dashboard.visitor import Visitor
from tests.node.http.tasks.test_workflows import FLOW, declare


@pytest.fixture
async def site(open_site: OpenSite) -> Site:
    principals = {CALLER: Permissions(), OTHER: Permissions(frozenset([OWN]))}
    tokens = {hash_token(name): name for name in principals}
    site = await open_site(HttpSettings(requires_auth=True, tokens=tokens, principals=principals))
    declare(site)
    return site


def call(site: Site, parent: TaskId, handler: str = FLOW, namespace: str = OWN, count: int = 1) -> list[TaskId]:
    """Let a ready workflow start children and wait for them."""
    children = tuple(NewTask(site.peer.new_id(), handler, b"{}", namespace) for _ in range(count))
    records = tuple(Called(child.id, "task", handler, "{}", "shop.py:1") for child in children)
    fence = site.peer.start(parent)
    site.peer._apply(AppendJournal(parent, fence, 0, WorkflowStatus(1), records, StageTasks(children)))
    site.peer._apply(Finish(parent, fence, (Suspend(WorkflowStatus(count + 1), None, "its children"),)))
    return [child.id for child in children]


def hold(site: Site, task: TaskId, reason: Hold) -> None:
    site.peer._apply(Finish(task, site.peer.start(task), (Suspend(WorkflowStatus(1), None, "the cause", reason),)))


async def start_run(site: Site, overlap: str = "skip") -> TaskId:
    scene, definition = Scene(site, OWN), {"rule": "0 3 * * *", "task": {"handler": FLOW}, "overlap": overlap}
    await scene.send("PUT", f"/v1/schedules/nightly?namespace={OWN}", definition)
    return TaskId((await scene.send("POST", f"/v1/schedules/nightly/trigger?namespace={OWN}", {}))["task"])


async def why(site: Site, task: TaskId, principal: str = CALLER) -> Any:
    return await Scene(site, OWN).send("GET", f"/v1/tasks/{task}/why", principal=principal)


@pytest.mark.parametrize("namespace", [OWN, FOREIGN])
async def test_dropped_signal_is_reported_until_its_run_is_retried(site: Site, namespace: str) -> None:
    scene = Scene(site, namespace)
    request = {"handler": FLOW, "namespace": namespace, "unique_key": "ada", "signal": {"name": "go", "value": 1}}
    run = (await scene.send("POST", "/v1/tasks", request))["id"]
    for _ in range(2):
        site.peer._apply(Finish(run, site.peer.start(run), (SetResult(b"null"),)))
        run = (await scene.send("GET", f"/v1/tasks/{run}"))["workflow"]["next_run"]
    assert "1 signal that" in (await problems(site))["signals_dropped"]
    assert ("signals_dropped" in await problems(site, as_tenant=True)) == (namespace == OWN)
    for principal, count in ((CALLER, 1), (OTHER, int(namespace == OWN))):
        assert (await scene.send("GET", "/v1/cluster", principal=principal)).get("dropped_signals", 0) == count
    async with site.http.get("/metrics", headers={"Authorization": f"Bearer {CALLER}"}) as response:
        assert "quorate_dropped_signals 1.0" in await response.text()
    await scene.send("POST", f"/v1/tasks/{run}/retry", {})
    assert "signals_dropped" not in await problems(site)


@pytest.mark.parametrize("reason", ["diverged", "needs_intervention", "journal_full"])
async def test_held_run_is_reported_with_its_schedule(site: Site, reason: Hold) -> None:
    run = await start_run(site)
    assert "schedules_blocked" not in await problems(site)
    hold(site, run, reason)
    detail = (await problems(site, as_tenant=True))["schedules_blocked"]
    assert detail.startswith(f"Schedule {OWN}/nightly cannot start a new run, because its run {run} ")
    assert reason in detail
    async with site.http.get("/metrics", headers={"Authorization": f"Bearer {CALLER}"}) as response:
        assert "quorate_blocked_schedules 1.0" in await response.text()
    await Scene(site, OWN).send("POST", f"/v1/tasks/{run}/cancel", {"force": True})
    assert "schedules_blocked" not in await problems(site)


@pytest.mark.parametrize("overlap", ["allow", "replace"])
async def test_held_run_that_delays_no_other_is_no_problem_of_its_schedule(site: Site, overlap: str) -> None:
    hold(site, await start_run(site, overlap), "needs_intervention")
    assert "schedules_blocked" not in await problems(site)


async def test_held_descendant_is_found_at_any_depth_among_many_others(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(holds, "MAX_EXAMINED", 2)
    run = await start_run(site)
    sibling, *_, branch = call(site, run, count=50)
    (inner,) = call(site, branch)
    *_, leaf = call(site, inner, "shop.charge", count=50)
    call(site, sibling, "shop.charge")
    site.peer.park(leaf)
    for ancestor in (run, branch, inner):
        info = await why(site, ancestor)
        assert [(task["id"], task["reason"]) for task in info["held_descendants"]] == [(leaf, "needs_intervention")]
        assert f"Its descendant {leaf} (shop.charge) is held" in info["explanation"]
    assert (await why(site, sibling))["held_descendants"] == []
    assert f"its run {run} waits for task {leaf}" in (await problems(site))["schedules_blocked"]


async def test_held_descendant_in_a_foreign_namespace_is_not_disclosed(site: Site) -> None:
    run = await start_run(site)
    (child,) = call(site, run, namespace=FOREIGN)
    hold(site, child, "diverged")
    assert child in (await why(site, run))["explanation"]
    assert child in (await problems(site))["schedules_blocked"]
    schedule = await Scene(site, OWN).send("GET", f"/v1/schedules/nightly?namespace={OWN}", principal=OTHER)
    seen = str([await why(site, run, OTHER), await problems(site, as_tenant=True), schedule])
    assert (child in seen, "diverged" in seen) == (False, False)


async def test_dashboard_shows_that_a_child_task_has_diverged_and_is_not_running(open_site: OpenSite) -> None:
    site = await open_site(HttpSettings())
    declare(site)
    root = site.peer.put(handler=FLOW, namespace=OWN)
    (child,) = call(site, root, "builtin.echo")
    hold(site, child, "diverged")
    text = (await Visitor(site).get(f"task?id={child}")).text
    assert "builtin.echo diverged" in text
    assert "1 suspended the cause" in text
    assert "Needs an operator: builtin.echo diverged" in (await Visitor(site).get(f"task?id={root}")).text


async def test_dashboard_links_to_a_held_descendant(open_site: OpenSite) -> None:
    site = await open_site(HttpSettings())
    declare(site)
    root = site.peer.put(handler=FLOW, namespace=OWN)
    (leaf,) = call(site, call(site, root)[0])
    hold(site, leaf, "diverged")
    page = await Visitor(site).get(f"task?id={root}")
    assert leaf in page.html.partition('id="held-descendants"')[2].partition("</p>")[0]
