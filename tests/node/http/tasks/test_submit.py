"""Single and batch submission through `POST /v1/tasks`."""

import asyncio
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from quorate.consensus.protocol.commands import Refused
from quorate.node.admission.errors import _REJECTIONS
from quorate.node.http import HttpSettings
from quorate.node.http.tasks import validation
from quorate.scheduling.model.declaration import ClusterDefaults, Declaration, Signature
from quorate.scheduling.model.islands import PartitionRule
from quorate.scheduling.model.task import Retry, State
from tests.node.http.conftest import OpenSite, Site
from tests.polling import wait_until


@pytest.mark.parametrize("path", ["/v1/tasks", "/v1/kv/missing", "/v1/locks/door", "/v1/events", "/metrics", "/livez"])
async def test_response_must_not_be_cached(site: Site, path: str) -> None:
    async with site.http.get(path) as response:
        assert response.headers.getall("Cache-Control") == ["no-store"]


async def test_submit_stores_and_returns_task(site: Site) -> None:
    async with site.http.post("/v1/tasks", json={"handler": "shop.charge", "args": {"cents": 999}}) as response:
        data = await response.json()
        assert response.status == 201
        assert response.headers["Location"] == f"/v1/tasks/{data['id']}"
        assert response.headers["Quorate-Peer"] == "a"
        assert int(response.headers["Quorate-Index"]) > 0
    assert data["state"] == "ready"
    assert "args" not in data
    assert await site.get(f"/v1/tasks/{data['id']}") == (200, {**data, "args": {"cents": 999}})


FULL: dict[str, Any] = {
    "handler": "shop.ship",
    "args": [1, "zwei", {"drei": [None, True, 1.5, 12345678901234567890123]}],
    "key": "order-1",
    "unique_key": "order-1-shipment",
    "namespace": "team.a",
    "queue": "vip",
    "priority": -7,
    "deadline": "2036-01-02T03:04:05.678+01:00",
    "not_before": "2035-01-02T03:04:05Z",
    "delay": 0,
    "timeout": 12.5,
    "held": False,
    "after": [],
    "ref": "first",
    "retry": {"max": 3, "schedule": [1, 2.5], "on": ["GatewayDown"]},
    "on_failure": {"handler": "shop.ship", "args": {"order": "o-1"}},
    "labels": {"country": "Österreich"},
    "at_deadline": "escalate",
    "total_timeout": 864000.5,
    "expires": "2037-01-02T03:04:05.000Z",
    "on_dependency_failure": "run",
    "requires": {"cpu": 1.5},
    "where": {"region": {"!=": "us"}},
    "prefer": {"capability": ["disk"]},
    "strategy": "load",
    "throttle": {"key": "gateway", "running": 2, "starts": 5, "per": 1.5},
    "partition": {
        "on_partition": "continue",
        "island": "run",
        "on_conflict": "merge",
        "merge": "shop.charge",
        "compensate": {"handler": "shop.charge", "args": {"refund": {"$result": "first", "path": "id"}}},
    },
    "allow_unknown_handler": False,
    "traceparent": f"00-{'c' * 32}-{'d' * 16}-01",
}


async def test_traceparent_header_applies_to_tasks_without_their_own(site: Site) -> None:
    header = f"00-{'a' * 32}-{'b' * 16}-01"
    tasks = [{"handler": "shop.charge"}, {"handler": "shop.charge", "traceparent": FULL["traceparent"]}]
    _, data = await site.post("/v1/tasks", {"tasks": tasks}, traceparent=header)
    assert [task["trace_id"] for task in data["tasks"]] == ["a" * 32, "c" * 32]
    status, data = await site.post("/v1/tasks", {"handler": "shop.charge", "traceparent": f"{header}\n"})
    assert (status, data["field"]) == (400, "traceparent")


