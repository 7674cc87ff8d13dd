"""Healthy workflows succeed beside workflows that block, spin or crash their worker."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

import quorate
from bench import culprits
from tests.live.processes import LiveCluster
from tests.polling import eventually

pytestmark = pytest.mark.slow

HEALTHY = 30
CULPRITS = 3
TIMEOUT_S = 4

approved = quorate.Signal[None]("approved")


@quorate.workflow
def wait_for_approval() -> str:
    approved.get()
    return "approved"


@contextmanager
def run_peer(directory: Path) -> Iterator[tuple[LiveCluster, quorate.Client]]:
    settings = f"modules: [{culprits.__name__}, {__name__}]\nworkers: {{processes: 1, unresponsive_s: 2}}\n"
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
        ("bench.bad_async", "body", "exit_process"),
        ("bench.bad_sync", "body", "sleep_with_gil"),
        ("bench.bad_async", "step", "compute_with_gil"),
        ("bench.bad_sync", "step", "segfault"),
    ],
)
def test_healthy_workflows_succeed_and_a_culprit_is_named(tmp_path: Path, handler: str, place: str, fault: str) -> None:
    with run_peer(tmp_path) as (cluster, client):
        client.submit("bench.export")
        witness = client.submit("bench.healthy_async", 600)
        healthy = submit_healthy(client)
        bad = [client.options(timeout=TIMEOUT_S).submit(handler, place, fault) for _ in range(CULPRITS)]
        quorate.gather([*healthy, *submit_healthy(client)], timeout=100)

        def list_named() -> list[str]:
            return [line for line in cluster.log("a").splitlines() if "culprit_found" in line]

        eventually(list_named, 60, "a culprit is named")
        assert all(any(handle.id in line for handle in bad) for line in list_named())
        assert f"in {fault}" in cluster.log("a") or fault == "exit_process"  # `os._exit` leaves no stack.
        assert witness.state in ("ready", "running")


@pytest.mark.parametrize(
    ("handler", "place", "fault"),
    [("bench.bad_async", "body", "spin"), ("bench.bad_sync", "body", "block"), ("bench.bad_async", "step", "spin")],
)
def test_slow_code_runs_until_its_timeout_which_shows_its_stack(
    tmp_path: Path, handler: str, place: str, fault: str
) -> None:
    with run_peer(tmp_path) as (_, client):
        healthy = submit_healthy(client)
        bad = [client.options(timeout=TIMEOUT_S).submit(handler, place, fault) for _ in range(CULPRITS)]
        quorate.gather([*healthy, *submit_healthy(client)], timeout=100)
        for handle in bad:
            handle.exception(100)
            error = handle.info().error
            assert error is not None
            assert f"in {fault}" in error.traceback


def test_waiting_workflow_continues_in_another_worker_while_a_step_holds_the_gil(tmp_path: Path) -> None:
    with run_peer(tmp_path) as (cluster, client):
        waiting = client.submit(wait_for_approval)
        eventually(lambda: waiting.state == "blocked", 30, "the workflow waits")
        holder = client.submit("bench.bad_sync", "step", "sleep_with_gil")
        eventually(lambda: "culprit_found" in cluster.log("a"), 30, "the step holds the GIL")
        waiting.signal(approved)
        assert waiting.result(60) == "approved"
        assert (holder.state, holder.info().attempt) == ("running", 1)


def test_culprit_that_shares_its_handler_with_healthy_workflows_is_held_alone(tmp_path: Path) -> None:
    with run_peer(tmp_path) as (_, client):
        healthy = submit_healthy(client)
        culprit = client.submit("bench.healthy_async", 0, "segfault")
        quorate.gather(healthy, timeout=60)
        eventually(lambda: culprit.state == "held", 90, "the culprit is held")
