"""Fixtures for the runbook tests."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.operations.supervised_cluster import SupervisedCluster


@pytest.fixture
def machines(tmp_path: Path) -> Iterator[SupervisedCluster]:
    """Start three supervised peers and wait until they are ready."""
    machines = SupervisedCluster(tmp_path)
    try:
        machines.boot()
        yield machines
    finally:
        machines.shut_down()
