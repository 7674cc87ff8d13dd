"""Tests of the task list, the task page and their actions."""

import re
from html import unescape

import pytest

from quorate.node.http.dashboard.pages.tasks import PAGE_SIZE
from quorate.node.http.dashboard.rendering import MAX_JSON_CHARS, format_duration, format_json
from quorate.scheduling.model.task import State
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
