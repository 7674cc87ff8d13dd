"""Tests of `/v1/schedules` and of the deadline and timeout fields of a task."""

from typing import Any

import pytest

from quorate.scheduling.model import hlc
from tests.consensus.fsm.harness import START_MS
from tests.node.http.conftest import Site

NIGHTLY: dict[str, Any] = {
    "rule": "30 2 * * *",
    "zone": "Europe/Berlin",
    "task": {"handler": "shop.charge", "args": {"all": True}, "priority": 7},
    "jitter": 5,
    "overlap": "queue",
    "catch_up": "all",
    "catch_up_window": 7200,
    "deadline_after": 60,
}


async def test_schedule_can_be_created_read_and_updated(site: Site) -> None:
    status, data = await site.put("/v1/schedules/nightly?namespace=shop", NIGHTLY)
    assert (status, data["namespace"], data["name"]) == (201, "shop", "nightly")
    for field in ("rule", "zone", "jitter", "overlap", "catch_up", "catch_up_window", "deadline_after"):
        assert data[field] == NIGHTLY[field], field
    assert data["args"] == {"all": True}
    assert hlc.parse_rfc3339(data["next"]) > START_MS
    status, again = await site.put("/v1/schedules/nightly?namespace=shop", {**NIGHTLY, "overlap": "skip"})
    assert (status, again["overlap"], again["next"]) == (200, "skip", data["next"])
    assert (await site.get("/v1/schedules/nightly?namespace=shop"))[1] == again
    assert (await site.get("/v1/schedules"))[1] == {"schedules": [again], "cursor": None}
    assert (await site.get("/v1/schedules?namespace=other"))[1] == {"schedules": [], "cursor": None}


async def test_upcoming_runs_are_marked_when_affected_by_a_daylight_saving_change(site: Site) -> None:
    """In Berlin, any period of 366 days includes a change to daylight-saving time and a change back."""
    await site.put("/v1/schedules/nightly", NIGHTLY)
    _, data = await site.get("/v1/schedules/nightly?n=366")
    assert len({item["at"] for item in data["occurrences"]}) == 366
    moved = [item for item in data["occurrences"] if item["note"] and "skips" in item["note"]]
    twice = [item for item in data["occurrences"] if item["note"] and "twice" in item["note"]]
    assert [item["local"][10:] for item in moved] == ["T03:00:00+02:00"]
    assert [item["local"][10:] for item in twice] == ["T02:30:00+02:00"]
    assert [item["at"][10:] for item in moved] == ["T01:00:00.000Z"]
    for item in data["occurrences"]:
        assert item in moved or item["local"][10:19] == "T02:30:00"


