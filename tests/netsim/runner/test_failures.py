"""Tests of minimizing a failing run to a scenario file."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from quorate.netsim.runner import loader
from quorate.netsim.runner.failures import minimize_failure
from quorate.netsim.runner.play import RunResult, record_run
from quorate.netsim.scenario.operations import TaskOptionsSpec
from quorate.netsim.scenario.scenario import Conditions, Fault, Load, Operation, Scenario, TaskFlow
from quorate.netsim.scenario.trace import Trace
from tests.netsim import fake_play

BAD = Scenario(
    seed=9,
    load=Load(rate=20.0),
    faults=tuple(Fault(at=n / 2, do="kill" if n == 5 else "freeze", on=("a",)) for n in range(20)),
)


@pytest.fixture
def faked(monkeypatch: pytest.MonkeyPatch) -> None:
    fake_play.install(monkeypatch)


@pytest.mark.usefixtures("faked")
def test_minimized_file_reproduces_failure(tmp_path: Path) -> None:
    found = minimize_failure(BAD, "plain-9", tmp_path / "failures")
    assert found is not None
    loaded = loader.load_scenario(found.file)
    assert [fault.do for fault in loaded.faults] == ["kill"]
    assert [operation.do for operation in loaded.operations] == ["submit"]
    assert (loaded.load, loaded.seed, loaded.name) == (None, 9, "plain-9")
    run = record_run(loaded)
    assert (run.check, run.failed, run.digest) == ("fake_check", True, found.run.digest)
    head = found.file.read_text().splitlines()[:3]
    assert "fake_check: a peer was killed" in head[0]
    assert f"quorate netsim replay {found.file}" in head[2]
    assert "VIOLATION of fake_check" in run.transcript


def test_minimized_scenario_stays_valid(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Minimizing a failing scenario must not remove a region in which one of its tasks is required to run.

    Without that region the task could never run, and this new failure would be mistaken for the original one.
    """

    def play(scenario: Scenario, *, trace: Trace | None = None, **_options: object) -> RunResult:
        placed = any(
            isinstance(operation.flow, TaskFlow) and operation.flow.options for operation in scenario.operations
        )
        passing = fake_play.play(Scenario(), trace=trace)
        return replace(passing, scenario=scenario, check="tasks_finish" if placed else "ok")

    fake_play.install(monkeypatch, play)
    conditions = Conditions(regions={"east": ("a",), "west": ("b", "c")}, resources={"a": {"gpu": 1}}, peers=3)
    task = TaskFlow(options=TaskOptionsSpec(regions=("east",), requires={"gpu": 1}))
    scenario = Scenario(conditions=conditions, operations=(Operation(at=1.0, do="submit", key="k", flow=task),))
    found = minimize_failure(scenario, "scheduling-1", tmp_path / "failures")
    assert found is not None
    assert loader.load_scenario(found.file) == found.run.scenario


@pytest.mark.usefixtures("faked")
def test_passing_run_writes_no_file(tmp_path: Path) -> None:
    assert minimize_failure(Scenario(), "plain-1", tmp_path / "failures") is None
    assert not (tmp_path / "failures").exists()
