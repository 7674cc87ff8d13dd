"""Checks that this version reads the golden files of every version. `make formats` records them."""

from pathlib import Path

import msgspec
import pytest

from quorate.consensus.admin.backup import verify_backup
from quorate.consensus.fsm import dispatch
from quorate.consensus.fsm.history import archive
from quorate.consensus.fsm.resources import kv
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.workflows import signals
from quorate.consensus.protocol.commands import Cancel, Rejection, SendSignal, Submit
from tests.consensus.fsm.harness import LogHarness, check_invariants, id_of, new
from tests.formats import __main__ as recorder
from tests.formats import files, unit_logs
from tests.formats.files import BACKUP, GOLDEN_DIR, LOG, read_log
from tests.formats.logs import TABLES_AND_COMMANDS, find_coverage

BACKUPS = sorted(GOLDEN_DIR.rglob(f"*{BACKUP}"))
LOGS = sorted(GOLDEN_DIR.rglob(f"*{LOG}"))


def name_of(path: Path) -> str:
    return str(path.relative_to(GOLDEN_DIR))


@pytest.mark.parametrize("path", BACKUPS, ids=name_of)
def test_golden_backup_restores_and_accepts_new_entries(path: Path) -> None:
    with path.open("rb") as file:
        # The generated logs have no files for their blobs, and their forged purges falsify the totals of the history.
        found = verify_backup(file, allow_incomplete=True)
    machine = found.machine
    assert found.header.quorate_version == path.parent.name
    assert machine.index == found.header.index
    assert machine.state_hash == read_log(path.with_suffix(LOG)).hashes[-1]
    check_invariants(machine)
    machine.apply(machine.index + 1, machine.term + 1, msgspec.msgpack.encode((machine.elapsed + 60_000, 0, True, [])))
    check_invariants(machine)


@pytest.mark.parametrize("path", LOGS, ids=name_of)
def test_golden_log_replays_to_same_state(path: Path) -> None:
    """Peers of different versions must reach the same state from the same log.

    If this test fails, put the change behind a new feature level, as CONTRIBUTING.md describes.
    """
    assert read_log(path).find_divergence() is None


@pytest.mark.slow
def test_golden_logs_cover_every_table_and_command() -> None:
    covered = set().union(*[find_coverage(read_log(path).entries) for path in LOGS])
    assert TABLES_AND_COMMANDS - covered == set(), "run `make formats` to record them"


def test_golden_replay_detects_a_new_limit_on_signals(monkeypatch: pytest.MonkeyPatch) -> None:
    def send_at_most_three(store: Store, command: SendSignal) -> None:
        record = store.workflows.journals.records.get(command.task)
        if record is not None and record.unread_signals >= 3:
            raise Rejection("journal_full", task=command.task)
        signals.send_signal(store, command)

    monkeypatch.setitem(dispatch.APPLY, SendSignal, send_at_most_three)
    assert any(read_log(path).find_divergence() for path in LOGS)


def test_golden_replay_detects_a_longer_retention(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(archive, "RECENT_MS", 2 * archive.RECENT_MS)
    assert any(read_log(path).find_divergence() for path in LOGS)


def test_golden_replay_detects_a_missing_event(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(kv, "_emit", lambda *_: None)
    divergence = next(filter(None, (read_log(path).find_divergence() for path in LOGS)))
    assert divergence.startswith("the replies or events differ")


def test_recorder_replaces_a_release_only_on_request(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def record(name: str, *arguments: str) -> None:
        monkeypatch.setattr(recorder, "RECORDERS", [lambda folder: (folder / name).touch()])
        recorder.main(arguments)

    def list_files() -> list[str]:
        return sorted(str(path.relative_to(tmp_path)) for path in tmp_path.glob("*/*"))

    monkeypatch.setattr(files, "GOLDEN_DIR", tmp_path)
    record("first", "1.0.0")
    (tmp_path / "unreleased").mkdir()
    (tmp_path / "unreleased/second").touch()
    with pytest.raises(SystemExit):
        record("third", "1.0.0")
    assert list_files() == ["1.0.0/first", "unreleased/second"]
    record("fourth", "1.0.0", "--replace")
    assert list_files() == ["1.0.0/fourth"]


def test_recorder_only_adds_new_logs_between_releases(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def record(*tasks: int) -> set[Path]:
        logs = [LogHarness() for _ in tasks]
        for log, number in zip(logs, tasks, strict=True):
            log.do(Submit((new(number),)))
            log.do(Cancel(id_of(number)))
        monkeypatch.setattr(files, "generate_logs", lambda: [("traffic", log) for log in logs])
        recorder.main([])
        return set(tmp_path.glob("*/*"))

    monkeypatch.setattr(files, "GOLDEN_DIR", tmp_path)
    monkeypatch.setattr(unit_logs, "record", list)
    (first,) = record(1)
    (tmp_path / "1.0.0").mkdir()
    released = first.rename(tmp_path / "1.0.0" / first.name)
    (second,) = record(1, 2) - {released}
    (third,) = record(3) - {released, second}
    assert (second.parent.name, second.exists(), third.suffix) == ("unreleased", True, LOG)

    monkeypatch.setattr(archive, "RECENT_MS", 2 * archive.RECENT_MS)
    assert record() == {released}, "only an unreleased log may be removed when a rule changes"


@pytest.mark.slow
def test_new_recording_replays_to_same_state(tmp_path: Path) -> None:
    files.write(tmp_path)
    assert {read_log(path).find_divergence() for path in tmp_path.glob(f"*{LOG}")} == {None}
