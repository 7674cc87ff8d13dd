"""Logging of startup progress."""

from types import SimpleNamespace
from typing import Any, cast

from msgspec.structs import replace
from structlog.testing import capture_logs

from quorate.consensus.status import PeerStatus, ReadinessCheck
from quorate.node.startup import ISLAND_AFTER_S, LOG_INTERVAL_S, StartupReporter
from tests.node.http.fake_peer import FakePeer

WORKERS = ReadinessCheck(True, "able to run tasks")


class StartingPeer:
    """A fake peer that is not ready yet, with a manual clock."""

    def __init__(self, status: PeerStatus) -> None:
        self.time = 100.0
        self.quorum_seen_at = float("-inf")
        self.raft = SimpleNamespace(bootstrapped=False, snapshot_download=None, lag=None)
        self.current = replace(status, checks={"quorum": ReadinessCheck(False, "leader unknown")})
        self.reporter = StartupReporter("restarted", cast(Any, self))

    def now(self) -> float:
        return self.time

    def status(self) -> PeerStatus:
        return self.current

    @property
    def isolated_s(self) -> float:
        return self.time - self.quorum_seen_at

    def logs_after(self, after_s: float) -> list[str]:
        self.time += after_s
        with capture_logs() as lines:
            self.reporter.poll(WORKERS)
            self.reporter.poll(WORKERS)
        return [f"{line['event']} {line['state']}" for line in lines]


async def test_startup_phases_are_logged_until_ready() -> None:
    peer = StartingPeer(FakePeer().status())
    assert peer.logs_after(0.0) == ["waiting restarted"]
    peer.raft.bootstrapped = True
    assert peer.logs_after(1.0) == ["catching_up restarted"]
    assert peer.logs_after(LOG_INTERVAL_S - 0.1) == ["island island"], "no quorum since startup"
    assert peer.logs_after(ISLAND_AFTER_S / 2) == []
    peer.quorum_seen_at = peer.time
    assert peer.logs_after(0.1) == ["catching_up restarted"]
    assert peer.logs_after(LOG_INTERVAL_S / 2) == []
    peer.current = replace(peer.current, checks={})
    assert peer.logs_after(1.0) == ["serving restarted"]
    assert peer.logs_after(100.0) == []
    assert "ready after 1" in peer.reporter.check.detail


async def test_snapshot_download_progress_is_logged() -> None:
    peer = StartingPeer(FakePeer().status())
    peer.raft.snapshot_download = (3_000_000, 12_000_000)
    with capture_logs() as lines:
        peer.reporter.poll(WORKERS)
    assert lines[0]["event"] == "catching_up"
    assert lines[0]["waiting_for"] == "snapshot (3.0 of 12.0 MB received)"
