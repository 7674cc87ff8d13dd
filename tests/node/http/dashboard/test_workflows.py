"""Tests of the page of a workflow, and of workflows in the task list."""

import itertools
import re
from collections.abc import Sequence
from html import unescape
from typing import Any

import pytest

from quorate.consensus.protocol.commands import AppendJournal, Finish
from quorate.node.http.dashboard.api_client import ApiClient
from quorate.node.http.dashboard.journal import ROWS
from quorate.node.http.settings import HttpSettings
from quorate.node.security.authorization import Permissions
from quorate.node.security.tokens import hash_token
from quorate.scheduling.model.journal import (
    CallCancelled,
    Called,
    Ended,
    Hold,
    Observed,
    Record,
    Replied,
    SignalSkipped,
    Suspend,
    WorkflowStatus,
)
from quorate.scheduling.model.task import State, TaskError, TaskId
from tests.node.http.conftest import OpenSite, Site
from tests.node.http.dashboard.visitor import Page, Visitor
from tests.node.http.fake_peer import START_MS
from tests.node.http.tasks.test_workflows import FLOW, declare, suspend


@pytest.fixture
async def site(open_site: OpenSite) -> Site:
    site = await open_site(HttpSettings())
    declare(site)
    return site


def call_id(number: int) -> TaskId:
    return TaskId(f"01JD2X5Q8ZK4M7N9{number:010}")


def record(site: Site, task: TaskId, records: Sequence[Record]) -> None:
    fence = site.peer.start(task)
    for number, start in enumerate(range(0, len(records), 200), 1):
        site.peer._apply(AppendJournal(task, fence, number, WorkflowStatus(1), tuple(records[start : start + 200])))
    site.peer._apply(Finish(task, fence, (Suspend(WorkflowStatus(len(records) + 9), None, "signal go"),)))


def rows(page: Page) -> list[str]:
    found = re.findall(r'<tr id="entry-.*?</tr>', page.html, re.S)
    return [Page(page.status, page.url, page.headers, row).text for row in found]


async def test_timeline_has_one_row_for_all_tries_of_a_step_and_explains_a_skipped_signal(site: Site) -> None:
    task, step, error = site.peer.put(handler=FLOW), call_id(1), TaskError("Busy", "try later")
    await site.post(f"/v1/tasks/{task}/signals/go", {"value": "soon"})
    tries = [Ended(step, error=error, retry_ms=5), Ended(step, error=error, retry_ms=5), Ended(step, b"42")]
    record(site, task, [Called(step, "step", "quote", '{"n":1}', "shop.py:7"), *tries, SignalSkipped(0, "not a bool")])
    signal, quote = rows(await Visitor(site).get(f"task?id={task}"))
    assert signal.startswith('go signal "soon" not a bool skipped')
    assert quote.startswith('quote step {"n":1} → 42 2 failures, last Busy: try later succeeded')
    assert "shop.py:7" in quote


@pytest.mark.parametrize("result_bytes", [1, 30_000])
async def test_pages_show_each_call_once_with_an_outcome_that_came_much_later(site: Site, result_bytes: int) -> None:
    task, numbers = site.peer.put(handler=FLOW), range(2 * ROWS + 20)
    calls = [Called(call_id(n), "step", f"step{n}") for n in numbers]
    record(site, task, [*calls, *(Ended(call_id(n), b'"%d %s"' % (n, b"x" * result_bytes)) for n in numbers)])
    visitor, urls, seen = Visitor(site), [f"task?id={task}"], list[str]()
    while urls:
        page = await visitor.get(unescape(urls[0]))
        seen[:0], urls = rows(page), re.findall(r'rel="next" href="([^"]+)"', page.html)
        assert len(page.html) < 100_000
    assert [row.split()[:4] for row in seen] == [[f"step{n}", "step", "→", f'"{n}'] for n in numbers]
    assert (await visitor.get(f"task?id={task}&before=-1")).status == 400


