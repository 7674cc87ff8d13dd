"""Metrics for task wait time, run time, failures and retries."""

from prometheus_client import CollectorRegistry

from quorate.node.http.cluster.task_metrics import MAX_ERROR_TYPES, MAX_SERIES, OTHER, TaskMetrics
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
    metrics = TaskMetrics("b")
    registry.register(metrics)
    peer.subscribe(None, metrics.on_events)
    peer.succeed(peer.put())
    assert not [sample for family in registry.collect() for sample in family.samples]


async def test_metric_label_cardinality_is_bounded() -> None:
    peer, registry = FakePeer(), CollectorRegistry()
    metrics = TaskMetrics(ME)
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
