"""One action on everything that a filter matches: as many ordinary operations, each with its own answer."""

from typing import Any

import msgspec
import pytest

from quorate.consensus.protocol.commands import Cancel, PurgeTasks, Refused
from quorate.node.http.tasks import bulk
from quorate.scheduling.model.task import State, TaskId
from tests.node.http.conftest import Site
from tests.node.http.fake_peer import START_MS


async def post_bulk(site: Site, **body: object) -> tuple[list[dict[str, Any]], dict[str, Any]]:
    """(lines, summary) of an operation that is carried out."""
    async with site.http.post("/v1/tasks/bulk", json=body) as answer:
        assert answer.status == 200, await answer.text()
        assert answer.content_type == "application/x-ndjson"
        *lines, end = [msgspec.json.decode(line) for line in (await answer.read()).splitlines()]
    return lines, end["summary"]


def states(site: Site, tasks: list[TaskId]) -> list[str]:
    found = [site.peer.find(task) for task in tasks]
    return [str(task.state) if task else "gone" for task in found]


async def test_cancelling_in_bulk_cancels_what_the_filter_matches_and_nothing_else(site: Site) -> None:
    """One line per task, newest first, then the sum."""
    slow = [site.peer.put(queue="slow") for _ in range(3)]
    fast = site.peer.put(queue="fast")
    lines, summary = await post_bulk(site, action="cancel", filter={"queue": "slow"}, reason="not wanted")
    assert [(line["id"], line["status"], line["outcome"]) for line in lines] == [
        (task, 200, "done") for task in reversed(slow)
    ]
    assert summary == {"matched": 3, "done": 3, "refused": 0, "unknown": 0, "cursor": None, "stopped": ""}
    assert states(site, [*slow, fast]) == ["cancelled"] * 3 + ["ready"]
    assert all(isinstance(command, Cancel) and command.reason == "not wanted" for command in site.peer.called)


async def test_a_dry_run_counts_and_shows_some_and_changes_nothing(site: Site) -> None:
    tasks = [site.peer.put(namespace="shop") for _ in range(12)]
    body = {"action": "cancel", "filter": {"namespace": "shop"}, "dry_run": True}
    status, told = await site.post("/v1/tasks/bulk", body)
    assert (status, told["matched"], told["more"], len(told["sample"])) == (200, 12, False, 10)
    assert told["sample"][0]["id"] == tasks[-1]
    status, told = await site.post("/v1/tasks/bulk", {**body, "limit": 5})
    assert (told["matched"], told["more"]) == (5, True)
    assert not site.peer.called
    assert states(site, tasks) == ["ready"] * 12


async def test_tasks_that_failed_are_tried_again_the_oldest_first(site: Site) -> None:
    """So that what a task depends on lives again before it."""
    failed = [site.peer.put() for _ in range(3)]
    for task in failed:
        site.peer.fail(task)
    done = site.peer.put()
    site.peer.succeed(done)
    lines, summary = await post_bulk(site, action="retry", filter={"error": "GatewayDown"})
    assert [line["id"] for line in lines] == failed
    assert summary["done"] == 3
    assert states(site, [*failed, done]) == ["ready"] * 3 + ["succeeded"]


async def test_what_is_forgotten_is_gone_with_its_key(site: Site) -> None:
    """The same key may be used for something else at once."""
    task = site.peer.put(key="once", digest=b"1")
    site.peer.succeed(task)
    live = site.peer.put()
    _, summary = await post_bulk(site, action="forget", filter={"handler": "shop.charge"})
    assert summary["done"] == 1
    assert site.peer.machine.by_key("default", "once") is None
    status, _ = await site.post("/v1/tasks", {"handler": "shop.ship", "key": "once"})
    assert status == 201
    assert states(site, [live]) == ["ready"]


async def test_what_a_living_task_needs_is_not_forgotten(site: Site) -> None:
    needed = site.peer.put()
    waits = site.peer.put(after=(needed,), held=True)
    site.peer.succeed(needed)
    lines, summary = await post_bulk(site, action="forget", all=True)
    assert [(line["id"], line["status"], line["type"]) for line in lines] == [
        (needed, 409, "urn:quorate:problem:needed")
    ]
    assert (summary["refused"], summary["done"]) == (1, 0)
    assert states(site, [needed, waits]) == ["succeeded", "held"]