async def test_schedule_can_be_paused_resumed_triggered_and_deleted(site: Site) -> None:
    await site.put("/v1/schedules/nightly", {**NIGHTLY, "overlap": "skip"})
    status, data = await site.post("/v1/schedules/nightly/pause", {})
    assert (status, data["paused"], data["next"]) == (200, True, None)
    status, data = await site.post("/v1/schedules/nightly/resume", {})
    assert (status, data["paused"], bool(data["next"])) == (200, False, True)
    status, triggered = await site.post("/v1/schedules/nightly/trigger", {}, Idempotency_Key="k")
    assert status == 201
    assert (await site.post("/v1/schedules/nightly/trigger", {}, Idempotency_Key="k"))[1] == triggered
    _, task = await site.get(f"/v1/tasks/{triggered['task']}")
    assert (task["schedule"], task["occurrence"], task["priority"]) == ("default/nightly", None, 7)
    status, problem = await site.post("/v1/schedules/nightly/trigger", {})
    assert (status, problem["outcome"]) == (409, "refused")
    for number in range(40):
        assert (await site.post("/v1/schedules/nightly/trigger", {"force": True}, Idempotency_Key=f"k{number}"))[
            0
        ] == 201
    site.peer.expire_tombstones()
    assert (await site.post("/v1/schedules/nightly/trigger", {}, Idempotency_Key="k"))[1] == triggered
    assert (await site.post("/v1/schedules/nightly/trigger", {"force": True}, Idempotency_Key="k"))[0] == 422
    for _ in range(2):
        async with site.http.delete("/v1/schedules/nightly") as response:
            assert response.status == 204
    assert (await site.get("/v1/schedules/nightly"))[0] == 404
    assert (await site.post("/v1/schedules/nightly/trigger", {}))[0] == 404


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("change", "field"),
    [
        ({"rule": "61 * * * *"}, "rule"),
        ({"rule": "0 0 30 2 *"}, "rule"),
        ({"rule": ""}, "rule"),
        ({"zone": "Mars/Olympus"}, "zone"),
        ({"overlap": "perhaps"}, "overlap"),
        ({"catch_up": "some"}, "catch_up"),
        ({"catch_up_window": -1}, "catch_up_window"),
        ({"rule": "every 1s", "catch_up_window": 86_400}, "catch_up_window"),
        ({"jitter": 1e9}, "jitter"),
        ({"deadline_after": -1}, "deadline_after"),
        ({"task": {"handler": "shop.charge", "key": "k"}}, "task.key"),
        ({"task": {"handler": "shop.charge", "deadline": "2036-01-01T00:00:00Z"}}, "task.deadline"),
        ({"task": {"handler": "shop.charge", "after": ["a"]}}, "task.after"),
        ({"task": {"handler": "shop.charge", "namespace": "other"}}, "task.namespace"),
        ({"task": {"handler": "shop.missing"}}, "task.handler"),
        ({"task": {"handler": "shop.charge", "at_deadline": "cancel"}, "deadline_after": 0}, "task.at_deadline"),
        ({"surprise": 1}, "surprise"),
    ],
)
async def test_invalid_schedule_is_rejected_without_writing_to_raft_log(
    site: Site, change: dict[str, Any], field: str
) -> None:
    status, problem = await site.put("/v1/schedules/nightly", {**NIGHTLY, **change})
    assert (status, problem["field"]) == (400, field), problem
    assert not site.peer.called


@pytest.mark.parametrize("path", ["/v1/schedules/a%20b", "/v1/schedules/x?namespace=-", "/v1/schedules/x?n=1001"])
async def test_invalid_schedule_name_or_query_is_rejected(site: Site, path: str) -> None:
    assert (await site.get(path))[0] == 400


async def test_deadline_action_and_total_timeout_are_stored_and_returned(site: Site) -> None:
    payload = {
        "handler": "shop.charge",
        "deadline": "2036-01-01T00:00:00Z",
        "at_deadline": "escalate",
        "total_timeout": 1.5,
    }
    status, data = await site.post("/v1/tasks", {**payload, "key": "k"})
    assert (status, data["at_deadline"], data["total_timeout"]) == (201, "escalate", 1.5)
    assert (await site.post("/v1/tasks", {**payload, "key": "k"}))[1]["id"] == data["id"]
    for change in ({"at_deadline": "cancel"}, {"total_timeout": 2}):
        assert (await site.post("/v1/tasks", {**payload, **change, "key": "k"}))[0] == 422, "other contents"


@pytest.mark.parametrize(
    ("change", "field"),
    [
        ({"at_deadline": "cancel"}, "at_deadline"),
        ({"at_deadline": "explode"}, "at_deadline"),
        ({"total_timeout": -1}, "total_timeout"),
        ({"total_timeout": "soon"}, "total_timeout"),
    ],
)
async def test_invalid_deadline_options_are_rejected(site: Site, change: dict[str, Any], field: str) -> None:
    status, problem = await site.post("/v1/tasks", {"handler": "shop.charge", **change})
    assert (status, problem["field"]) == (400, field)


async def test_schedule_that_refers_to_unknown_task_config_is_rejected(site: Site) -> None:
    """A schedule refers to a task config (a named set of default options) instead of copying its values.

    The values are looked up each time the schedule creates a task.
    """
    named = {**NIGHTLY, "task": {"handler": "shop.charge", "args": {"all": True}, "config": "slow", "timeout": 90}}
    status, data = await site.put("/v1/schedules/nightly", named)
    assert (status, data["field"]) == (400, "task.config")
    assert (await site.put("/v1/configs/slow", {"retries": 2, "timeout": 600}))[0] == 200
    assert (await site.put("/v1/schedules/nightly", named))[0] == 201
    schedule = site.peer.machine.schedules.get("default", "nightly")
    assert schedule is not None
    assert (schedule.spec.config, schedule.spec.overrides, schedule.spec.task.retry) == ("slow", ("timeout",), None)
