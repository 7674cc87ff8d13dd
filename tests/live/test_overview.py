"""Statistics, recent failures and health problems of real peers."""

import html
import re
from pathlib import Path
from typing import Any

import pytest

import quorate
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


@quorate.task("overview.charge")
def charge() -> None:
    raise ConnectionRefusedError


@quorate.workflow("overview.order")
def order() -> None:
    charge()


def test_failed_workflow_counts_once_and_its_group_links_to_its_tasks(tmp_path: Path) -> None:
    cluster = LiveCluster(tmp_path, "a")
    with quorate.Peer(cluster.file, "a", [charge, order]):
        cluster.wait_for_tasks(
            "a", [cluster.submit("a", name) for name in ["overview.order"] * 3 + ["overview.charge"]]
        )
        assert get(cluster, "/v1/statistics")["total"]["failed"] == 4
        page = get(cluster, "/ui/overview").decode()
        assert "overview.charge raised" in page
        largest = html.unescape(re.findall(r'class="failure-title" href="([^"]+)"', page)[0])
        listing = get(cluster, f"/ui/{largest}").decode()
        assert listing.count('<tr id="task-') == 3
        assert re.search(r'action="confirm-tasks[^"]*failure_group=', listing)
