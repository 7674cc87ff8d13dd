"""Tests for the public exception hierarchy."""

import importlib
import pickle  # noqa: TID251  # Process pools pickle the exceptions of user code.

import pytest

import quorate
from quorate.context import OperationTimeoutError
from quorate.guards import FenceRejectedError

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


@pytest.mark.parametrize(
    "error",
    [
        quorate.NoQuorumError(503, {"detail": "no leader"}, 1.0),
        quorate.TaskFailedError("task-1", {"type": "ValueError", "message": "bad input"}),
        quorate.TaskCancelledError("task-1", "obsolete"),
        FenceRejectedError("stock", 1, 2),
        OperationTimeoutError("unknown", "no response"),
    ],
)
def test_errors_survive_pickling(error: quorate.QuorateError) -> None:
    restored = pickle.loads(pickle.dumps(error))  # noqa: S301
    assert (type(restored), str(restored), vars(restored)) == (type(error), str(error), vars(error))
