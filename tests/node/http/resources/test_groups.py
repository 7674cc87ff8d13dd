"""HTTP endpoints for task groups."""

import asyncio
from datetime import datetime
from typing import Any

import pytest

from quorate.consensus.fsm.tasks import groups
from quorate.consensus.protocol.commands import Finish, SetResult
from quorate.scheduling.model.task import TaskId
from tests.node.http.conftest import Site
from tests.polling import eventually_async

STEP = {"handler": "shop.charge", "args": {"order": 1}}
REFUNDED = {"$result": "charge", "path": "id"}
THROTTLED = {**STEP, "throttle": {"key": "bank", "running": 1}}


async def submit_group(site: Site, body: dict[str, Any]) -> dict[str, Any]:
    status, data = await site.post("/v1/groups", body)
    assert status == 201, data
    return dict(data)


async def members(site: Site, group: str) -> list[dict[str, Any]]:
    status, data = await site.get(f"/v1/groups/{group}/tasks")
    assert status == 200, data
    return list(data["tasks"])


async def test_sequential_group_passes_result_to_next_step(site: Site) -> None:
    body = {
        "mode": "sequential",
        "name": "close the day",
        "steps": [STEP, {"handler": "shop.ship", "args": [{"$result": "previous", "path": "id"}], "ref": "ship"}],
    }
    data = await submit_group(site, body)
    assert (data["health"], data["progress"], data["members"], data["mode"]) == ("healthy", 0.0, 2, "sequential")
    first, second = await members(site, data["id"])
    assert [(member["ref"], member["state"]) for member in (first, second)] == [
        ("step-1", "ready"),
        ("ship", "blocked"),
    ]
    _, ship = await site.get(f"/v1/tasks/{second['id']}")
    assert (ship["group"], ship["stage"]) == (data["id"], "step")
    task = site.peer.machine.tasks[second["id"]]
    assert task.args == b'[{"$result":"%s","path":"id"}]' % first["id"].encode()
    site.peer.succeed(first["id"], b'{"id":7}')
    site.peer.succeed(second["id"])
    status, data = await site.get(f"/v1/groups/{data['id']}?wait=5")
    assert status == 200
    assert (data["health"], data["outcome"], data["progress"]) == ("done", "done", 100.0)
    assert data["peers"] == {"a": {"running": 0, "succeeded": 2, "failed": 0}}


async def test_estimated_finish_time_of_group_is_based_on_mean_task_run_time_and_parallelism(site: Site) -> None:
    data = await submit_group(site, {"mode": "parallel", "tasks": [STEP] * 6})
    assert data["estimated_end_at"] is None, "no member has run yet"
    first, second, third, *_ = [member["id"] for member in await members(site, data["id"])]
    fence = site.peer.start(first)
    site.peer.advance_time(2)
    site.peer._apply(Finish(first, fence, (SetResult(b"1"),)))
    for running in (second, third):
        site.peer.start(running)
    _, data = await site.get(f"/v1/groups/{data['id']}")
    assert data["mean_run_s"] == pytest.approx(2, abs=0.01)
    now_s = (site.peer.machine.stamp >> 16) / 1000
    left_s = datetime.fromisoformat(data["estimated_end_at"]).timestamp() - now_s
    assert left_s == pytest.approx(3 * 2, abs=0.01), "five tasks remain, and two run concurrently"


async def test_wait_returns_when_group_ends(site: Site) -> None:
    data = await submit_group(site, {"mode": "parallel", "tasks": [STEP]})
    (member,) = await members(site, data["id"])
    async with site.http.get(f"/v1/groups/{data['id']}?wait=0.01") as response:
        assert (await response.json())["phase"] == "running"
    pending = asyncio.ensure_future(site.get(f"/v1/groups/{data['id']}?wait=30"))

    async def is_waiting() -> bool:
        return bool(site.server._service.group_waiters._waiting)

    await eventually_async(is_waiting, within_s=5.0)
    site.peer.succeed(member["id"])
    _, data = await pending
    assert data["outcome"] == "done"


async def test_group_idempotency_key_deduplicates_and_cannot_be_reused_with_different_body(site: Site) -> None:
    body = {"mode": "parallel", "tasks": [STEP], "key": "k"}
    first = await submit_group(site, body)
    again = await submit_group(site, body)
    assert again["id"] == first["id"]
    status, data = await site.post("/v1/groups", {**body, "tasks": [STEP, STEP]})
    assert (status, data["field"]) == (422, "key")
    (member,) = await members(site, first["id"])
    _, task = await site.get(f"/v1/tasks/{member['id']}")
    assert task["key"] is None


