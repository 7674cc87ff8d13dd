"""Every page of `docs/operations` does what it says, followed word for word on real processes."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext

import pytest

from quorate.client.sync import Client
from tests.live.processes import ROOT
from tests.operations.runbook import run_runbook
from tests.operations.supervised_cluster import SupervisedCluster

PAGES = sorted(page.stem for page in (ROOT / "docs" / "operations").glob("*.md") if page.stem != "README")


STOPPED_PEERS = {"recovery": ("b", "c")}
"""Peers that are gone when somebody opens that page."""
ZERO_DOWNTIME_PAGES = ("rolling", "replacement")
"""Pages that promise that nobody notices."""
PAUSE_S = 0.05
"""Between two requests of whoever should notice nothing; the commands of the page need the processor, too."""


@pytest.mark.slow  # real processes are started, stopped and waited for
@pytest.mark.timeout(600)
@pytest.mark.parametrize("page", PAGES)
def test_a_runbook_does_what_it_says(page: str, machines: SupervisedCluster) -> None:
    """Each of its commands succeeds and prints what the page shows."""
    machines.systemctl("stop", *STOPPED_PEERS.get(page, ()))
    with assert_no_downtime(machines) if page in ZERO_DOWNTIME_PAGES else nullcontext():
        run_runbook(page, machines)


@contextmanager
def assert_no_downtime(machines: SupervisedCluster) -> Iterator[None]:
    """A client that was told of the peers there are now is refused nothing meanwhile, and gets every result; also the
    last one, when all is done.
    """
    over = threading.Event()
    results: list[object] = []
    failures: list[Exception] = []

    def work() -> None:
        with Client([machines.url(peer) for peer in machines.ids], timeout=60) as client:
            last = False
            while not last:
                last = over.wait(PAUSE_S)
                try:
                    results.append(client.run("builtin.echo", number=len(results)))
                except Exception as error:  # noqa: BLE001  # whatever it is, it is told below
                    failures.append(error)

    worker = threading.Thread(target=work)
    worker.start()
    try:
        yield
    finally:
        over.set()
        worker.join()
    assert not failures
    assert results == [{"number": number} for number in range(len(results))]
    assert len(results) > 10
