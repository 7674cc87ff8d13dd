"""HTTP endpoints for the outbox, which stores submissions while a peer has no quorum."""

import pytest

from quorate.consensus.protocol.commands import OfflineResult, SetResult
from tests.node.http.conftest import Site
from tests.node.http.fake_peer import START_MS

TASK = {"handler": "shop.charge"}


async def test_submission_with_outbox_fallback_is_committed_directly_when_peer_has_quorum(site: Site) -> None:
    status, data = await site.post("/v1/tasks?accept=local", TASK)
    assert (status, data["state"]) == (201, "ready")
    assert (await site.get("/v1/outbox"))[1] == {"waiting": 0, "entries": [], "cursor": None}


@pytest.mark.parametrize("partition_detected", [True, False])
async def test_submission_with_outbox_fallback_returns_202_when_peer_has_no_quorum(
    site: Site, partition_detected: bool
) -> None:
    site.peer.quorum, site.peer.isolated_s = False, 9.0 if partition_detected else 0.0
    headers = {"Quorate-Timeout": "0.2"}
    async with site.http.post("/v1/tasks?accept=local", json={"tasks": [TASK, TASK]}, headers=headers) as response:
        data = await response.json()
        assert (response.status, response.headers["Location"]) == (202, "/v1/outbox/1")
    assert (data["state"], data["peer"], len(data["ids"]), data["committed_ids"]) == ("waiting", "a", 2, [])
    assert (await site.get("/v1/outbox/1"))[1] == data
    async with site.http.post("/v1/tasks", json=TASK, headers=headers) as response:
        assert response.status == 503, "the outbox requires accept=local"


async def test_peer_without_quorum_reports_uncommitted_task_results_and_the_peers_it_can_reach(
    site: Site,
) -> None:
    site.peer.quorum, site.peer.isolated_s, site.peer.island.members = False, 9.0, ("a", "c")
    _, entry = await site.post("/v1/tasks?accept=local", TASK)
    (task,) = entry["ids"]
    site.peer.island.offline_log.results[task] = OfflineResult(
        task, None, 0, "c", 1, START_MS << 16, START_MS << 16, (SetResult(b"7"),)
    )
    _, data = await site.get("/v1/outbox/1")
    (done,) = data["offline_results"]
    assert (done["task"], done["peer"], done["result"], done["error"]) == (task, "c", 7, None)
    for path in ("/v1/outbox", "/readyz", "/metrics", "/v1/tasks/nothing", "/v1/cluster"):
        async with site.http.get(path) as response:
            assert response.headers["Quorate-Island"] == "a,c", path
    site.peer.island.members = ()
    async with site.http.get("/v1/outbox") as response:
        assert "Quorate-Island" not in response.headers


async def test_outbox_list_is_paginated(site: Site) -> None:
    site.peer.quorum, site.peer.isolated_s = False, 9.0
    for _ in range(5):
        await site.post("/v1/tasks?accept=local", TASK)
    seen, path = [], "/v1/outbox?limit=2"
    while True:
        _, page = await site.get(path)
        seen.append([entry["number"] for entry in page["entries"]])
        if page["cursor"] is None:
            break
        path = f"/v1/outbox?limit=2&cursor={page['cursor']}"
    assert seen == [[1, 2], [3, 4], [5]]


async def test_outbox_enforces_batch_size_limit(site: Site) -> None:
    """If the outbox ignored the size limit, a peer without quorum would store batches that the cluster rejects."""
    site.peer.quorum, site.peer.isolated_s = False, 9.0
    status, data = await site.post("/v1/tasks?accept=local", {"tasks": [TASK] * 10_001})
    assert (status, data["field"]) == (413, "tasks")


async def test_waiting_outbox_entry_can_be_deleted(site: Site) -> None:
    site.peer.quorum, site.peer.isolated_s = False, 9.0
    await site.post("/v1/tasks?accept=local", TASK)
    for status in (204, 404):
        async with site.http.delete("/v1/outbox/1") as response:
            assert response.status == status


@pytest.mark.parametrize(
    ("path", "status", "field"),
    [("/v1/tasks?accept=maybe", 400, "accept"), ("/v1/outbox/x", 400, "number"), ("/v1/outbox/7", 404, "number")],
)
async def test_invalid_outbox_request_names_the_field(site: Site, path: str, status: int, field: str) -> None:
    actual_status, data = await (site.get(path) if "outbox" in path else site.post(path, TASK))
    assert (actual_status, data["field"]) == (status, field)


@pytest.mark.exhaustive
@pytest.mark.parametrize(("quorum", "isolated_s"), [(True, 0.0), (False, 0.0), (False, 9.0)])
@pytest.mark.parametrize(
    ("body", "field"),
    [
        ({"handler": "shop.missing"}, "handler"),
        ({"handler": "builtin.shell", "args": ["id"]}, "handler"),
        ({"tasks": [TASK, {**TASK, "on_failure": {"handler": "shop.missing"}}]}, "tasks[1].on_failure.handler"),
    ],
)
async def test_submission_with_outbox_fallback_rejects_unknown_handler(
    site: Site, quorum: bool, isolated_s: float, body: object, field: str
) -> None:
    site.peer.quorum, site.peer.isolated_s = quorum, isolated_s
    status, data = await site.post("/v1/tasks?accept=local", body, Quorate_Timeout="0.05")
    assert (status, data.get("field")) == (400, field)
    assert (await site.get("/v1/outbox"))[1]["entries"] == []


@pytest.mark.parametrize(("quorum", "isolated_s"), [(True, 0.0), (False, 0.0), (False, 9.0)])
async def test_debounce_is_rejected_with_accept_local(site: Site, quorum: bool, isolated_s: float) -> None:
    debounced = {**TASK, "unique_key": "u", "debounce": 5}
    assert (await site.post("/v1/tasks", debounced))[0] == 201
    site.peer.quorum = quorum
    site.peer.isolated_s = isolated_s
    for body, field in ((debounced, "debounce"), ({"tasks": [TASK, debounced]}, "tasks[1].debounce")):
        status, data = await site.post("/v1/tasks?accept=local", body)
        assert (status, data["field"]) == (400, field)
    assert (await site.get("/v1/outbox"))[1]["entries"] == []


async def test_outbox_stores_task_that_allows_an_unknown_handler(site: Site) -> None:
    site.peer.quorum, site.peer.isolated_s = False, 9.0
    status, _ = await site.post("/v1/tasks?accept=local", {"handler": "shop.missing", "allow_unknown_handler": True})
    assert status == 202


async def test_submission_with_outbox_fallback_supports_prefer_and_replay_when_peer_has_quorum(site: Site) -> None:
    headers = {"Idempotency-Key": "k", "Prefer": "wait=0.01"}
    await site.post("/v1/tasks?accept=local", TASK, Idempotency_Key="k")
    async with site.http.post("/v1/tasks?accept=local", json=TASK, headers=headers) as response:
        assert (response.headers["Idempotent-Replayed"], response.headers["Preference-Applied"]) == (
            "true",
            "wait=0.01",
        )
