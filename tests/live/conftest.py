"""Fixtures that start clusters of real processes and always stop them.

`cluster` is private to one test. `shared` is reused within a module, so each test must leave all three peers running
and ready.
"""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.live.processes import LiveCluster


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LiveCluster]:
    """Start three peers and wait until they are ready."""
    with LiveCluster(tmp_path).running() as cluster:
        yield cluster


@pytest.fixture(scope="module")
def module_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LiveCluster]:
    with LiveCluster(tmp_path_factory.mktemp("shared")).running() as cluster:
        yield cluster


@pytest.fixture
def shared(module_cluster: LiveCluster) -> Iterator[LiveCluster]:
    processes = dict(module_cluster.processes)
    yield module_cluster
    module_cluster.wait_until_ready()
    assert module_cluster.processes == processes
