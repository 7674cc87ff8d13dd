"""Tests for `quorate status` against a real peer."""

import json
from pathlib import Path

import pytest

import quorate
from quorate.cli import main
from tests.live.processes import LiveCluster


@pytest.mark.slow
def test_status_works_before_the_first_election(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with quorate.Peer(LiveCluster(tmp_path).file, "a", []) as peer:
        assert main(["status", "--endpoints", peer.url, "-o", "json"]) == 0
    (status,) = [json.loads(line) for line in capsys.readouterr().out.splitlines() if line.startswith("{")]
    assert (status["leader"], status["stale_s"]) == (None, None)


@pytest.mark.slow
def test_status_shows_that_a_peer_is_not_ready(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with quorate.Peer(LiveCluster(tmp_path).file, "a", []) as peer:
        assert main(["status", "--endpoints", peer.url]) == 0
    assert ["ready", "no"] in [line.split()[:2] for line in capsys.readouterr().out.splitlines()]
