"""Check the programs of a range of seeds, and report each failure as a short program."""

from typing import NamedTuple

from tests.workflows.generated.comparison import run, silenced
from tests.workflows.generated.features import Feature
from tests.workflows.generated.generator import generate, generate_retried
from tests.workflows.generated.shrinker import shrink

DIFFERENCES_SHOWN = 8


class Results(NamedTuple):
    """A report for each seed whose program fails, and the features of each program that has run correctly."""

    reports: list[str]
    features: list[set[Feature]]


def check_seeds(seeds: range, *, shrinks: bool = True, retries: bool = False) -> Results:
    results = Results([], [])
    with silenced():
        for seed in seeds:
            program, prediction = (generate_retried if retries else generate)(seed)
            differences, features = run(program, prediction)
            if not differences:
                results.features.extend(features)
                continue
            command = f"python -m tests.workflows.generated --start {seed} --programs 1" + " --retries" * retries
            lines = [f"Seed {seed} fails. Run it with: {command}"]
            if shrinks:
                program, differences = shrink(program, differences)
                lines += ["", program.describe(), ""]
            lines += [f"{kind}: {detail}" for kind, detail in differences[:DIFFERENCES_SHOWN]]
            results.reports.append("\n".join(lines))
    return results
