"""Turn a failing run into a minimal scenario file and a transcript.

Invariant: the file is sufficient to reproduce the failure with `quorate netsim replay FILE`.
"""

import time
from pathlib import Path

import msgspec

from quorate.netsim.runner import loader
from quorate.netsim.runner.campaign import last_line
from quorate.netsim.runner.play import OK, RunResult, WorkflowRuntime, play, record_run
from quorate.netsim.runner.shrink import ShrinkResult, shrink
from quorate.netsim.runner.swarm import expand_load
from quorate.netsim.scenario.scenario import Scenario

FAILURES_DIR = "netsim-failures"
SHRINK_RUNS = 300
SHRINK_TIMEOUT_S = 120.0


class MinimizedFailure(msgspec.Struct, frozen=True):
    """A minimized failing run. `file` is the path of its scenario file."""

    run: RunResult
    shrunk: ShrinkResult
    file: Path


def minimize_failure(
    scenario: Scenario, name: str, directory: Path, runtime: WorkflowRuntime | None = None
) -> MinimizedFailure | None:
    """Shrink a failing scenario and write it to a file.

    Args:
        scenario: The scenario to shrink.
        name: File name without the extension, such as `plain-17`.
        directory: Directory for the file.
        runtime: Runs the workflows of the scenario.

    Returns:
        The minimized failure, or None if the scenario passes.
    """
    scenario = expand_load(scenario)
    if (check := play(scenario, runtime=runtime).check) == OK:
        return None
    until = time.monotonic() + SHRINK_TIMEOUT_S
    shrunk = shrink(scenario, lambda smaller: play(smaller, runtime=runtime).check == check, SHRINK_RUNS, until)
    minimal = msgspec.structs.replace(shrunk.scenario, name=scenario.name or name)
    run = record_run(minimal, runtime=runtime)
    directory.mkdir(parents=True, exist_ok=True)
    file = directory / f"{name}.yaml"
    notes = (
        f"Fails the check {check}: {last_line(run.text)}",
        f"Shrunk from {name} (seed {scenario.seed}) in {shrunk.runs} runs.",
        f"To reproduce: quorate netsim replay {file}",
    )
    file.write_text(loader.dump_scenario(minimal, notes), "utf-8")
    return MinimizedFailure(run, shrunk, file)
