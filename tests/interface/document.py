"""Record the OpenAPI document without its prose, and find the changes that would break a client or an older peer."""

import json
import operator
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from quorate.node.http.openapi import build_document
from quorate.scheduling.model.task import TERMINAL_STATES

RELEASED_DIR = Path(__file__).with_name("released")
PROSE = ("description", "summary", "title")
IS_RELAXED = {
    **dict.fromkeys(("minimum", "exclusiveMinimum", "minLength", "minItems", "minProperties"), operator.ge),
    **dict.fromkeys(("maximum", "exclusiveMaximum", "maxLength", "maxItems", "maxProperties"), operator.le),
    "enum": lambda old, new: set(old) <= set(new),
    "pattern": operator.eq,
}
"""For each constraint, whether its new value allows everything that its old value did."""
FIXED = ("type", "format", "default", "required")
"""The keywords that may not even be added. A client of the next release needs new response fields to be optional."""


def describe_interface() -> dict[str, Any]:
    document = _simplify(json.loads(build_document("any")))
    paths = {path: item for path, item in document["paths"].items() if path.startswith("/v1/")}
    return {"paths": paths, **document["components"], "states": {"terminal": sorted(map(str, TERMINAL_STATES))}}


def _simplify(node: Any) -> Any:
    if isinstance(node, list):
        return [_simplify(item) for item in node]
    if not isinstance(node, dict):
        return node
    if str(node.get("$ref")).startswith(("#/components/headers/", "#/components/responses/")):
        return {}  # The key already names the header or status.
    kept = {key: _simplify(value) for key, value in node.items() if not (key in PROSE and isinstance(value, str))}
    if isinstance(kept.get("parameters"), list):
        kept["parameters"] = {f"{each.pop('in')} {each.pop('name')}": each for each in kept["parameters"]}
    if isinstance(kept.get("required"), list):
        kept["required"].sort()
    return kept


def record(release: str) -> None:
    """Write one line for each path and schema."""
    sections = []
    for section, entries in describe_interface().items():
        lines = [f'"{name}":{json.dumps(entries[name], separators=(",", ":"))}' for name in sorted(entries)]
        sections.append(f'"{section}":{{\n' + ",\n".join(lines) + "\n}")
    (RELEASED_DIR / f"{release}.json").write_text("{\n" + ",\n".join(sections) + "\n}\n")


def find_breaking_changes(old: Any, new: Any, path: str = "") -> Iterator[str]:
    """Yield each difference, except for optional additions and relaxed constraints."""
    if isinstance(old, dict) and isinstance(new, dict):
        for key in sorted(old.keys() | new.keys()):
            yield from _compare_entry(old, new, key, path)
    elif isinstance(old, list) and isinstance(new, list) and path.endswith("Of"):
        yield from _compare_alternatives(old, new, path)
    elif old != new:
        yield f"{path} has changed from {old} to {new}"


def _compare_entry(old: dict[str, Any], new: dict[str, Any], key: str, parent: str) -> Iterator[str]:
    path, is_keyword = f"{parent} {key}".lstrip(), not parent.endswith(" properties")
    if is_keyword and key in IS_RELAXED:
        if key in new and not (key in old and IS_RELAXED[key](old[key], new[key])):
            yield f"{path} has become stricter"
    elif key not in new:
        yield f"{path} was removed"
    elif key in old:
        yield from find_breaking_changes(old[key], new[key], path)
    elif is_keyword and key in FIXED:
        yield f"{path} was added"
    elif isinstance(new[key], dict) and new[key].get("required") is True:
        yield f"{path} is new and required"


def _compare_alternatives(old: list[Any], new: list[Any], path: str) -> Iterator[str]:
    for alternative in old:
        if all(any(find_breaking_changes(alternative, candidate)) for candidate in new):
            yield f"{path} no longer allows {alternative}"
    # Clients skip the unknown items of a stream, but cannot decode a field of another type.
    is_extensible = any(word in path for word in ("Request ", "requestBody", "parameters", "event-stream", "x-ndjson"))
    if len(new) > len(old) and not is_extensible:
        yield f"{path} has a new type"
