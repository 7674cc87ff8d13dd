"""A strict YAML loader for cluster files, token files and simulator scenarios.

The loader returns plain data and records the line of every key, so that callers can add line numbers to their
validation errors.

Invariants:
- Scalars follow a subset of the YAML 1.2 core schema, so `on` and `no` are strings.
- Duplicate keys are rejected.
- Custom tags are rejected because they construct objects. Aliases are rejected because they can expand exponentially.
"""

import re
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import NamedTuple

import yaml

MAX_DEPTH = 60

YamlValue = dict[str, "YamlValue"] | list["YamlValue"] | str | int | float | bool | None

_TAG = "tag:yaml.org,2002:"
_RESOLVERS = (
    ("null", r"^(?:null|~|)$", ["n", "~", ""]),
    ("bool", r"^(?:true|True|false|False)$", list("tTfF")),
    ("int", r"^[-+]?[0-9][0-9_]{0,17}$", list("-+0123456789")),
    ("float", r"^[-+]?(?=[0-9.]{1,40}(?:[eE]|$))[0-9]*\.?[0-9]+(?:[eE][-+]?[0-9]{1,3})?$", list("-+.0123456789")),
)

_PARSERS: dict[str, Callable[[str], YamlValue]] = {
    "str": str,
    "int": int,
    "float": float,
    "bool": lambda text: {"true": True, "false": False}[text.lower()],
    "null": lambda text: {"": None, "~": None, "null": None}[text],
}
_TOO_DEEP = ("the document is nested too deeply", f"use at most {MAX_DEPTH} levels")


class YamlProblem(NamedTuple):
    """One error in a document.

    Attributes:
        line: Line number, starting at 1, or 0 if the error concerns the whole file.
        key: Path of the offending key, such as `peers[1].raft`. May be empty.
        message: What is wrong.
        hint: How to fix it.
    """

    line: int
    key: str
    message: str
    hint: str


class StrictYamlError(ValueError):
    """A document is invalid. `problems` lists every error that was found."""

    def __init__(self, *problems: YamlProblem) -> None:
        super().__init__("; ".join(problem.message for problem in problems))
        self.problems = problems


class _Loader(yaml.SafeLoader):
    """Resolves unquoted scalars with `_RESOLVERS` instead of the YAML 1.1 rules."""

    yaml_implicit_resolvers = {}  # noqa: RUF012 - PyYAML requires a class attribute


class _Dumper(yaml.SafeDumper):
    """Quotes the strings that `_Loader` would read as another type, and never writes aliases."""

    yaml_implicit_resolvers = {}  # noqa: RUF012 - PyYAML requires a class attribute

    def ignore_aliases(self, data: object) -> bool:  # noqa: ARG002 - overrides a PyYAML method
        return True


for _kind, _pattern, _first in _RESOLVERS:
    _Loader.add_implicit_resolver(_TAG + _kind, re.compile(_pattern), _first)
    _Dumper.add_implicit_resolver(_TAG + _kind, re.compile(_pattern), _first)


def read_text(path: Path, max_bytes: int) -> str:
    """Read a UTF-8 file of limited size.

    Raises:
        OSError: The file cannot be read.
        StrictYamlError: The file is too large or is not UTF-8.
    """
    with path.open("rb") as stream:
        raw = stream.read(max_bytes + 1)
    if len(raw) > max_bytes:
        message = f"the file is longer than {max_bytes:,} bytes"
        raise StrictYamlError(YamlProblem(0, "", message, "check that it is the right file"))
    try:
        return raw.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        line = raw.count(b"\n", 0, error.start) + 1
        message = f"got byte 0x{raw[error.start]:02x}, expected UTF-8 text"
        raise StrictYamlError(YamlProblem(line, "", message, "save the file as UTF-8")) from error


