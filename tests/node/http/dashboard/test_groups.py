"""Tests of the group pages, the outline of a group and its layout."""

import random
import re
import sys
from itertools import combinations
from typing import Any

import pytest

from quorate.api.groups import OutlineInfo, OutlineNodeInfo
from quorate.consensus.fsm.records.groups import GroupMember
from quorate.node.http.dashboard import graph
from quorate.node.http.group_outline import MAX_STEP_NODES, condense
from quorate.scheduling.model.task import TaskId
from tests.node.http.conftest import Site
from tests.node.http.dashboard.visitor import Page, Visitor
from tests.node.http.resources.test_groups import members, submit_group

TASK = {"handler": "shop.charge"}
UNDOABLE = {**TASK, "compensate": {"handler": "shop.ship", "retries": 0}}


def nodes_of(page: Page) -> list[tuple[str, str, str]]:
    """Return the classes, link and position of each node in the graph."""
    return re.findall(r'<a class="graph-node ([^"]+)" href="([^"]+)" transform="([^"]+)"', page.html)


async def task_ids(site: Site, group: str) -> list[TaskId]:
    return [member["id"] for member in await members(site, group)]


async def outline_of(site: Site, body: dict[str, Any]) -> tuple[list[int], list[list[int]]]:
    _, outline = await site.get(f"/v1/groups/{(await submit_group(site, body))['id']}/outline")
    return [sum(node["counts"].values()) for node in outline["nodes"]], outline["edges"]


async def test_list_filters_by_health_mode_name_and_label(site: Site) -> None:
    saga = (await submit_group(site, {"mode": "saga", "name": "order 1", "steps": [TASK]}))["id"]
    body = {"mode": "parallel", "name": "<i>report", "labels": {"team": "red"}, "tasks": [TASK]}
    report = (await submit_group(site, body))["id"]
    site.peer.succeed((await task_ids(site, report))[0])
    visitor = Visitor(site)
    for query, expected in {
        "": [report, saga],
        "health=done": [report],
        "mode=saga": [saga],
        "prefix=ord": [saga],
        "label=team%3Dred": [report],
        "health=done&mode=saga": [],
    }.items():
        page = await visitor.get(f"groups?{query}")
        assert re.findall(r'<tr id="group-(\w+)"', page.html) == expected, query
        assert "<i>" not in page.html
    assert "Invalid filter “health”" in (await visitor.get("groups?health=x")).text


async def test_stuck_saga_is_retried_and_resolved_without_moving_its_nodes(site: Site) -> None:
    saga = (await submit_group(site, {"mode": "saga", "name": "<i>", "steps": [UNDOABLE, UNDOABLE, TASK]}))["id"]
    first, second, third = await task_ids(site, saga)
    visitor, url = Visitor(site), f"group?id={saga}"
    before = nodes_of(await visitor.get(url))
    assert [link for _, link, _ in before] == [f"task?id={task}" for task in (first, second, third)]
    layouts = graph._compute_layout.cache_info().misses
    site.peer.succeed(first)
    site.peer.succeed(second)
    site.peer.fail(third)
    site.peer.fail((await task_ids(site, saga))[-1])

    page = await visitor.press(await visitor.get(url), "Retry compensation")
    assert nodes_of(page)[3][0] == "ready compensation"
    site.peer.fail((await task_ids(site, saga))[-1])
    stuck = await visitor.get(url)
    assert "This saga needs an operator" in stuck.text
    assert "<i>" not in stuck.html
    await visitor.press(stuck, "Mark as resolved")
    site.peer.fail((await task_ids(site, saga))[-1])
    page = await visitor.press(stuck, "Mark as resolved")
    assert "Nothing was changed" in page.text, "the outdated page refers to the second step"

    after = nodes_of(page)
    states = ["succeeded", "succeeded", "failed", "failed compensation", "resolved compensation"]
    assert [classes for classes, _, _ in after] == states
    assert [node[1:] for node in after[:3]] == [node[1:] for node in before]
    assert graph._compute_layout.cache_info().misses == layouts


async def test_stuck_saga_is_unfinished_and_its_last_step_is_skipped(site: Site) -> None:
    saga = (await submit_group(site, {"mode": "saga", "steps": [UNDOABLE, TASK, TASK]}))["id"]
    first, second, _ = await task_ids(site, saga)
    site.peer.succeed(first)
    site.peer.fail(second)
    site.peer.fail((await task_ids(site, saga))[-1])
    page = await Visitor(site).get(f"group?id={saga}")
    assert [state for state, _, _ in nodes_of(page)] == ["succeeded", "failed", "skipped", "failed compensation"]
    assert 'aria-label="1 succeeded, 1 failed, 1 skipped"' in page.html
    assert page.html.count('class="badge skipped"') == 1
    assert "75% finished, 1 failed" in (await Visitor(site).get("groups")).text


