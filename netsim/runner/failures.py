"""Turn a failing run into a minimal scenario file and a transcript.

Invariant: the file is sufficient to reproduce the failure with `quorate netsim replay FILE`.
"""

import time
from collections.abc import Callable
from pathlib import Path

import msgspec

from quorate.netsim.report.transcript import format_transcript
from quorate.netsim.runner import loader
from quorate.netsim.runner.campaign import ERROR, OK, last_line
from quorate.netsim.runner.play import play
from quorate.netsim.runner.shrink import ShrinkResult, shrink
from quorate.netsim.runner.swarm import expand_load
from quorate.netsim.runner.validation import find_problems
from quorate.netsim.scenario.scenario import Scenario
from quorate.netsim.scenario.trace import Trace, TraceEvent

FAILURES_DIR = "netsim-failures"
SHRINK_RUNS = 300
SHRINK_TIMEOUT_S = 120.0


class RecordedRun(msgspec.Struct, frozen=True):
    """A run with its full trace. `check` is `ok` or the name of the checker that failed."""

    scenario: Scenario
    check: str
    text: str
    at: float
    virtual_s: float
    digest: str
    events: list[TraceEvent]

    @property
    def transcript(self) -> str:
        return format_transcript(self.events)

    @property
    def failed(self) -> bool:
        return self.check != self.scenario.expect


class MinimizedFailure(msgspec.Struct, frozen=True):
    """A minimized failing run. `file` is the path of its scenario file."""

    run: RecordedRun
    shrunk: ShrinkResult
    file: Path


def record_run(scenario: Scenario, *, messages: bool = False) -> RecordedRun:
    """Run a scenario and keep its trace. If the simulator itself raises, the result's `check` field is `error`."""
    trace = Trace(keep=True, messages=messages)
    try:
        outcome = play(scenario, trace=trace)
    except Exception as error:  # noqa: BLE001 - the trace up to the error is still useful
        text = f"{type(error).__name__}: {error}"
        last = trace.events[-1].at if trace.events else 0.0
        trace.record(last, "violation", check=ERROR, text=text)
        return RecordedRun(scenario, ERROR, text, last, last, trace.digest, trace.events)
    violation, report = outcome.violation, outcome.report
    if violation is None:
        return RecordedRun(scenario, OK, "", 0.0, report.virtual_s, report.digest, trace.events)
    return RecordedRun(
        scenario, violation.check, violation.text, violation.at, report.virtual_s, report.digest, trace.events
    )


def failing_check(scenario: Scenario) -> str:
    """Run a scenario and return `ok` or the name of the checker that failed."""
    try:
        violation = play(scenario).violation
    except Exception:  # noqa: BLE001 - simulator errors are shrunk like other failures
        return ERROR
    return OK if violation is None else violation.check


def minimize_failure(scenario: Scenario, name: str, directory: Path) -> MinimizedFailure | None:
    """Shrink a failing scenario and write it to a file.

    Args:
        scenario: The scenario to shrink.
        name: File name without the extension, such as `plain-17`.
        directory: Directory for the file.

    Returns:
        The minimized failure, or None if the scenario passes.
    """
    scenario = expand_load(scenario)
    check = failing_check(scenario)
    if check == OK:
        return None
    until = time.monotonic() + SHRINK_TIMEOUT_S
    shrunk = shrink(scenario, _fails_with(check), SHRINK_RUNS, lambda: time.monotonic() < until)
    minimal = msgspec.structs.replace(shrunk.scenario, name=scenario.name or name)
    run = record_run(minimal)
    directory.mkdir(parents=True, exist_ok=True)
    file = directory / f"{name}.yaml"
    notes = (
        f"Fails the check {check}: {last_line(run.text)}",
        f"Shrunk from {name} (seed {scenario.seed}) in {shrunk.runs} runs.",
        f"To reproduce: quorate netsim replay {file}",
    )
    file.write_text(loader.dump_scenario(minimal, notes), "utf-8")
    return MinimizedFailure(run, shrunk, file)


def _fails_with(check: str) -> Callable[[Scenario], bool]:
    """Return a predicate that accepts scenarios that are valid and fail the given check."""
    return lambda candidate: next(find_problems(candidate), None) is None and failing_check(candidate) == check
