"""Replay the bundled scenarios and compare them with their reviewed transcripts."""

from pathlib import Path

import pytest

from quorate.netsim.runner import loader
from quorate.netsim.runner.play import record_run

SCENARIOS_DIR = Path(loader.__file__).parents[1] / "scenarios"
SCENARIOS = sorted(SCENARIOS_DIR.glob("*.yaml"))
LONGEST = 60


@pytest.mark.slow
@pytest.mark.parametrize("file", SCENARIOS, ids=lambda file: file.stem)
def test_bundled_scenario_matches_its_transcript(file: Path) -> None:
    result = record_run(loader.load_scenario(file))
    assert not result.failed, f"{result.check}: {result.text}"
    expected = file.with_suffix(".txt").read_text("utf-8")
    update = f"if the change is intended, run: quorate netsim replay netsim/scenarios/{file.name} --write-transcript"
    assert result.transcript == expected, update


def test_every_bundled_scenario_has_a_transcript() -> None:
    assert len(SCENARIOS) >= 12
    assert {file.stem for file in SCENARIOS_DIR.glob("*.txt")} == {file.stem for file in SCENARIOS}


@pytest.mark.exhaustive(fast=2)
@pytest.mark.parametrize("file", SCENARIOS, ids=lambda file: file.stem)
def test_bundled_scenario_has_description_and_short_transcript(file: Path) -> None:
    assert file.read_text("utf-8").startswith("# ")
    assert loader.load_scenario(file).name
    assert len(file.with_suffix(".txt").read_text("utf-8").splitlines()) <= LONGEST