async def test_group_is_cancelled_and_retried(site: Site) -> None:
    group = (await submit_group(site, {"mode": "sequential", "steps": [TASK, TASK]}))["id"]
    visitor = Visitor(site)
    page = await visitor.press(await visitor.get(f"group?id={group}"), "Cancel")
    assert [state for state, _, _ in nodes_of(page)] == ["cancelled", "cancelled"]
    assert [state for state, _, _ in nodes_of(await visitor.press(page, "Retry"))] == ["ready", "blocked"]
    assert (await visitor.get("group?id=unknown")).status == 404


async def test_wide_stage_is_one_node_that_shows_its_failures(site: Site) -> None:
    body = {"mode": "map_reduce", "items": [0] * 2_500, "map": TASK, "reduce": TASK, "failure_tolerance": 50}
    group = (await submit_group(site, body))["id"]
    site.peer.fail((await task_ids(site, group))[0])
    page = await Visitor(site).get(f"group?id={group}")
    assert [state for state, _, _ in nodes_of(page)] == ["failed", "blocked"]
    assert "2,500 map tasks (map-1 to map-2500), shop.charge: 1 failed, 2,499 ready" in page.text


async def test_outline_has_one_node_for_each_stage_of_a_pipeline(site: Site) -> None:
    body = {"mode": "pipelined", "items": [0] * 50, "stages": [TASK] * 3, "buffer": 1}
    assert await outline_of(site, body) == ([50, 50, 50], [[0, 1], [1, 2]])


async def test_outline_divides_a_long_chain_into_ranges(site: Site) -> None:
    sizes, edges = await outline_of(site, {"mode": "sequential", "steps": [TASK] * 100})
    assert (sizes, edges) == ([10] * 10, [[n, n + 1] for n in range(9)])


async def test_outline_includes_tasks_that_are_added_later(site: Site) -> None:
    group = (await submit_group(site, {"mode": "parallel", "tasks": [TASK], "open": True}))["id"]
    await site.get(f"/v1/groups/{group}/outline")
    await site.post(f"/v1/groups/{group}/tasks", {"tasks": [{**TASK, "after": await task_ids(site, group)}]})
    assert (await site.get(f"/v1/groups/{group}/outline"))[1]["edges"] == [[0, 1]]


@pytest.mark.parametrize("size", [1, 3, 12, 40, 300])
def test_random_graph_is_drawn_completely_and_without_overlaps(size: int) -> None:
    for seed in range(20):
        rng, group = random.Random(seed), list[GroupMember]()
        for n in range(size):
            after = tuple(member.task for member in rng.sample(group, min(n, rng.randrange(seed % 7 + 1))))
            group.append(GroupMember(TaskId(str(n)), TaskId(""), n + 1, "task", "", f"h{rng.randint(0, seed)}", after))
        shape = condense(group, is_pipeline=False)
        assert len(shape.nodes) <= MAX_STEP_NODES
        assert sorted(int(task) for node in shape.nodes for task in node.tasks) == list(range(size))
        outline = OutlineInfo("", [OutlineNodeInfo(None, "", "", None, None, {}, None)] * len(shape.nodes), shape.edges)
        drawing = graph.draw_outline(outline, is_saga=False)
        assert len(drawing.edges) == len(shape.edges)
        for one, other in combinations(drawing.nodes, 2):
            assert abs(one.x - other.x) > graph.NODE_WIDTH or abs(one.y - other.y) > graph.NODE_HEIGHT
        graph._compute_layout.cache_clear()
        assert graph.draw_outline(outline, is_saga=False) == drawing


def test_layout_keeps_the_recursion_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    limits = set[int]()
    monkeypatch.setattr("grandalf.layouts.setrecursionlimit", limits.add)
    monkeypatch.setattr(sys, "setrecursionlimit", limits.add)
    graph._compute_layout.__wrapped__(MAX_STEP_NODES, tuple((n, n + 1) for n in range(MAX_STEP_NODES - 1)))
    assert limits <= {sys.getrecursionlimit()}


def test_independent_tasks_are_drawn_in_submission_order() -> None:
    assert graph._compute_layout(3, ()).positions == [(0, 0), (0, 1), (0, 2)]
