"""A fast fake of the simulation runner that reports a failure if a scenario both kills a peer and submits a task."""

from quorate.netsim.runner.play import RunOutcome, RunReport
from quorate.netsim.scenario.scenario import Scenario
from quorate.netsim.scenario.trace import Trace
from quorate.netsim.scenario.violation import Violation


def play(scenario: Scenario, *, trace: Trace | None = None) -> RunOutcome:
    recorder = trace or Trace()
    recorder.record(0.0, "start", "a")
    for fault in scenario.faults:
        recorder.record(fault.at, "fault", n=1, do=fault.do, on=", ".join(fault.on))
    violation = None
    killed = any(fault.do == "kill" for fault in scenario.faults)
    if killed and any(operation.do == "submit" for operation in scenario.operations):
        violation = Violation("fake_check", "a peer was killed", 1.0)
        recorder.record(1.0, "violation", check="fake_check", text="a peer was killed")
    report = RunReport(
        name=scenario.name,
        seed=scenario.seed,
        digest=recorder.digest,
        virtual_s=20.0,
        operations=1,
        accepted=1,
        attempts=1,
        stale_writes=0,
        faults={fault.do: 1 for fault in scenario.faults},
        failpoints={"flush.done": 3},
        checks={"fake_check": 10},
    )
    return RunOutcome(report, violation)
