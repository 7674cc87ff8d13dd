"""Tests for the public exception hierarchy."""

import importlib

import pytest

import quorate

CONTROL_FLOW = (quorate.Fail, quorate.RetryAfter, quorate.Snooze)


@pytest.mark.parametrize(
    "package", ["quorate", "quorate.context", "quorate.guards", "quorate.supervise", "quorate.testing"]
)
def test_public_errors_derive_from_quorate_error(package: str) -> None:
    module = importlib.import_module(package)
    exports = [getattr(module, name) for name in module.__all__]
    errors = [export for export in exports if isinstance(export, type) and issubclass(export, Exception)]
    assert errors
    assert [error for error in errors if not issubclass(error, (quorate.QuorateError, Warning, *CONTROL_FLOW))] == []
