"""Check the programs of a range of seeds, and report each failure as a short program."""

from tests.workflows.generated.comparison import find_failure, silenced
from tests.workflows.generated.generator import generate
from tests.workflows.generated.shrinker import shrink

DIFFERENCES_SHOWN = 8


def check_seeds(seeds: range, *, shrinks: bool = True) -> list[str]:
    """Return a report for each seed whose program fails."""
    with silenced():
        return list(filter(None, [_check_seed(seed, shrinks=shrinks) for seed in seeds]))


def _check_seed(seed: int, *, shrinks: bool) -> str:
    failure = find_failure(*generate(seed))
    if failure is None:
        return ""
    program, differences = failure
    lines = [f"Seed {seed} fails. Run it with: python -m tests.workflows.generated --start {seed} --programs 1"]
    if shrinks:
        program, differences = shrink(program, differences)
        lines += ["", program.describe(), ""]
    return "\n".join(lines + [f"{kind}: {detail}" for kind, detail in differences[:DIFFERENCES_SHOWN]])