async def test_page_reads_only_the_end_of_a_long_journal(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    task, call, bodies = site.peer.put(handler=FLOW), ApiClient.call, list[bytes]()
    steps = [(Called(call_id(n), "step", f"step{n}"), Ended(call_id(n), b"1")) for n in range(5_000)]
    record(site, task, list(itertools.chain[Record](*steps)))

    async def spy(*args: Any, **kwargs: Any) -> bytes:
        bodies.append(await call(*args, **kwargs))
        return bodies[-1]

    monkeypatch.setattr(ApiClient, "call", spy)
    found = rows(await Visitor(site).get(f"task?id={task}"))
    assert (len(found), found[-1].split()[0]) == (ROWS, "step4999")
    assert b"".join(bodies).count(b'"event"') <= 4 * ROWS


@pytest.mark.parametrize(
    ("hold", "advice", "buttons"),
    [
        ("", "Waiting for the cause", []),
        ("diverged", "The cause. The workflow starts and compensates nothing", []),
        ("journal_full", "Raise limits.journal_entries", ["Resume"]),
        ("deadlocked", "The cause. Create locks", ["Resume"]),
        ("needs_intervention", "The cause. Fix the cause", ["Repeat compensation", "Skip compensation"]),
    ],
)
async def test_page_states_the_wait_or_hold_with_its_remedy(
    site: Site, hold: Hold, advice: str, buttons: list[str]
) -> None:
    page = await Visitor(site).get(f"task?id={suspend(site, 'the cause', hold)}")
    assert advice in page.text
    assert re.findall(r'<button class="(?:primary)?">([^<]+)', page.html) == [*buttons, "Cancel", "Force cancel"]


async def test_list_shows_the_wait_of_a_workflow_instead_of_its_attempts(site: Site) -> None:
    task = suspend(site, f"task shop.charge ({call_id(1)})")
    text = (await Visitor(site).get("tasks")).text
    assert re.search(rf"{FLOW} workflow {task} Waiting for task shop.charge waiting default \d+ ms", text)


async def test_signal_form_rejects_invalid_json_and_sends_once_if_submitted_twice(site: Site) -> None:
    task, visitor = suspend(site, "signal shop:approval or signal other"), Visitor(site)
    page = await visitor.get(f"task?id={task}")
    assert 'name="name" value="shop:approval"' in page.html
    assert '<option value="other">' in page.html
    form = Page(200, page.url, page.headers, page.html.partition('id="signal"')[2])
    fields = [*form.hidden_fields("change-task"), ("name", "shop:approval")]
    assert "got 'yes', expected JSON" in (await visitor.post("change-task", [*fields, ("value", "yes")])).text
    for _ in range(2):
        page = await visitor.post("change-task", [*fields, ("value", '{"cents": 5}')])
        assert "The signal shop:approval was sent" in page.text
    (signal,) = rows(page)
    assert signal.startswith('shop:approval signal {"cents":5} received')


async def test_cancel_is_a_request_and_force_ends_the_workflow(site: Site) -> None:
    task, visitor = suspend(site, "signal go"), Visitor(site)
    page = await visitor.press(await visitor.get(f"task?id={task}"), "Cancel")
    assert "was asked to cancel" in page.text
    assert f"{FLOW} cancelling" in page.text
    assert "without its cleanup" in (await visitor.press(page, "Force cancel")).text
    assert (await site.get(f"/v1/tasks/{task}"))[1]["state"] == State.CANCELLED


@pytest.mark.parametrize("action", ["signal", "skip", "force"])
async def test_actions_need_the_permission_and_the_csrf_token(open_site: OpenSite, action: str) -> None:
    principals = {"viewer": Permissions(granted=frozenset({"read"})), "root": Permissions()}
    tokens = {hash_token(name): name for name in principals}
    site = await open_site(HttpSettings(requires_auth=True, tokens=tokens, principals=principals))
    declare(site)
    task, visitor = suspend(site, "the compensation failed", "needs_intervention"), Visitor(site)
    fields = [("id", task), ("action", action), ("name", "go"), ("key", "k")]
    await visitor.log_in("viewer")
    assert "change-task" not in (await visitor.get(f"task?id={task}")).html
    assert 'id="notice" class="banner bad"' in (await visitor.post("change-task", fields)).html
    await visitor.log_in("root")
    assert (await visitor.post("change-task", [*fields, ("csrf", "forged")])).status == 403
    assert "No calls" in (await visitor.get(f"task?id={task}")).text
    assert 'id="notice" class="banner good"' in (await visitor.post("change-task", fields)).html


async def test_long_result_is_complete_on_request(site: Site) -> None:
    task, visitor = site.peer.put(handler=FLOW), Visitor(site)
    record(site, task, [Called(call_id(1), "step", "quote"), Ended(call_id(1), b'"%s tail"' % (b"x" * 60_000))])
    page = await visitor.get(f"task?id={task}")
    (link,) = re.findall(r'href="([^"#]+)#entry-1">Complete result', page.html)
    assert "x tail" not in page.text
    assert "x" * 60_000 + " tail" in (await visitor.get(unescape(link))).text


async def test_timeout_of_a_signal_is_shown_as_its_wait_each_time_that_the_code_repeats_it(site: Site) -> None:
    task, due_ms = site.peer.put(handler=FLOW), START_MS + 3_600_000
    first, second = (Called(call_id(n), "timer", "timer", line="shop.py:7", due_ms=due_ms) for n in (1, 2))
    sleep = Called(call_id(3), "timer", "timer", line="shop.py:9", due_ms=due_ms)
    abandoned = Called(call_id(5), "signal", "stop", line="shop.py:11")
    record(site, task, [first, Called(call_id(4), "signal", "go", line="shop.py:7"), second, sleep, abandoned])
    found = [row.partition(" shop.py")[0] for row in rows(await Visitor(site).get(f"task?id={task}"))]
    assert found == [
        *["Wait for go, up to 1 h signal wait waiting 1 h left"] * 2,
        "Wait for 1 h timer waiting 1 h left",
        "Wait for stop signal wait not received",
    ]


async def test_action_on_all_matching_workflows_leaves_other_tasks_alone(site: Site) -> None:
    suspend(site, "signal go")
    site.peer.put()
    visitor = Visitor(site)
    for query in ("queue=default", "state=waiting", "awaiting=go"):
        page = await visitor.get(f"workflows?{query}")
        assert ("Waiting 1" in page.text, "Attempt" in page.text) == (True, False)
        (action,) = re.findall(r'action="(confirm-tasks[^"]*)"', page.html)
        assert "Cancel 1 task?" in (await visitor.post(unescape(action), [("action", "cancel:matching")])).text


async def test_timeline_shows_how_each_update_was_answered(site: Site) -> None:
    task = site.peer.put(handler=FLOW)
    for key in "abc":
        await site.post(f"/v1/tasks/{task}/updates/add", {"value": key}, Idempotency_Key=key)
    answers = (Replied(0, b"1"), Replied(1, rejection="sold out"))
    site.peer._apply(AppendJournal(task, site.peer.start(task), 1, WorkflowStatus(4, {"add": 2}), answers))
    await site.post(f"/v1/tasks/{task}/cancel", {"force": True})
    found = [row.partition(" +")[0] for row in rows(await Visitor(site).get(f"task?id={task}"))]
    assert found == ['add update "a" → 1 replied', 'add update "b" sold out rejected', 'add update "c" unread']


async def test_timeline_shows_the_current_wait_but_not_one_that_its_signal_has_overtaken(site: Site) -> None:
    task = site.peer.put(handler=FLOW)
    await site.post(f"/v1/tasks/{task}/signals/early", {})
    timer = Called(call_id(2), "timer", "timer", line="shop.py:7", due_ms=START_MS + 3_600_000)
    wait = Called(call_id(3), "signal", "go", line="shop.py:7")
    fence, status = site.peer.start(task), WorkflowStatus(2, {"early": 1}, awaited=("go",))
    records = (Called(call_id(1), "signal", "early"), Observed("signal", "0"), timer, wait)
    site.peer._apply(AppendJournal(task, fence, 1, status, records))
    site.peer._apply(AppendJournal(task, fence, 2, status, (CallCancelled(timer.call),)))
    found = [re.split(r" \+| shop", row)[0] for row in rows(await Visitor(site).get(f"task?id={task}"))]
    assert found == [
        "early signal received",
        "Wait for go, up to 1 h signal wait ended early",
        "Wait for go signal wait waiting",
    ]


async def test_task_tabs_and_bulk_preview_call_a_suspended_workflow_waiting(site: Site) -> None:
    task, visitor = suspend(site, "signal go"), Visitor(site)
    assert "Waiting 1" in (await visitor.get("tasks")).text
    preview = await visitor.post("confirm-tasks?queue=default", [("action", "cancel:matching")])
    assert f"{task} waiting" in preview.text
