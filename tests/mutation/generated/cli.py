"""The command behind `make mutate-raft`: test the generated mutants and compare the survivors with `survivors.toml`."""

import json
import tomllib
from fnmatch import fnmatchcase
from pathlib import Path
from typing import NamedTuple

import click
import pytest

from tests.mutation.generated.runner import MutantRunner
from tests.mutation.generated.source import Mutator, SourceMutant, find_mutants

ROOT = Path(__file__).resolve().parents[3]
PACKAGE = ROOT / "consensus/raft"
EXPLANATIONS = Path(__file__).with_name("survivors.toml")
RESULTS = ROOT / "build/mutation"
TESTS = ROOT / "tests/consensus/raft"
# The random runs are left out, because the mutants that a seed kills change with every change to the code.
PYTEST_ARGUMENTS = [
    "-qqs",
    "-m",
    "not slow",
    "--timeout=0",
    f"--ignore={TESTS / 'test_random_runs.py'}",
    str(TESTS),
]
EXIT_SURVIVORS = 7
ROW = "{:26}" + "{:>12}" * 5


class Verdict(NamedTuple):
    """The names of a module's surviving mutants by category, and the explanations that match no survivor."""

    explained: list[str]
    unchecked: list[str]
    unexplained: list[str]
    obsolete: list[str]


def compare(killed: dict[str, bool], explained: set[str], unchecked: list[str]) -> Verdict:
    """Classify a module's survivors. `unchecked` has patterns for the functions that need no explanations."""
    survivors = [name for name, is_killed in killed.items() if not is_killed]
    verdict = Verdict([], [], [], sorted(explained.difference(survivors)))
    for name in survivors:
        if name in explained:
            verdict.explained.append(name)
        elif any(fnmatchcase(name.partition(":")[0], pattern) for pattern in unchecked):
            verdict.unchecked.append(name)
        else:
            verdict.unexplained.append(name)
    return verdict


def load_explanations(path: Path) -> tuple[dict[str, set[str]], dict[str, list[str]]]:
    """Return the names of the explained mutants and the patterns for unchecked functions, both by module."""
    document = tomllib.loads(path.read_text())
    explained: dict[str, set[str]] = {}
    for group in document.get("survivors", []):
        if not group.get("reason"):
            raise click.ClickException(f"{path.name} gives no reason for {group['mutants']}; add one")
        explained.setdefault(group["module"], set()).update(group["mutants"])
    return explained, document["unchecked"]


@click.command()
@click.argument("modules", metavar="[MODULE]...", nargs=-1)
@click.option("--resume", is_flag=True, help="Skip the mutants that an earlier run killed. Use it while adding tests.")
@click.pass_obj
def main(mutate: Mutator, modules: tuple[str, ...], resume: bool) -> None:
    """Mutate modules of consensus/raft (default: all) and run the fast Raft tests against each mutant.

    Exits with status 7 if a survivor has no explanation in survivors.toml, or if an explanation is obsolete.

    Example: make mutate-raft ARGS="read_index.py core/flush_gate.py"
    """
    available = sorted(str(path.relative_to(PACKAGE)) for path in PACKAGE.rglob("*.py"))
    if unknown := set(modules).difference(available):
        raise click.BadParameter(f"unknown module {min(unknown)!r}; choose from {', '.join(available)}")
    explained, unchecked = load_explanations(EXPLANATIONS)
    results = _test_modules(list(modules) or available, mutate, resume=resume)
    rows = [ROW.format("MODULE", "MUTANTS", "KILLED", "EXPLAINED", "UNCHECKED", "UNEXPLAINED")]
    problems = []
    for module, killed in results.items():
        verdict = compare(killed, explained.get(module, set()), unchecked.get(module, []))
        survivors = (verdict.explained, verdict.unchecked, verdict.unexplained)
        rows.append(ROW.format(module, len(killed), sum(killed.values()), *map(len, survivors)))
        problems += [f"OBSOLETE {module} {name}" for name in verdict.obsolete]
        problems += [f"SURVIVED {module} {name}" for name in verdict.unexplained]
    click.echo("\n".join([*problems, *rows, f"The result for each mutant is in {RESULTS.relative_to(ROOT)}."]))
    if problems:
        click.echo(f"Add a test for each survivor, or update {EXPLANATIONS.relative_to(ROOT)}.", err=True)
        raise SystemExit(EXIT_SURVIVORS)


def _test_modules(modules: list[str], mutate: Mutator, *, resume: bool) -> dict[str, dict[str, bool]]:
    """Return whether each mutant was killed, by module and mutant name."""
    results: dict[str, dict[str, bool]] = {}
    pending: dict[Path, list[SourceMutant]] = {}
    for module in modules:
        saved = RESULTS / f"{module}.json"
        earlier = json.loads(saved.read_text()) if resume and saved.exists() else {}
        if mutants := find_mutants((PACKAGE / module).read_text(), mutate):
            results[module] = {mutant.name: earlier.get(mutant.name, False) for mutant in mutants}
            pending[PACKAGE / module] = [mutant for mutant in mutants if not results[module][mutant.name]]

    def record(path: Path, mutant: SourceMutant, killed: bool) -> None:
        module = str(path.relative_to(PACKAGE))
        results[module][mutant.name] = killed
        saved = RESULTS / f"{module}.json"
        saved.parent.mkdir(parents=True, exist_ok=True)
        saved.write_text(json.dumps(results[module], indent=0))
        if mutant is pending[path][-1]:
            click.echo(f"{module}: tested {len(pending[path])} mutants", err=True)

    if pytest.main(PYTEST_ARGUMENTS, plugins=[MutantRunner(pending, record)]) != pytest.ExitCode.OK:
        raise click.ClickException("the Raft tests fail without any mutation; fix them first")
    return results
