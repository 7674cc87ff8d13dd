"""Tests for `quorate top`."""

import io
import json
from collections.abc import Callable
from datetime import UTC, datetime, timedelta

import msgspec
import pytest
from rich.console import Console

from quorate.api.tasks import TaskInfo
from quorate.cli import main
from quorate.cli.cluster.top import HEADER_LINES, ClusterSample, render
from quorate.scheduling.model.task import State
from tests.quorate.fake_cluster import NO_QUORUM, FakeCluster, ScriptedResponse
from tests.quorate.responses import cluster_info, member_info

Run = Callable[..., tuple[int, str]]


@pytest.fixture
def top(cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Run:
    monkeypatch.setenv("QUORATE_ENDPOINTS", ",".join(cluster.endpoints))

    def top(*args: str) -> tuple[int, str]:
        code = main(["top", *args])
        return code, capsys.readouterr().out

    return top


def render_text(sample: ClusterSample, height: int | None = None, width: int = 120, last_error: str = "") -> str:
    console = Console(width=width, height=height, file=io.StringIO(), record=True)
    console.print(render(sample, height, last_error))
    return console.export_text()


def running(number: int, ran_s: float = 0.0, attempt: int = 1) -> TaskInfo:
    started = datetime.now(UTC) - timedelta(seconds=ran_s)
    return TaskInfo(f"T{number}", State.RUNNING, handler="shop.charge", attempt=attempt, peer="a", started_at=started)


def test_top_prints_statistics_once_when_output_is_piped(top: Run) -> None:
    code, out = top()
    assert (code, out.count("leader a")) == (0, 1)


def test_top_in_json_mode_has_no_shard_fields_without_shards(top: Run) -> None:
    assert not {"shard", "shards"} & json.loads(top("-o", "json")[1])["cluster"].keys()


def test_top_in_json_mode_prints_one_line_including_rates_for_each_refresh(top: Run) -> None:
    code, out = top("-o", "json", "--iterations", "2", "--interval", "0.1")
    first, second = map(json.loads, out.splitlines())
    assert (code, first["accepted_per_s"], second["accepted_per_s"]) == (0, None, 0)


def test_terminal_view_survives_cluster_outage(top: Run, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rich.console.Console.is_terminal", True)
    responses: list[ScriptedResponse | str] = [(200, {}, msgspec.to_builtins(cluster_info())), (200, {}, {"tasks": []})]
    cluster.peers[0].script.extend([*responses, *[NO_QUORUM] * 200])
    for peer in cluster.peers[1:]:
        peer.script.extend([NO_QUORUM] * 200)
    code, out = top("--iterations", "2", "--interval", "0.1", "--timeout", "0.3")
    assert code == 0
    assert "refresh failed" in out


def test_top_fits_task_list_to_screen_and_shows_how_many_tasks_were_omitted() -> None:
    sample = ClusterSample(
        cluster_info(leader="a", peers=[member_info("a"), member_info("b")]),
        [running(number) for number in range(50)],
    )
    shown = 20 - HEADER_LINES - 2
    for width in (60, 200):
        lines = render_text(sample, height=20, width=width).splitlines()
        assert len(lines) <= 20
        assert f"and {50 - shown} more" in lines[-1]
    assert len(render_text(sample).splitlines()) > 50


def test_view_highlights_problems() -> None:
    partitioned = cluster_info(
        leader=None, peers=[member_info("a"), member_info("b", connected=False)], unreachable=["b"]
    )
    screen = render_text(ClusterSample(partitioned, [running(1, ran_s=3700, attempt=2)]))
    for expected in ("no leader", "cannot reach b", "unreachable", "1:01:40", "2 (retry)"):
        assert expected in screen
