"""Load and save scenario files in YAML.

Invariants:
- Loading is strict. An error names the file, line and field, the actual value and the expected one.
- Saving and then loading a scenario returns an equal scenario.
"""

import re
from pathlib import Path
from typing import Any

import msgspec

from quorate.conversion.strict_yaml import StrictYamlError, dump_inline, find_line, parse, read_text
from quorate.netsim.runner.validation import PARAMS_TYPES, ScenarioProblem, find_problems
from quorate.netsim.scenario.operations import HandlerScript, TaskOptionsSpec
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

MAX_FILE_BYTES = 16 * 1024 * 1024
"""Large enough for a scenario with 200,000 operations."""
MAX_NOTE_LENGTH = 2_000
FLOWS = ("task", "sequence", "parallel")
TYPE_HINTS = {
    "array": "use a list, such as [leader]",
    "float": "use a number",
    "int": "use an integer",
    "object": "use a mapping, such as {rate: 20}",
    "str": "use a string, in quotes if it looks like a number",
}
"""The hint for a type error, by expected type."""
_STRUCT_BY_KEY: dict[str, type[msgspec.Struct]] = {
    "": Scenario,
    "conditions": Conditions,
    "load": Load,
    "faults": Fault,
    "operations": Operation,
    "options": TaskOptionsSpec,
    "script": HandlerScript,
    "breaker": BreakerRule,
}
"""Maps each YAML key of a scenario file to the struct type of its value."""
_WITH_TYPE: tuple[type[msgspec.Struct], ...] = (TaskFlow, SequentialFlow, ParallelFlow, *PARAMS_TYPES.values())
_TAGGED = {str(struct.__struct_config__.tag): struct for struct in _WITH_TYPE}
"""Maps each allowed value of a `type` field in a scenario file to the struct type that it selects."""
_ERROR_PATH = re.compile(r"^(.*?)(?: - at `(?:key in )?\$\.?([^`]*)`)?$", re.DOTALL)
_STEP = re.compile(r"\[(\d+)\]|([^.\[\]]+)")
_EXPECTED = re.compile(r"[Ee]xpected `(\w+)")
_UNKNOWN = re.compile(r"^Object contains unknown field `([^`]*)`$")


class ScenarioError(ValueError):
    """A scenario is invalid. The message gives the file, line, field, problem and a hint."""

    def __init__(self, file: str, line: int, field: str, message: str, hint: str) -> None:
        where = f"{file}, line {line}" if line else file
        problem = f"{field}: {message}" if field else message
        super().__init__(f"{where}: {problem}. {hint[:1].upper()}{hint[1:]}.")
        self.line = line
        self.field = field


def load_scenario(path: Path) -> Scenario:
    """Load a scenario file. Raises `ScenarioError` if it is invalid and `OSError` if it cannot be read."""
    name = str(path)
    try:
        text = read_text(path, MAX_FILE_BYTES)
    except StrictYamlError as error:
        raise ScenarioError(name, *error.problems[0]) from error
    return parse_scenario(text, name)


def parse_scenario(text: str, name: str = "scenario") -> Scenario:
    """Parse a scenario. Raises `ScenarioError`, whose message uses `name` as the file name."""
    try:
        document, lines = parse(text, example="`seed: 1`")
    except StrictYamlError as error:
        raise ScenarioError(name, *error.problems[0]) from error
    try:
        scenario = msgspec.convert(document, Scenario)
    except msgspec.ValidationError as error:
        problem = _to_problem(str(error), document)
    else:
        found = next(find_problems(scenario), None)
        if found is None:
            return scenario
        problem = found
    raise ScenarioError(name, find_line(lines, problem.field), *problem)


def _to_problem(error: str, document: Any) -> ScenarioProblem:
    """Convert a msgspec validation message to an error description with the field's path and a suggested fix."""
    matched = _ERROR_PATH.match(error)
    assert matched is not None
    message, path = matched[1], matched[2] or ""
    if unknown := _UNKNOWN.match(message):
        key = f"{path}.{unknown[1]}" if path else unknown[1]
        return ScenarioProblem(key, "unknown field", f"valid fields: {', '.join(_fields(document, path))}")
    expected = _EXPECTED.search(message)
    hint = TYPE_HINTS.get(expected[1], "correct the value") if expected is not None else "correct the value"
    if path.endswith(".type"):
        tags = tuple(tag for tag in _TAGGED if tag not in FLOWS) if path.endswith(".params.type") else FLOWS
        hint = f"use one of {', '.join(tags)}"
    return ScenarioProblem(path, message[:1].lower() + message[1:], hint)


def _fields(document: Any, path: str) -> tuple[str, ...]:
    """Return the valid field names of the mapping at `path`."""
    name = ""
    for index, key in _STEP.findall(path):
        document = document[int(index) if index else key]
        name = key or name
    struct = _TAGGED.get(document.get("type")) or _STRUCT_BY_KEY[name]
    return struct.__struct_fields__


def dump_scenario(scenario: Scenario, notes: tuple[str, ...] = ()) -> str:
    """Format a scenario as YAML with one line per fault and operation. `notes` become comments at the top."""
    document = {name: value for name, value in msgspec.to_builtins(scenario).items() if value != {}}
    document = document or {"seed": scenario.seed}
    out = [f"# {_one_line(note)}" for note in notes]
    for name, value in document.items():
        if isinstance(value, list | tuple):
            out.append(f"{name}:")
            out += [f"  - {dump_inline(item)}" for item in value]
        else:
            out.append(f"{name}: {dump_inline(value)}")
    return "\n".join(out) + "\n"


def _one_line(note: str) -> str:
    return "".join(char if char.isprintable() else " " for char in note)[:MAX_NOTE_LENGTH]
