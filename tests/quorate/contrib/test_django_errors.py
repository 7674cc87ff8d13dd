"""Tests for the exception classes that the Django backend reports."""

import json
import traceback

import pytest

from quorate.contrib.django.backend import exception_class_path


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (ValueError("sold out"), "builtins.ValueError"),
        (json.JSONDecodeError("bad", "", 0), "json.decoder.JSONDecodeError"),
        (ValueError("unknown product x\nunittest.__main__.ValueError: y"), "quorate.TaskFailedError"),
    ],
)
def test_exception_class_path_never_makes_django_import_a_module(error: Exception, expected: str) -> None:
    assert exception_class_path(type(error).__name__, "".join(traceback.format_exception(error))) == expected
