"""Metrics for task wait time, run time, failures and retries."""

from prometheus_client import CollectorRegistry
from prometheus_client.parser import text_string_to_metric_families

from quorate.consensus.fsm.records.core import HandlerRecord
from quorate.consensus.protocol.commands import Pause, SetNamespace
from quorate.node.http.cluster.metrics import MAX_ERROR_TYPES, MAX_QUEUES, MAX_SERIES, OTHER, TaskMetrics
from quorate.node.http.monitoring.statistics import TaskStatistics
from quorate.scheduling.model.breaker import BreakerRule
from quorate.scheduling.model.declaration import Declaration
from quorate.scheduling.model.options import TaskOptions, Throttle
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
    metrics = TaskMetrics("b", lambda: peer.machine, TaskStatistics(peer.wall_ms, lambda: peer.machine))
    registry.register(metrics)
    peer.subscribe(None, metrics.on_events)
    peer.succeed(peer.put())
    assert [(s.name, s.labels) for family in registry.collect() for s in family.samples if s.value] == [
        ("quorate_tasks_finished_total", {"state": "succeeded"})
    ]


async def test_events_replayed_after_a_restart_are_not_counted() -> None:
    peer, registry = FakePeer(), CollectorRegistry()
    started_ms = peer.wall_ms() + 5_000
    metrics = TaskMetrics(
        ME, lambda: peer.machine, TaskStatistics(peer.wall_ms, lambda: peer.machine), lambda: started_ms
    )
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
    samples = [s for family in families for s in family.samples if s.name == name]
    return {s.labels["queue"]: s.value for s in samples if s.labels.get("state", "ready") == "ready"}


async def test_series_with_known_labels_start_at_zero(site: Site) -> None:
    declared = Declaration("shop.mail", queue="mail", breaker=BreakerRule())
    site.peer.machine._store.handlers.put(HandlerRecord("shop.mail", declared))
    task = {"namespace": "default", "queue": "default", "handler": "shop.ship"}
    for name, labels in (
        ("quorate_tasks", {"queue": "default", "state": "running"}),
        ("quorate_tasks", {"queue": "mail", "state": "ready"}),
        ("quorate_oldest_ready_task_seconds", {"queue": "mail"}),
        ("quorate_waiting_tasks", {"reason": "paused"}),
        ("quorate_lock_tickets", {"kind": "semaphore", "state": "waiting"}),
        ("quorate_breaker_open", {"kind": "handler", "name": "shop.mail"}),
        ("quorate_task_retries_total", task),
        ("quorate_task_run_seconds_count", task),
        ("quorate_task_wait_seconds_count", task),
        ("quorate_task_failures_total", {"type": "TimeoutError"}),
        ("quorate_http_requests_total", {"operation": "submit", "status": "503"}),
        ("quorate_http_request_seconds_count", {"operation": "submit"}),
    ):
        assert site.registry.get_sample_value(name, labels) == 0, (name, labels)


async def test_queue_keeps_its_series_after_its_tasks_have_finished(site: Site) -> None:
    site.peer.succeed(site.peer.put(queue="quick"))
    task = site.peer.put(queue="slow", held=True)
    assert site.registry.get_sample_value("quorate_tasks", {"queue": "slow", "state": "held"}) == 1
    await site.post(f"/v1/tasks/{task}/cancel", {})
    assert site.registry.get_sample_value("quorate_tasks", {"queue": "slow", "state": "held"}) == 0
    for name in ("quorate_tasks", "quorate_oldest_ready_task_seconds"):
        assert await scrape_by_queue(site, name) == {"default": 0, "quick": 0, "slow": 0}
    labels = {"namespace": "default", "queue": "quick", "handler": "shop.charge"}
    assert site.registry.get_sample_value("quorate_task_retries_total", labels) == 0


async def test_oldest_ready_task_is_found_behind_a_higher_priority(site: Site) -> None:
    site.peer.put(queue="slow", priority=-100)
    site.peer.start(site.peer.put(queue="busy"))
    site.peer.advance_time(3)
    site.peer.put(queue="slow", priority=100)
    waits = await scrape_by_queue(site, "quorate_oldest_ready_task_seconds")
    assert {queue: round(seconds) for queue, seconds in waits.items()} == {"slow": 3, "busy": 0, "default": 0}


async def test_smallest_queues_are_combined(site: Site) -> None:
    for n in range(MAX_QUEUES + 20):
        site.peer.put(queue=f"q{n}")
    site.peer.put(queue="z")
    site.peer.put(queue="z")
    counts = await scrape_by_queue(site, "quorate_tasks")
    assert (len(counts), counts["z"], counts[OTHER]) == (MAX_QUEUES + 1, 2, 21)
    assert (await scrape_by_queue(site, "quorate_oldest_ready_task_seconds")).keys() == counts.keys()


async def test_idle_queues_give_up_their_series_for_busy_ones(site: Site) -> None:
    for task in [site.peer.put(queue=f"q{n}") for n in range(MAX_QUEUES)]:
        site.peer.succeed(task)
    await scrape_by_queue(site, "quorate_tasks")
    site.peer.put(queue="z")
    counts = await scrape_by_queue(site, "quorate_tasks")
    assert (len(counts), counts["z"], counts["default"], counts[OTHER]) == (MAX_QUEUES + 1, 1, 0, 0)


async def test_metric_label_cardinality_is_bounded() -> None:
    peer, registry = FakePeer(), CollectorRegistry()
    metrics = TaskMetrics(ME, lambda: peer.machine, TaskStatistics(peer.wall_ms, lambda: peer.machine))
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


async def scrape_runnable(site: Site) -> dict[str, float]:
    async with site.http.get("/metrics") as response:
        families = text_string_to_metric_families(await response.text())
    samples = next(family.samples for family in families if family.name == "quorate_runnable_tasks")
    return {"{namespace}/{queue}".format(**sample.labels): sample.value for sample in samples}


async def test_runnable_tasks_are_those_that_run_or_lack_only_a_worker(site: Site) -> None:
    peer = site.peer
    assert await scrape_runnable(site) == {"default/default": 0}
    running = peer.put()
    peer.start(running)
    peer.put(handler="shop.no_worker")
    peer.put(held=True)
    peer.put(after=(running,))
    peer.put(not_before_ms=peer.wall_ms() + 3_600_000)
    peer._apply(Pause("queue", "default/paused"))
    peer._apply(SetNamespace("limited", running=2))
    for _ in range(3):
        peer.put(queue="paused")
        peer.put(queue="throttled", options=TaskOptions(throttle=Throttle("one", running=1)))
        peer.put(namespace="limited")
    expected = {"default/default": 2, "default/paused": 0, "default/throttled": 1, "limited/default": 2}
    assert await scrape_runnable(site) == expected


async def test_runnable_tasks_of_the_smallest_queues_are_combined(site: Site) -> None:
    for n in range(MAX_QUEUES + 20):
        site.peer.put(queue=f"q{n}")
    counts = await scrape_runnable(site)
    assert (len(counts), counts["other/other"]) == (MAX_QUEUES + 1, 20)
