"""Statistics, recent failures and health problems of real peers."""

from typing import Any

import pytest

from tests.live.processes import LiveCluster
from tests.polling import eventually

pytestmark = pytest.mark.slow


def get(cluster: LiveCluster, path: str) -> Any:
    status, body = cluster.request("a", "GET", path)
    assert status == 200, body
    return body


def test_overview_survives_a_restart_and_reports_a_lost_quorum(cluster: LiveCluster) -> None:
    def failed_intervals() -> list[tuple[str, int]]:
        return [
            (item["start"], item["failed"]) for item in get(cluster, "/v1/statistics")["intervals"] if item["failed"]
        ]

    def failures() -> int:
        return int(get(cluster, "/v1/statistics/failures")["total"])

    tasks = [cluster.submit("b", "builtin.fail", retry={"max": 0}) for _ in range(5)]
    eventually(lambda: failures() == 5, 30)
    before = failed_intervals()
    assert sum(count for _, count in before) == 5
    cluster.kill("a")
    cluster.start("a")
    cluster.wait_until_ready()
    assert (failures(), failed_intervals()) == (5, before)

    assert cluster.request("a", "POST", "/v1/pauses", {"kind": "cluster"})[0] == 200
    assert cluster.request("a", "POST", f"/v1/tasks/{tasks[0]}/retry")[0] == 200
    eventually(lambda: failures() == 4, 30)

    cluster.kill("b", "c")
    expected = {"no_quorum", "peer_unreachable", "paused"}
    eventually(lambda: {problem["kind"] for problem in get(cluster, "/v1/health")["problems"]} >= expected, 30)
