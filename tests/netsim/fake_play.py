"""A fast fake of the simulation runner that reports a failure if a scenario both kills a peer and submits a task."""

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from quorate.netsim.runner.play import RunResult
from quorate.netsim.scenario.scenario import Scenario
from quorate.netsim.scenario.trace import Trace


def play(scenario: Scenario, *, trace: Trace | None = None, **_options: object) -> RunResult:
    recorder = trace or Trace()
    recorder.record(0.0, "start", "a")
    for fault in scenario.faults:
        recorder.record(fault.at, "fault", n=1, do=fault.do, on=", ".join(fault.on))
    killed = any(fault.do == "kill" for fault in scenario.faults)
    result = RunResult(scenario=scenario, virtual_s=20.0, events=recorder.events)
    if killed and any(operation.do == "submit" for operation in scenario.operations):
        recorder.record(1.0, "violation", check="fake_check", text="a peer was killed")
        result = replace(result, check="fake_check", text="a peer was killed", at=1.0)
    faults = {fault.do: 1 for fault in scenario.faults}
    return replace(
        result, digest=recorder.digest, faults=faults, failpoints={"flush.done": 3}, checks={"fake_check": 10}
    )


def install(monkeypatch: pytest.MonkeyPatch, fake: Callable[..., RunResult] = play) -> None:
    for module in ("campaign", "failures", "play"):
        monkeypatch.setattr(f"quorate.netsim.runner.{module}.play", fake)
