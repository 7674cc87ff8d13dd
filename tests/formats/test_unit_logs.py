"""Checks that this version replays the frozen logs of the state machine's unit tests. `make formats` records them."""

from collections import defaultdict
from pathlib import Path

import pytest

from quorate.consensus.fsm import dispatch
from quorate.consensus.fsm.history import archive
from quorate.consensus.fsm.resources import pauses
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.workflows import deadlocks
from quorate.consensus.protocol.commands import Rejection
from quorate.consensus.protocol.commands.resources import Resume
from quorate.scheduling.messages import coded, details
from tests.consensus.fsm.harness import LogHarness, new
from tests.formats import unit_logs
from tests.formats.files import GOLDEN_DIR
from tests.formats.unit_logs import SUFFIX, UnitLog


def group_by_module() -> dict[str, list[UnitLog]]:
    """Return the logs of all versions by the test module that produced them, such as "tasks/test_retries"."""
    groups = defaultdict(list)
    for path in sorted(GOLDEN_DIR.rglob(f"*{SUFFIX}")):
        for log in unit_logs.read(path):
            groups[log.test.removeprefix("tests/consensus/fsm/").partition(".py::")[0]].append(log)
    return dict(groups)


LOGS = group_by_module()
THROTTLES, PAUSES = "workflows/test_workflow_throttles", "resources/test_quotas_throttles_pauses"


def list_divergences(module: str) -> list[str]:
    return [divergence for log in LOGS[module] if (divergence := log.find_divergence())]


@pytest.mark.parametrize("module", sorted(LOGS))
def test_frozen_logs_replay_to_same_state_and_output(module: str) -> None:
    """If this test fails, put the change behind a new feature level, as CONTRIBUTING.md describes."""
    assert list_divergences(module) == []


def test_replay_detects_another_victim_of_a_deadlock(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(deadlocks, "max", min, raising=False)
    assert any("the state differs" in divergence for divergence in list_divergences(THROTTLES))


def test_replay_detects_a_renamed_code_in_a_stored_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(deadlocks, "coded", lambda code, **arguments: coded(f"{code}_found", **arguments))
    assert any("the state differs" in divergence for divergence in list_divergences(THROTTLES))


def test_replay_detects_a_changed_reply(monkeypatch: pytest.MonkeyPatch) -> None:
    def resume(store: Store, command: Resume) -> None:
        if (command.kind, command.name) not in store.pauses.records:
            raise Rejection("not_paused", field="name", target=command.name)
        pauses.resume(store, command)

    monkeypatch.setitem(dispatch.APPLY, Resume, resume)
    assert list_divergences(PAUSES)


def test_replay_detects_a_missing_event(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.consensus.fsm.resources.kv._emit", lambda *_: None)
    (subject,) = {divergence.partition(" in the log")[0] for divergence in list_divergences("resources/test_kv")}
    assert subject == "the replies, events or history differ"


def test_replay_allows_a_new_wording_of_a_code(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(details.MESSAGES, "throttle.deadlock", "{handler} is stuck behind {key}")
    assert list_divergences(THROTTLES) == []


def test_recorder_only_adds_new_logs_between_releases(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def log_of(task: int) -> UnitLog:
        log = LogHarness()
        log.submit(new(task))
        log.cancel(task)
        return UnitLog.of(f"test_{task}", log.machine.level, log.entries)

    def record(*tasks: int) -> list[list[str]]:
        monkeypatch.setattr(unit_logs, "record", lambda: [log_of(task) for task in tasks])
        unit_logs.add_new_logs(tmp_path / "unreleased")
        return sorted([log.test for log in unit_logs.read(path)] for path in tmp_path.glob("*/*"))

    (tmp_path / "1.0.0").mkdir()
    monkeypatch.setattr(unit_logs, "record", lambda: [log_of(1)])
    unit_logs.write(tmp_path / "1.0.0")
    assert record(1) == [["test_1"]]
    assert record(1, 2, 3) == [["test_1"], ["test_2", "test_3"]]
    assert record(3, 4) == [["test_1"], ["test_2", "test_3"], ["test_4"]]

    monkeypatch.setattr(archive, "RECENT_MS", 2 * archive.RECENT_MS)
    assert record(1, 2) == [["test_1"], ["test_2"]], "only unreleased logs may be removed when a rule changes"


@pytest.mark.slow
def test_recorder_collects_the_logs_of_tests_but_none_of_a_future_level(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "test_sample.py").write_text(SAMPLE_TESTS)
    monkeypatch.setattr(unit_logs, "TESTS", [str(tmp_path / "test_sample.py")])
    (log,) = unit_logs.record()
    assert log.test.endswith("::test_patched_rule")
    assert len(log.entries) == 2
    assert log.find_divergence() is None


SAMPLE_TESTS = """
import pytest
from quorate.consensus.protocol.commands import RaiseLevel
from quorate.consensus.protocol.levels import NEWEST
from tests.consensus.fsm.harness import LogHarness, new

def test_patched_rule(monkeypatch):
    monkeypatch.setattr("quorate.consensus.fsm.history.archive.RECENT_MS", 1)
    log = LogHarness()
    log.submit(new(1))
    log.cancel(1)

def test_future_level():
    LogHarness().done(RaiseLevel(NEWEST + 1))

@pytest.mark.parametrize("seed", [2])
def test_random(seed):
    LogHarness().submit(new(seed))
"""
