"""Tests for the public exception hierarchy."""

import copy
import importlib
import pickle  # noqa: TID251  # Process pools pickle the exceptions of user code.
from collections.abc import Callable
from typing import TypeVar, cast

import pytest

import quorate
from quorate.context import OperationTimeoutError
from quorate.guards import FenceRejectedError

T = TypeVar("T")

CONTROL_FLOW = (quorate.Fail, quorate.RetryAfter, quorate.Snooze)


@pytest.mark.parametrize("package", ["quorate", "quorate.context", "quorate.guards", "quorate.testing"])
def test_public_errors_derive_from_quorate_error(package: str) -> None:
    module = importlib.import_module(package)
    exports = [getattr(module, name) for name in dir(module) if not name.startswith("_")]
    errors = [export for export in exports if isinstance(export, type) and issubclass(export, Exception)]
    assert errors
    assert [error for error in errors if not issubclass(error, (quorate.QuorateError, Warning, *CONTROL_FLOW))] == []


class RateLimited(quorate.RetryAfter):
    def __init__(self, *, service: str) -> None:
        super().__init__(30, f"{service} is busy")
        self.service = service


def through_pickle(x: T) -> T:
    return cast(T, pickle.loads(pickle.dumps(x)))  # noqa: S301


@pytest.mark.parametrize("duplicate", [through_pickle, copy.copy, copy.deepcopy])
@pytest.mark.parametrize(
    "error",
    [
        quorate.NoQuorumError(503, {"detail": "no leader"}, 1.0),
        quorate.OutcomeUnknownError("no response"),
        quorate.TaskFailedError("task-1", {"type": "ValueError", "message": "bad input"}),
        quorate.TaskCancelledError("task-1", "obsolete"),
        quorate.Fail("declined", 402),
        quorate.Snooze(5, "not yet"),
        quorate.RetryAfter(5, code=429),
        RateLimited(service="mail"),
        FenceRejectedError("stock", 1, 2),
        OperationTimeoutError("unknown", "no response"),
    ],
)
def test_errors_survive_pickling_and_copying(error: Exception, duplicate: Callable[[Exception], Exception]) -> None:
    restored = duplicate(error)
    assert (type(restored), str(restored), vars(restored)) == (type(error), str(error), vars(error))
