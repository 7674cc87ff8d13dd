"""Waiting and run times, failures and retries: each attempt counted once, by the peer that ran it, in bounded room."""

from prometheus_client import CollectorRegistry

from quorate.node.http.cluster.task_metrics import MAX_ERROR_TYPES, MAX_SERIES, OTHER, TaskMetrics
from tests.node.http.conftest import Site
from tests.node.http.fake_peer import ME, FakePeer


async def test_an_attempt_shows_in_the_histograms_of_its_handler(site: Site) -> None:
    done, failed = site.peer.put(queue="slow"), site.peer.put(queue="slow")
    site.peer.succeed(done)
    site.peer.fail(failed)
    async with site.http.get("/metrics") as answer:
        text = await answer.text()
    labels = 'handler="shop.charge",namespace="default",queue="slow"'
    for line in (
        f"quorate_task_wait_seconds_count{{{labels}}} 2.0",
        f"quorate_task_run_seconds_count{{{labels}}} 2.0",
        'quorate_task_failures_total{type="GatewayDown"} 1.0',
    ):
        assert line in text.splitlines(), line


async def test_attempts_of_other_peers_are_left_to_those() -> None:
    """So that the sum over all peers counts each once."""
    peer, registry = FakePeer(), CollectorRegistry()
    figures = TaskMetrics("b")
    registry.register(figures)
    peer.subscribe(None, figures.on_events)
    peer.succeed(peer.put())
    assert not [sample for family in registry.collect() for sample in family.samples]


async def test_any_number_of_names_makes_a_bounded_number_of_series() -> None:
    peer, registry = FakePeer(), CollectorRegistry()
    figures = TaskMetrics(ME)
    registry.register(figures)
    peer.subscribe(None, figures.on_events)
    for n in range(MAX_SERIES + 50):
        task = peer.put(queue=f"q{n}")
        peer.start(task)
        peer.fail_running(task, f"Error{n}")
    families = {family.name: family for family in registry.collect()}
    assert len(families["quorate_task_failures"].samples) <= MAX_ERROR_TYPES + 1
    ran = [s for s in families["quorate_task_run_seconds"].samples if s.name.endswith("_count")]
    assert len(ran) == MAX_SERIES + 1
    assert {s.labels["queue"]: s.value for s in ran}[OTHER] == 50
