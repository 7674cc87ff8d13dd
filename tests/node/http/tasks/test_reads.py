"""HTTP endpoints that read, list, wait for and act on tasks, plus cluster status and health."""

import asyncio
from typing import Any

import pytest

from quorate.consensus.fsm import SeqRange, TaskFilter
from quorate.consensus.protocol.commands import Cancel
from quorate.node.history.database import CorruptHistoryError
from quorate.node.http import HttpLimits, HttpSettings
from quorate.scheduling.model.history import RetentionFloor
from quorate.scheduling.model.lifecycle import EVENT_DESCRIPTIONS
from quorate.scheduling.model.task import State, Task, TaskId
from tests.node.http.conftest import OpenSite, Site
from tests.node.http.fake_peer import FakePeer
from tests.polling import wait_until


async def test_reads_are_linearizable_by_default(site: Site) -> None:
    task = site.peer.put()
    async with site.http.get(f"/v1/tasks/{task}") as response:
        assert response.status == 200
        assert "Quorate-Stale-Seconds" not in response.headers
    assert site.peer.reads == 1
    async with site.http.get(f"/v1/tasks/{task}?consistency=stale") as response:
        assert response.status == 200
        assert float(response.headers["Quorate-Stale-Seconds"]) >= 0
    assert site.peer.reads == 1


@pytest.mark.parametrize("path", ["/v1/tasks", "/v1/tasks/{}", "/v1/tasks/{}/events", "/v1/tasks/{}/why"])
async def test_only_stale_reads_succeed_without_quorum(site: Site, path: str) -> None:
    path = path.format(site.peer.put())
    site.peer.quorum = False
    status, data = await site.get(path, Quorate_Timeout="0.05")
    assert (status, data["outcome"]) == (503, "refused")
    async with site.http.get(path, params={"consistency": "stale"}) as response:
        assert response.status == 200
        assert response.headers["Quorate-Stale-Seconds"] == "9.000"


async def test_stale_read_of_unknown_task_reports_its_age(site: Site) -> None:
    site.peer.quorum = False
    async with site.http.get("/v1/tasks/01J00000000000000000000000?consistency=stale") as response:
        assert (response.status, response.headers["Quorate-Stale-Seconds"]) == (404, "9.000")


@pytest.mark.parametrize("path", ["/v1/tasks/01J00000000000000000000000", "/v1/tasks"])
async def test_stale_read_does_not_omit_tasks_that_may_be_missing_from_the_history(site: Site, path: str) -> None:
    site.peer.history_complete = False
    status, data = await site.get(f"{path}?consistency=stale")
    assert (status, data["type"].rpartition(":")[2]) == (503, "history_incomplete")


