"""Check that the testing tutorial's workflow fails its tests without fencing tokens and passes with them."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]
EXAMPLE = ROOT / "examples" / "simulated_orders"
TUTORIAL = ROOT / "docs" / "tutorial" / "testing.md"
SEEDS = 50
FENCED_SEEDS = 10
"""The number of simulation seeds to run for the workflow with fencing tokens. The tutorial itself runs 50."""


def run_pytest(*args: str) -> str:
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", *args]
    return subprocess.run(command, capture_output=True, text=True, check=False, cwd=ROOT).stdout


@pytest.mark.slow
def test_running_many_seeds_finds_the_race_and_prints_a_command_to_reproduce_it() -> None:
    """Rerunning the printed seed must reproduce the failure, with the same hash of the simulation trace."""
    output = run_pytest(str(EXAMPLE), "-k", "naive and every", "--quorate-seeds", str(SEEDS), "-x")
    assert "1 failed" in output, output
    assert re.search(r"assert 2 == 1", output)
    assert re.search(r"fault: [abc] (stopped|partitioned)", output)
    repeat = re.search(r"To reproduce:  pytest '(.*)' --quorate-seed (\d+)", output)
    digest = re.search(r"\(digest \w{32}\)", output)
    assert repeat is not None
    assert digest is not None
    assert digest[0] in run_pytest(repeat[1], "--quorate-seed", repeat[2])


@pytest.mark.slow
def test_well_timed_peer_freeze_breaks_workflow_without_fencing_on_every_seed() -> None:
    assert "5 failed" in run_pytest(str(EXAMPLE), "-k", "naive and frozen", "--quorate-seeds", "5")


@pytest.mark.slow  # Simulates many clusters with faults.
@pytest.mark.timeout(400)
def test_fenced_workflow_passes_on_every_seed() -> None:
    output = run_pytest(str(EXAMPLE), "-k", "fenced and every", "--quorate-seeds", str(FENCED_SEEDS))
    assert f"{FENCED_SEEDS} passed" in output, output
    assert "5 passed" in run_pytest(str(EXAMPLE), "-k", "fenced and frozen", "--quorate-seeds", "5")


@pytest.mark.slow
def test_tutorial_code_matches_example(tmp_path: Path) -> None:
    """The tutorial's first four code blocks must pass as tests.

    Its other blocks must appear verbatim in the example code.
    """
    blocks = re.findall(r"```python\n(.*?)```", TUTORIAL.read_text("utf-8"), re.DOTALL)
    standalone, others = blocks[:6], blocks[6:]
    alone = tmp_path / "test_first.py"
    alone.write_text("\n\n".join(standalone), "utf-8")
    output = run_pytest(str(alone), "--rootdir", str(tmp_path), "--quorate-seeds", "3")
    assert "30 passed" in output, output
    sources = "\n\n".join(path.read_text("utf-8") for path in sorted(EXAMPLE.glob("*.py")))
    assert len(others) == 4
    assert [block for block in others if block.strip() not in sources] == []


def test_buggy_and_fixed_workflows_differ_only_in_their_use_of_fencing_tokens() -> None:
    def bare(name: str) -> str:
        body = (EXAMPLE / f"{name}.py").read_text("utf-8").partition("import quorate")[2]
        return re.sub(r"    fence = quorate\.current\(\)\.fence\n|, fence=fence", "", body).replace(name, "")

    assert bare("fenced") == bare("naive")
