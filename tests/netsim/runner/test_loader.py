"""Tests of loading, validating and saving scenario files."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from quorate.netsim.runner import loader
from quorate.netsim.runner.loader import ScenarioError, dump_scenario, load_scenario, parse_scenario
from quorate.netsim.runner.profiles import PROFILES
from quorate.netsim.runner.swarm import expand_load, generate_scenario
from quorate.netsim.runner.validation import is_valid
from quorate.netsim.scenario.scenario import (
    Conditions,
    Fault,
    Load,
    Operation,
    ParallelFlow,
    Scenario,
    SequentialFlow,
    TaskFlow,
)

EVERYTHING = Scenario(
    name="a name: with # everything",
    seed=7,
    seconds=10.5,
    conditions=Conditions(peers=5, delay_s=(0.00001, 1.0), regions={"on": ("a", "b"), "off": ("c",)}),
    load=Load(rate=1 / 3),
    faults=(
        Fault(at=2.0, do="partition", on=("leader",), for_s=3.0),
        Fault(at=5.0, do="kill_at", on=("c",), amount="wal.rotate"),
        Fault(at=6.0, do="clock_jump", on=("a",), amount=-1e5),
    ),
    operations=(
        Operation(
            at=1.0,
            do="submit",
            key="1e5",
            flow=SequentialFlow(parts=(TaskFlow(), ParallelFlow(parts=(TaskFlow(run_s=0.1),)))),
        ),
        Operation(at=1.5, do="read", via="b", key="no"),
    ),
    expect="one_leader",
)


@pytest.mark.parametrize(
    "scenario",
    [EVERYTHING, Scenario(), Scenario(conditions=replace(Conditions(), peers=3))],
    ids=["everything", "nothing", "usual"],
)
def test_scenario_round_trips_through_yaml(scenario: Scenario) -> None:
    assert parse_scenario(dump_scenario(scenario, ("a note\nof two lines",))) == scenario


@pytest.mark.exhaustive(fast=4)
@pytest.mark.parametrize("profile", sorted(PROFILES))
def test_randomly_generated_scenarios_pass_scenario_file_validation(profile: str) -> None:
    for seed in range(5):
        scenario = generate_scenario(seed, PROFILES[profile])
        assert parse_scenario(dump_scenario(scenario)) == scenario
        assert is_valid(expand_load(scenario))


def test_dump_uses_one_line_per_fault_and_operation() -> None:
    lines = dump_scenario(EVERYTHING).splitlines()
    assert "  - {at: 2.0, do: partition, on: [leader], for_s: 3.0}" in lines
    assert sum(line.startswith("  - ") for line in lines) == 5


def test_yaml_words_on_and_no_are_parsed_as_strings_not_booleans() -> None:
    assert parse_scenario(
        "faults:\n  - {at: 1, do: kill, on: [a]}\noperations: [{at: 1, do: read, key: no}]"
    ) == Scenario(faults=(Fault(at=1.0, do="kill", on=("a",)),), operations=(Operation(at=1.0, do="read", key="no"),))


@pytest.mark.exhaustive(fast=5)
@pytest.mark.parametrize(
    ("text", "line", "field", "message"),
    [
        ("", 1, "", "an empty file"),
        ("- 1", 1, "", "no mapping at the top"),
        ("seed: 1\nseed: [", 2, "", "invalid YAML"),
        ("seed: x", 1, "seed", "expected `int`, got `str`. Use an integer."),
        ("faults:\n  - {at: 1, do: kill, on: leader}", 2, "faults[0].on", "Use a list, such as [leader]"),
        ("seconds: 8\nfaults:\n  - {at: 9, do: kill}", 3, "faults[0].at", "from 0 to 8, the duration of this"),
        ("seconds: 8\noperations:\n  - {at: 8.1, do: read}", 3, "operations[0].at", "from 0 to 8"),
        ("seed: 1\nname: b\nseed: 2", 3, "seed", "first defined on line 1"),
        ("seed: 1\nspeed: 2", 2, "speed", "unknown field"),
        ("faults:\n  - at: 1\n    do: kill\n    om: [a]", 4, "faults[0].om", "at, do, on, to, for_s, amount"),
        ("faults:\n  - {at: 1, do: kill}\n  - {do: kill}", 3, "faults[1]", "missing required field `at`"),
        ("faults:\n  - {at: 1, do: kill, on: [d]}", 2, "faults[0].on", "one of a, b, c, leader"),
        ("faults:\n  - {at: -1, do: kill}", 2, "faults[0].at", "from 0 to"),
        ("faults:\n  - {at: 1, do: explode}", 2, "faults[0].do", "explode"),
        ("faults:\n  - {at: 1, do: kill_at}", 2, "faults[0].amount", "got none, expected one of"),
        ("faults:\n  - {at: 1, do: kill_at, amount: wal.rotat}", 2, "faults[0].amount", "wal.rotate"),
        ("faults:\n  - {at: 1, do: disk_full, amount: all}", 2, "faults[0].amount", "enospc, floor"),
        ("faults:\n  - {at: 1, do: clock_rate, amount: 0}", 2, "faults[0].amount", "from 0.95 to 1.05"),
        ("faults:\n  - {at: 1, do: kill, amount: 1}", 2, "faults[0].amount", "expected none"),
        ("conditions:\n  regions: {east: [d]}", 2, "conditions.regions.east", "a, b, c"),
        ("seed: 1\nconditions:\n  peers: 30", 3, "conditions.peers", "got 30, expected `int` <= 9"),
        ("conditions:\n  delay_s: [1, 0]", 2, "conditions.delay_s", "got 0"),
        ("conditions:\n  delay_s: [1]", 2, "conditions.delay_s", "length 2"),
        ("operations:\n - {at: 1, do: sub}", 2, "operations[0].do", "submit, cancel"),
        (
            "conditions:\n  regions: {east: [a], west: [a, b]}",
            2,
            "conditions.regions.west",
            "a is already in region east",
        ),
        (
            "conditions: {region_delay_s: {east-west: 1}}",
            1,
            "conditions.region_delay_s.east-west",
            "Define the regions in",
        ),
        (
            "conditions:\n  regions: {east: [a], west: [b]}\n  region_delay_s: {west-east: 1}",
            3,
            "conditions.region_delay_s.west-east",
            "Use one of east-east, east-west, west-west",
        ),
        ("conditions:\n  resources: {z: {gpu: 1}}", 2, "conditions.resources.z", "got 'z'. Use one of a, b, c"),
        ("conditions:\n  leader_regions: [north]", 2, "conditions.leader_regions", "'north'"),
        ("conditions:\n  peers: 99", 2, "conditions.peers", "got 99"),
        ("faults:\n  - {at: 1, do: kill, on: [a], to: [b]}", 2, "faults[0].to", "does not use `to`"),
        ("faults:\n  - {at: 1, do: kill_all, on: [a]}", 2, "faults[0].on", "does not use `on`"),
        ("faults:\n  - {at: 1, do: drop, on: [a], for_s: 1}", 2, "faults[0].for_s", "has no duration"),
        ("operations:\n - {at: 1, do: roll_out, key: h}", 1, "conditions.versions", "no peer has it"),
        ("operations:\n - {at: 1, do: submit, via: a}", 2, "operations[0].key", "as in key: k1"),
        (
            "operations:\n - {at: 1, do: get, key: k, flow: {type: task}}",
            2,
            "operations[0].flow",
            "does not take a flow",
        ),
        (
            "operations:\n - {at: 1, do: submit, key: k, flow: {type: task, options: {regions: [north]}}}",
            2,
            "operations[0].flow",
            "no peer satisfies",
        ),
        (
            "operations:\n - {at: 1, do: acquire, key: k, params: {type: lock, kidn: x}}",
            2,
            "operations[0].params.kidn",
            "kind",
        ),
        (
            "operations:\n - {at: 1, do: submit, key: k, flow: {type: sequence, part: []}}",
            2,
            "operations[0].flow.part",
            "Valid fields: parts",
        ),
        (
            "operations:\n - {at: 1, do: set_schedule, key: k, params: {type: schedule, every_s: 0}}",
            2,
            "operations[0].params.every_s",
            ">= 1",
        ),
        (
            "operations:\n - {at: 1, do: submit, key: k, flow: {type: task, priority: 101}}",
            2,
            "operations[0].flow.priority",
            "<= 100",
        ),
        ("operations:\n - {at: 1, do: submit, via: z}", 2, "operations[0].via", "'z'"),
        (
            "operations:\n - {at: 1, do: submit, key: k, flow: {type: sequence, parts: []}}",
            2,
            "operations[0].flow.parts",
            "part",
        ),
        (
            "operations:\n - {at: 1, do: submit, flow: {type: loop}}",
            2,
            "operations[0].flow.type",
            "'loop'. Use one of task, sequence",
        ),
        ("load: {rate: 0}", 1, "load.rate", "got 0"),
        ("seconds: 3000\nload: {rate: 1000}", 2, "load.rate", "at most 200000 operations in total"),
        ("seconds: 1e999", 1, "seconds", "inf"),
        ("seconds: 4000", 1, "seconds", "3600"),
        ("name: !!python/object/apply:os.system [ls]", 1, "name", "tag"),
        ("name: &n x\nexpect: *n", 2, "expect", "alias"),
        ("name: &n seed\n*n : 1", 1, "seed", "alias"),
        ("seed: !!int x", 1, "seed", "not a valid int"),
        ("operations:\n - {at: 1, do: acquire, params: {type: x}}", 2, "operations[0].params.type", "lock, barrier"),
        ("? [a]\n: 1", 1, "", "expected a string"),
    ],
)
def test_invalid_scenario_reports_line_and_field(text: str, line: int, field: str, message: str) -> None:
    with pytest.raises(ScenarioError) as raised:
        parse_scenario(text, "f.yaml")
    assert (raised.value.line, raised.value.field) == (line, field)
    assert str(raised.value).startswith(f"f.yaml, line {line}: ")
    assert message in str(raised.value)


@pytest.mark.slow
def test_deep_nesting_is_rejected() -> None:
    deep = "conditions: " + "{a: " * 100 + "1" + "}" * 100
    with pytest.raises(ScenarioError, match="nested too deeply"):
        parse_scenario(deep)
    with pytest.raises(ScenarioError, match="nested too deeply"):
        parse_scenario("conditions: " + "[" * 100_000)


def test_oversized_or_non_utf8_file_is_rejected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file = tmp_path / "big.yaml"
    monkeypatch.setattr(loader, "MAX_FILE_BYTES", 100)
    file.write_bytes(b"#" * 101)
    with pytest.raises(ScenarioError, match="longer than 100 bytes"):
        load_scenario(file)
    file.write_bytes(b"seed: 1\nname: \xff")
    with pytest.raises(ScenarioError, match="line 2: got byte 0xff"):
        load_scenario(file)


def test_error_includes_file_name(tmp_path: Path) -> None:
    file = tmp_path / "s.yaml"
    file.write_text(loader.dump_scenario(EVERYTHING))
    assert load_scenario(file) == EVERYTHING
    file.write_text("seed: x")
    with pytest.raises(ScenarioError, match=r"s\.yaml, line 1: seed"):
        load_scenario(file)
