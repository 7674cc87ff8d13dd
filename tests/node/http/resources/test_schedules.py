"""`/v1/schedules`, and the fields of a task that speak of time."""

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


async def put(site: Site, path: str, body: object) -> tuple[int, Any]:
    async with site.http.put(path, json=body) as answer:
        return answer.status, await answer.json(content_type=None)


async def test_a_schedule_is_made_told_back_and_changed(site: Site) -> None:
    status, told = await put(site, "/v1/schedules/nightly?namespace=shop", NIGHTLY)
    assert (status, told["namespace"], told["name"]) == (201, "shop", "nightly")
    for field in ("rule", "zone", "jitter", "overlap", "catch_up", "catch_up_window", "deadline_after"):
        assert told[field] == NIGHTLY[field], field
    assert told["args"] == {"all": True}
    assert hlc.parse_rfc3339(told["next"]) > START_MS
    status, again = await put(site, "/v1/schedules/nightly?namespace=shop", {**NIGHTLY, "overlap": "skip"})
    assert (status, again["overlap"], again["next"]) == (200, "skip", told["next"])
    assert (await site.get("/v1/schedules/nightly?namespace=shop"))[1] == again
    assert (await site.get("/v1/schedules"))[1] == {"schedules": [again]}
    assert (await site.get("/v1/schedules?namespace=other"))[1] == {"schedules": []}


async def test_coming_occasions_are_shown_by_both_clocks_with_what_is_odd_about_them(site: Site) -> None:
    """The year after any moment has one day on which the clocks of Berlin are set forward."""
    await put(site, "/v1/schedules/nightly", NIGHTLY)
    _, told = await site.get("/v1/schedules/nightly/next?n=366")
    assert len({one["at"] for one in told["occasions"]}) == 366
    moved = [one for one in told["occasions"] if one["note"] and "jumps over" in one["note"]]
    twice = [one for one in told["occasions"] if one["note"] and "twice" in one["note"]]
    assert [one["local"][10:] for one in moved] == ["T03:00:00+02:00"]
    assert [one["local"][10:] for one in twice] == ["T02:30:00+02:00"]
    assert [one["at"][10:] for one in moved] == ["T01:00:00.000Z"]
    for one in told["occasions"]:
        assert one in moved or one["local"][10:19] == "T02:30:00"


async def test_a_schedule_is_paused_resumed_triggered_and_removed(site: Site) -> None:
    await put(site, "/v1/schedules/nightly", {**NIGHTLY, "overlap": "skip"})
    status, told = await site.post("/v1/schedules/nightly/pause", {})
    assert (status, told["paused"], told["next"]) == (200, True, None)
    status, told = await site.post("/v1/schedules/nightly/resume", {})
    assert (status, told["paused"], bool(told["next"])) == (200, False, True)
    status, triggered = await site.post("/v1/schedules/nightly/trigger", {}, Idempotency_Key="k")
    assert status == 201
    assert (await site.post("/v1/schedules/nightly/trigger", {}, Idempotency_Key="k"))[1] == triggered
    _, task = await site.get(f"/v1/tasks/{triggered['task']}")
    assert (task["schedule"], task["occasion"], task["priority"]) == ("default/nightly", None, 7)
    status, problem = await site.post("/v1/schedules/nightly/trigger", {})
    assert (status, problem["outcome"]) == (409, "refused")
    assert (await site.post("/v1/schedules/nightly/trigger", {"force": True}))[0] == 201
    for _ in range(2):
        async with site.http.delete("/v1/schedules/nightly") as answer:
            assert answer.status == 204
    assert (await site.get("/v1/schedules/nightly"))[0] == 404
    assert (await site.post("/v1/schedules/nightly/trigger", {}))[0] == 404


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
        ({"task": {"handler": "nobody.has.this"}}, "task.handler"),
        ({"task": {"handler": "shop.charge", "at_deadline": "cancel"}, "deadline_after": 0}, "task.at_deadline"),
        ({"surprise": 1}, "surprise"),
    ],
)
async def test_what_does_not_fit_is_refused_with_its_field_and_reaches_no_log(
    site: Site, change: dict[str, Any], field: str
) -> None:
    status, problem = await put(site, "/v1/schedules/nightly", {**NIGHTLY, **change})
    assert (status, problem["field"]) == (400, field), problem
    assert not site.peer.called


@pytest.mark.parametrize("path", ["/v1/schedules/a%20b", "/v1/schedules/x?namespace=-", "/v1/schedules/x/next?n=0"])
async def test_a_name_or_number_that_is_none_is_refused(site: Site, path: str) -> None:
    assert (await site.get(path))[0] == 400


async def test_a_tasks_deadline_and_total_timeout_reach_the_log_and_come_back(site: Site) -> None:
    asked = {"handler": "shop.charge", "deadline": "2036-01-01T00:00:00Z", "at_deadline": "raise", "total_timeout": 1.5}
    status, told = await site.post("/v1/tasks", {**asked, "key": "k"})
    assert (status, told["at_deadline"], told["total_timeout"]) == (201, "raise", 1.5)
    assert (await site.post("/v1/tasks", {**asked, "key": "k"}))[1]["id"] == told["id"]
    for change in ({"at_deadline": "cancel"}, {"total_timeout": 2}):
        assert (await site.post("/v1/tasks", {**asked, **change, "key": "k"}))[0] == 422, "other contents"


@pytest.mark.parametrize(
    ("change", "field"),
    [
        ({"at_deadline": "cancel"}, "at_deadline"),
        ({"at_deadline": "explode"}, "at_deadline"),
        ({"total_timeout": -1}, "total_timeout"),
        ({"total_timeout": "soon"}, "total_timeout"),
    ],
)
async def test_a_deadline_that_means_nothing_is_refused(site: Site, change: dict[str, Any], field: str) -> None:
    status, problem = await site.post("/v1/tasks", {"handler": "shop.charge", **change})
    assert (status, problem["field"]) == (400, field)


async def test_a_schedule_names_a_configuration_that_there_is(site: Site) -> None:
    """What its task leaves open follows the configuration at each occasion."""
    named = {**NIGHTLY, "task": {"handler": "shop.charge", "args": {"all": True}, "config": "slow", "timeout": 90}}
    status, told = await put(site, "/v1/schedules/nightly", named)
    assert (status, told["field"]) == (400, "task.config")
    assert (await put(site, "/v1/configs/slow", {"retries": 2, "timeout": 600}))[0] == 200
    assert (await put(site, "/v1/schedules/nightly", named))[0] == 201
    schedule = site.peer.machine.schedules.get("default", "nightly")
    assert schedule is not None
    assert (schedule.spec.config, schedule.spec.overrides, schedule.spec.task.retry) == ("slow", ("timeout",), None)
