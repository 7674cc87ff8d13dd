"""The audit log says what each request applied to, without revealing the application's data."""

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import pytest
from structlog.testing import capture_logs

from quorate.node.http.tasks import bulk
from tests.node.http.conftest import Site
from tests.polling import wait_until

Logs = Sequence[Mapping[str, Any]]


@pytest.fixture
def logs() -> Iterator[Logs]:
    with capture_logs() as lines:
        yield lines


def select(logs: Logs, operation: str) -> Logs:
    return [line for line in logs if line["event"] == "audit" and line["operation"] == operation]


async def post_bulk(site: Site, **body: object) -> None:
    async with site.http.post("/v1/tasks/bulk", json=body) as response:
        await response.read()


async def test_bulk_action_and_its_dry_run_differ(site: Site, logs: Logs) -> None:
    for queue in ("slow", "slow", "fast"):
        site.peer.put(queue=queue)
    await post_bulk(site, action="cancel", filter={"queue": "slow"}, dry_run=True)
    assert not select(logs, "bulk_start")
    await post_bulk(site, action="cancel", filter={"queue": "slow"})
    preview, applied = select(logs, "bulk")
    common = {"action": "cancel", "filter": {"queue": "slow"}, "target": "queue=slow"}
    assert preview.items() >= {**common, "dry_run": True, "count": 2}.items()
    assert applied.items() >= {**common, "dry_run": False, "count": 2, "done": 2, "unknown": 0, "stopped": ""}.items()
    assert select(logs, "bulk_start")[0].items() >= common.items()


async def test_event_of_a_retry_records_the_choice(site: Site, logs: Logs) -> None:
    choices = [None, "failure", "start"]
    for choice in choices:
        task = site.peer.put()
        site.peer.fail(task)
        await site.post(f"/v1/tasks/{task}/retry", {"from": choice})
        await site.post("/v1/tasks/bulk", {"action": "retry", "all": True, "from": choice})
    for operation in ("retry", "bulk_start", "bulk"):
        assert [event.get("from") for event in select(logs, operation)] == choices, operation


async def test_interrupted_bulk_action_logs_how_far_it_got(
    site: Site, logs: Logs, monkeypatch: pytest.MonkeyPatch
) -> None:
    for _ in range(5):
        site.peer.put()
    await_done, calls, is_stuck = site.server._service.gateway.await_done, iter(range(5)), asyncio.Event()

    async def hang_in_second_batch(*arguments: Any) -> Any:
        if next(calls) >= 2:
            is_stuck.set()
            await asyncio.Event().wait()
        return await await_done(*arguments)

    monkeypatch.setattr(bulk, "BATCH_SIZE", 2)
    monkeypatch.setattr(site.server._service.gateway, "await_done", hang_in_second_batch)
    async with site.http.post("/v1/tasks/bulk", json={"action": "cancel", "all": True}) as response:
        await is_stuck.wait()
        response.close()
    await wait_until(lambda: select(logs, "bulk"))
    expected = {"target": "all tasks", "count": 4, "done": 2, "unknown": 2, "stopped": "interrupted", "status": 499}
    assert select(logs, "bulk")[0].items() >= expected.items()


async def test_search_texts_label_values_and_keys_are_not_logged(site: Site, logs: Logs) -> None:
    await post_bulk(site, action="purge", filter={"search": "ada@example.com", "labels": {"customer": "ada"}})
    await post_bulk(site, action="cancel", all=True, reason="ada has left")
    await site.post("/v1/tasks/key=ada/cancel", {})
    assert select(logs, "bulk")[0]["filter"] == {"labels": {"customer": "(hidden)"}, "search": "(hidden)"}
    assert select(logs, "cancel")[0]["target"] == "namespace default"
    assert "ada" not in str(logs)


@pytest.mark.parametrize(
    ("method", "path", "body", "target"),
    [
        ("POST", "/v1/pauses", {"kind": "queue", "name": "default/slow"}, "queue default/slow"),
        ("POST", "/v1/pauses", {"kind": "cluster"}, "cluster"),
        ("POST", "/v1/pauses", {"kind": "galaxy"}, "/v1/pauses"),
        ("DELETE", "/v1/pauses?kind=handler&name=shop.pay", None, "handler shop.pay"),
        ("POST", "/v1/breakers/reset", {"kind": "handler", "name": "shop.pay"}, "handler shop.pay"),
        ("POST", "/v1/cluster/peers", {"id": "d", "raft": "10.0.0.4:7000"}, "d"),
        ("POST", "/v1/cluster/leader", {"to": "b"}, "b"),
        ("POST", "/v1/cluster/level", {"to": 1}, "level 1"),
        ("POST", "/v1/cluster/revocations", {"certificates": ["0a:1b"]}, "certificate:a1b"),
    ],
)
async def test_request_without_a_path_parameter_has_a_target(
    site: Site, logs: Logs, method: str, path: str, body: object, target: str
) -> None:
    async with site.http.request(method, path, json=body):
        assert [line["target"] for line in logs if line["event"] == "audit"] == [target]
