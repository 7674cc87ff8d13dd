"""What is made of a run that broke a promise: a small scenario that breaks the same one, and its story.

Law: the file alone repeats it: `quorate netsim replay FILE`.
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
    """One run, played with everything kept. `check`: `ok`, or what failed."""

    scenario: Scenario
    check: str
    text: str
    at: float
    virtual_s: float
    digest: str
    events: list[TraceEvent]

    @property
    def transcript(self) -> str:
        """The transcript."""
        return format_transcript(self.events)

    @property
    def failed(self) -> bool:
        return self.check != self.scenario.expect


class MinimizedFailure(msgspec.Struct, frozen=True):
    """`file`: where the small scenario was written."""

    run: RecordedRun
    shrunk: ShrinkResult
    file: Path


def record_run(scenario: Scenario, *, messages: bool = False) -> RecordedRun:
    """Plays it and keeps what happened; an error of the simulator is told as the check `error`."""
    trace = Trace(keep=True, messages=messages)
    try:
        outcome = play(scenario, trace=trace)
    except Exception as error:  # noqa: BLE001  # what happened until then is worth telling, whatever ended it
        text = f"{type(error).__name__}: {error}"
        last = trace.events[-1].at if trace.events else 0.0
        trace.record(last, "violation", check=ERROR, text=text)
        return RecordedRun(scenario, ERROR, text, last, last, trace.digest, trace.events)
    broken, report = outcome.violation, outcome.report
    if broken is None:
        return RecordedRun(scenario, OK, "", 0.0, report.virtual_s, report.digest, trace.events)
    return RecordedRun(scenario, broken.check, broken.text, broken.at, report.virtual_s, report.digest, trace.events)


def failing_check(scenario: Scenario) -> str:
    """`ok`, or the name of the check that fails."""
    try:
        broken = play(scenario).violation
    except Exception:  # noqa: BLE001  # an error of the simulator is shrunk like any other
        return ERROR
    return OK if broken is None else broken.check


def minimize_failure(
    scenario: Scenario, name: str, folder: Path, runs: int = SHRINK_RUNS, within_s: float = SHRINK_TIMEOUT_S
) -> MinimizedFailure | None:
    """Shrinks it and writes `folder/name.yaml`; None if it breaks nothing. `name`: as `plain-17`. `runs`, `within_s`:
    how much trying may cost, in candidates and in real seconds.
    """
    scenario = expand_load(scenario)
    check = failing_check(scenario)
    if check == OK:
        return None
    until = time.monotonic() + within_s
    shrunk = shrink(scenario, _fails_with(check), runs, lambda: time.monotonic() < until)
    small = msgspec.structs.replace(shrunk.scenario, name=scenario.name or name)
    told = record_run(small)
    folder.mkdir(parents=True, exist_ok=True)
    file = folder / f"{name}.yaml"
    notes = (
        f"Breaks {check}: {last_line(told.text)}",
        f"Made smaller from {name} (seed {scenario.seed}) in {shrunk.runs} runs.",
        f"To see it again: quorate netsim replay {file}",
    )
    file.write_text(loader.dump_scenario(small, notes), "utf-8")
    return MinimizedFailure(told, shrunk, file)


def _fails_with(check: str) -> Callable[[Scenario], bool]:
    """A candidate that could not be read again, or whose tasks could never end, shows nothing."""
    return lambda candidate: next(find_problems(candidate), None) is None and failing_check(candidate) == check
