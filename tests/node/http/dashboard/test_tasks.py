"""Tests of the task list, the task page and their actions."""

import re
from html import unescape
from urllib.parse import urljoin

import pytest

from quorate.node.http.dashboard.pages.tasks import PAGE_SIZE
from quorate.node.http.dashboard.rendering import MAX_JSON_CHARS, format_duration, format_json
from quorate.scheduling.model.task import Retry, State
from tests.node.http.conftest import Site
from tests.node.http.dashboard.visitor import Page, Visitor


def listed(page: Page) -> list[str]:
    return re.findall(r'<tr id="task-(\w+)"', page.html)


async def test_list_pages_through_live_and_finished_tasks_keeping_filters(site: Site) -> None:
    tasks = [site.peer.put(handler="shop.ship") for _ in range(PAGE_SIZE + 2)]
    site.peer.put(handler="shop.other")
    site.peer.succeed(tasks[0])
    visitor = Visitor(site)
    first = await visitor.get("tasks?handler=shop.ship&queue=")
    (older,) = re.findall(r'rel="next" href="([^"]+)"', first.html)
    assert listed(first) + listed(await visitor.get(unescape(older))) == tasks[::-1]


@pytest.mark.parametrize("name", ["page", "self", "_Context__self", "isEqualNode"])
async def test_unknown_parameter_is_harmless_and_not_copied_to_filter_form(site: Site, name: str) -> None:
    for _ in range(PAGE_SIZE + 1):
        site.peer.put()
    page = await Visitor(site).get(f"tasks?{name}=x")
    assert (page.status, f'name="{name}"' in page.html) == (200, False)


async def test_search_finds_arguments_and_opens_task_by_id(site: Site) -> None:
    batch = [{"handler": "shop.ship", "args": {"order": order}} for order in ("A-5013", "A-5013", "A-7")]
    live, ended, _ = [task["id"] for task in (await site.post("/v1/tasks", {"tasks": batch}))[1]["tasks"]]
    site.peer.succeed(ended)
    visitor = Visitor(site)
    assert listed(await visitor.get("tasks?search=A-5013")) == [ended, live]
    assert (await visitor.get(f"tasks?search={live.lower()}")).url == f"/ui/task?id={live}"


async def test_list_explains_empty_results_and_invalid_filters(site: Site) -> None:
    visitor = Visitor(site)
    assert "No tasks yet" in (await visitor.get("tasks")).text
    assert "No tasks match" in (await visitor.get("tasks?state=failed")).text
    assert "Invalid filter “label”" in (await visitor.get("tasks?label=oops")).text


async def test_task_page_shows_failure_and_retries_it(site: Site) -> None:
    task = site.peer.put()
    site.peer.start(task)
    site.peer.fail_running(task, "CardDeclined")
    visitor = Visitor(site)
    page = await visitor.get(f"task?id={task}")
    assert "Error CardDeclined" in page.text
    assert "Duration 1 failed" in page.text
    page = await visitor.post("change-task", page.hidden_fields("change-task"))
    assert "The task will run again" in page.text
    assert "Why is it waiting?" in page.text
    assert "The task will run again" not in (await visitor.get(page.url)).text


async def test_unknown_task_gets_error_page(site: Site) -> None:
    page = await Visitor(site).get("task?id=01ARZ3NDEKTSV4RRFFQ69G5FAV")
    assert (page.status, "Go to the overview" in page.text) == (404, True)


@pytest.mark.parametrize("query", ["handler=shop.ship", "handler=shop.ship&submitted_before=2100-01-01T00:00:00Z"])
async def test_bulk_action_changes_only_the_tasks_that_were_counted(site: Site, query: str) -> None:
    counted = [site.peer.put(handler="shop.ship", held=True) for _ in range(3)]
    other = site.peer.put(handler="shop.other", held=True)
    site.peer.advance_time(1)
    visitor = Visitor(site)
    page = await visitor.post(f"confirm-tasks?{query}", [("action", "ready:matching"), ("back", "tasks")])
    assert "Ready 3 tasks?" in page.text
    site.peer.advance_time(1)
    later = site.peer.put(handler="shop.ship", held=True)
    page = await visitor.post(f"change-tasks?{query}", page.hidden_fields("change-tasks"))
    assert "Readied 3 tasks." in page.text
    states = [site.peer.machine.tasks[task].state for task in (*counted, other, later)]
    assert states == [State.READY] * 3 + [State.HELD] * 2


async def test_bulk_action_on_selection_ignores_other_tasks(site: Site) -> None:
    chosen, other = site.peer.put(), site.peer.put()
    visitor = Visitor(site)
    assert "Select at least one" in (await visitor.post("confirm-tasks", [("action", "cancel:selected")])).text
    page = await visitor.post("confirm-tasks", [("action", "cancel:selected"), ("id", chosen)])
    assert "Cancelled 1 task." in (await visitor.post("change-tasks", page.hidden_fields("change-tasks"))).text
    assert list(site.peer.machine.tasks) == [other]


@pytest.mark.parametrize(
    ("seconds", "text"),
    [(-1, "0 ms"), (0.0042, "4.2 ms"), (0.9999, "1 s"), (4.25, "4.2 s"), (59.7, "1 min"), (90_061, "1 d 1 h")],
)
def test_format_duration(seconds: float, text: str) -> None:
    assert format_duration(seconds) == text


