"""Bulk operations apply one action to every task that matches a filter and report a result per task."""

from typing import Any

import msgspec
import pytest

from quorate.consensus.protocol.commands import Cancel, PurgeTasks, Refused, Unknown
from quorate.consensus.replica.proposer import Reply
from quorate.node.http.tasks import bulk
from quorate.scheduling.model.task import State, TaskId
from tests.node.http.conftest import Site
from tests.node.http.fake_peer import START_MS


async def post_bulk(site: Site, **body: object) -> tuple[list[dict[str, Any]], dict[str, Any]]:
    """Run a bulk operation and return its result lines and its summary."""
    async with site.http.post("/v1/tasks/bulk", json=body) as response:
        assert response.status == 200, await response.text()
        assert response.content_type == "application/x-ndjson"
        *lines, end = [msgspec.json.decode(line) for line in (await response.read()).splitlines()]
    return lines, end["summary"]


def states(site: Site, tasks: list[TaskId]) -> list[str]:
    found = [site.peer.find(task) for task in tasks]
    return [str(task.state) if task else "gone" for task in found]


async def test_bulk_cancel_affects_only_matching_tasks(site: Site) -> None:
    slow = [site.peer.put(queue="slow") for _ in range(3)]
    fast = site.peer.put(queue="fast")
    lines, summary = await post_bulk(site, action="cancel", filter={"queue": "slow"}, reason="not wanted")
    assert [(line["id"], line["status"], line["outcome"]) for line in lines] == [
        (task, 200, "done") for task in reversed(slow)
    ]
    counts = {"matched": 3, "done": 3, "refused": 0, "unknown": 0, "reasons": {}, "descendants": 0}
    assert summary == {**counts, "cursor": None, "stopped": ""}
    assert states(site, [*slow, fast]) == ["cancelled"] * 3 + ["ready"]
    assert all(isinstance(command, Cancel) and command.reason == "not wanted" for command in site.peer.called)


async def test_dry_run_returns_count_and_sample_without_changes(site: Site) -> None:
    tasks = [site.peer.put(namespace="shop") for _ in range(12)]
    body = {"action": "cancel", "filter": {"namespace": "shop"}, "dry_run": True}
    status, data = await site.post("/v1/tasks/bulk", body)
    assert (status, data["matched"], data["more"], len(data["sample"])) == (200, 12, False, 10)
    assert data["sample"][0]["id"] == tasks[-1]
    status, data = await site.post("/v1/tasks/bulk", {**body, "limit": 5})
    assert (data["matched"], data["more"]) == (5, True)
    assert not site.peer.called
    assert states(site, tasks) == ["ready"] * 12


async def test_bulk_retry_processes_oldest_task_first(site: Site) -> None:
    """A dependency is older than the tasks that depend on it, so going from oldest to newest retries it first."""
    failed = [site.peer.put() for _ in range(3)]
    for task in failed:
        site.peer.fail(task)
    done = site.peer.put()
    site.peer.succeed(done)
    lines, summary = await post_bulk(site, action="retry", filter={"error": "GatewayDown"})
    assert [line["id"] for line in lines] == failed
    assert summary["done"] == 3
    assert states(site, [*failed, done]) == ["ready"] * 3 + ["succeeded"]


async def test_bulk_purge_frees_idempotency_key(site: Site) -> None:
    task = site.peer.put(key="once", digest=b"1")
    site.peer.succeed(task)
    live = site.peer.put()
    _, summary = await post_bulk(site, action="purge", filter={"handler": "shop.charge"})
    assert summary["done"] == 1
    assert site.peer.machine.by_key("default", "once") is None
    status, _ = await site.post("/v1/tasks", {"handler": "shop.ship", "key": "once"})
    assert status == 201
    assert states(site, [live]) == ["ready"]


async def test_bulk_purge_refuses_task_that_an_unfinished_task_depends_on(site: Site) -> None:
    dependency = site.peer.put()
    dependent = site.peer.put(after=(dependency,), held=True)
    site.peer.succeed(dependency)
    lines, summary = await post_bulk(site, action="purge", all=True)
    assert [(line["id"], line["status"], line["type"]) for line in lines] == [
        (dependent, 409, "urn:quorate:problem:not_ended"),
        (dependency, 409, "urn:quorate:problem:needed"),
    ]
    assert (summary["refused"], summary["done"]) == (2, 0)
    assert states(site, [dependency, dependent]) == ["succeeded", "held"]


async def test_bulk_does_not_report_an_early_stop_if_the_limit_covers_all_matches(site: Site) -> None:
    for _ in range(2):
        site.peer.fail(site.peer.put())
    _, summary = await post_bulk(site, action="retry", all=True, limit=2)
    assert (summary["done"], summary["stopped"], summary["cursor"]) == (2, "", None)


async def test_bulk_stops_at_limit_and_resumes_from_cursor(site: Site) -> None:
    """Resuming a bulk operation from its cursor must not affect tasks that were submitted after the operation began."""
    tasks = [site.peer.put() for _ in range(5)]
    lines, summary = await post_bulk(site, action="cancel", all=True, limit=2)
    assert ([line["id"] for line in lines], summary["stopped"]) == ([tasks[4], tasks[3]], "limit")
    later = site.peer.put()
    lines, summary = await post_bulk(site, action="cancel", all=True, cursor=lines[0]["cursor"], limit=2)
    assert [line["id"] for line in lines] == [tasks[2], tasks[1]], "a line's cursor resumes after that line"
    lines, summary = await post_bulk(site, action="cancel", all=True, cursor=summary["cursor"])
    assert ([line["id"] for line in lines], summary["cursor"]) == ([tasks[0]], None)
    assert states(site, [later]) == ["ready"]


