"""Give each `unittest` test a scope of its own.

`unittest` has no plugins, and a base class or a custom runner would not reach the tests of an existing suite. This
module therefore wraps the public `run` methods of `TestCase` and `TestSuite`, which Django's runners call too.
"""

import functools
import unittest
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Protocol, Self


class Scope(Protocol):
    """The period in which a test mode applies. See `selection.ModeScope`."""

    def check(self) -> None: ...
    def discard_cluster(self) -> None: ...
    def close(self) -> None: ...
    def __enter__(self) -> Self: ...
    def __exit__(self, kind: type[BaseException] | None, *_error: object) -> None: ...


@dataclass
class _RunnerState:
    suite_scope: Scope | None = None
    """The scope of the code between tests, such as `setUpClass` and Django's `setUpTestData`."""
    is_pytest_running = False
    """Whether pytest runs the current test, and has already opened its scope."""


state = _RunnerState()


@functools.cache
def install(open_scope: Callable[..., Scope]) -> None:
    run_case = unittest.TestCase.run
    run_suite = unittest.TestSuite.run

    @functools.wraps(run_case)
    def run_case_in_scope(case: unittest.TestCase, *args: Any, **kwargs: Any) -> Any:
        if state.is_pytest_running:
            return run_case(case, *args, **kwargs)
        scope = open_scope(getattr(type(case), case._testMethodName, None), type(case))
        case.addCleanup(scope.check)  # The first cleanup runs last.
        if state.suite_scope is not None:
            case.addCleanup(_finish_class_setup, state.suite_scope)
        try:
            return run_case(case, *args, **kwargs)
        finally:
            scope.close()

    @functools.wraps(run_suite)
    def run_suite_in_scope(suite: unittest.TestSuite, *args: Any, **kwargs: Any) -> Any:
        if state.is_pytest_running or state.suite_scope is not None:
            return run_suite(suite, *args, **kwargs)
        try:
            with open_scope() as state.suite_scope:
                return run_suite(suite, *args, **kwargs)
        finally:
            state.suite_scope = None

    unittest.TestCase.run = run_case_in_scope  # type: ignore[method-assign,assignment]
    unittest.TestSuite.run = run_suite_in_scope  # type: ignore[method-assign,assignment]


def _finish_class_setup(scope: Scope) -> None:
    """Report the failures since the previous test, and keep the keys of its tasks from affecting the next class."""
    try:
        scope.check()
    finally:
        scope.discard_cluster()
