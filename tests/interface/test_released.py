"""The interface of every release stays available."""

import json
from functools import cache, reduce
from operator import getitem
from pathlib import Path
from typing import Any

import pytest

from tests.interface.document import RELEASED_DIR, describe_interface, find_breaking_changes

STRING = {"type": "string"}


@cache
def encode_interface() -> str:
    return json.dumps(describe_interface())


@pytest.mark.parametrize("file", sorted(RELEASED_DIR.glob("*.json")), ids=lambda file: file.stem)
def test_interface_has_only_compatible_additions(file: Path) -> None:
    assert list(find_breaking_changes(json.loads(file.read_text()), json.loads(encode_interface()))) == []


@pytest.mark.parametrize(
    ("parent", "key", "value", "is_breaking"),
    [
        ("paths", "/v1/new", {"get": {}}, False),
        ("paths", "/v1/tasks", None, True),
        ("paths /v1/tasks post responses", "201", None, True),
        ("paths /v1/tasks get parameters", "query new", {"required": False, "schema": STRING}, False),
        ("paths /v1/tasks get parameters", "query new", {"required": True, "schema": STRING}, True),
        ("schemas TaskInfo properties", "format", STRING, False),
        ("schemas TaskInfo properties", "peer", None, True),
        ("schemas TaskInfo properties id", "type", "integer", True),
        ("schemas TaskInfo properties peer", "anyOf", [STRING, {"type": "null"}, {"type": "object"}], True),
        ("schemas TaskInfo", "required", ["id", "new", "state"], True),
        ("schemas TaskRequest properties held", "default", True, True),
        ("schemas TaskRequest properties handler", "maxLength", 5, True),
        ("schemas TaskRequest properties on_dependency_failure", "enum", ["fail", "hold", "run"], False),
        ("schemas TaskRequest properties on_dependency_failure", "enum", ["fail"], True),
        ("states", "terminal", ["cancelled", "expired", "failed", "succeeded"], True),
    ],
)
def test_change_is_classified(parent: str, key: str, value: Any, is_breaking: bool) -> None:
    old, new = json.loads(encode_interface()), json.loads(encode_interface())
    changed = reduce(getitem, parent.split(), new)
    if value is None:
        del changed[key]
    else:
        changed[key] = value
    assert any(find_breaking_changes(old, new)) == is_breaking
