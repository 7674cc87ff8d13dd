"""The counts by state of a task listing."""

from typing import Any
from unittest.mock import AsyncMock

import pytest

from quorate.node.history.reader import EndedCount
from tests.node.http.conftest import Site


async def count(site: Site, query: str = "") -> Any:
    return (await site.get(f"/v1/tasks?counts=true&limit=1&{query}"))[1]["counts"]


async def test_counts_follow_all_filters_except_state(site: Site) -> None:
    peer = site.peer
    peer.succeed(peer.put(queue="mail"))
    peer.fail(peer.put(handler="shop.ship"))
    peer.put(queue="mail", held=True)
    peer.put(handler="shop.ship", namespace="bank")
    everything = {"succeeded": 1, "failed": 1, "held": 1, "ready": 1}
    assert await count(site, "state=held") == {"tasks": everything, "truncated": []}
    assert (await count(site, "queue=mail"))["tasks"] == {"succeeded": 1, "held": 1}
    assert (await count(site, "namespace=bank"))["tasks"] == {"ready": 1}
    assert (await count(site, "handler=shop.ship"))["tasks"] == {"failed": 1, "ready": 1}
    assert "counts" not in (await site.get("/v1/tasks"))[1]


async def test_counts_are_marked_as_lower_bounds_beyond_the_limit(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.node.http.tasks.count.MAX_COUNTED", 4)
    monkeypatch.setattr("quorate.node.http.tasks.count.COUNTED_PER_STEP", 2)
    for task in [site.peer.put() for _ in range(12)][:5]:
        site.peer.succeed(task)
    assert await count(site) == {"tasks": {"ready": 7, "succeeded": 4}, "truncated": ["succeeded"]}
    filtered = await count(site, "handler=shop.charge")
    assert (filtered["tasks"]["ready"], "ready" in filtered["truncated"]) == (4, True)


async def test_history_counts_unless_the_filter_needs_records(site: Site) -> None:
    site.peer.succeed(site.peer.put())
    cancelled, failed, succeeded = EndedCount(2), EndedCount(9, 4, is_truncated=True), EndedCount(5_001)
    site.server._service.count_ended = AsyncMock(side_effect=[cancelled, failed, succeeded])
    assert await count(site) == {
        "tasks": {"cancelled": 2, "failed": 9, "skipped": 4, "succeeded": 5_000},
        "truncated": ["failed", "skipped", "succeeded"],
    }
    assert await count(site, "search=charge") == {"tasks": {"succeeded": 1}, "truncated": []}
    assert await count(site, "awaiting=approval") == {"tasks": {}, "truncated": []}


@pytest.mark.parametrize(
    ("query", "total"),
    [
        ("", 13),
        ("state=ready", 7),
        ("state=succeeded", 5),
        ("handler=shop.charge", 12),
        ("handler=shop.charge&state=ready", 7),
        ("queue=mail", 1),
        ("search=charge", 12),
        ("error=Missing", 0),
    ],
)
async def test_total_is_exact_and_follows_all_filters(
    site: Site, monkeypatch: pytest.MonkeyPatch, query: str, total: int
) -> None:
    monkeypatch.setattr("quorate.node.http.tasks.count.MAX_COUNTED", 4)
    monkeypatch.setattr("quorate.node.http.tasks.count.TASKS_PER_STEP", 2)
    for task in [site.peer.put() for _ in range(12)][:5]:
        site.peer.succeed(task)
    site.peer.put(handler="shop.ship", queue="mail", held=True)
    assert (await site.get(f"/v1/tasks?total=true&limit=1&{query}"))[1]["total"] == total
    assert "total" not in (await site.get(f"/v1/tasks?{query}"))[1]
