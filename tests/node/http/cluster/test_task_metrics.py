"""Metrics for task wait time, run time, failures and retries."""

from prometheus_client import CollectorRegistry
from prometheus_client.parser import text_string_to_metric_families

from quorate.node.http.cluster.metrics import MAX_ERROR_TYPES, MAX_QUEUES, MAX_SERIES, OTHER, TaskMetrics
from quorate.node.http.monitoring.statistics import TaskStatistics
from tests.node.http.conftest import Site
from tests.node.http.fake_peer import ME, FakePeer


async def test_attempt_is_recorded_in_handler_histograms(site: Site) -> None:
    done, failed = site.peer.put(queue="slow"), site.peer.put(queue="slow")
    site.peer.succeed(done)
    site.peer.fail(failed)
    async with site.http.get("/metrics") as response:
        text = await response.text()
    labels = 'handler="shop.charge",namespace="default",queue="slow"'
    for line in (
        f"quorate_task_wait_seconds_count{{{labels}}} 2.0",
        f"quorate_task_run_seconds_count{{{labels}}} 2.0",
        'quorate_task_failures_total{type="GatewayDown"} 1.0',
    ):
        assert line in text.splitlines(), line


async def test_attempts_of_other_peers_are_not_counted() -> None:
    """A peer counts only the task attempts that it ran, so that a sum over all peers counts each attempt once."""
    peer, registry = FakePeer(), CollectorRegistry()
    metrics = TaskMetrics("b", TaskStatistics(peer.wall_ms, lambda: peer.machine))
    registry.register(metrics)
    peer.subscribe(None, metrics.on_events)
    peer.succeed(peer.put())
    assert [(s.name, s.labels) for family in registry.collect() for s in family.samples if s.value] == [
        ("quorate_tasks_finished_total", {"state": "succeeded"})
    ]


async def test_events_replayed_after_a_restart_are_not_counted() -> None:
    peer, registry = FakePeer(), CollectorRegistry()
    started_ms = peer.wall_ms() + 5_000
    metrics = TaskMetrics(ME, TaskStatistics(peer.wall_ms, lambda: peer.machine), lambda: started_ms)
    registry.register(metrics)
    peer.subscribe(None, metrics.on_events)
    peer.fail(peer.put())
    assert registry.get_sample_value("quorate_tasks_finished_total", {"state": "failed"}) == 0
    peer.advance_time(5)
    peer.fail(peer.put())
    assert registry.get_sample_value("quorate_tasks_finished_total", {"state": "failed"}) == 1
    assert registry.get_sample_value("quorate_task_failures_total", {"type": "GatewayDown"}) == 1


async def scrape_by_queue(site: Site, name: str) -> dict[str, float]:
    async with site.http.get("/metrics") as response:
        families = text_string_to_metric_families(await response.text())
    return {s.labels["queue"]: s.value for family in families for s in family.samples if s.name == name}


async def test_oldest_ready_task_is_found_behind_a_higher_priority(site: Site) -> None:
    site.peer.put(queue="slow", priority=-100)
    site.peer.start(site.peer.put(queue="busy"))
    site.peer.advance_time(3)
    site.peer.put(queue="slow", priority=100)
    waits = await scrape_by_queue(site, "quorate_oldest_ready_task_seconds")
    assert {queue: round(seconds) for queue, seconds in waits.items()} == {"slow": 3, "busy": 0}


async def test_smallest_queues_are_combined(site: Site) -> None:
    for n in range(MAX_QUEUES + 20):
        site.peer.put(queue=f"q{n}")
    site.peer.put(queue="z")
    site.peer.put(queue="z")
    counts = await scrape_by_queue(site, "quorate_tasks")
    assert (len(counts), counts["z"], counts[OTHER]) == (MAX_QUEUES + 1, 2, 21)
    assert (await scrape_by_queue(site, "quorate_oldest_ready_task_seconds")).keys() == counts.keys()


async def test_metric_label_cardinality_is_bounded() -> None:
    peer, registry = FakePeer(), CollectorRegistry()
    metrics = TaskMetrics(ME, TaskStatistics(peer.wall_ms, lambda: peer.machine))
    registry.register(metrics)
    peer.subscribe(None, metrics.on_events)
    for n in range(MAX_SERIES + 50):
        task = peer.put(queue=f"q{n}")
        peer.start(task)
        peer.fail_running(task, f"Error{n}")
    families = {family.name: family for family in registry.collect()}
    assert len(families["quorate_task_failures"].samples) <= MAX_ERROR_TYPES + 1
    ran = [s for s in families["quorate_task_run_seconds"].samples if s.name.endswith("_count")]
    assert len(ran) == MAX_SERIES + 1
    assert {s.labels["queue"]: s.value for s in ran}[OTHER] == 50
