"""What is made of a bad run: a small scenario in a file that alone repeats it."""

from pathlib import Path

import pytest

from quorate.netsim.runner import failures, loader
from quorate.netsim.runner.failures import minimize_failure, record_run
from quorate.netsim.runner.play import RunOutcome
from quorate.netsim.scenario.operations import TaskOptionsSpec
from quorate.netsim.scenario.scenario import Conditions, Fault, Load, Operation, Scenario, TaskFlow
from quorate.netsim.scenario.trace import Trace
from quorate.netsim.scenario.violation import Violation
from tests.netsim import fake_play

BAD = Scenario(
    seed=9,
    load=Load(rate=20.0),
    faults=tuple(Fault(at=n / 2, do="kill" if n == 5 else "freeze", on=("a",)) for n in range(20)),
)


@pytest.fixture
def faked(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(failures, "play", fake_play.play)


@pytest.mark.usefixtures("faked")
def test_the_file_repeats_what_was_broken_with_less(tmp_path: Path) -> None:
    found = minimize_failure(BAD, "plain-9", tmp_path / "failures")
    assert found is not None
    again = loader.load_scenario(found.file)
    assert [fault.do for fault in again.faults] == ["kill"]
    assert [operation.do for operation in again.operations] == ["submit"]
    assert (again.load, again.seed, again.name) == (None, 9, "plain-9")
    told = record_run(again)
    assert (told.check, told.failed, told.digest) == ("kept", True, found.run.digest)
    head = found.file.read_text().splitlines()[:3]
    assert "kept: somebody was killed" in head[0]
    assert f"quorate netsim replay {found.file}" in head[2]
    assert "VIOLATION of kept" in told.transcript


def test_what_is_left_of_a_run_can_still_be_played(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Without its region the task could never end: that would look like the bug, and be a mistake of the scenario."""

    def play(scenario: Scenario, *, trace: Trace | None = None) -> RunOutcome:
        placed = any(isinstance(each.flow, TaskFlow) and each.flow.wants for each in scenario.operations)
        sound = fake_play.play(Scenario(), trace=trace)
        return RunOutcome(sound.report, Violation("tasks_end", "it has not ended", 1.0) if placed else None)

    monkeypatch.setattr(failures, "play", play)
    conditions = Conditions(regions={"east": ("a",), "west": ("b", "c")}, resources={"a": {"gpu": 1}}, peers=3)
    task = TaskFlow(wants=TaskOptionsSpec(regions=("east",), requires={"gpu": 1}))
    scenario = Scenario(conditions=conditions, operations=(Operation(at=1.0, do="submit", key="k", flow=task),))
    found = minimize_failure(scenario, "scheduling-1", tmp_path / "failures")
    assert found is not None
    assert loader.load_scenario(found.file) == found.run.scenario


@pytest.mark.usefixtures("faked")
def test_a_run_that_breaks_nothing_makes_no_file(tmp_path: Path) -> None:
    assert minimize_failure(Scenario(), "plain-1", tmp_path / "failures") is None
    assert not (tmp_path / "failures").exists()


def test_an_error_of_the_simulator_is_told_with_what_happened_before(monkeypatch: pytest.MonkeyPatch) -> None:
    def fails(scenario: Scenario, *, trace: Trace | None = None) -> None:
        if trace is not None:
            trace.record(1.0, "kill", "a")
        raise ZeroDivisionError("by zero")

    monkeypatch.setattr(failures, "play", fails)
    told = record_run(Scenario(operations=(Operation(at=1.0, do="read"),)))
    assert (told.check, told.failed, told.at) == ("error", True, 1.0)
    assert told.transcript.splitlines()[-1].strip() == "1.000  VIOLATION of error: ZeroDivisionError: by zero"
