"""Output and exit codes of `make mutants`."""

import json
from collections.abc import Callable

import pytest
from click.testing import CliRunner

from tests.mutation import cli
from tests.mutation.mutants import MutantResult

RESULTS = {
    name: MutantResult(mutant=name, defect="", description="A bug.", caught_by=caught_by, runs=4, seconds=0.5)
    for name, caught_by in (("skip_fsync_wait", "plain"), ("skip_fence_check", ""))
}


@pytest.fixture
def searches(monkeypatch: pytest.MonkeyPatch) -> list[object]:
    """Replace the mutation test runner with a stub that records its arguments and returns `RESULTS`."""
    calls: list[object] = []

    def search_all(
        names: tuple[str, ...] | None,
        seeds: int,
        jobs: int,
        progress: Callable[[MutantResult], None],
        *,
        known_first: bool,
    ) -> list[MutantResult]:
        calls.append((names, seeds, jobs, known_first))
        results = [RESULTS[name] for name in names or RESULTS]
        for result in results:
            progress(result)
        return results

    monkeypatch.setattr(cli, "search_all", search_all)
    return calls


def test_undetected_mutant_is_named_in_output_and_command_exits_with_7(searches: list[object]) -> None:
    result = CliRunner().invoke(cli.main, "--jobs 1")
    assert result.exit_code == 7
    assert "1 of 2 mutants survived: skip_fence_check." in result.stderr
    assert "skip_fsync_wait: caught by plain (4 runs, 0.5 s)" in result.stderr
    assert "skip_fsync_wait" in result.stdout
    assert searches == [(None, 20, 1, False)]


def test_command_prints_json_and_exits_with_0_when_mutant_is_detected(searches: list[object]) -> None:
    result = CliRunner().invoke(cli.main, "skip_fsync_wait --known --seeds 3 --jobs 2 -o json")
    assert result.exit_code == 0
    (row,) = json.loads(result.stdout)
    assert (row["mutant"], row["caught_by"], row["survived"]) == ("skip_fsync_wait", "plain", False)
    assert result.stderr.endswith("Every mutant was caught (1 of 1).\n")
    assert searches == [(("skip_fsync_wait",), 3, 2, True)]


@pytest.mark.parametrize(
    ("name", "hint"), [("skip_fsync_waits", "did you mean skip_fsync_wait"), ("xyz", "registry.py")]
)
def test_unknown_mutant_is_a_usage_error(searches: list[object], name: str, hint: str) -> None:
    result = CliRunner().invoke(cli.main, [name])
    assert result.exit_code == 2
    assert hint in result.stderr
    assert searches == []