def test_format_json_shortens_large_values() -> None:
    assert len(format_json(["x" * 1000] * 1000)) < MAX_JSON_CHARS + 100


async def test_task_page_links_to_relatives_and_pages_through_children(site: Site) -> None:
    root = site.peer.put()
    children = site.peer.stage(root, PAGE_SIZE + 2)
    (grandchild,) = site.peer.stage(children[0], 1)
    visitor = Visitor(site)
    first = await visitor.get(f"task?id={root}")
    (older,) = re.findall(r'rel="next" href="([^"]+)"', first.html)
    assert listed(first) + listed(await visitor.get(unescape(older))) == children[::-1]
    assert f"Ready {PAGE_SIZE + 1} Succeeded 1" in first.text
    leaf = await visitor.get(f"task?id={grandchild}")
    assert f"Parent {children[0]} Root {root}" in leaf.text
    assert "Children" not in leaf.text
    assert listed(await visitor.get(f"tasks?root={root}"))[0] == grandchild


async def test_list_shows_shortened_and_escaped_arguments(site: Site) -> None:
    await site.post("/v1/tasks", {"handler": "shop.ship", "args": {"note": "<b>" + "é" * 10_000}})
    page = await Visitor(site).get("tasks")
    assert '{"note":"<b>éé' in page.text
    assert ("<b>" in page.html, "é…" in page.text, page.html.count("é") < 100) == (False, True, True)


async def test_retrying_tasks_are_distinguished_from_delayed_ones(site: Site) -> None:
    delayed, retrying = site.peer.put(delay_ms=600_000), site.peer.put(retry=Retry(3))
    site.peer.fail(retrying, retry_ms=1_000)
    visitor = Visitor(site)
    page = await visitor.get("tasks?state=scheduled")
    assert listed(page) == [retrying, delayed]
    assert re.findall(r'<td><span class="badge \w+">(\w+)', page.html) == ["retrying", "scheduled"]
    assert "Scheduled 2 Retrying 1" in page.text
    assert listed(await visitor.get("tasks?state=scheduled&reason=retrying")) == [retrying]
    site.peer.advance_time(2)
    _, info = await site.get(f"/v1/tasks/{retrying}")
    assert (info["state"], info["reason"]) == ("ready", None)


async def test_task_that_never_ran_is_shown_as_skipped_and_stays_open(site: Site) -> None:
    first = site.peer.put()
    second = site.peer.put(after=(first,))
    site.peer.fail(first)
    visitor = Visitor(site)
    page = await visitor.get("tasks")
    assert re.findall(r'<td><span class="badge (\w+)">', page.html) == ["skipped", "failed"]
    assert "Failed 1 and 1 skipped" in page.text
    detail = await visitor.get(f"task?id={second}")
    assert ("did not run" in detail.text, "error-text" in detail.html) == (True, False)
    assert (await site.get("/v1/statistics"))[1]["total"]["failed"] == 1
    assert (await site.get("/v1/statistics/failures"))[1]["total"] == 2


async def test_time_filter_limits_list_counts_and_action_on_matching_tasks(site: Site) -> None:
    old = site.peer.put(held=True)
    site.peer.advance_time(1_000)
    recent = site.peer.put(held=True)
    visitor = Visitor(site)
    page = await visitor.get("tasks?since=15m")
    assert (listed(page), "Held 1" in page.text) == ([recent], True)
    assert listed(await visitor.get("tasks?since=1h")) == [recent, old]
    (action,) = re.findall(r'action="(confirm-tasks[^"]*)"', page.html)
    await visitor.press(await visitor.post(unescape(action), [("action", "cancel:matching")]), "Cancel 1 task")
    assert list(site.peer.machine.tasks) == [old]
    assert "Invalid filter “since”" in (await visitor.get("tasks?since=never")).text


@pytest.mark.parametrize(("query", "count"), [("open_failures=true", 3), ("failure_group=default/shop.ship,Down", 2)])
async def test_retry_of_matching_tasks_keeps_the_failure_filters(site: Site, query: str, count: int) -> None:
    for error in ("Down", "Down", "Invalid"):
        site.peer.start(task := site.peer.put(handler="shop.ship"))
        site.peer.fail_running(task, error)
    visitor = Visitor(site)
    (action,) = re.findall(r'action="(confirm-tasks[^"]*)"', (await visitor.get(f"tasks?state=failed&{query}")).html)
    await visitor.press(await visitor.post(unescape(action), [("action", "retry:matching")]), f"Retry {count} tasks")
    assert len(listed(await visitor.get("tasks?retried=true"))) == count
    assert (await site.get("/v1/statistics/failures"))[1]["total"] == 3 - count


@pytest.mark.parametrize("url", ["nothing", "tasks/", "tasks/01/x"])
async def test_unknown_url_gets_error_page_with_working_links(site: Site, url: str) -> None:
    visitor = Visitor(site)
    page = await visitor.get(url)
    assert (page.status, page.url) == (404, f"/ui/{url}")
    for link in re.findall(r'(?:href|src)="([^"#]+)"', page.html):
        assert (await visitor.get(urljoin(page.url, unescape(link)))).status == 200, link
