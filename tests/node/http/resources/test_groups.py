"""Groups over HTTP: what is asked comes about, what is wrong is named and reaches no log."""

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
    status, told = await site.post("/v1/groups", body)
    assert status == 201, told
    return dict(told)


async def members(site: Site, group: str) -> list[dict[str, Any]]:
    status, told = await site.get(f"/v1/groups/{group}/tasks")
    assert status == 200, told
    return list(told["tasks"])


async def test_steps_run_in_turn_and_are_handed_what_the_one_before_returned(site: Site) -> None:
    body = {
        "mode": "sequential",
        "name": "close the day",
        "steps": [STEP, {"handler": "shop.ship", "args": [{"$result": "previous", "path": "id"}], "ref": "ship"}],
    }
    told = await submit_group(site, body)
    assert (told["verdict"], told["progress"], told["members"], told["mode"]) == ("healthy", 0.0, 2, "sequential")
    first, second = await members(site, told["id"])
    assert [(one["ref"], one["state"]) for one in (first, second)] == [("step-1", "ready"), ("ship", "blocked")]
    _, ship = await site.get(f"/v1/tasks/{second['id']}")
    assert (ship["group"], ship["stage"]) == (told["id"], "step")
    task = site.peer.machine.tasks[second["id"]]
    assert task.args == b'[{"$result":"%s","path":"id"}]' % first["id"].encode()
    site.peer.succeed(first["id"], b'{"id":7}')
    site.peer.succeed(second["id"])
    status, told = await site.get(f"/v1/groups/{told['id']}?wait=5")
    assert status == 200
    assert (told["verdict"], told["outcome"], told["progress"]) == ("done", "done", 100.0)
    assert told["peers"] == {"a": {"running": 0, "succeeded": 2, "failed": 0}}


async def test_when_it_will_have_ended_follows_from_how_long_members_run_and_how_many_at_once(site: Site) -> None:
    told = await submit_group(site, {"mode": "parallel", "tasks": [STEP] * 6})
    assert told["estimated_end_at"] is None, "nobody has run yet"
    first, second, third, *_ = [one["id"] for one in await members(site, told["id"])]
    fence = site.peer.start(first)
    site.peer.advance_time(2)
    site.peer._apply(Finish(first, fence, (SetResult(b"1"),)))
    for running in (second, third):
        site.peer.start(running)
    _, told = await site.get(f"/v1/groups/{told['id']}")
    assert told["mean_run_s"] == pytest.approx(2, abs=0.01)
    now_s = (site.peer.machine.stamp >> 16) / 1000
    left_s = datetime.fromisoformat(told["estimated_end_at"]).timestamp() - now_s
    assert left_s == pytest.approx(3 * 2, abs=0.01), "five are left, two run at once"


async def test_a_wait_ends_with_the_group(site: Site) -> None:
    told = await submit_group(site, {"mode": "parallel", "tasks": [STEP]})
    (one,) = await members(site, told["id"])
    async with site.http.get(f"/v1/groups/{told['id']}?wait=0.01") as answer:
        assert (await answer.json())["phase"] == "running"
    asking = asyncio.ensure_future(site.get(f"/v1/groups/{told['id']}?wait=30"))

    async def is_waiting() -> bool:
        return bool(site.server._service.group_waiters._waiting)

    await eventually_async(is_waiting, within_s=5.0)
    site.peer.succeed(one["id"])
    _, told = await asking
    assert told["outcome"] == "done"


async def test_the_same_key_is_the_same_group_and_other_contents_are_refused(site: Site) -> None:
    body = {"mode": "parallel", "tasks": [STEP], "key": "k"}
    first = await submit_group(site, body)
    again = await submit_group(site, body)
    assert again["id"] == first["id"]
    status, told = await site.post("/v1/groups", {**body, "tasks": [STEP, STEP]})
    assert (status, told["field"]) == (422, "key")
    (one,) = await members(site, first["id"])
    _, task = await site.get(f"/v1/tasks/{one['id']}")
    assert task["key"] is None


