"""What is acknowledged is flushed on a majority, is found again after any stop, and is told when bytes have changed."""

import msgspec

from quorate.consensus.protocol.commands import Done
from quorate.consensus.raft.recovery import MissingSnapshotError
from quorate.consensus.storage.snapshot import snapshot_index
from quorate.consensus.storage.wal_recovery import CorruptWalError
from tests.mutation.scenarios.harness import ScenarioCluster, require

STALLED_FLUSH_S = (100.0, 100.0)


def power_loss_of_all_at_once() -> None:
    """Everything that was not flushed is gone; what was acknowledged is there."""
    stage = ScenarioCluster(51)
    for _ in range(3):
        stage.write(stage.leader(), 5)
        for peer in stage.ids:
            stage.world.lose_power(peer)
        for peer in stage.ids:
            stage.world.start(peer)
    stage.finish()


def both_followers_disks_stand_still() -> None:
    """The leader alone never says done."""
    stage = ScenarioCluster(52)
    leader = stage.leader()
    _require_no_ack(stage, stage.others(leader), leader)


def the_leaders_disk_and_one_other_stand_still() -> None:
    """One flushed disk of three is no majority, though the leader has the entry in memory."""
    stage = ScenarioCluster(53)
    leader = stage.leader()
    _require_no_ack(stage, [leader, stage.others(leader)[0]], leader)


def _require_no_ack(stage: ScenarioCluster, still: list[str], leader: str) -> None:
    for peer in still:
        stage.host(peer).disk.flush_s = STALLED_FLUSH_S
    asked = stage.submit(leader, deadline_s=5.0)
    stage.run(4.0)
    require(
        not isinstance(asked.outcome, Done), "flushed on a majority", "done was said with one flushed disk of three"
    )


def killed_again_and_again_while_it_takes_snapshots() -> None:
    """A peer alone in its cluster is killed every few milliseconds, at every stage of a snapshot and of trimming the
    log, and starts each time with all it had acknowledged (S3, S4).
    """
    stage = ScenarioCluster(54, peers=1, snapshot_entries=8, keep_entries=2, segment_bytes=4_096)
    stage.host("a").disk.flush_s = (0.001, 0.004)
    for turn in range(80):
        asked = stage.write_without_waiting("a", 6)
        stage.run(0.0007 * (turn * 7 % 23))
        stage.world.kill("a")
        stage.abandon(one for one in asked if not one.answered())
        stage.world.start("a")
        stage.run_until(lambda: stage.has_session("a"), 10.0, "it is back")
    stage.finish()


def killed_before_a_snapshot_has_its_name() -> None:
    """A peer alone in its cluster dies at the very moment at which a file is about to get its name, again and again:
    until then the log is all there is (S4).
    """
    stage = ScenarioCluster(59, peers=1, snapshot_entries=8, keep_entries=2, segment_bytes=4_096)
    for _ in range(12):
        asked = []
        stage.host("a").armed = "disk.rename"
        while stage.host("a").armed:  # each entry fills half a file of the journal
            task = msgspec.structs.replace(stage.new_task("a", held=True), args=b'"%b"' % (b"x" * 2_000))
            asked.append(stage.submit("a", [task]))
            stage.run(0.003)
        stage.run_until(lambda: stage.has_session("a"), 10.0, "it is back")
        stage.abandon(one for one in asked if not one.answered())
    stage.finish()


def restarted_behind_a_snapshot() -> None:
    """Everything stops in peace, with a snapshot and more log behind it on each disk (S3, S13)."""
    stage = ScenarioCluster(55, snapshot_entries=20, keep_entries=5, segment_bytes=4_096)
    stage.write(stage.leader(), 50)
    stage.run(1.0)
    for peer in stage.ids:
        stage.world.kill(peer)
    for peer in stage.ids:
        stage.world.start(peer)
    stage.finish()


def a_byte_of_the_journal_changes() -> None:
    """A start refuses what is not what was written (S12)."""
    stage = ScenarioCluster(56)
    stage.submit("a", [stage.new_task("a", key="pay 1 to bob", held=True)])
    stage.write("a", 5)
    stage.world.kill("b")
    disk = stage.host("b").disk
    name, place = next((n, disk.read(n).find(b"bob")) for n in disk.names() if b"bob" in disk.read(n))
    disk.files[name].data[place : place + 3] = b"eve"
    _require_startup_failure(stage, "b", "a journal with a changed byte")


def a_byte_of_a_snapshot_changes() -> None:
    """A start refuses a snapshot that is not what was written, rather than run on what is left of it (L5)."""
    stage = ScenarioCluster(57, snapshot_entries=20, keep_entries=5, segment_bytes=4_096)
    stage.submit("a", [stage.new_task("a", key="pay 1 to bob", held=True)])
    stage.write("a", 50)
    stage.run(1.0)
    stage.world.kill("b")
    disk = stage.host("b").disk
    for name in [name for name in disk.names() if snapshot_index(name) is not None]:
        place = disk.read(name).find(b"bob")
        disk.files[name].data[place : place + 3] = b"eve"
    _require_startup_failure(stage, "b", "a snapshot with a changed byte")


def _require_startup_failure(stage: ScenarioCluster, peer: str, what: str) -> None:
    try:
        stage.world.start(peer)
    except (CorruptWalError, MissingSnapshotError):
        stage.world.wipe(peer)
        stage.world.start(peer)
        stage.finish()
        return
    require(False, "damage is noticed", f"{what} was believed")
