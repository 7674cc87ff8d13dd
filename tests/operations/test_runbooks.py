"""Run every runbook in `docs/operations` against real processes."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext

import pytest

from quorate.client.sync import Client
from tests.live.processes import ROOT
from tests.operations.runbook import BLOCK, run_runbook
from tests.operations.supervised_cluster import SupervisedCluster

PAGES = sorted(
    page.stem for page in (ROOT / "docs" / "operations").glob("*.md") if BLOCK.search(page.read_text("utf-8"))
)
PAGES.remove("growing")  # It begins with a lone peer, and has its own test.


STOPPED_PEERS = {"recovery": ("b", "c")}
"""The peers to stop before running a runbook, by runbook name."""
ZERO_DOWNTIME_PAGES = ("rolling", "replacement")
"""The runbooks whose procedure must not cause any client errors."""
PAUSE_S = 0.05
"""Pause between background requests, which leaves CPU time for the runbook's commands."""


@pytest.mark.slow  # Starts and stops real processes.
@pytest.mark.timeout(600)
@pytest.mark.parametrize("page", PAGES)
def test_runbook_commands_produce_documented_output(page: str, cluster: SupervisedCluster) -> None:
    cluster.systemctl("stop", *STOPPED_PEERS.get(page, ()))
    with assert_no_downtime(cluster) if page in ZERO_DOWNTIME_PAGES else nullcontext():
        run_runbook(page, cluster)


@contextmanager
def assert_no_downtime(cluster: SupervisedCluster) -> Iterator[None]:
    """Submit tasks during and after the `with` block, and assert that every one returns its result.

    The client is configured only with the peers that existed before the block.
    """
    stopped = threading.Event()
    results: list[object] = []
    failures: list[Exception] = []

    def work() -> None:
        with Client([cluster.url(peer) for peer in cluster.ids], timeout=60) as client:
            last = False
            while not last:
                last = stopped.wait(PAUSE_S)
                try:
                    results.append(client.run("builtin.echo", number=len(results)))
                except Exception as error:  # noqa: BLE001  # Asserted below.
                    failures.append(error)

    worker = threading.Thread(target=work)
    worker.start()
    try:
        yield
    finally:
        stopped.set()
        worker.join()
    assert not failures
    assert results == [{"number": number} for number in range(len(results))]
    assert len(results) > 10
