"""Three peers under supervisors, ended with the test whatever happens."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.operations.supervised_cluster import SupervisedCluster


@pytest.fixture
def machines(tmp_path: Path) -> Iterator[SupervisedCluster]:
    """Running and ready."""
    machines = SupervisedCluster(tmp_path)
    try:
        machines.boot()
        yield machines
    finally:
        machines.shut_down()
