"""Run the commands of the page on network partitions against real processes."""

from pathlib import Path

import pytest

from tests.operations.runbook import run_runbook
from tests.operations.supervised_cluster import SupervisedCluster


@pytest.mark.slow
@pytest.mark.real_peers
@pytest.mark.timeout(600)
def test_commands_create_and_resolve_a_conflict(tmp_path: Path) -> None:
    cluster = SupervisedCluster(tmp_path)
    try:
        cluster.boot()
        run_runbook("partitions", cluster)
    finally:
        cluster.shut_down()
