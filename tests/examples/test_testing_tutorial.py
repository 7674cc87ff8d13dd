"""Run the code of the testing tutorial, whose handler charges twice until it uses fencing tokens."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

TUTORIAL = (Path(__file__).resolve().parents[2] / "docs/tutorial/testing.md").read_text("utf-8")
INTRODUCTION, _, BUG_HUNT = TUTORIAL.partition("## Find a bug with random faults")

pytestmark = pytest.mark.slow


def list_blocks(text: str) -> list[str]:
    return re.findall(r"```python\n(.*?)```", text, re.DOTALL)


def run_pytest(directory: Path, *args: str) -> str:
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", *args]
    return subprocess.run(command, capture_output=True, text=True, check=False, cwd=directory).stdout


def write_charge_test(directory: Path, *, is_fixed: bool) -> None:
    application, *tests, fix = list_blocks(BUG_HUNT.partition("## Fixture overview")[0])
    if is_fixed:
        application = re.sub(r"(?s)@quorate\.task.*?\n\n\n", f"{fix}\n\n", application)
    (directory / "test_charge.py").write_text("\n\n".join([application, *tests]), "utf-8")


def test_introductory_tests_pass(tmp_path: Path) -> None:
    (tmp_path / "test_first.py").write_text("\n\n".join(list_blocks(INTRODUCTION)), "utf-8")
    output = run_pytest(tmp_path, "--quorate-seeds", "3")
    assert re.search(r"= \d+ passed in", output), output


def test_running_many_seeds_finds_the_race_and_prints_a_command_to_reproduce_it(tmp_path: Path) -> None:
    """Rerunning the printed seed must reproduce the failure, with the same hash of the simulation trace."""
    write_charge_test(tmp_path, is_fixed=False)
    output = run_pytest(tmp_path, "-k", "every", "--quorate-seeds", "50", "-x")
    assert "assert 2 == 1" in output, output
    repeat = re.search(r"To reproduce:  pytest '(.*)' --quorate-seed (\d+)", output)
    digest = re.search(r"\(digest \w{32}\)", output)
    assert repeat is not None
    assert digest is not None
    assert digest[0] in run_pytest(tmp_path, repeat[1], "--quorate-seed", repeat[2])


def test_well_timed_freeze_breaks_handler_without_fencing_on_every_seed(tmp_path: Path) -> None:
    write_charge_test(tmp_path, is_fixed=False)
    assert "5 failed" in run_pytest(tmp_path, "-k", "frozen", "--quorate-seeds", "5")


@pytest.mark.timeout(400)
def test_fenced_handler_passes_on_every_seed(tmp_path: Path) -> None:
    write_charge_test(tmp_path, is_fixed=True)
    output = run_pytest(tmp_path, "--quorate-seeds", "10")
    assert "20 passed" in output, output
