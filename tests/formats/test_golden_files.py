"""Checks that this version reads the golden files of every version. `make formats` records them."""

from pathlib import Path

import msgspec
import pytest

from quorate.consensus.admin.backup import verify_backup
from quorate.consensus.fsm import StateMachine
from quorate.consensus.fsm.tasks import tombstones, transitions
from tests.consensus.fsm.harness import check_invariants
from tests.formats import files
from tests.formats.files import BACKUP, GOLDEN_DIR, LOG, RecordedLog, malformed_in

BACKUPS = sorted(GOLDEN_DIR.rglob(f"*{BACKUP}"))
LOGS = sorted(GOLDEN_DIR.rglob(f"*{LOG}"))


def name_of(path: Path) -> str:
    return str(path.relative_to(GOLDEN_DIR))


@pytest.mark.parametrize("path", BACKUPS, ids=name_of)
def test_golden_backup_restores_and_accepts_new_entries(path: Path) -> None:
    with path.open("rb") as file:
        found = verify_backup(file)
    machine = found.machine
    assert found.header.quorate_version == path.parent.name
    assert machine.index == found.header.index
    assert machine.tasks
    check_invariants(machine)
    machine.apply(machine.index + 1, machine.term + 1, msgspec.msgpack.encode((machine.elapsed + 60_000, 0, True, [])))
    check_invariants(machine)


def diverging_tables(path: Path) -> list[str]:
    """Replay a recorded log, and return the tables that differ from the backup recorded with it."""
    log = msgspec.msgpack.decode(path.read_bytes(), type=RecordedLog)
    machine = StateMachine()
    for index, entry in enumerate(log.entries, 1):
        machine.apply(index, 1, entry)
    with path.with_suffix(BACKUP).open("rb") as file:
        before = verify_backup(file).machine
    now, then = [dict(msgspec.msgpack.decode(replica.dump())) for replica in (machine, before)]
    return [table for table in now if now[table] != then[table]]


@pytest.mark.parametrize("path", LOGS, ids=name_of)
def test_golden_log_replays_to_same_state(path: Path) -> None:
    """Peers of different versions must reach the same state from the same log.

    Any change to how log entries are applied therefore requires a new feature level.
    """
    log = msgspec.msgpack.decode(path.read_bytes(), type=RecordedLog)
    assert log.entries
    assert malformed_in(log.entries) == log.malformed
    was_released = "dev" not in path.parent.name
    assert not was_released or not diverging_tables(path)


def test_golden_files_detect_change_in_how_log_entries_are_applied(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(files, "GOLDEN_DIR", tmp_path)
    monkeypatch.setattr(files, "SEEDS", (1,))
    files.write("1.0")
    (log,) = tmp_path.rglob(f"*{LOG}")
    assert diverging_tables(log) == []
    monkeypatch.setattr(transitions, "TOMBSTONE_MS", tombstones.TOMBSTONE_MS + transitions.TOMBSTONE_STEP_MS)
    assert "tombstones" in diverging_tables(log)