async def test_the_key_of_a_forgotten_group_is_refused(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(groups, "MAX_ENDED_GROUPS", 0)
    body = {"mode": "parallel", "tasks": [STEP], "key": "k"}
    first = await submit_group(site, body)
    (one,) = await members(site, first["id"])
    site.peer.succeed(one["id"])
    status, told = await site.post("/v1/groups", body)
    assert (status, told["field"]) == (409, "key")
    assert told["type"].endswith(":group_forgotten")
    assert one["id"] in told["detail"]


async def test_items_stream_through_stages_map_and_reduce_and_each_is_handed_its_part(site: Site) -> None:
    piped = await submit_group(site, {"mode": "pipelined", "items": [1, 2, 3], "stages": [STEP, STEP], "buffer": 1})
    told = await members(site, piped["id"])
    assert [one["ref"] for one in told[:3]] == ["item-1.stage-1", "item-1.stage-2", "item-2.stage-1"]
    tasks = [site.peer.machine.tasks[one["id"]] for one in told]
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
    told = await members(site, reduced["id"])
    assert [one["stage"] for one in told] == ["map"] * 3 + ["combine"] * 2 + ["reduce"]
    last = site.peer.machine.tasks[told[-1]["id"]]
    assert last.args == b'{"by":"sum","results":{"$results":"after"}}'
    assert list(last.after) == [told[3]["id"], told[4]["id"]]


async def test_a_saga_is_undone_and_a_person_is_shown_what_cannot_be(site: Site) -> None:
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
    told = await submit_group(site, {"mode": "saga", "steps": steps})
    path = f"/v1/groups/{told['id']}"
    charge, ship, noop = await members(site, told["id"])
    site.peer.succeed(charge["id"], b'{"id":5}')
    site.peer.succeed(ship["id"])
    site.peer.fail(noop["id"])
    *_, undo = await members(site, told["id"])
    assert (undo["stage"], undo["undoes"], undo["ref"]) == ("compensation", ship["id"], "undo-ship")
    site.peer.fail(undo["id"])
    status, told = await site.get(path)
    assert told["verdict"] == "needs_person"
    assert told["saga"]["parked"] == {
        "step": {"ref": "ship", "task": ship["id"]},
        "compensation": undo["id"],
        "error": "GatewayDown: no answer",
        "left": [{"ref": "charge", "task": charge["id"]}],
    }
    status, told = await site.post(f"{path}/retry", {})
    assert (status, told["phase"]) == (200, "undoing")
    site.peer.fail((await members(site, told["id"]))[-1]["id"])
    status, told = await site.post(f"{path}/resolve", {}, Idempotency_Key="ship is undone")
    assert (status, told["phase"]) == (200, "undoing")
    *_, undo = await members(site, told["id"])
    args = site.peer.machine.tasks[undo["id"]].args
    assert args == b'{"refund":{"or":null,"$result":"%s","path":"id"}}' % charge["id"].encode()
    site.peer.fail(undo["id"])
    status, told = await site.post(f"{path}/resolve", {}, Idempotency_Key="ship is undone")
    assert (status, told["phase"]) == (200, "parked"), "that is not said of the charge"
    await site.post(f"{path}/retry", {})
    site.peer.succeed((await members(site, told["id"]))[-1]["id"])
    status, told = await site.get(path)
    assert (told["outcome"], told["saga"]["undone"], told["saga"]["resolved"]) == ("undone", 1, 1)
    status, told = await site.post(f"{path}/resolve", {})
    assert status == 409


async def test_tasks_are_added_until_the_group_is_closed(site: Site) -> None:
    told = await submit_group(site, {"mode": "parallel", "tasks": [STEP], "open": True})
    path = f"/v1/groups/{told['id']}"
    status, told = await site.post(f"{path}/tasks", {"tasks": [STEP, {**STEP, "ref": "x"}]})
    assert (status, told["members"]) == (201, 3)
    assert [one["ref"] for one in await members(site, told["id"])] == ["task-1", "2", "x"]
    status, told = await site.post(f"{path}/close", {})
    assert (status, told["open"]) == (200, False)
    status, told = await site.post(f"{path}/tasks", {"tasks": [STEP]})
    assert (status, told["field"]) == (409, "group")


async def test_what_is_added_to_a_group_with_max_parallel_has_no_throttle_of_its_own(site: Site) -> None:
    told = await submit_group(site, {"mode": "parallel", "tasks": [STEP], "open": True, "max_parallel": 2})
    status, told = await site.post(f"/v1/groups/{told['id']}/tasks", {"tasks": [STEP, THROTTLED]})
    assert (status, told["field"]) == (400, "tasks[1].throttle")
    assert len(site.peer.machine.tasks) == 1


async def test_a_worker_pool_has_a_bag_of_items(site: Site) -> None:
    body = {"mode": "worker_pool", "worker": STEP, "workers": 2, "items": [1, {"a": 2}], "open": True}
    told = await submit_group(site, body)
    assert (told["members"], told["bag"]) == (2, {"items": 2, "done": 0})
    status, told = await site.post(f"/v1/groups/{told['id']}/items", {"items": [3]})
    assert (status, told["bag"]) == (200, {"items": 3, "done": 0})
    for _ in range(2):  # the answer to the first was lost
        status, told = await site.post(f"/v1/groups/{told['id']}/items", {"items": [4]}, Idempotency_Key="fourth")
        assert (status, told["bag"]) == (200, {"items": 4, "done": 0})
    other = await submit_group(site, {"mode": "parallel", "tasks": [STEP], "open": True})
    status, told = await site.post(f"/v1/groups/{other['id']}/items", {"items": [3]})
    assert (status, told["field"]) == (409, "id")


async def test_a_group_is_cancelled_and_tried_again_as_a_whole(site: Site) -> None:
    told = await submit_group(site, {"mode": "parallel", "tasks": [STEP, STEP]})
    path = f"/v1/groups/{told['id']}"
    status, told = await site.post(f"{path}/cancel", {"reason": "enough"})
    assert (status, told["outcome"], told["cause"], told["counts"]) == (200, "cancelled", "enough", {"cancelled": 2})
    status, told = await site.post(f"{path}/retry", {})
    assert (status, told["phase"], told["counts"]) == (200, "running", {"ready": 2})


async def test_the_graph_is_told_as_json_and_as_mermaid(site: Site) -> None:
    told = await submit_group(site, {"mode": "sequential", "steps": [STEP, {**STEP, "ref": "a-b"}]})
    first, second = await members(site, told["id"])
    status, graph = await site.get(f"/v1/groups/{told['id']}/graph")
    assert status == 200
    assert graph["edges"] == [{"before": first["id"], "after": second["id"], "kind": "after"}]
    async with site.http.get(f"/v1/groups/{told['id']}/graph?format=mermaid") as answer:
        text = await answer.text()
    assert text.startswith("flowchart TD\n")
    assert "    n0 --> n1\n" in text
    assert '    n1["a-b<br/>shop.charge"]:::blocked\n' in text


async def test_groups_are_listed_newest_first_page_by_page(site: Site) -> None:
    ids = [(await submit_group(site, {"mode": "parallel", "tasks": [STEP]}))["id"] for _ in range(3)]
    _, page = await site.get("/v1/groups?limit=2")
    assert [one["id"] for one in page["groups"]] == [ids[2], ids[1]]
    _, page = await site.get(f"/v1/groups?limit=2&cursor={page['cursor']}")
    assert ([one["id"] for one in page["groups"]], page["cursor"]) == ([ids[0]], None)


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
async def test_what_is_wrong_is_named_and_reaches_no_log(site: Site, body: dict[str, Any], field: str) -> None:
    status, told = await site.post("/v1/groups", body)
    assert 400 <= status < 500, told
    assert told["field"] == field, told
    assert not site.peer.called
    assert len(site.peer.machine.groups) == 0


async def test_a_group_that_is_not_there_is_404(site: Site) -> None:
    nobody = TaskId("01HF7YAT000000000000000000")
    for path in ("", "/tasks", "/graph"):
        assert (await site.get(f"/v1/groups/{nobody}{path}"))[0] == 404
    for verb in ("cancel", "close", "retry", "resolve"):
        assert (await site.post(f"/v1/groups/{nobody}/{verb}", {}))[0] == 404
    assert (await site.get("/v1/groups/nonsense"))[0] == 404