async def test_large_bulk_operation_does_a_linearizable_read_for_each_batch(site: Site) -> None:
    count = 2 * bulk.BATCH_SIZE + 1
    for _ in range(count):
        site.peer.put()
    lines, summary = await post_bulk(site, action="cancel", all=True)
    assert summary["done"] == len({line["id"] for line in lines}) == count
    assert not site.peer.machine.tasks
    assert site.peer.reads >= 4


async def test_rejected_task_does_not_stop_bulk_operation(site: Site) -> None:
    tasks = [site.peer.put() for _ in range(2)]
    site.peer.rejection = Refused("already_ended", "it was faster")
    lines, summary = await post_bulk(site, action="cancel", filter={"ids": tasks})
    assert {(line["status"], line["outcome"]) for line in lines} == {(409, "refused")}
    assert (summary["refused"], summary["stopped"]) == (2, "")


async def test_bulk_operation_stops_and_returns_resume_cursor_when_write_outcome_is_unknown(site: Site) -> None:
    tasks = [site.peer.put() for _ in range(bulk.BATCH_SIZE + 1)]
    site.peer.lossy = True
    async with site.http.post(
        "/v1/tasks/bulk", json={"action": "cancel", "all": True}, headers={"Quorate-Timeout": "0.2"}
    ) as response:
        *lines, end = [msgspec.json.decode(line) for line in (await response.read()).splitlines()]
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
    ({"action": "purge", "filter": {"state": "ready"}}, "filter.state"),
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
    ({"action": "purge", "all": True, "reason": "because"}, "reason"),
]


@pytest.mark.exhaustive(fast=2)
@pytest.mark.parametrize(("body", "field"), BAD, ids=lambda value: str(value)[:50])
async def test_invalid_bulk_request_is_rejected_without_writing_to_raft_log(
    site: Site, body: dict[str, object], field: str
) -> None:
    site.peer.put()
    status, data = await site.post("/v1/tasks/bulk", body)
    assert (status, data.get("field"), data["outcome"]) == (400, field, "refused"), data
    assert not site.peer.called


async def test_cursor_from_different_action_is_rejected(site: Site) -> None:
    site.peer.put()
    lines, _ = await post_bulk(site, action="cancel", all=True)
    status, data = await site.post("/v1/tasks/bulk", {"action": "purge", "all": True, "cursor": lines[0]["cursor"]})
    assert (status, data["field"]) == (400, "cursor")


async def test_bulk_operation_retries_batch_when_state_machine_rejects_its_task_lookup_as_stale(site: Site) -> None:
    task = site.peer.put()
    site.peer.succeed(task)
    site.peer.reject_once = Refused("stale_lookup", "look again")
    _, summary = await post_bulk(site, action="purge", filter={"state": str(State.SUCCEEDED)})
    assert summary["done"] == 1
    assert sum(isinstance(command, PurgeTasks) for command in site.peer.called) == 2


async def test_task_list_supports_label_error_and_time_filters(site: Site) -> None:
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
        _, data = await site.get(f"/v1/tasks?{query}")
        assert [task["id"] for task in data["tasks"]] == expected, query
    for query, field in (("label=team", "label"), ("error=1", "error"), (f"ended_after={instant}", "ended_after")):
        status, data = await site.get(f"/v1/tasks?{query}")
        assert (status, data["field"]) == (400, field)


async def test_tasks_can_be_filtered_by_the_reason_they_are_waiting(site: Site) -> None:
    lost, fine = site.peer.put(handler="shop.gone"), site.peer.put()
    for task_filter in ({"reason": "no_suitable_peer"}, {"reason": "no_suitable_peer", "ids": [lost, fine]}):
        _, data = await site.post("/v1/tasks/bulk", {"action": "cancel", "filter": task_filter, "dry_run": True})
        assert [task["id"] for task in data["sample"]] == [lost]
    _, data = await site.get("/v1/tasks?reason=no_suitable_peer")
    assert [task["id"] for task in data["tasks"]] == [lost]


async def test_retried_tasks_do_not_hide_remaining_failed_tasks(site: Site) -> None:
    """The task history keeps the old `failed` row of a retried task, and a search for failed tasks skips such rows.

    If a whole page of rows is skipped, the search must read the next page instead of concluding that nothing is left.
    """
    failed = [site.peer.put() for _ in range(bulk.BATCH_SIZE + 5)]
    for task in failed:
        site.peer.fail(task)
    await post_bulk(site, action="retry", filter={"state": "failed"}, limit=bulk.BATCH_SIZE)
    _, data = await site.get("/v1/tasks?state=failed&limit=2")
    assert [task["id"] for task in data["tasks"]] == [failed[-1], failed[-2]]
    _, data = await site.get("/v1/tasks?limit=1000")
    assert [task["state"] for task in data["tasks"]] == ["failed"] * 5 + ["ready"] * bulk.BATCH_SIZE
    _, summary = await post_bulk(site, action="retry", filter={"state": "failed"})
    assert summary["done"] == 5


async def test_retry_whose_outcome_is_unknown_is_proposed_again_and_counted_once(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    task, retry, proposals = site.peer.put(), site.peer.retry, list[TaskId]()
    site.peer.fail(task)

    def lose_first_reply(target: TaskId, deadline: float, reply: Reply, **options: Any) -> None:
        proposals.append(target)
        retry(target, deadline, reply if len(proposals) > 1 else lambda *_: reply(Unknown(), 0), **options)

    monkeypatch.setattr(site.peer, "retry", lose_first_reply)
    _, summary = await post_bulk(site, action="retry", all=True)
    assert (proposals, summary["done"], summary["unknown"], summary["stopped"]) == ([task, task], 1, 0, "")
