"""The classic situations, each told in words that were read and found right."""

from pathlib import Path

import pytest

from quorate.netsim.runner import loader
from quorate.netsim.runner.failures import record_run

FOLDER = Path(loader.__file__).parent / "scenarios"
SCENARIOS = sorted(FOLDER.glob("*.yaml"))
LONGEST = 60


@pytest.mark.parametrize("file", SCENARIOS, ids=lambda file: file.stem)
def test_a_scenario_goes_as_its_transcript_says(file: Path) -> None:
    told = record_run(loader.load_scenario(file))
    assert not told.failed, f"{told.check}: {told.text}"
    expected = file.with_suffix(".txt").read_text("utf-8")
    update = f"if it is right so: quorate netsim replay netsim/scenarios/{file.name} --write-transcript"
    assert told.transcript == expected, update


def test_there_is_a_scenario_for_each_classic_situation() -> None:
    assert len(SCENARIOS) >= 12
    assert {file.stem for file in FOLDER.glob("*.txt")} == {file.stem for file in SCENARIOS}


@pytest.mark.parametrize("file", SCENARIOS, ids=lambda file: file.stem)
def test_a_scenario_says_what_it_shows_and_its_transcript_can_be_read_in_one_go(file: Path) -> None:
    assert file.read_text("utf-8").startswith("# ")
    assert loader.load_scenario(file).name
    assert len(file.with_suffix(".txt").read_text("utf-8").splitlines()) <= LONGEST
