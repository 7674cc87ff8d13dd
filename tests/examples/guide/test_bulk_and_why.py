"""Run the guide's examples of bulk operations and of explaining why a task waits, on a real peer."""

from collections.abc import Iterator

import pytest

import quorate
from examples.guide import bulk, why
from tests.live.processes import LiveCluster


@pytest.fixture(scope="module")
def client(tmp_path_factory: pytest.TempPathFactory) -> Iterator[quorate.Client]:
    cluster = LiveCluster(tmp_path_factory.mktemp("bulk"), "a")
    with quorate.Peer(cluster.file, "a", []) as peer, quorate.Client([peer.url]) as client:
        yield client


def test_bulk_example_reprioritizes_cancels_and_purges_matching_tasks(client: quorate.Client) -> None:
    assert bulk.run(client) == {
        "matched": 5,
        "reprioritized": 3,
        "cancelled": 5,
        "remaining priorities": [50, 50, 50],
        "purged": 8,
        "remaining": 0,
    }


def test_why_example_reports_the_reason_each_task_is_waiting(client: quorate.Client) -> None:
    held, blocked, ready = why.run(client)
    assert held.startswith("held (None): The task was submitted")
    assert "The task is waiting for 1 of its 1 dependencies (1 held)" in blocked
    assert ready.startswith(
        "ready (no_suitable_peer): No live peer is suitable: a (unmet requirement: region = atlantis)."
    )