def parse(text: str, example: str, *, may_be_empty: bool = False) -> tuple[dict[str, YamlValue], dict[str, int]]:
    """Parse a document whose top level is a mapping.

    Args:
        text: The document.
        example: A starting point to suggest if the document is not a mapping.
        may_be_empty: Whether a document without content counts as an empty mapping.

    Returns:
        The data, and the line number of each key path, such as `peers[1].raft`.

    Raises:
        StrictYamlError: The document is invalid.
    """
    try:
        root = yaml.compose(text, Loader=_Loader)
    except yaml.MarkedYAMLError as error:
        line = error.problem_mark.line + 1 if error.problem_mark else 0
        hint = "fix the line; indent with spaces, and quote values that contain `: ` or ` #`"
        raise StrictYamlError(YamlProblem(line, "", f"invalid YAML: {error.problem or error.context}", hint)) from error
    except yaml.YAMLError as error:
        raise StrictYamlError(YamlProblem(0, "", f"invalid YAML: {error}", "save it as plain UTF-8 text")) from error
    except RecursionError as error:
        raise StrictYamlError(YamlProblem(0, "", *_TOO_DEEP)) from error
    if may_be_empty and (root is None or root.value == ""):
        return {}, {}
    if not isinstance(root, yaml.MappingNode):
        got = "an empty file" if root is None else "no mapping at the top level"
        raise StrictYamlError(YamlProblem(1, "", f"got {got}, expected `key: value` lines", f"start from {example}"))
    converter = _NodeConverter()
    data = converter.convert_mapping(root, "", 0)
    if converter.problems:
        raise StrictYamlError(*converter.problems)
    return data, converter.lines


def find_line(lines: Mapping[str, int], key: str) -> int:
    """Return the line number of a YAML key such as `peers[1].raft`.

    If the key is not in the document, return the line of its nearest parent key, or 0 if there is none.
    """
    while key:
        if line := lines.get(key):
            return line
        key = key[: max(key.rfind("."), key.rfind("["), 0)]
    return lines.get("", 0)


def dump_inline(value: object) -> str:
    """Format plain data on one line, such as `{at: 2.0, do: kill, on: [a]}`."""
    text = yaml.dump(value, Dumper=_Dumper, default_flow_style=True, sort_keys=False, width=1 << 30, allow_unicode=True)
    return str(text).removesuffix("\n").removesuffix("\n...")


class _NodeConverter:
    """Converts a node tree to plain data, and collects line numbers and problems."""

    def __init__(self) -> None:
        self.lines: dict[str, int] = {}
        self.problems: list[YamlProblem] = []
        self._visited: set[yaml.Node] = set()

    def convert_mapping(self, node: yaml.MappingNode, path: str, depth: int) -> dict[str, YamlValue]:
        self.lines.setdefault(path, _line(node))
        data: dict[str, YamlValue] = {}
        for key_node, value_node in node.value:
            if not isinstance(key_node, yaml.ScalarNode):
                self._reject(key_node, path, "got a list or mapping as a key, expected a string", "write a plain key")
                continue
            key = f"{path}.{key_node.value}" if path else key_node.value
            if key_node.value in data:
                self._reject(key_node, key, f"duplicate key, first defined on line {self.lines[key]}", "keep only one")
                continue
            self.lines[key] = _line(key_node)
            if self._visit(key_node, key):
                data[key_node.value] = self._convert(value_node, key, depth + 1)
        return data

    def _visit(self, node: yaml.Node, path: str) -> bool:
        """Return whether a YAML node is new.

        A repeated node comes from an alias (`*name`) and is reported as an error.
        """
        if node in self._visited:
            message = "aliases (`*name`) are not supported"
            self.problems.append(YamlProblem(self.lines[path], path, message, "write the value out"))
            return False
        self._visited.add(node)
        return True

    def _convert(self, node: yaml.Node, path: str, depth: int) -> YamlValue:
        if depth > MAX_DEPTH:
            raise StrictYamlError(YamlProblem(_line(node), "", *_TOO_DEEP))
        if not self._visit(node, path):
            return None
        kind = node.tag.removeprefix(_TAG)
        if isinstance(node, yaml.MappingNode) and kind == "map":
            return self.convert_mapping(node, path, depth)
        if isinstance(node, yaml.SequenceNode) and kind == "seq":
            return self._convert_sequence(node, path, depth)
        if isinstance(node, yaml.ScalarNode) and kind in _PARSERS:
            try:
                return _PARSERS[kind](node.value)
            except (ValueError, KeyError):
                self._reject(node, path, f"{node.value!r} is not a valid {kind}", "correct the value")
        else:
            self._reject(node, path, f"got the tag {node.tag}, expected plain data", "remove the tag")
        return None

    def _convert_sequence(self, node: yaml.SequenceNode, path: str, depth: int) -> list[YamlValue]:
        items: list[YamlValue] = []
        for index, item in enumerate(node.value):
            key = f"{path}[{index}]"
            # An alias has the line of its anchor, so the line of the list is more helpful.
            self.lines[key] = _line(node if item in self._visited else item)
            items.append(self._convert(item, key, depth + 1))
        return items

    def _reject(self, node: yaml.Node, key: str, message: str, hint: str) -> None:
        self.problems.append(YamlProblem(_line(node), key, message, hint))


def _line(node: yaml.Node) -> int:
    return int(node.start_mark.line) + 1
