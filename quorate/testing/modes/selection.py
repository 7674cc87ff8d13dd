"""Select a test mode for a suite, a class, a test or a block.

Invariants:
- The mode of a suite applies only while a test runner runs it, so `set_mode` has no effect on a production process.
- Each test and each block has its own scope, which creates a cluster on first use and discards it at its end.
"""

import sys
import threading
from collections.abc import Iterable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Literal, TypeVar, get_args

from quorate.connections.callers import HANDLER_LISTENERS, TEST_MODES
from quorate.testing.modes import django_connections, unittest_hooks

if TYPE_CHECKING:
    from quorate.scheduling.model.handler import Handler
    from quorate.testing.modes.cluster import ModeCluster

T = TypeVar("T")

Mode = Literal["inline", "manual", "off"]
MODE_ATTRIBUTE = "__quorate_mode__"


@dataclass
class _SuiteSettings:
    mode: Mode = "off"
    modules: tuple[str, ...] = ()


_suite = _SuiteSettings()


class ModeScope:
    """The period in which a mode applies. It begins when it is created."""

    def __init__(self, mode: Mode) -> None:
        self.mode = mode
        self.cluster: ModeCluster | None = None
        self._used_handlers: dict[str, Handler] = {}
        self._lock = threading.RLock()
        self._connections = [] if mode == "off" else django_connections.list_test_connections()
        if mode != "off" and "freezegun" in sys.modules:
            # A module that is first imported while time is frozen would keep freezegun's classes in its annotations.
            from quorate.testing.modes import cluster  # noqa: F401
        TEST_MODES.append(self)
        HANDLER_LISTENERS.append(self._note_handler)

    def get_cluster(self) -> "ModeCluster | None":
        """Return the cluster, which the first call creates, or None if the mode is "off"."""
        with self._lock:
            if self.mode != "off" and self.cluster is None:
                from quorate.testing.modes.cluster import ModeCluster

                is_inline = self.mode == "inline"
                self.cluster = ModeCluster(_suite.modules, self._used_handlers, self._connections, is_inline=is_inline)
        return self.cluster

    def _note_handler(self, handler: "Handler") -> None:
        if self.mode != "off":
            self._used_handlers[handler.name] = handler

    def check(self) -> None:
        """Raise `AssertionError` if a task has failed without the test noticing. Each failure is reported once."""
        if self.cluster is not None:
            self.cluster.failures.check()

    def discard_cluster(self) -> None:
        try:
            if self.cluster is not None:
                self.cluster.close()  # A stop hook may still look for the default client.
        finally:
            self.cluster = None

    def close(self) -> None:
        try:
            self.discard_cluster()
        finally:
            TEST_MODES.remove(self)
            HANDLER_LISTENERS.remove(self._note_handler)

    def __enter__(self) -> "ModeScope":
        return self

    def __exit__(self, kind: type[BaseException] | None, *_error: object) -> None:
        try:
            if kind is None:
                self.check()
        finally:
            self.close()


def open_scope(*owners: object) -> ModeScope:
    """Open a scope with the mode of the first test or class that has one, or else with that of the suite."""
    modes = (vars(each).get(MODE_ATTRIBUTE) for owner in owners for each in _list_namespaces(owner))
    return ModeScope(next(filter(None, modes), _suite.mode))


def _list_namespaces(owner: Any) -> Iterable[object]:
    return owner.__mro__ if isinstance(owner, type) else [owner] if hasattr(owner, "__dict__") else []


def set_mode(mode: Mode, *, modules: Iterable[str] = ()) -> None:
    """Select the test mode of a whole suite, for pytest, `unittest` and Django's test runner.

    Call this function before the tests run: in `conftest.py`, in the `__init__.py` of the tests or in Django's
    settings. The mode applies only while a test or its setup runs. Any other submission goes to the real cluster.

    Args:
        mode: With "inline", a task runs to completion inside the call that submits it. With "manual", it waits until
            the test calls `run_tasks` or waits for a result. "off" selects the real cluster.
        modules: The `modules` of the cluster file, if they contain hooks. A task needs no registration.

    Raises:
        ValueError: The mode is unknown.
        TypeError: `modules` is a string.
    """
    if isinstance(modules, str):
        raise TypeError(f"modules: got {modules!r}, expected a list of module names")
    _suite.mode, _suite.modules = _check_mode(mode), tuple(modules)
    unittest_hooks.install(open_scope)


class override_mode:  # noqa: N801 - named like the decorators `override_settings` and `mock.patch`
    """Select a test mode for a `with` block or, as a decorator, for a test or a class of tests.

    A block is like a test of its own. It starts without tasks, and when it ends, it reports the failures that the test
    has not noticed and discards its tasks. A decorator also covers the fixtures or the `setUp` method of each test.

    Args:
        mode: "inline", "manual" or "off", as for `set_mode`.

    Raises:
        ValueError: The mode is unknown.
    """

    def __init__(self, mode: Mode) -> None:
        self._mode = _check_mode(mode)
        self._scopes: list[ModeScope] = []

    def __call__(self, test: T) -> T:
        """Select the mode of a test function, a test method or a class of tests."""
        setattr(test, MODE_ATTRIBUTE, self._mode)
        unittest_hooks.install(open_scope)
        return test

    def __enter__(self) -> None:
        self._scopes.append(ModeScope(self._mode))

    def __exit__(self, kind: type[BaseException] | None, *error: object) -> None:
        self._scopes.pop().__exit__(kind, *error)


def _check_mode(mode: Mode) -> Mode:
    if mode not in get_args(Mode):
        raise ValueError(f"mode: got {mode!r}, expected one of {', '.join(get_args(Mode))}")
    return mode
