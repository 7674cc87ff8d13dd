"""Fixtures for the runbook tests."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.operations.supervised_cluster import SupervisedCluster


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[SupervisedCluster]:
    """Start three supervised peers and wait until they are ready."""
    cluster = SupervisedCluster(tmp_path)
    try:
        cluster.boot()
        yield cluster
    finally:
        cluster.shut_down()