async def test_it_stops_at_the_limit_and_goes_on_with_the_cursor(site: Site) -> None:
    """And what came after it had begun is not meant."""
    tasks = [site.peer.put() for _ in range(5)]
    lines, summary = await post_bulk(site, action="cancel", all=True, limit=2)
    assert ([line["id"] for line in lines], summary["stopped"]) == ([tasks[4], tasks[3]], "limit")
    later = site.peer.put()
    lines, summary = await post_bulk(site, action="cancel", all=True, cursor=lines[0]["cursor"], limit=2)
    assert [line["id"] for line in lines] == [tasks[2], tasks[1]], "a line's own cursor goes on behind it"
    lines, summary = await post_bulk(site, action="cancel", all=True, cursor=summary["cursor"])
    assert ([line["id"] for line in lines], summary["cursor"]) == ([tasks[0]], None)
    assert states(site, [later]) == ["ready"]


async def test_thousands_go_in_batches_each_behind_a_read_of_its_own(site: Site) -> None:
    count = 2 * bulk.BATCH_SIZE + 1
    for _ in range(count):
        site.peer.put()
    lines, summary = await post_bulk(site, action="cancel", all=True)
    assert summary["done"] == len({line["id"] for line in lines}) == count
    assert not site.peer.machine.tasks
    assert site.peer.reads >= 4


async def test_each_task_has_an_answer_of_its_own(site: Site) -> None:
    """One that is refused does not stop the others."""
    tasks = [site.peer.put() for _ in range(2)]
    site.peer.rejection = Refused("already_ended", "it was faster")
    lines, summary = await post_bulk(site, action="cancel", filter={"ids": tasks})
    assert {(line["status"], line["outcome"]) for line in lines} == {(409, "refused")}
    assert (summary["refused"], summary["stopped"]) == (2, "")


async def test_without_an_answer_the_outcome_is_unknown_and_it_stops_where_it_can_go_on(site: Site) -> None:
    tasks = [site.peer.put() for _ in range(bulk.BATCH_SIZE + 1)]
    site.peer.lossy = True
    async with site.http.post(
        "/v1/tasks/bulk", json={"action": "cancel", "all": True}, headers={"Quorate-Timeout": "0.2"}
    ) as answer:
        *lines, end = [msgspec.json.decode(line) for line in (await answer.read()).splitlines()]
    assert {line["outcome"] for line in lines} == {"unknown"}
    assert end["summary"]["stopped"] == "unknown"
    assert end["summary"]["unknown"] == bulk.BATCH_SIZE
    site.peer.lossy = False
    _, summary = await post_bulk(site, action="cancel", all=True, cursor=end["summary"]["cursor"])
    assert summary["done"] == 1
    assert states(site, tasks[:2]) == ["cancelled", "ready"]


BAD: list[tuple[dict[str, object], str]] = [
    ({"action": "explode", "all": True}, "action"),
    ({"all": True}, "action"),
    ({"action": "cancel"}, "filter"),
    ({"action": "cancel", "filter": {}}, "filter"),
    ({"action": "cancel", "filter": {"queue": "a"}, "all": True}, "all"),
    ({"action": "cancel", "filter": {"colour": "red"}}, "filter.colour"),
    ({"action": "cancel", "filter": {"queue": ""}}, "filter.queue"),
    ({"action": "cancel", "filter": {"state": "succeeded"}}, "filter.state"),
    ({"action": "retry", "filter": {"state": "cancelled"}}, "filter.state"),
    ({"action": "forget", "filter": {"state": "ready"}}, "filter.state"),
    ({"action": "cancel", "filter": {"schedule": "nightly"}}, "filter.schedule"),
    ({"action": "cancel", "filter": {"ids": []}}, "filter.ids"),
    ({"action": "cancel", "filter": {"ids": ["x"]}}, "filter.ids[0]"),
    ({"action": "cancel", "filter": {"submitted_before": "yesterday"}}, "filter.submitted_before"),
    ({"action": "cancel", "filter": {"ended_after": "1960-01-01T00:00:00Z"}}, "filter.ended_after"),
    ({"action": "cancel", "all": True, "limit": 0}, "limit"),
    ({"action": "cancel", "all": True, "cursor": "x"}, "cursor"),
    ({"action": "priority", "all": True}, "priority"),
    ({"action": "priority", "all": True, "priority": 101}, "priority"),
    ({"action": "cancel", "all": True, "priority": 1}, "priority"),
    ({"action": "forget", "all": True, "reason": "because"}, "reason"),
]