async def test_every_task_field_is_stored_and_returned(site: Site) -> None:
    status, data = await site.post("/v1/tasks", FULL, traceparent=f"00-{'a' * 32}-{'b' * 16}-01")
    assert status == 201
    (stored,) = site.peer.submitted[0]
    assert (stored.trace, data["trace_id"]) == (FULL["traceparent"], "c" * 32)
    assert stored.principal == "anonymous"
    assert stored.digest
    assert data["state"] == "scheduled"
    assert (await site.get(f"/v1/tasks/{data['id']}"))[1]["args"] == FULL["args"]
    assert data["deadline"] == "2036-01-02T02:04:05.678Z"
    assert data["not_before"] == "2035-01-02T03:04:05.000Z"
    for name in (
        "key",
        "unique_key",
        "namespace",
        "queue",
        "priority",
        "timeout",
        "retry",
        "labels",
        "throttle",
        "on_dependency_failure",
    ):
        assert data[name] == FULL[name], name
    for name in ("requires", "where", "prefer", "strategy", "expires"):
        assert data[name] == FULL[name], name
    undo = {"handler": "shop.charge", "args": {"refund": {"$result": data["id"], "path": "id", "or": None}}}
    assert data["partition"] == FULL["partition"] | {"compensate": undo}


async def test_network_partition_options_default_to_handler_and_queue_settings(
    open_site: OpenSite,
) -> None:
    declared = Declaration("mine.add", idempotent=True, partition=PartitionRule(on_partition="finish"))
    queues = {"edge": PartitionRule(on_partition="continue", island="run"), "default": PartitionRule(on_conflict="ask")}
    site = await open_site(HttpSettings(handlers={"mine.add": declared}, task_defaults=ClusterDefaults(queues=queues)))
    _, data = await site.post("/v1/tasks", {"handler": "mine.add", "queue": "edge"})
    assert (
        data["partition"].items() >= {"on_partition": "finish", "island": "run", "on_conflict": "keep_majority"}.items()
    )
    _, data = await site.post("/v1/tasks", {"handler": "shop.ship", "queue": "edge"})
    assert (data["partition"]["on_partition"], data["partition"]["island"]) == ("continue", "wait"), (
        "the handler is not idempotent"
    )
    assert (await site.post("/v1/tasks", {"handler": "mine.add"}))[1]["partition"]["on_conflict"] == "ask"


async def test_submit_applies_documented_defaults(site: Site) -> None:
    _, data = await site.post("/v1/tasks", {"handler": "shop.ship"})
    expected: dict[str, Any] = {
        "namespace": "default",
        "queue": "default",
        "priority": 0,
        "timeout": 300.0,
        "key": None,
        "after": [],
    }
    assert {name: data[name] for name in expected} == expected
    assert (data["result"], data["error"], data["started_at"], data["ended_at"]) == (None, None, None, None)


async def test_batch_is_submitted_as_one_raft_proposal_with_task_references_resolved_to_ids(site: Site) -> None:
    tasks = [
        {
            "handler": "shop.ship",
            "ref": "ship",
            "after": ["charge"],
            "args": {"receipt": {"$result": "charge", "path": "a.b"}},
        },
        {"handler": "shop.charge", "ref": "charge"},
    ]
    status, data = await site.post("/v1/tasks", {"tasks": tasks}, Idempotency_Key="k")
    assert status == 201
    ship, charge = data["tasks"]
    assert len(site.peer.submitted) == 1
    assert ship["after"] == [charge["id"]]
    _, ship = await site.get(f"/v1/tasks/{ship['id']}")
    assert ship["args"] == {"receipt": {"$result": charge["id"], "path": "a.b"}}
    assert (ship["state"], charge["state"]) == ("blocked", "ready")
    assert [task.key for task in site.peer.submitted[0]] == ["k/1", "k/2"]


