"""Healthy workflows succeed beside workflows that block, spin or crash their worker."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

import quorate
from bench import culprits
from quorate.node.system.host import default_max_threads, detect_resources
from tests.live.processes import LiveCluster
from tests.polling import eventually

pytestmark = pytest.mark.slow

HEALTHY = 30
CULPRITS = 3


@contextmanager
def run_peer(directory: Path) -> Iterator[tuple[LiveCluster, quorate.Client]]:
    settings = f"modules: [{culprits.__name__}]\nworkers: {{processes: 1, unresponsive_s: 2}}\n"
    cluster = LiveCluster(directory, "a", settings + "timeouts: {shutdown_s: 1}\n")
    with cluster.running(), quorate.Client(cluster.url("a")) as client:
        yield cluster, client


def submit_healthy(client: quorate.Client) -> list[quorate.Handle[None]]:
    handles = [client.submit("bench.healthy_async", 1.0) for _ in range(HEALTHY)]
    return [*handles, *[client.submit("bench.healthy_sync", 0.05) for _ in range(3)]]


@pytest.mark.parametrize(
    ("handler", "place", "fault"),
    [
        ("bench.bad_async", "loop", "block"),
        ("bench.bad_sync", "loop", "spin"),
        ("bench.bad_async", "body", "spin"),
        ("bench.bad_sync", "body", "block"),
        ("bench.bad_async", "body", "exit_process"),
        ("bench.bad_sync", "body", "sleep_with_gil"),
        ("bench.bad_async", "step", "spin"),
        ("bench.bad_async", "step", "compute_with_gil"),
        ("bench.bad_sync", "step", "segfault"),
    ],
)
def test_healthy_workflows_succeed_and_a_culprit_is_named(tmp_path: Path, handler: str, place: str, fault: str) -> None:
    with run_peer(tmp_path) as (cluster, client):
        client.submit("bench.export")
        witness = client.submit("bench.healthy_async", 600)
        healthy = submit_healthy(client)
        bad = [client.submit(handler, place, fault) for _ in range(CULPRITS)]
        quorate.gather([*healthy, *submit_healthy(client)], timeout=60)

        def list_named() -> list[str]:
            return [line for line in cluster.log("a").splitlines() if "culprit_found" in line]

        eventually(list_named, 60, "a culprit is named")
        assert all(any(handle.id in line for handle in bad) for line in list_named())
        assert f"in {fault}" in cluster.log("a") or fault == "exit_process"  # `os._exit` leaves no stack.
        assert witness.state in ("ready", "running")


def test_steps_that_hang_on_every_thread_do_not_stall_other_workflows(tmp_path: Path) -> None:
    with run_peer(tmp_path) as (cluster, client):
        slots = default_max_threads(detect_resources())
        for _ in range(slots + 1):
            client.submit("bench.bad_sync", "step", "block")
        quorate.gather(submit_healthy(client), timeout=60)
        eventually(lambda: "slow_steps_hold_all_threads" in cluster.log("a"), 30, "the steps are reported")


def test_culprit_that_shares_its_handler_with_healthy_workflows_is_held_alone(tmp_path: Path) -> None:
    with run_peer(tmp_path) as (_, client):
        healthy = submit_healthy(client)
        culprit = client.submit("bench.healthy_async", 0, "segfault")
        quorate.gather(healthy, timeout=60)
        eventually(lambda: culprit.state == "held", 90, "the culprit is held")
