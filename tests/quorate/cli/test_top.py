"""`quorate top` shows what fits, and goes on whatever happens to peers."""

import io
import json
from collections.abc import Callable
from datetime import UTC, datetime, timedelta

import pytest
from rich.console import Console

from quorate.cli import main
from quorate.cli.cluster.top import ClusterSample, ClusterSummary, MemberSummary
from quorate.cli.cluster.top_view import HEADER_LINES, render
from quorate.client.protocol.responses import TaskInfo
from quorate.scheduling.model.task import State
from tests.quorate.fake_cluster import NO_QUORUM, FakeCluster, ScriptedResponse

Run = Callable[..., tuple[int, str]]


@pytest.fixture
def top(cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Run:
    monkeypatch.setenv("QUORATE_ENDPOINTS", ",".join(cluster.endpoints))

    def top(*args: str) -> tuple[int, str]:
        code = main(["top", *args])
        return code, capsys.readouterr().out

    return top


def render_text(look: ClusterSample, height: int | None = None, width: int = 120, trouble: str = "") -> str:
    console = Console(width=width, height=height, file=io.StringIO(), record=True)
    console.print(render(look, height, trouble))
    return console.export_text()


def running(number: int, ran_s: float = 0.0, attempt: int = 1) -> TaskInfo:
    started = datetime.now(UTC) - timedelta(seconds=ran_s)
    return TaskInfo(f"T{number}", State.RUNNING, handler="shop.charge", attempt=attempt, peer="a", started_at=started)


def test_into_a_pipe_it_looks_once(top: Run) -> None:
    code, out = top()
    assert (code, out.count("a leads")) == (0, 1)


def test_a_program_reads_a_line_for_each_look_and_how_fast_it_goes(top: Run) -> None:
    code, out = top("-o", "json", "--looks", "2", "--every", "0.1")
    first, second = map(json.loads, out.splitlines())
    assert (code, first["accepted_per_s"], second["accepted_per_s"]) == (0, None, 0)


def test_on_a_terminal_it_goes_on_when_nobody_answers(
    top: Run, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("FORCE_COLOR", "1")  # which makes the console take a pipe for a terminal
    looks: list[ScriptedResponse | str] = [(200, {}, {"leader": "a"}), (200, {}, {"tasks": []})]
    cluster.peers[0].script.extend([*looks, *[NO_QUORUM] * 200])
    for peer in cluster.peers[1:]:
        peer.script.extend([NO_QUORUM] * 200)
    code, out = top("--looks", "2", "--every", "0.1", "--timeout", "0.3")
    assert code == 0
    assert "seen before this" in out


def test_it_fits_the_screen_and_counts_what_is_left_out() -> None:
    look = ClusterSample(
        ClusterSummary(leader="a", peers=[MemberSummary("a"), MemberSummary("b")]),
        [running(number) for number in range(50)],
    )
    shown = 20 - HEADER_LINES - 2
    for width in (60, 200):
        lines = render_text(look, height=20, width=width).splitlines()
        assert len(lines) <= 20
        assert f"and {50 - shown} more" in lines[-1]
    assert len(render_text(look).splitlines()) > 50


def test_what_is_wrong_is_said() -> None:
    cut_off = ClusterSummary(peers=[MemberSummary("a"), MemberSummary("b", connected=False)], partitions=["b"])
    words = render_text(ClusterSample(cut_off, [running(1, ran_s=3700, attempt=2)]))
    for said in ("nobody leads", "cannot reach b", "not reached", "1:01:40", "2 (again)"):
        assert said in words