async def test_batch_response_is_valid_json_if_a_whole_chunk_of_tasks_was_purged(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    find = site.peer.find
    monkeypatch.setattr("quorate.node.http.tasks.submit.YIELD_EVERY", 1)
    monkeypatch.setattr(site.peer, "find", lambda task: (found := find(task)) and (None if found.key == "b" else found))
    status, data = await site.post("/v1/tasks", {"tasks": [{"handler": "shop.ship", "key": key} for key in "abc"]})
    assert (status, [task["key"] for task in data["tasks"]]) == (201, ["a", "c"])


async def test_idempotency_key_replays_response_and_rejects_different_body(site: Site) -> None:
    first = await site.post("/v1/tasks", {"handler": "shop.ship", "args": {"b": 1, "a": 2}}, Idempotency_Key="k-1")
    for again in (
        {"handler": "shop.ship", "args": {"a": 2, "b": 1}},
        {"args": {"b": 1, "a": 2}, "priority": 0, "handler": "shop.ship"},
    ):
        async with site.http.post("/v1/tasks", json=again, headers={"Idempotency-Key": '"k-1"'}) as response:
            assert (response.status, await response.json()) == first
            assert response.headers["Idempotent-Replayed"] == "true"
    status, data = await site.post("/v1/tasks", {"handler": "shop.ship", "args": {"a": 3}, "key": "k-1"})
    assert (status, data["outcome"], data["field"]) == (422, "refused", "key")
    assert len(site.peer.machine.tasks) == 1


@pytest.mark.parametrize("field", ["debounce", "debounce_max"])
async def test_idempotency_key_covers_debounce_options(site: Site, field: str) -> None:
    body = {"handler": "shop.charge", "key": "k", "unique_key": "u", "debounce": 0.5, "debounce_max": 60}
    status, data = await site.post("/v1/tasks", body)
    assert (status, data[field]) == (201, body[field])
    assert (await site.post("/v1/tasks", body | {field: 30}))[0] == 422


async def test_repeated_batch_returns_original_ids(site: Site) -> None:
    tasks = {"tasks": [{"handler": "shop.charge", "ref": "c"}, {"handler": "shop.ship", "after": ["c"]}]}
    first = await site.post("/v1/tasks", tasks, Idempotency_Key="k")
    assert await site.post("/v1/tasks", tasks, Idempotency_Key="k") == first
    assert len(site.peer.machine.tasks) == 2


async def test_submit_with_prefer_wait_header_returns_finished_task(site: Site) -> None:
    async def submit_and_wait() -> dict[str, Any]:
        async with site.http.post(
            "/v1/tasks", json={"handler": "shop.ship"}, headers={"Prefer": "respond-async, wait=5"}
        ) as response:
            assert response.status == 201
            assert response.headers["Preference-Applied"] == "wait=5"
            data: dict[str, Any] = await response.json()
            return data

    pending = asyncio.create_task(submit_and_wait())
    await wait_until(lambda: site.peer.reactor.waiters.waiting, 2.0)
    site.peer.succeed(next(iter(site.peer.machine.tasks)), b'{"ok":1}')
    data = await pending
    assert (data["state"], data["result"], data["attempt"]) == ("succeeded", {"ok": 1}, 1)
    assert site.server._service.waiters.waiting == 0


async def test_submit_with_prefer_wait_header_returns_current_state_on_timeout(site: Site) -> None:
    status, data = await site.post("/v1/tasks", {"handler": "shop.ship"}, Prefer="wait=0.05")
    assert (status, data["state"]) == (201, "ready")
    assert site.peer.reactor.waiters.waiting == 0


async def test_submit_with_prefer_wait_header_waits_for_whole_batch(site: Site) -> None:
    pending = asyncio.create_task(
        site.post("/v1/tasks", {"tasks": [{"handler": "shop.ship"}, {"handler": "shop.ship"}]}, Prefer="wait=5")
    )
    await wait_until(lambda: site.peer.reactor.waiters.waiting == 2, 2.0)
    first, second = list(site.peer.machine.tasks)
    site.peer.succeed(first)
    site.peer.fail(second)
    _, data = await pending
    assert [task["state"] for task in data["tasks"]] == ["succeeded", "failed"]
    assert data["tasks"][1]["error"] == {
        "type": "GatewayDown",
        "message": "no response",
        "code": "503",
        "traceback": "line 1",
        "classes": [],
        "members": [],
        "attributes": {},
        "omitted": [],
        "importable": [],
        "namesakes": [],
        "unset": [],
    }


async def test_unknown_handler_is_rejected_unless_allowed(site: Site) -> None:
    status, data = await site.post("/v1/tasks", {"tasks": [{"handler": "shop.ship"}, {"handler": "shop.shpi"}]})
    assert (status, data["field"]) == (400, "tasks[1].handler")
    assert not site.peer.submitted
    assert site.peer.reads == 1, "the replica catches up before rejecting"
    status, data = await site.post("/v1/tasks", {"handler": "shop.shpi", "allow_unknown_handler": True})
    assert (status, data["state"], data["reason"]) == (201, "ready", "no_suitable_peer")


async def test_member_without_a_session_delays_rejections_once_per_start(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def count_pauses() -> int:
        sleep.reset_mock()
        assert (await site.post("/v1/tasks", {"handler": "shop.shpi"}))[0] == 400
        return sleep.call_count

    def skip(_seconds: float) -> None:
        clock.time.return_value += validation.REGISTRATION_WAIT_S

    clock, sleep, identities = Mock(**{"time.return_value": 0.0}), AsyncMock(side_effect=skip), {"a": ("disk", 1_000)}
    monkeypatch.setattr(validation, "asyncio", Mock(sleep=sleep, get_running_loop=lambda: clock))
    monkeypatch.setattr(site.peer.raft, "is_reachable", lambda _peer: True)
    monkeypatch.setattr(site.peer.raft, "eligibility", Mock(identities=identities))
    assert await count_pauses() > 0
    assert await count_pauses() == 0
    identities["a"] = "disk", 1_001
    assert await count_pauses() > 0


async def test_disabled_shell_handler_error_names_the_setting(site: Site) -> None:
    status, data = await site.post("/v1/tasks", {"handler": "builtin.shell", "args": {"command": "ls"}})
    assert (status, data["field"]) == (400, "handler")
    assert "`builtin_shell: true`" in data["detail"]
    assert not site.peer.submitted


async def test_peer_accepts_tasks_for_its_own_handlers_before_announcing_them_to_cluster(open_site: OpenSite) -> None:
    """A program that embeds a peer can submit tasks right after startup, and they get their handler's defaults."""
    declared = Declaration("mine.first", Signature(), Retry(max=5), timeout_ms=30_000)
    site = await open_site(HttpSettings(handlers={"mine.first": declared}))
    status, data = await site.post("/v1/tasks", {"handler": "mine.first"})
    assert (status, data["state"], data["timeout"], data["retry"]["max"]) == (201, "ready", 30, 5)
    assert (await site.post("/v1/tasks", {"handler": "mine.first", "args": {"too": "much"}}))[0] == 400
    assert (await site.post("/v1/tasks", {"handler": "mine.other"}))[0] == 400


async def test_submit_without_quorum_returns_503_within_deadline(open_site: OpenSite) -> None:
    site = await open_site(HttpSettings(request_timeout_s=60.0))
    site.peer.quorum = False
    async with (
        asyncio.timeout(30),
        site.http.post("/v1/tasks", json={"handler": "shop.ship"}, headers={"Quorate-Timeout": "0.2"}) as response,
    ):
        data = await response.json()
        assert response.status == 503
        assert response.headers["Retry-After"] == "1"
    assert data["outcome"] == "refused"


async def test_unacknowledged_proposal_returns_504_with_unknown_outcome(site: Site) -> None:
    site.peer.lossy = True
    status, data = await site.post("/v1/tasks", {"handler": "shop.ship"}, Quorate_Timeout="0.1")
    assert (status, data["outcome"]) == (504, "unknown")


@pytest.mark.slow
async def test_request_times_out_if_peer_never_replies(site: Site) -> None:
    site.peer.silent = True
    status, data = await site.post("/v1/tasks", {"handler": "shop.ship"}, Quorate_Timeout="0.05")
    assert (status, data["outcome"]) == (504, "unknown")
    status, data = await site.get("/v1/tasks", Quorate_Timeout="0.05")
    assert (status, data["outcome"]) == (503, "refused")


def test_retryable_rejections_have_retry_after() -> None:
    assert [reason for reason, (status, after_s) in _REJECTIONS.items() if status in (429, 503) and not after_s] == []


async def test_peer_rejections_map_to_http_statuses(site: Site) -> None:
    for reason, status in (
        ("overloaded", 429),
        ("too_many_tasks", 429),
        ("stopping", 503),
        ("disk_full", 503),
        ("unknown_dependency", 400),
    ):
        site.peer.rejection = Refused(reason, "because")
        async with site.http.post("/v1/tasks", json={"handler": "shop.ship"}) as response:
            data = await response.json()
            assert (response.status, data["outcome"], data["detail"]) == (status, "refused", "because"), reason
            assert ("Retry-After" in response.headers) == (status in (429, 503))
    assert not site.peer.machine.tasks


async def test_task_times_come_from_log_timestamps(site: Site) -> None:
    task = site.peer.put()
    site.peer.succeed(task)
    _, data = await site.get(f"/v1/tasks/{task}")
    assert data["submitted_at"] <= data["started_at"] <= data["ended_at"]
    assert data["ended_at"].startswith("2026-05-28T")
    assert data["ended_at"].endswith("Z")
    assert State(data["state"]) is State.SUCCEEDED