async def test_lookup_that_finds_damage_is_not_an_internal_error(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    def find(_task: TaskId) -> None:
        raise CorruptHistoryError("the history is corrupt", "a stored task does not match its checksum")

    monkeypatch.setattr(site.peer, "find", find)
    status, data = await site.get("/v1/tasks/01J00000000000000000000000")
    assert (status, data["type"].rpartition(":")[2]) == (503, "history_incomplete")
    async with site.http.post("/v1/tasks", json={"handler": "builtin.echo"}) as response:
        assert (response.status, (await response.json(content_type=None))["outcome"]) == (504, "unknown")


async def test_requests_are_not_served_until_the_log_is_replayed(site: Site) -> None:
    path = f"/v1/tasks/{site.peer.put()}?consistency=stale"
    site.peer.raft.is_replaying = True
    status, data = await site.get(path, Quorate_Timeout="0.05")
    assert (status, data["outcome"]) == (503, "refused")
    async with site.http.get("/livez") as response:
        assert response.status == 200
    site.peer.raft.is_replaying = False
    assert (await site.get(path))[0] == 200


async def test_unknown_task_returns_404(site: Site) -> None:
    for task in ("01J00000000000000000000000", "nothing", "%252e"):
        for path in (f"/v1/tasks/{task}", f"/v1/tasks/{task}/events", f"/v1/tasks/{task}/why"):
            async with site.http.get(path) as response:
                assert response.status == 404, path
    async with site.http.head("/v1/tasks/01J00000000000000000000000") as response:
        assert response.status == 404
        assert await response.read() == b""


async def test_head_returns_200_for_existing_task(site: Site) -> None:
    async with site.http.head(f"/v1/tasks/{site.peer.put()}") as response:
        assert response.status == 200
        assert await response.read() == b""


async def test_wait_returns_when_task_ends(site: Site) -> None:
    task = site.peer.put()
    pending = asyncio.create_task(site.get(f"/v1/tasks/{task}?wait=5"))
    await wait_until(lambda: site.peer.reactor.waiters.waiting, 2.0)
    site.peer.succeed(task, b"42")
    status, data = await pending
    assert (status, data["state"], data["result"]) == (200, "succeeded", 42)


async def test_wait_for_finished_task_returns_immediately(site: Site) -> None:
    task = site.peer.put()
    site.peer.succeed(task)
    assert (await asyncio.wait_for(site.get(f"/v1/tasks/{task}?wait=60"), 2.0))[1]["state"] == "succeeded"


async def test_wait_is_limited_by_request_timeout(site: Site) -> None:
    status, data = await asyncio.wait_for(site.get(f"/v1/tasks/{site.peer.put()}?wait=60", Quorate_Timeout="0.1"), 2.0)
    assert (status, data["state"]) == (200, "ready")


async def test_client_disconnect_removes_waiter(site: Site) -> None:
    task = site.peer.put()
    pending = asyncio.create_task(site.get(f"/v1/tasks/{task}?wait=60"))
    await wait_until(lambda: site.peer.reactor.waiters.waiting, 2.0)
    pending.cancel()
    await wait_until(lambda: not site.peer.reactor.waiters.waiting, 2.0)
    assert site.server._service.waiters.waiting == 0


async def test_waiter_limit_returns_429(open_site: OpenSite) -> None:
    site = await open_site(HttpSettings(limits=HttpLimits(waiters=1)))
    task = site.peer.put()
    pending = asyncio.create_task(site.get(f"/v1/tasks/{task}?wait=60"))
    await wait_until(lambda: site.peer.reactor.waiters.waiting, 2.0)
    status, data = await site.get(f"/v1/tasks/{task}?wait=60")
    assert (status, data["outcome"]) == (429, "refused")
    site.peer.succeed(task)
    assert (await pending)[0] == 200


async def test_timeline_is_ordered_oldest_first(site: Site) -> None:
    task = site.peer.put()
    site.peer.fail(task)
    _, data = await site.get(f"/v1/tasks/{task}/events")
    kinds = [event["kind"] for event in data["events"]]
    assert kinds[0] == "submitted"
    assert kinds[-1] == "failed"
    assert data["dropped"] == 0
    assert [event["at"] for event in data["events"]] == sorted(event["at"] for event in data["events"])
    assert [event["description"] for event in data["events"]] == [
        EVENT_DESCRIPTIONS[event["kind"]] for event in data["events"]
    ]


async def test_task_list_paginates_consistently_across_unfinished_and_finished_tasks(site: Site) -> None:
    tasks = [site.peer.put() for _ in range(25)]
    for task in tasks[::2]:
        site.peer.succeed(task)
    site.peer.expire_tombstones()
    seen: list[str] = []
    cursor = ""
    for _ in range(10):
        _, page = await site.get(f"/v1/tasks?limit=4{cursor}")
        assert len(page["tasks"]) <= 4
        seen += [task["id"] for task in page["tasks"]]
        site.peer.put()  # New tasks must not shift the pages.
        for live in list(site.peer.machine.tasks)[:1]:
            site.peer.succeed(live)
        if page["cursor"] is None:
            break
        cursor = f"&cursor={page['cursor']}"
    assert seen == tasks[::-1]


class Busy(FakePeer):
    """A fake peer that simulates a race: it retries a failed task while a request is reading the finished tasks."""

    failed: TaskId | None = None

    async def list_history(
        self, task_filter: TaskFilter, window: SeqRange, limit: int, floor: RetentionFloor
    ) -> list[Task]:
        if self.failed is not None:
            self.retry(self.failed, 0, lambda _outcome, _index: None)
            self.failed = None
        return await super().list_history(task_filter, window, limit, floor)


async def test_task_retried_during_listing_is_included(open_site: OpenSite) -> None:
    """A listing reads unfinished tasks first and finished tasks second.

    A failed task that is retried between the two reads belongs to neither set, but must still be listed.
    """
    peer = Busy()
    site = await open_site(peer=peer)
    tasks = [peer.put() for _ in range(3)]
    peer.fail(tasks[1])
    for query, shown in (("?limit=9", tasks[::-1]), ("?limit=2", tasks[:0:-1]), ("?handler=shop.ship", [])):
        peer.failed = tasks[1]
        _, page = await site.get(f"/v1/tasks{query}")
        assert [task["id"] for task in page["tasks"]] == shown
        assert peer.machine.tasks[tasks[1]].state is State.READY
        peer.fail(tasks[1])


async def test_task_list_page_has_byte_limit(open_site: OpenSite) -> None:
    site = await open_site(HttpSettings(limits=HttpLimits(page_bytes=1_000)))
    tasks = [site.peer.put() for _ in range(5)]
    for task in tasks:
        site.peer.succeed(task, b'"' + b"x" * 400 + b'"')
    seen: list[str] = []
    page: dict[str, Any] = {}
    path = "/v1/tasks?limit=10"
    for size in (2, 2, 1):
        _, page = await site.get(path)
        assert len(page["tasks"]) == size
        seen += [task["id"] for task in page["tasks"]]
        path = f"/v1/tasks?limit=10&cursor={page['cursor']}"
    assert (seen, page["cursor"]) == (tasks[::-1], None)


async def test_task_list_returns_only_tasks_that_match_filters(site: Site) -> None:
    plain = site.peer.put()
    other = site.peer.put(handler="shop.ship", namespace="team", queue="vip")
    ended = site.peer.put(queue="vip")
    site.peer.succeed(ended)
    held = site.peer.put(held=True)

    async def ids(query: str) -> list[str]:
        _, page = await site.get(f"/v1/tasks?{query}")
        return [task["id"] for task in page["tasks"]]

    assert await ids("") == [held, ended, other, plain]
    assert await ids("queue=vip") == [ended, other]
    assert await ids("namespace=team") == [other]
    assert await ids("handler=shop.ship") == [other]
    assert await ids("state=succeeded") == [ended]
    assert await ids("state=held") == [held]
    assert await ids("state=held&queue=vip") == []


async def test_response_of_each_task_action_endpoint_depends_on_current_task_state(site: Site) -> None:
    task = site.peer.put(held=True)
    status, data = await site.post(f"/v1/tasks/{task}/ready", {"not_before": "2035-01-01T00:00:00Z"})
    assert (status, data["state"]) == (200, "scheduled")
    status, data = await site.post(f"/v1/tasks/{task}/cancel", {"reason": "x" * 201})
    assert (status, data["field"]) == (400, "reason")  # The task could store only a part of it.
    status, data = await site.post(f"/v1/tasks/{task}/cancel", {"reason": "changed my mind"})
    assert (status, data["state"]) == (200, "cancelled")
    assert site.peer.called[-1] == Cancel(task, "changed my mind")
    async with site.http.post(f"/v1/tasks/{task}/cancel") as response:
        assert response.status == 200, "cancel is idempotent"
    async with site.http.post(f"/v1/tasks/{task}/retry") as response:
        assert response.status == 409
    failed = site.peer.put()
    site.peer.fail(failed)
    async with site.http.post(f"/v1/tasks/{failed}/cancel") as response:
        assert (response.status, (await response.json())["outcome"]) == (409, "refused")
    async with site.http.post(f"/v1/tasks/{failed}/retry") as response:
        assert (response.status, (await response.json())["state"]) == (200, "ready")
    async with site.http.post(f"/v1/tasks/{failed}/ready") as response:
        assert response.status == 409
    async with site.http.post("/v1/tasks/01J00000000000000000000000/cancel") as response:
        assert response.status == 404


async def test_task_action_with_idempotency_key_applies_once(site: Site) -> None:
    task, key = site.peer.put(), {"Idempotency_Key": "k"}
    site.peer.fail(task)
    path = f"/v1/tasks/{task}/retry"
    assert (await site.post(path, {}, **key))[1]["state"] == "ready"
    site.peer.fail(task)
    assert (await site.post(path, {}, **key))[1]["state"] == "failed"
    assert (await site.post(path, {}, Idempotency_Key="l"))[1]["state"] == "ready"
    assert (await site.post(f"/v1/tasks/{task}/cancel", {}, **key))[0] == 422
    held = site.peer.put(held=True)
    for _ in range(2):
        assert (await site.post(f"/v1/tasks/{held}/ready", {}, Idempotency_Key="m"))[0] == 200


async def test_task_action_endpoints_look_up_finished_task_in_history_database(site: Site) -> None:
    """Within seconds, a finished task leaves the state machine and remains only in the history database.

    A request that acts on the task must get the same response wherever the task is stored.
    """
    cancelled, failed = site.peer.put(), site.peer.put()
    await site.post(f"/v1/tasks/{cancelled}/cancel", {})
    site.peer.fail(failed)
    site.peer.expire_tombstones()
    status, data = await site.post(f"/v1/tasks/{cancelled}/cancel", {})
    assert (status, data["state"]) == (200, "cancelled")
    for path in (f"/v1/tasks/{failed}/cancel", f"/v1/tasks/{failed}/ready", f"/v1/tasks/{cancelled}/ready"):
        status, data = await site.post(path, {})
        assert (status, data["outcome"]) == (409, "refused"), data
        assert "has ended" in data["detail"]
    async with site.http.post("/v1/tasks/01J00000000000000000000000/cancel") as response:
        assert response.status == 404


async def test_cluster_status_is_available_without_quorum(site: Site) -> None:
    status, data = await site.get("/v1/cluster")
    expected: dict[str, Any] = {
        "leader": "a",
        "term": 3,
        "cluster": "test",
        "unreachable": ["b"],
        "versions": {"a": "1"},
        "skew_ms": 4,
    }
    assert status == 200
    assert {name: data[name] for name in expected} == expected
    assert [peer["id"] for peer in data["peers"]] == ["a", "b"]
    site.peer.quorum = False
    status, data = await site.get("/v1/cluster")
    assert (status, data["leader"]) == (200, None)


async def test_health_endpoints_use_kubernetes_format(site: Site) -> None:
    async with site.http.get("/livez?verbose") as response:
        assert await response.text() == "[+]loop ok: running\nok\n"
    async with site.http.get("/readyz") as response:
        assert (response.status, await response.text()) == (200, "ok\n")
    async with site.http.get("/readyz?verbose") as response:
        assert "[+]quorum ok: leader a" in await response.text()
    site.peer.quorum = False
    async with site.http.get("/readyz") as response:
        assert response.status == 503
        assert "[-]quorum failed" in await response.text()
    async with site.http.get("/readyz?exclude=quorum") as response:
        assert response.status == 200
    async with site.http.get("/livez") as response:
        assert response.status == 200


async def test_metrics_report_http_requests_and_cluster_state(site: Site) -> None:
    await site.post("/v1/tasks", {"handler": "shop.ship"})
    await site.post("/v1/tasks", {"handler": "no one"})
    await site.get("/v1/tasks/none")
    async with site.http.get("/metrics") as response:
        text = await response.text()
        assert response.headers["Content-Type"].startswith("text/plain")
    assert 'quorate_http_requests_total{operation="submit",status="201"} 1.0' in text
    assert 'quorate_http_requests_total{operation="submit",status="400"} 1.0' in text
    assert 'quorate_http_requests_total{operation="get",status="404"} 1.0' in text
    assert 'quorate_http_request_seconds_bucket{le="+Inf",operation="submit"} 2.0' in text
    assert "quorate_is_leader 1.0" in text
    assert 'quorate_tasks{queue="default",state="ready"} 1.0' in text
    async with site.http.get("/metrics", headers={"Accept": "application/openmetrics-text; version=1.0.0"}) as response:
        assert (await response.text()).endswith("# EOF\n")
