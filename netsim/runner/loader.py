"""Load and save scenario files in YAML.

Invariants:
- Loading is strict. An error names the file, line and field, the actual value and the expected one.
- Saving and then loading a scenario returns an equal scenario.
"""

import re
from pathlib import Path
from typing import Any

import msgspec
from msgspec.inspect import StructType, Type, UnionType, VarTupleType, type_info

from quorate.conversion.strict_yaml import StrictYamlError, dump_inline, find_line, parse, read_text
from quorate.netsim.runner.validation import ScenarioProblem, validate
from quorate.netsim.scenario.scenario import (
    Scenario,
)

MAX_FILE_BYTES = 16 * 1024 * 1024
"""Large enough for a scenario with 200,000 operations."""
MAX_NOTE_LENGTH = 2_000
TYPE_HINTS = {
    "array": "use a list, such as [leader]",
    "float": "use a number",
    "int": "use an integer",
    "object": "use a mapping, such as {rate: 20}",
    "str": "use a string, in quotes if it looks like a number",
}
"""The hint for a type error, by expected type."""
_STEP = re.compile(r"\[(\d+)\]|([^.\[\]]+)")
_WRONG_TYPE = re.compile(r"expected `(\w+)[^`]*`, got")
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
    try:
        return parse_scenario(read_text(path, MAX_FILE_BYTES), str(path))
    except StrictYamlError as error:
        raise ScenarioError(str(path), *error.problems[0]) from error


def parse_scenario(text: str, name: str = "scenario") -> Scenario:
    """Parse a scenario. Raises `ScenarioError`, whose message uses `name` as the file name."""
    try:
        document, lines = parse(text, example="`seed: 1`")
    except StrictYamlError as error:
        raise ScenarioError(name, *error.problems[0]) from error
    try:
        validate(scenario := _convert(document))
    except ScenarioProblem as problem:
        raise ScenarioError(name, find_line(lines, problem.args[0]), *problem.args) from None
    return scenario


def _convert(document: Any) -> Scenario:
    """Convert a document, and turn a validation error into a problem with the field's path and a suggested fix."""
    try:
        return msgspec.convert(document, Scenario)
    except msgspec.ValidationError as error:
        message, _, location = str(error).partition(" - at `")
    path = location.partition("$")[2].strip(".`")
    if unknown := _UNKNOWN.match(message):
        (struct,) = _locate(document, path)[1]
        hint = f"valid fields: {', '.join(struct.cls.__struct_fields__)}"
        raise ScenarioProblem(f"{path}.{unknown[1]}".lstrip("."), "unknown field", hint)
    message = message[:1].lower() + message[1:]
    hint = "correct the value"
    if path.endswith(".type"):
        hint = f"use one of {', '.join(str(struct.tag) for struct in _locate(document, path.removesuffix('.type'))[1])}"
    elif wrong_type := _WRONG_TYPE.match(message):
        hint = TYPE_HINTS.get(wrong_type[1], hint)
    elif isinstance(value := _locate(document, path)[0], int | float):
        message = f"got {value}, {message}"
    raise ScenarioProblem(path, message, hint)


def _locate(value: Any, path: str) -> tuple[Any, list[StructType]]:
    """Return the value at a path of a document, and the struct types that it may have."""
    structs = _structs_in(type_info(Scenario))
    for index, key in _STEP.findall(path):
        if key:
            fields = [field for struct in structs for field in struct.fields if field.name == key]
            structs = _structs_in(fields[0].type) if fields else []
        value = value[int(index)] if index else value.get(key)
        if isinstance(value, dict):
            structs = [struct for struct in structs if struct.tag == value.get("type")] or structs
    return value, structs


def _structs_in(kind: Type) -> list[StructType]:
    item = kind.item_type if isinstance(kind, VarTupleType) else kind
    return [part for part in (item.types if isinstance(item, UnionType) else [item]) if isinstance(part, StructType)]


def dump_scenario(scenario: Scenario, notes: tuple[str, ...] = ()) -> str:
    """Format a scenario as YAML with one line per fault and operation. `notes` become comments at the top."""
    document = {name: value for name, value in msgspec.to_builtins(scenario).items() if value != {}}
    out = [f"# {_one_line(note)}" for note in notes]
    for name, value in (document or {"seed": scenario.seed}).items():
        if isinstance(value, list | tuple):
            out.append(f"{name}:")
            out += [f"  - {dump_inline(item)}" for item in value]
        else:
            out.append(f"{name}: {dump_inline(value)}")
    return "\n".join(out) + "\n"


def _one_line(note: str) -> str:
    return "".join(char if char.isprintable() else " " for char in note)[:MAX_NOTE_LENGTH]
