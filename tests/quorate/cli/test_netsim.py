"""Tests for the `quorate netsim` commands run and replay."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import click
import pytest

from quorate.cli import main
from quorate.cli.netsim import netsim, run
from quorate.netsim.runner import campaign, failures, loader
from quorate.netsim.runner.play import RunResult
from quorate.netsim.scenario.scenario import Fault, Operation, Scenario
from tests.netsim import fake_play

BAD = Scenario(
    name="bad one",
    seed=3,
    faults=(Fault(at=1.0, do="kill", on=("a",)), Fault(at=1.25, do="freeze", on=("b",))),
    operations=(Operation(at=0.5, do="submit", key="k"), Operation(at=0.7, do="read")),
)
GOOD = Scenario(name="good one", seed=3, operations=(Operation(at=0.5, do="submit", key="k"),))


class CliResult(NamedTuple):
    code: int
    out: str
    error: str


class Workspace:
    """Runs commands in an empty working directory."""

    def __init__(self, capsys: pytest.CaptureFixture[str]) -> None:
        self._capsys = capsys

    def run(self, *args: str) -> CliResult:
        code = main(["netsim", *args])
        out, error = self._capsys.readouterr()
        assert "Traceback (most" not in error
        return CliResult(code, out, error)

    @staticmethod
    def scenario(scenario: Scenario, name: str = "mine.yaml") -> str:
        Path(name).write_text(loader.dump_scenario(scenario))
        return name


@pytest.fixture
def workspace(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Workspace:
    monkeypatch.chdir(tmp_path)
    fake_play.install(monkeypatch)
    return Workspace(capsys)


def test_passing_run_exits_0_and_prints_all_tables(workspace: Workspace) -> None:
    result = workspace.run("run", "--scenario", workspace.scenario(GOOD), "--seeds", "2", "--jobs", "1")
    assert (result.code, result.error) == (0, "")
    for word in ("PROFILE", "mine", "FAILPOINT", "flush.done", "CHECK", "fake_check", "VIOLATIONS"):
        assert word in result.out
    assert result.out.splitlines()[-1].startswith("No violations in 2 runs, ")
    assert not Path("netsim-failures").exists()


def test_run_summary_lists_unused_fault_types_only_when_the_all_flag_is_given(workspace: Workspace) -> None:
    short = workspace.run("run", "--scenario", workspace.scenario(GOOD), "--jobs", "1").out
    full = workspace.run("run", "--scenario", workspace.scenario(GOOD), "--jobs", "1", "--all").out
    rows = [line for line in full.splitlines() if line.split()[-1:] == ["never"]]
    assert len(rows) > 50
    assert f"Faults and failpoints that were not covered: {len(rows)} (--all lists them)." in short
    assert "never" not in short
    assert len(short.splitlines()) < 20


def test_violation_exits_7_and_saves_reproducing_scenario(workspace: Workspace) -> None:
    result = workspace.run("run", "--scenario", workspace.scenario(BAD), "--jobs", "1")
    assert result.code == 7
    assert "1 of 1 runs violated an invariant. First, mine-3 violated fake_check: a peer was killed" in result.error
    file = Path("netsim-failures/mine-3.yaml")
    assert f"quorate netsim replay {file}" in result.error
    assert "VIOLATION of fake_check" in result.out
    assert ": 1 fault, " in result.out
    assert [fault.do for fault in loader.load_scenario(file).faults] == ["kill"]
    again = workspace.run("replay", str(file))
    assert again.code == 7
    assert "VIOLATION of fake_check" in again.out


def test_run_and_replay_support_json_output(workspace: Workspace) -> None:
    result = workspace.run("run", "--scenario", workspace.scenario(BAD), "--jobs", "1", "-o", "json")
    output = json.loads(result.out)
    assert result.code == 7
    assert (output["failed"][0]["check"], output["failed"][0]["seed"]) == ("fake_check", 3)
    assert output["files"] == ["netsim-failures/mine-3.yaml"]
    assert output["stats"]["profiles"]["mine"]["seeds"] == 1
    replayed = workspace.run("replay", "mine.yaml", "-o", "json", "--trace")
    assert json.loads(replayed.out)["events"]


def test_progress_lines_are_printed_without_terminal(workspace: Workspace, monkeypatch: pytest.MonkeyPatch) -> None:
    """Progress must be printed even without a terminal, because CI servers abort jobs that stay silent for long."""
    args = ("run", "--scenario", workspace.scenario(GOOD), "--seeds", "3", "--jobs", "1")
    quiet = workspace.run(*args)
    monkeypatch.setattr(run, "LINE_INTERVAL_S", 0.0)
    output = workspace.run(*args)
    assert output.error.splitlines() == [f"{n} of 3 runs in 0 s, no violations" for n in (1, 2, 3)]
    assert output.out.splitlines()[3:] == quiet.out.splitlines()[3:]


def test_violation_is_printed_immediately(workspace: Workspace, monkeypatch: pytest.MonkeyPatch) -> None:
    def slow(jobs: Iterator[campaign.CampaignJob], *_arguments: object) -> Iterator[RunResult]:
        yield campaign.run_job(next(jobs))
        raise KeyboardInterrupt

    monkeypatch.setattr(campaign, "run", slow)
    result = workspace.run("run", "--scenario", workspace.scenario(BAD), "--seeds", "9", "--jobs", "1")
    assert result.error.splitlines()[0] == "mine-3 violated fake_check: a peer was killed"


@pytest.mark.parametrize(("scenario", "so_far"), [(GOOD, "no violations"), (BAD, "violations in mine-3 (fake_check)")])
def test_interrupted_run_prints_partial_summary(
    workspace: Workspace, monkeypatch: pytest.MonkeyPatch, scenario: Scenario, so_far: str
) -> None:
    def interrupted(jobs: Iterator[campaign.CampaignJob], *_arguments: object) -> Iterator[RunResult]:
        yield campaign.run_job(next(jobs))
        raise KeyboardInterrupt

    monkeypatch.setattr(campaign, "run", interrupted)
    result = workspace.run("run", "--scenario", workspace.scenario(scenario), "--seeds", "9", "--jobs", "1")
    assert result.code == 130
    assert f"After 1 of 9 runs: {so_far}." in result.error


def test_no_run_starts_after_time_limit(workspace: Workspace) -> None:
    result = workspace.run(
        "run",
        "--scenario",
        workspace.scenario(GOOD),
        "--seeds",
        "100000",
        "--jobs",
        "1",
        "--seconds",
        "0.1",
        "-o",
        "json",
    )
    assert 0 < json.loads(result.out)["stats"]["profiles"]["mine"]["seeds"] < 100_000


def test_replay_prints_only_transcript_on_stdout(workspace: Workspace) -> None:
    result = workspace.run("replay", workspace.scenario(GOOD))
    assert (result.code, result.out) == (0, "    0.000  a starts\n")
    assert "no violations; 20.000 virtual seconds, digest " in result.error


def test_write_transcript_saves_file_next_to_scenario(workspace: Workspace) -> None:
    result = workspace.run("replay", workspace.scenario(GOOD), "--write-transcript")
    assert (result.code, Path("mine.txt").read_text()) == (0, result.out)


def test_replay_exits_7_when_scenario_expects_an_invariant_violation_but_none_occurs(workspace: Workspace) -> None:
    shows = Scenario(name="x", faults=BAD.faults, operations=BAD.operations, expect="fake_check")
    result = workspace.run("replay", workspace.scenario(shows))
    assert result.code == 0
    assert "as expected" in result.error
    result = workspace.run("replay", workspace.scenario(Scenario(name="x", expect="fake_check")))
    assert result.code == 7
    assert "none occurred" in result.error


def test_html_option_writes_report(workspace: Workspace) -> None:
    assert workspace.run("run", "--scenario", workspace.scenario(BAD), "--jobs", "1", "--html", "run.html").code == 7
    assert "a peer was killed" in Path("run.html").read_text()
    workspace.run("replay", "mine.yaml", "--html", "replay.html")
    assert Path("replay.html").read_text().startswith("<!doctype html>")


@pytest.mark.parametrize(
    ("args", "message"),
    [
        (["run", "--profile", "nothing"], "plain"),
        (["run", "--seeds", "0"], "--seeds"),
        (["run", "--jobs", "0"], "--jobs"),
        (["run", "--scenario", "absent.yaml"], "absent.yaml"),
        (["run", "--scenario", "wrong.yaml"], "wrong.yaml, line 2: faults[0].do"),
        (["replay"], "SEED|FILE"),
        (["replay", "7"], "--profile"),
        (["replay", "7", "--profile", "nothing"], "plain"),
        (["replay", "absent.yaml"], "absent.yaml"),
        (["replay", "wrong.yaml"], "Use one of partition"),
        (["replay", "wrong.yaml", "--profile", "plain"], "applies only to a seed"),
        (["replay", "7", "--profile", "plain", "--write-transcript"], "FILE"),
        (["run", "--html", "absent/run.html"], "'absent' does not exist"),
        (["replay", "7", "--profile", "plain", "--html", "absent/run.html"], "'absent' does not exist"),
        (["live", "--html", "absent/run.html"], "'absent' does not exist"),
        (["live", "--keep", "."], "choose a new directory"),
    ],
    ids=lambda value: " ".join(value) if isinstance(value, list) else "",
)
def test_invalid_arguments_exit_1_without_simulating(
    workspace: Workspace, monkeypatch: pytest.MonkeyPatch, args: list[str], message: str
) -> None:
    def never(*_args: object, **_kwargs: object) -> None:
        raise AssertionError("the simulator must not run")

    monkeypatch.setattr(campaign, "play", never)
    monkeypatch.setattr(failures, "play", never)
    Path("wrong.yaml").write_text("faults:\n  - {at: 1, do: explode}\n")
    result = workspace.run(*args)
    assert (result.code, result.out) == (1, "")
    assert message in result.error


@pytest.mark.parametrize("name", netsim.netsim.list_commands(click.Context(netsim.netsim)))
def test_every_subcommand_loads_and_has_summary(workspace: Workspace, name: str) -> None:
    command = netsim.netsim.get_command(click.Context(netsim.netsim), name)
    assert command is not None
    assert command.name == name
    assert command.get_short_help_str()
