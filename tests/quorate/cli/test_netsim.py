"""`quorate netsim`: what a person types to try to break the cluster, and what he is told."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import click
import pytest

from quorate.cli import main
from quorate.cli.netsim import netsim, progress
from quorate.netsim.runner import campaign, failures, loader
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
    """An empty folder to work in."""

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
def here(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Workspace:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(campaign, "play", fake_play.play)
    monkeypatch.setattr(failures, "play", fake_play.play)
    return Workspace(capsys)


def test_runs_that_break_nothing_are_0_and_every_table_is_shown(here: Workspace) -> None:
    ran = here.run("run", "--scenario", here.scenario(GOOD), "--seeds", "2", "--jobs", "1")
    assert (ran.code, ran.error) == (0, "")
    for word in ("PROFILE", "mine", "FAULT POINT", "flush.done", "CHECK", "kept", "VIOLATIONS"):
        assert word in ran.out
    assert ran.out.splitlines()[-1].startswith("No promise was broken: 2 runs, ")
    assert not Path("netsim-failures").exists()


def test_what_was_not_met_is_a_line_and_rows_only_when_asked_for(here: Workspace) -> None:
    """Of a few runs nobody wants to read what did not happen; with --all each is named."""
    short = here.run("run", "--scenario", here.scenario(GOOD), "--jobs", "1").out
    full = here.run("run", "--scenario", here.scenario(GOOD), "--jobs", "1", "--all").out
    rows = [line for line in full.splitlines() if line.split()[-1:] == ["never"]]
    assert len(rows) > 50
    assert f"Not met in these runs: {len(rows)} faults and fault points (--all lists them)." in short
    assert "never" not in short
    assert len(short.splitlines()) < 20


def test_a_broken_promise_is_7_and_leaves_a_file_that_repeats_it(here: Workspace) -> None:
    ran = here.run("run", "--scenario", here.scenario(BAD), "--jobs", "1")
    assert ran.code == 7
    assert "1 of 1 runs broke a promise; the first, mine-3: kept: somebody was killed" in ran.error
    file = Path("netsim-failures/mine-3.yaml")
    assert f"quorate netsim replay {file}" in ran.error
    assert "VIOLATION of kept" in ran.out
    assert [fault.do for fault in loader.load_scenario(file).faults] == ["kill"]
    again = here.run("replay", str(file))
    assert again.code == 7
    assert "VIOLATION of kept" in again.out


def test_programs_get_json(here: Workspace) -> None:
    ran = here.run("run", "--scenario", here.scenario(BAD), "--jobs", "1", "-o", "json")
    told = json.loads(ran.out)
    assert ran.code == 7
    assert (told["bad"][0]["check"], told["bad"][0]["seed"]) == ("kept", 3)
    assert told["files"] == ["netsim-failures/mine-3.yaml"]
    assert told["tally"]["profiles"]["mine"]["seeds"] == 1
    replayed = here.run("replay", "mine.yaml", "-o", "json", "--trace")
    assert json.loads(replayed.out)["events"]


def test_who_waits_without_a_terminal_hears_how_far_it_is(here: Workspace, monkeypatch: pytest.MonkeyPatch) -> None:
    """On stderr, now and then: a build server that hears nothing for an hour takes it for dead."""
    args = ("run", "--scenario", here.scenario(GOOD), "--seeds", "3", "--jobs", "1")
    quiet = here.run(*args)
    monkeypatch.setattr(progress, "LINE_INTERVAL_S", 0.0)
    told = here.run(*args)
    assert told.error.splitlines() == [f"{n} of 3 runs in 0 s, no promise broken" for n in (1, 2, 3)]
    assert told.out.splitlines()[3:] == quiet.out.splitlines()[3:]


def test_a_broken_promise_is_told_before_the_campaign_is_over(here: Workspace, monkeypatch: pytest.MonkeyPatch) -> None:
    def slow(jobs: Iterator[campaign.CampaignJob], _processes: int) -> Iterator[campaign.JobResult]:
        yield campaign.run_job(next(jobs))
        raise KeyboardInterrupt

    monkeypatch.setattr(campaign, "run", slow)
    ran = here.run("run", "--scenario", here.scenario(BAD), "--seeds", "9", "--jobs", "1")
    assert ran.error.splitlines()[0] == "mine-3 broke kept: somebody was killed"


@pytest.mark.parametrize(("scenario", "so_far"), [(GOOD, "no promise was broken"), (BAD, "broken in mine-3 (kept)")])
def test_who_interrupts_a_campaign_is_told_what_was_found_until_then(
    here: Workspace, monkeypatch: pytest.MonkeyPatch, scenario: Scenario, so_far: str
) -> None:
    def interrupted(jobs: Iterator[campaign.CampaignJob], _processes: int) -> Iterator[campaign.JobResult]:
        yield campaign.run_job(next(jobs))
        raise KeyboardInterrupt

    monkeypatch.setattr(campaign, "run", interrupted)
    ran = here.run("run", "--scenario", here.scenario(scenario), "--seeds", "9", "--jobs", "1")
    assert ran.code == 130
    assert f"After 1 of 9 runs: {so_far}." in ran.error


def test_no_run_begins_after_the_time_is_up(here: Workspace) -> None:
    ran = here.run(
        "run", "--scenario", here.scenario(GOOD), "--seeds", "100000", "--jobs", "1", "--seconds", "0.1", "-o", "json"
    )
    assert 0 < json.loads(ran.out)["tally"]["profiles"]["mine"]["seeds"] < 100_000


def test_a_replay_tells_the_run_and_nothing_else_on_stdout(here: Workspace) -> None:
    ran = here.run("replay", here.scenario(GOOD))
    assert (ran.code, ran.out) == (0, "    0.000  a starts\n")
    assert "no promise was broken; 20.000 virtual seconds, digest " in ran.error


def test_a_transcript_is_kept_beside_its_scenario(here: Workspace) -> None:
    ran = here.run("replay", here.scenario(GOOD), "--write-transcript")
    assert (ran.code, Path("mine.txt").read_text()) == (0, ran.out)


def test_a_scenario_that_shows_a_bug_is_7_when_nothing_is_broken_any_more(here: Workspace) -> None:
    shows = Scenario(name="x", faults=BAD.faults, operations=BAD.operations, expect="kept")
    ran = here.run("replay", here.scenario(shows))
    assert ran.code == 0
    assert "as expected" in ran.error
    ran = here.run("replay", here.scenario(Scenario(name="x", expect="kept")))
    assert ran.code == 7
    assert "nothing was" in ran.error


def test_a_run_is_drawn_as_a_page(here: Workspace) -> None:
    assert here.run("run", "--scenario", here.scenario(BAD), "--jobs", "1", "--html", "run.html").code == 7
    assert "somebody was killed" in Path("run.html").read_text()
    here.run("replay", "mine.yaml", "--html", "replay.html")
    assert Path("replay.html").read_text().startswith("<!doctype html>")


@pytest.mark.parametrize(
    ("args", "said"),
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
        (["replay", "wrong.yaml"], "rite one of partition"),
        (["replay", "wrong.yaml", "--profile", "plain"], "no profile"),
        (["replay", "7", "--profile", "plain", "--write-transcript"], "FILE"),
        (["run", "--html", "absent/run.html"], "no folder 'absent'"),
        (["replay", "7", "--profile", "plain", "--html", "absent/run.html"], "no folder 'absent'"),
        (["live", "--html", "absent/run.html"], "no folder 'absent'"),
        (["live", "--keep", "."], "name a folder that does not"),
        (["soak", "--profile", "nothing"], "plain"),
    ],
    ids=lambda value: " ".join(value) if isinstance(value, list) else "",
)
def test_what_cannot_be_played_is_1_and_nothing_is_played(
    here: Workspace, monkeypatch: pytest.MonkeyPatch, args: list[str], said: str
) -> None:
    def never(*_args: object, **_kwargs: object) -> None:
        raise AssertionError("it was played")

    monkeypatch.setattr(campaign, "play", never)
    monkeypatch.setattr(failures, "play", never)
    Path("wrong.yaml").write_text("faults:\n  - {at: 1, do: explode}\n")
    ran = here.run(*args)
    assert (ran.code, ran.out) == (1, "")
    assert said in ran.error


SOAK = ("soak", "--seconds", "0", "--jobs", "1", "--profile", "alone", "--commit", "abc", "--crash-states", "0")


def test_a_soak_goes_on_where_the_last_one_stopped_and_names_what_was_never_met(
    here: Workspace, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(campaign, "generate_scenario", lambda _seed, _profile: GOOD)
    assert here.run(*SOAK).code == 7
    ran = here.run(*SOAK, "-o", "json")
    assert ran.code == 7
    assert "In 2 seeds of abc these were never met: fault " in ran.error
    table = json.loads(ran.out)
    assert table == json.loads(Path(".soak/table.json").read_text())
    assert table["next_seed"] == {"alone": 2}


def test_a_soak_ends_with_the_first_broken_promise_and_its_file(
    here: Workspace, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(campaign, "generate_scenario", lambda _seed, _profile: BAD)
    ran = here.run(*SOAK, "--seconds", "1000")
    assert ran.code == 7
    assert "alone-0 broke a promise: kept: somebody was killed" in ran.error
    assert "quorate netsim replay netsim-failures/alone-0.yaml" in ran.error
    assert Path("netsim-failures/alone-0.yaml").exists()
    monkeypatch.setattr(campaign, "generate_scenario", lambda _seed, _profile: GOOD)
    again = here.run(*SOAK)
    assert again.code == 7
    assert "In an earlier soak of abc a promise was broken: alone-0." in again.error


def test_a_soak_says_how_far_it_is_from_its_goal(here: Workspace, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(campaign, "generate_scenario", lambda _seed, _profile: GOOD)
    assert "9,999 more make 10,000 of each profile" in here.run(*SOAK).out
    assert "Each profile has its 3 seeds." in here.run(*SOAK, "--seconds", "inf", "--seeds", "3").out


@pytest.mark.parametrize("name", list(netsim.PARTS))
def test_every_command_that_is_listed_is_there_and_says_what_it_is_for(here: Workspace, name: str) -> None:
    command = netsim.netsim.get_command(click.Context(netsim.netsim), name)
    assert command is not None
    assert command.name == name
    assert command.get_short_help_str()
