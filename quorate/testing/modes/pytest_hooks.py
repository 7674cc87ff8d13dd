"""Give each pytest test a scope of its own. The plugin registers these hooks if the suite selects a test mode."""

from collections.abc import Generator
from typing import Any

import pytest

from quorate.testing.modes import unittest_hooks
from quorate.testing.modes.selection import ModeScope, open_scope

SCOPE = pytest.StashKey[ModeScope]()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_setup(item: pytest.Item) -> Generator[None, None, None]:
    item.stash[SCOPE] = open_scope(getattr(item, "function", None), getattr(item, "cls", None))
    unittest_hooks.state.is_pytest_running = True
    return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_fixture_setup(fixturedef: "pytest.FixtureDef[Any]") -> Generator[None, Any, Any]:
    """Keep the tasks of a shared fixture from the test that happens to request it first."""
    if fixturedef.scope == "function":
        return (yield)
    with open_scope():
        return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, None, None]:
    __tracebackhide__ = True
    scope = item.stash[SCOPE]
    try:
        yield
    except BaseException as error:
        if scope.cluster is not None and (report := scope.cluster.failures.take_report()):
            error.add_note(report)
        raise
    scope.check()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item: pytest.Item) -> Generator[None, None, None]:
    __tracebackhide__ = True
    scope = item.stash.get(SCOPE, None)
    if scope is None:  # Another plugin has failed before the setup.
        return (yield)
    del item.stash[SCOPE]
    try:
        with scope:
            return (yield)
    finally:
        unittest_hooks.state.is_pytest_running = False
