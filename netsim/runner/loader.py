"""Scenario files: YAML that says what the world is like, what goes wrong and when, and what clients ask.

Law: reading is strict; what is refused is refused with file, line and field, what was got and what was expected. What
is written is read again as the very same scenario.
"""

import re
from pathlib import Path
from typing import Any

import msgspec

from quorate.netsim.runner import plain_yaml
from quorate.netsim.runner.validation import PARAMS_TYPES, ScenarioProblem, find_problems, join_names
from quorate.netsim.scenario.operations import GroupStepParams, HandlerScript, TaskOptionsSpec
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
from quorate.scheduling.model.breaker import BreakerRule

MAX_NOTE_LENGTH = 2_000
FLOWS = ("task", "in_turn", "together")
TYPE_HINTS = {
    "array": "write a list, as in [leader]",
    "float": "write a number",
    "int": "write a whole number",
    "object": "write fields, as in {rate: 20}",
    "str": "write a word, in quotes if it looks like a number",
}
"""What to do about a value of the wrong type, by the one that was expected."""
_STRUCT_BY_KEY: dict[str, type[msgspec.Struct]] = {
    "": Scenario,
    "conditions": Conditions,
    "load": Load,
    "faults": Fault,
    "operations": Operation,
    "wants": TaskOptionsSpec,
    "acts": HandlerScript,
    "steps": GroupStepParams,
    "breaker": BreakerRule,
}
"""What stands under each name ..."""
_WITH_TYPE: tuple[type[msgspec.Struct], ...] = (TaskFlow, SequentialFlow, ParallelFlow, *PARAMS_TYPES.values())
_TAGGED = {str(shape.__struct_config__.tag): shape for shape in _WITH_TYPE}
"""... and what says itself what it is, by its `type`."""
_ERROR_PATH = re.compile(r"^(.*?)(?: - at `(?:key in )?\$\.?([^`]*)`)?$", re.DOTALL)
_STEP = re.compile(r"\[(\d+)\]|([^.\[\]]+)")
_EXPECTED = re.compile(r"[Ee]xpected `(\w+)")
_UNKNOWN = re.compile(r"^Object contains unknown field `([^`]*)`$")


class ScenarioError(ValueError):
    """`FILE, line N: field: what was got, what was expected. What to do.`"""

    def __init__(self, file: str, line: int, field: str, message: str, to_do: str) -> None:
        where = f"{file}, line {line}" if line else file
        what = f"{field}: {message}" if field else message
        super().__init__(f"{where}: {what}. {to_do[:1].upper()}{to_do[1:]}.")
        self.line = line
        self.field = field


def load_scenario(path: Path) -> Scenario:
    """Raises ScenarioError; OSError if the file cannot be read."""
    with path.open("rb") as stream:
        raw = stream.read(plain_yaml.MAX_TEXT_BYTES + 1)
    name = str(path)
    if len(raw) > plain_yaml.MAX_TEXT_BYTES:
        message = f"longer than {plain_yaml.MAX_TEXT_BYTES:,} bytes, which no scenario is"
        raise ScenarioError(name, 0, "", message, "check that it is the right file")
    try:
        text = raw.decode("utf-8-sig")
    except UnicodeDecodeError as bad:
        line = raw.count(b"\n", 0, bad.start) + 1
        raise ScenarioError(
            name, line, "", f"got byte 0x{raw[bad.start]:02x}, expected UTF-8 text", "save it as UTF-8"
        ) from bad
    return parse_scenario(text, name)


def parse_scenario(text: str, name: str = "scenario") -> Scenario:
    """`name`: of the file, for errors. Raises ScenarioError."""
    try:
        plain, lines = plain_yaml.parse(text)
    except plain_yaml.NotPlain as bad:
        raise ScenarioError(name, bad.line, "", bad.message, bad.to_do) from bad
    try:
        scenario = msgspec.convert(plain, Scenario)
    except msgspec.ValidationError as bad:
        wrong = _to_problem(str(bad), plain)
    else:
        found = next(find_problems(scenario), None)
        if found is None:
            return scenario
        wrong = found
    raise ScenarioError(name, plain_yaml.line_of(lines, wrong.field), *wrong)


def _to_problem(error: str, plain: Any) -> ScenarioProblem:
    """What msgspec says of the plain data, with the place it names."""
    matched = _ERROR_PATH.match(error)
    assert matched is not None
    message, place = matched[1], matched[2] or ""
    if unknown := _UNKNOWN.match(message):
        key = f"{place}.{unknown[1]}" if place else unknown[1]
        return ScenarioProblem(key, "there is no such field", f"there are {join_names(_fields(plain, place))}")
    expected = _EXPECTED.search(message)
    to_do = TYPE_HINTS.get(expected[1], "correct the value") if expected is not None else "correct the value"
    if place.endswith(".type"):
        to_do = f"write one of {join_names(FLOWS)}"
    return ScenarioProblem(place, message[:1].lower() + message[1:], to_do)


def _fields(plain: Any, place: str) -> tuple[str, ...]:
    """Of what stands at `place`."""
    name = ""
    for index, key in _STEP.findall(place):
        plain = plain[int(index) if index else key]
        name = key or name
    shape = _TAGGED.get(plain.get("type")) or _STRUCT_BY_KEY[name]
    return shape.__struct_fields__


def dump_scenario(scenario: Scenario, notes: tuple[str, ...] = ()) -> str:
    """As a file a person can edit: one line for each fault and operation. `notes`: comments at its top, one a line."""
    plain = {name: value for name, value in msgspec.to_builtins(scenario).items() if value != {}}
    plain = plain or {"seed": scenario.seed}
    out = [f"# {_one_line(note)}" for note in notes]
    for name, value in plain.items():
        if isinstance(value, list | tuple):
            out.append(f"{name}:")
            out += [f"  - {plain_yaml.on_one_line(item)}" for item in value]
        else:
            out.append(f"{name}: {plain_yaml.on_one_line(value)}")
    return "\n".join(out) + "\n"


def _one_line(note: str) -> str:
    return "".join(char if char.isprintable() else " " for char in note)[:MAX_NOTE_LENGTH]
