"""Tests of the limits that keep a backup from harming its peer."""

from io import BytesIO

import pytest

from quorate.consensus.admin import backup
from quorate.consensus.admin.backup import MAX_OPEN_BACKUPS, BackupStream, verify_backup
from quorate.consensus.protocol.commands import Refused
from quorate.consensus.storage.backup_format import AbortedBackupError
from quorate.netsim.world.history import SimHistoryView
from quorate.netsim.world.world import World
from tests.netsim.cluster import cluster, running, submit, wait_for_reply

MIB = 1024 * 1024


def request_backup(world: World) -> BackupStream | Refused:
    assert wait_for_reply(world, submit(world, "a", held=True))
    outcomes: list[BackupStream | Refused] = []
    peer = running(world, "a")
    peer.backups.request(peer.now() + 60.0, outcomes.append)
    world.wake("a")
    assert world.run_until(lambda: bool(outcomes), 5.0)
    return outcomes[0]


def open_backup(world: World) -> BackupStream:
    stream = request_backup(world)
    assert isinstance(stream, BackupStream), stream
    return stream


@pytest.mark.parametrize(
    ("free_bytes", "held_bytes", "reason"),
    [
        (300 * MIB, 0, "nearly full"),
        (800 * MIB, 500 * MIB, "nearly full"),
        (100_000 * MIB, backup.MAX_HELD_BYTES + MIB, "so slow"),
    ],
)
def test_stalled_backup_fails_before_it_fills_the_disk(
    monkeypatch: pytest.MonkeyPatch, free_bytes: int, held_bytes: int, reason: str
) -> None:
    world = cluster()
    stream = open_backup(world)
    chunks = stream.chunks()
    received = next(chunks)
    assert not world.run_until(lambda: bool(stream.failure), 2.0)
    monkeypatch.setattr(world.hosts["a"].disk, "free_bytes", lambda: free_bytes)
    monkeypatch.setattr(SimHistoryView, "held_bytes", lambda _view: held_bytes)
    peer = running(world, "a")
    assert world.run_until(lambda: not peer.blobs.backups and not peer.raft.compaction._held, 1.0)
    with pytest.raises(AbortedBackupError, match=reason):
        verify_backup(BytesIO(b"".join([received, *chunks])))


def test_peer_whose_disk_is_already_nearly_full_completes_a_backup(monkeypatch: pytest.MonkeyPatch) -> None:
    world = cluster()
    monkeypatch.setattr(world.hosts["a"].disk, "free_bytes", lambda: 70 * MIB)
    stream = open_backup(world)
    assert not world.run_until(lambda: bool(stream.failure), 2.0)
    assert verify_backup(BytesIO(b"".join(stream.chunks()))).live_tasks == 1


def test_backup_is_rejected_at_once_if_its_snapshot_does_not_fit(monkeypatch: pytest.MonkeyPatch) -> None:
    world = cluster()
    monkeypatch.setattr(running(world, "a").raft.compaction, "_has_room", lambda *_: False)
    outcome = request_backup(world)
    assert isinstance(outcome, Refused)
    assert outcome.reason == "disk_full"


def test_number_of_open_backups_is_limited() -> None:
    world = cluster()
    streams = [open_backup(world) for _ in range(MAX_OPEN_BACKUPS)]
    assert isinstance(request_backup(world), Refused)
    streams[0].close()
    open_backup(world)