async def test_reusing_idempotency_key_of_purged_group_is_rejected(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(groups, "MAX_ENDED_GROUPS", 0)
    body = {"mode": "parallel", "tasks": [STEP], "key": "k"}
    first = await submit_group(site, body)
    (member,) = await members(site, first["id"])
    site.peer.succeed(member["id"])
    status, data = await site.post("/v1/groups", body)
    assert (status, data["field"]) == (409, "key")
    assert data["type"].endswith(":group_purged")
    assert member["id"] in data["detail"]


async def test_pipelined_and_map_reduce_groups_pass_results_of_one_stage_as_arguments_to_the_next(site: Site) -> None:
    piped = await submit_group(site, {"mode": "pipelined", "items": [1, 2, 3], "stages": [STEP, STEP], "buffer": 1})
    data = await members(site, piped["id"])
    assert [member["ref"] for member in data[:3]] == ["item-1.stage-1", "item-1.stage-2", "item-2.stage-1"]
    tasks = [site.peer.machine.tasks[member["id"]] for member in data]
    assert tasks[0].args == b'{"order":1,"item":1}'
    assert tasks[1].args == b'{"order":1,"item":{"$result":"%s"}}' % tasks[0].id.encode()
    assert set(tasks[2].after) == {tasks[1].id}
    assert tasks[2].options is not None
    assert tasks[2].options.after_any == (tasks[1].id,)
    body = {
        "mode": "map_reduce",
        "items": [1, 2, 3],
        "map": {"handler": "shop.charge"},
        "combine": {"handler": "shop.ship"},
        "reduce": {"handler": "shop.ship", "args": {"by": "sum"}},
        "chunk": 2,
        "failure_tolerance": 50,
    }
    reduced = await submit_group(site, body)
    data = await members(site, reduced["id"])
    assert [member["stage"] for member in data] == ["map"] * 3 + ["combine"] * 2 + ["reduce"]
    last = site.peer.machine.tasks[data[-1]["id"]]
    assert last.args == b'{"by":"sum","results":{"$results":"after"}}'
    assert list(last.after) == [data[3]["id"], data[4]["id"]]


async def test_saga_with_failed_compensation_waits_for_intervention(site: Site) -> None:
    steps = [
        {
            "handler": "shop.charge",
            "args": {"order": 1},
            "ref": "charge",
            "compensate": {
                "handler": "shop.charge",
                "args": {"refund": {"$result": "charge", "path": "id"}},
                "retries": 0,
            },
        },
        {"handler": "shop.ship", "ref": "ship", "compensate": {"handler": "shop.ship", "retries": 0}},
        {"handler": "builtin.noop"},
    ]
    data = await submit_group(site, {"mode": "saga", "steps": steps})
    path = f"/v1/groups/{data['id']}"
    charge, ship, noop = await members(site, data["id"])
    site.peer.succeed(charge["id"], b'{"id":5}')
    site.peer.succeed(ship["id"])
    site.peer.fail(noop["id"])
    *_, compensation = await members(site, data["id"])
    assert (compensation["stage"], compensation["compensates"], compensation["ref"]) == (
        "compensation",
        ship["id"],
        "undo-ship",
    )
    site.peer.fail(compensation["id"])
    status, data = await site.get(path)
    assert data["health"] == "needs_intervention"
    assert data["saga"]["intervention"] == {
        "step": {"ref": "ship", "task": ship["id"]},
        "compensation": compensation["id"],
        "error": "GatewayDown: no response",
        "remaining": [{"ref": "charge", "task": charge["id"]}],
    }
    status, data = await site.post(f"{path}/retry", {})
    assert (status, data["phase"]) == (200, "compensating")
    site.peer.fail((await members(site, data["id"]))[-1]["id"])
    status, data = await site.post(f"{path}/resolve", {}, Idempotency_Key="ship is undone")
    assert (status, data["phase"]) == (200, "compensating")
    *_, compensation = await members(site, data["id"])
    args = site.peer.machine.tasks[compensation["id"]].args
    assert args == b'{"refund":{"or":null,"$result":"%s","path":"id"}}' % charge["id"].encode()
    site.peer.fail(compensation["id"])
    status, data = await site.post(f"{path}/resolve", {}, Idempotency_Key="ship is undone")
    assert (status, data["phase"]) == (200, "parked"), "a replayed request must not resolve the next step"
    await site.post(f"{path}/retry", {})
    site.peer.succeed((await members(site, data["id"]))[-1]["id"])
    status, data = await site.get(path)
    assert (data["outcome"], data["saga"]["compensated"], data["saga"]["resolved"]) == ("compensated", 1, 1)
    status, data = await site.post(f"{path}/resolve", {})
    assert status == 409


async def test_tasks_can_be_added_until_group_is_closed(site: Site) -> None:
    data = await submit_group(site, {"mode": "parallel", "tasks": [STEP], "open": True})
    path = f"/v1/groups/{data['id']}"
    status, data = await site.post(f"{path}/tasks", {"tasks": [STEP, {**STEP, "ref": "x"}]})
    assert (status, data["members"]) == (201, 3)
    assert [member["ref"] for member in await members(site, data["id"])] == ["task-1", "2", "x"]
    status, data = await site.post(f"{path}/close", {})
    assert (status, data["open"]) == (200, False)
    status, data = await site.post(f"{path}/tasks", {"tasks": [STEP]})
    assert (status, data["field"]) == (409, "group")


async def test_task_with_own_throttle_cannot_be_added_to_group_with_max_parallel(site: Site) -> None:
    data = await submit_group(site, {"mode": "parallel", "tasks": [STEP], "open": True, "max_parallel": 2})
    status, data = await site.post(f"/v1/groups/{data['id']}/tasks", {"tasks": [STEP, THROTTLED]})
    assert (status, data["field"]) == (400, "tasks[1].throttle")
    assert len(site.peer.machine.tasks) == 1


async def test_items_can_be_added_to_worker_pool_queue(site: Site) -> None:
    body = {"mode": "worker_pool", "worker": STEP, "workers": 2, "items": [1, {"a": 2}], "open": True}
    data = await submit_group(site, body)
    assert (data["members"], data["work_queue"]) == (2, {"items": 2, "done": 0})
    status, data = await site.post(f"/v1/groups/{data['id']}/items", {"items": [3]})
    assert (status, data["work_queue"]) == (200, {"items": 3, "done": 0})
    for _ in range(2):  # The second request simulates a retry after a lost response.
        status, data = await site.post(f"/v1/groups/{data['id']}/items", {"items": [4]}, Idempotency_Key="fourth")
        assert (status, data["work_queue"]) == (200, {"items": 4, "done": 0})
    other = await submit_group(site, {"mode": "parallel", "tasks": [STEP], "open": True})
    status, data = await site.post(f"/v1/groups/{other['id']}/items", {"items": [3]})
    assert (status, data["field"]) == (409, "id")


async def test_group_cancel_and_retry_affect_all_members(site: Site) -> None:
    data = await submit_group(site, {"mode": "parallel", "tasks": [STEP, STEP]})
    path = f"/v1/groups/{data['id']}"
    status, data = await site.post(f"{path}/cancel", {"reason": "enough"})
    assert (status, data["outcome"], data["cause"], data["counts"]) == (200, "cancelled", "enough", {"cancelled": 2})
    status, data = await site.post(f"{path}/retry", {})
    assert (status, data["phase"], data["counts"]) == (200, "running", {"ready": 2})


async def test_group_graph_renders_as_json_and_mermaid(site: Site) -> None:
    data = await submit_group(site, {"mode": "sequential", "steps": [STEP, {**STEP, "ref": "a-b"}]})
    first, second = await members(site, data["id"])
    status, graph = await site.get(f"/v1/groups/{data['id']}/graph")
    assert status == 200
    assert graph["edges"] == [{"before": first["id"], "after": second["id"], "kind": "after"}]
    async with site.http.get(f"/v1/groups/{data['id']}/graph?format=mermaid") as response:
        text = await response.text()
    assert text.startswith("flowchart TD\n")
    assert "    n0 --> n1\n" in text
    assert '    n1["a-b<br/>shop.charge"]:::blocked\n' in text


async def test_group_list_is_paginated_newest_first(site: Site) -> None:
    ids = [(await submit_group(site, {"mode": "parallel", "tasks": [STEP]}))["id"] for _ in range(3)]
    _, page = await site.get("/v1/groups?limit=2")
    assert [member["id"] for member in page["groups"]] == [ids[2], ids[1]]
    _, page = await site.get(f"/v1/groups?limit=2&cursor={page['cursor']}")
    assert ([member["id"] for member in page["groups"]], page["cursor"]) == ([ids[0]], None)


BAD: list[tuple[dict[str, Any], str]] = [
    ({"mode": "zigzag"}, "mode"),
    ({"mode": "parallel"}, "tasks"),
    ({"mode": "parallel", "tasks": []}, "tasks"),
    ({"mode": "parallel", "tasks": [STEP], "steps": [STEP]}, "steps"),
    ({"mode": "parallel", "tasks": [STEP], "max_parallel": 0}, "max_parallel"),
    ({"mode": "parallel", "tasks": [STEP], "max_parallel": 101}, "max_parallel"),
    ({"mode": "parallel", "tasks": [STEP], "failure_tolerance": 101}, "failure_tolerance"),
    ({"mode": "parallel", "tasks": [STEP], "colour": 1}, "colour"),
    ({"mode": "parallel", "tasks": [{**STEP, "key": "k"}]}, "tasks[0].key"),
    ({"mode": "parallel", "tasks": [{**STEP, "namespace": "other"}]}, "tasks[0].namespace"),
    ({"mode": "parallel", "tasks": [{**STEP, "compensate": {"handler": "shop.ship"}}]}, "tasks[0].compensate"),
    ({"mode": "parallel", "tasks": [{"handler": "no.such"}]}, "tasks[0].handler"),
    ({"mode": "parallel", "tasks": [{**STEP, "ref": "x"}, {**STEP, "ref": "x"}]}, "tasks[1].ref"),
    ({"mode": "parallel", "tasks": [{**STEP, "ref": "x", "after": ["x"]}]}, "tasks"),
    ({"mode": "sequential", "steps": [STEP, {**STEP, "args": {"a": {"$result": "zzz"}}}]}, "steps[1].args.a.$result"),
    ({"mode": "saga", "steps": [STEP], "failure_tolerance": 5}, "failure_tolerance"),
    ({"mode": "saga", "steps": [{**STEP, "compensate": {"handler": "no.such"}}]}, "steps[0].compensate.handler"),
    (
        {"mode": "saga", "steps": [{**STEP, "compensate": {"handler": "shop.ship", "args": [{"$result": "zzz"}]}}]},
        "steps[0].compensate.args[0].$result",
    ),
    ({"mode": "pipelined", "items": [1]}, "stages"),
    ({"mode": "pipelined", "items": [1], "stages": [STEP], "buffer": 0}, "buffer"),
    ({"mode": "pipelined", "items": [1], "stages": [{**STEP, "ref": "x"}]}, "stages[0].ref"),
    ({"mode": "map_reduce", "items": [1], "map": STEP}, "reduce"),
    ({"mode": "map_reduce", "items": [1], "map": STEP, "reduce": STEP, "chunk": 1}, "chunk"),
    ({"mode": "worker_pool", "worker": STEP, "workers": 101}, "workers"),
    ({"mode": "sequential", "steps": [STEP, THROTTLED], "max_parallel": 2}, "steps[1].throttle"),
    ({"mode": "map_reduce", "items": [1], "map": THROTTLED, "reduce": STEP, "max_parallel": 2}, "map.throttle"),
]


@pytest.mark.parametrize(("body", "field"), BAD)
async def test_invalid_group_is_rejected_without_writing_to_raft_log(
    site: Site, body: dict[str, Any], field: str
) -> None:
    status, data = await site.post("/v1/groups", body)
    assert 400 <= status < 500, data
    assert data["field"] == field, data
    assert not site.peer.called
    assert len(site.peer.machine.groups) == 0


async def test_unknown_group_returns_404(site: Site) -> None:
    missing_id = TaskId("01HF7YAT000000000000000000")
    for path in ("", "/tasks", "/graph"):
        assert (await site.get(f"/v1/groups/{missing_id}{path}"))[0] == 404
    for verb in ("cancel", "close", "retry", "resolve"):
        assert (await site.post(f"/v1/groups/{missing_id}/{verb}", {}))[0] == 404
    assert (await site.get("/v1/groups/nonsense"))[0] == 404
