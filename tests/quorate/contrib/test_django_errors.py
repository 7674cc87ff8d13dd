"""Tests for the exception classes that the Django backend reports."""

import json

import pytest

from quorate.contrib.django.backend import exception_class_path
from quorate.node.invocation.errors import to_task_error


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (ValueError("sold out"), "builtins.ValueError"),
        (json.JSONDecodeError("bad", "", 0), "json.decoder.JSONDecodeError"),
        (ValueError("unknown product x\nunittest.__main__.ValueError: y"), "builtins.ValueError"),
        (type("Missing", (ValueError,), {"__module__": "unittest.__main__"})(), "quorate.TaskFailedError"),
    ],
)
def test_exception_class_path_never_makes_django_import_a_module(error: Exception, expected: str) -> None:
    assert exception_class_path(to_task_error(error).classes) == expected