@pytest.mark.parametrize(("body", "field"), BAD, ids=lambda value: str(value)[:50])
async def test_what_cannot_be_meant_is_refused_by_name_and_reaches_no_log(
    site: Site, body: dict[str, object], field: str
) -> None:
    site.peer.put()
    status, told = await site.post("/v1/tasks/bulk", body)
    assert (status, told.get("field"), told["outcome"]) == (400, field, "refused"), told
    assert not site.peer.called


async def test_the_cursor_of_another_action_is_refused(site: Site) -> None:
    site.peer.put()
    lines, _ = await post_bulk(site, action="cancel", all=True)
    status, told = await site.post("/v1/tasks/bulk", {"action": "forget", "all": True, "cursor": lines[0]["cursor"]})
    assert (status, told["field"]) == (400, "cursor")


async def test_a_batch_that_history_has_overtaken_is_looked_up_again(site: Site) -> None:
    """Not refused: the caller did nothing wrong."""
    task = site.peer.put()
    site.peer.succeed(task)
    site.peer.reject_once = Refused("stale_lookup", "look again")
    _, summary = await post_bulk(site, action="forget", filter={"state": str(State.SUCCEEDED)})
    assert summary["done"] == 1
    assert sum(isinstance(command, PurgeTasks) for command in site.peer.called) == 2


async def test_lists_know_the_same_filters(site: Site) -> None:
    """Label, reason, error and time; and a word that none can have is refused."""
    red = site.peer.put(labels={"team": "red", "day": "1"})
    site.peer.put(labels={"team": "blue"})
    failed = site.peer.put()
    site.peer.fail(failed)
    instant = f"{(START_MS + 3_600_000) // 1000}"
    for query, expected in (
        ("label=team=red", [red]),
        ("label=team=red,day=1", [red]),
        ("label=team=red,day=2", []),
        ("error=GatewayDown", [failed]),
        ("error=Other", []),
        ("submitted_after=2000-01-01T00:00:00Z&error=GatewayDown", [failed]),
        ("ended_before=2000-01-01T00:00:00Z", []),
        ("ended_after=2000-01-01T00:00:00Z", [failed]),
    ):
        _, told = await site.get(f"/v1/tasks?{query}")
        assert [task["id"] for task in told["tasks"]] == expected, query
    for query, field in (("label=team", "label"), ("error=1", "error"), (f"ended_after={instant}", "ended_after")):
        status, told = await site.get(f"/v1/tasks?{query}")
        assert (status, told["field"]) == (400, field)


async def test_a_reason_that_the_gates_give_is_filtered_by_like_any_other(site: Site) -> None:
    """Of tasks named by their ids as well."""
    lost, fine = site.peer.put(handler="shop.gone"), site.peer.put()
    for wanted in ({"reason": "no_suitable_peer"}, {"reason": "no_suitable_peer", "ids": [lost, fine]}):
        _, told = await site.post("/v1/tasks/bulk", {"action": "cancel", "filter": wanted, "dry_run": True})
        assert [task["id"] for task in told["sample"]] == [lost]
    _, told = await site.get("/v1/tasks?reason=no_suitable_peer")
    assert [task["id"] for task in told["tasks"]] == [lost]


async def test_what_lives_again_hides_nothing_that_is_still_failed(site: Site) -> None:
    """History still has the rows of its earlier end; a batch of nothing else is not the end."""
    failed = [site.peer.put() for _ in range(bulk.BATCH_SIZE + 5)]
    for task in failed:
        site.peer.fail(task)
    await post_bulk(site, action="retry", filter={"state": "failed"}, limit=bulk.BATCH_SIZE)
    _, told = await site.get("/v1/tasks?state=failed&limit=2")
    assert [task["id"] for task in told["tasks"]] == [failed[-1], failed[-2]]
    _, told = await site.get("/v1/tasks?limit=1000")
    assert [task["state"] for task in told["tasks"]] == ["failed"] * 5 + ["ready"] * bulk.BATCH_SIZE
    _, summary = await post_bulk(site, action="retry", filter={"state": "failed"})
    assert summary["done"] == 5
