"""The runner behind `make mutate-raft`. These tests use a small mutator of their own, so they do not need mutmut."""

import subprocess
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path

import click
import pytest

from tests.mutation.generated import cli
from tests.mutation.generated.source import find_mutants

SOURCE = """\
class Quorum:
    size = 3

    @property
    def majority(self):
        return self.size // 2 + 1

    def is_reached(self, votes):
        while votes < 1:
            votes += 1
        return votes >= self.majority

    def untested(self):
        return 1
"""


def increment_ones(statement: str) -> Iterator[str]:
    yield statement.replace("1", "2")


def test_mutant_names_do_not_depend_on_line_numbers_or_formatting() -> None:
    reformatted = "\n\n" + SOURCE.replace("self.size // 2 + 1", "(\n  self.size // 2  # half\n  + 1)")
    names = [mutant.name for mutant in find_mutants(SOURCE, increment_ones)]
    assert names == [mutant.name for mutant in find_mutants(reformatted, increment_ones)]
    assert names[0] == "Quorum.majority: // 2 + {1 => 2}"


def test_identical_statements_in_one_function_get_different_names() -> None:
    mutants = find_mutants("def run():\n    step()\n    step()\n", increment_ones)
    assert [mutant.name for mutant in mutants] == ["run: {step() => pass}", "run: {step() => pass} #2"]


def test_unexplained_survivors_and_obsolete_explanations_are_reported() -> None:
    killed = {"step: killed": True, "step: now killed": True, "step: old": False, "step: new": False, "log: x": False}
    assert cli.compare(killed, {"step: old", "step: now killed", "step: deleted"}, ["l*"]) == cli.Verdict(
        explained=["step: old"],
        unchecked=["log: x"],
        unexplained=["step: new"],
        obsolete=["step: deleted", "step: now killed"],
    )


def test_explanation_without_a_reason_is_rejected(tmp_path: Path) -> None:
    path = tmp_path / "survivors.toml"
    path.write_text('[[survivors]]\nmodule = "raft.py"\nmutants = ["Raft.step: x"]\n')
    with pytest.raises(click.ClickException, match="no reason"):
        cli.load_explanations(path)


def test_explanations_name_existing_modules() -> None:
    explained, unchecked = cli.load_explanations(cli.EXPLANATIONS)
    assert [module for module in (*explained, *unchecked) if not (cli.PACKAGE / module).is_file()] == []


@pytest.mark.slow
def test_runner_kills_failing_and_endless_mutants_without_changing_the_file(tmp_path: Path) -> None:
    module = tmp_path / "quorum.py"
    module.write_text(SOURCE)
    (tmp_path / "conftest.py").write_text("import gc\nimport quorum\ngc.freeze()\n")  # As this test suite does.
    (tmp_path / "test_quorum.py").write_text(
        "from quorum import Quorum\ndef test_votes():\n    assert Quorum().is_reached(2) > Quorum().is_reached(0)\n"
    )
    script = f"""
        import sys
        from pathlib import Path
        import pytest
        sys.path.insert(0, {str(cli.ROOT)!r})
        from tests.mutation.generated.runner import MutantRunner
        from tests.mutation.generated.source import find_mutants
        path = Path("quorum.py").resolve()
        mutants = find_mutants(path.read_text(), lambda statement: [statement.replace("1", "0")])
        runner = MutantRunner({{path: mutants}}, lambda _, mutant, killed: print(killed, mutant.name, file=sys.stderr))
        sys.exit(pytest.main(["-s", "-p", "no:asyncio"], plugins=[runner]))
    """
    command = [sys.executable, "-c", textwrap.dedent(script)]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=True)
    assert result.stderr.splitlines() == [
        "True Quorum.majority: // 2 + {1 => 0}",
        "False Quorum.is_reached: votes < {1 => 0}",
        "True Quorum.is_reached: votes += {1 => 0}",
        "True Quorum.is_reached: {votes += 1 => pass}",
        "False Quorum.untested: return {1 => 0}",
    ]
    assert module.read_text() == SOURCE
