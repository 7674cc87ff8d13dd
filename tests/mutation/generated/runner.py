"""Run the tests against each mutant in a forked process.

The tests are collected and run once without mutations, which records their duration and the lines that they execute.
A mutant then faces only the tests that execute the mutated line, until one fails. The fastest test for each line
of the module and the tests that killed its earlier mutants run first. The others follow in order of duration.
"""

import gc
import mmap
import os
import resource
import signal
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from types import FrameType, FunctionType
from typing import Any, NamedTuple

import pytest

from tests.mutation.generated.source import SourceMutant

MEMORY_LIMIT_BYTES = 2 << 30
TESTS_PASSED, TEST_FAILED = 0, 1


class BaselineRun(NamedTuple):
    item: pytest.Item
    cpu_s: float
    lines: set[tuple[str, int]]


class MutantRunner:
    """A pytest plugin that replaces the test loop. It calls `report(path, mutant, killed)` for each mutant."""

    def __init__(
        self, mutants: dict[Path, list[SourceMutant]], report: Callable[[Path, SourceMutant, bool], None]
    ) -> None:
        self._mutants = mutants
        self._sources = {path: path.read_text() for path in mutants}
        self._report = report
        self._in_child = False
        self._running = memoryview(mmap.mmap(-1, 4)).cast("I")
        """The position of the test that the child is running, in memory that is shared with the parent."""

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        gc.unfreeze()  # `gc.get_objects` omits the objects that the test suite has frozen.
        functions = {
            (Path(item.__code__.co_filename), item.__code__.co_qualname, item.__code__.co_firstlineno): item
            for item in gc.get_objects()
            if type(item) is FunctionType
        }
        resolved = {path: path.resolve() for path in {path for path, _, _ in functions}}
        functions = {(resolved[path], name, line): item for (path, name, line), item in functions.items()}
        traced = {str(path) for path, real_path in resolved.items() if real_path in self._mutants}
        baseline = sorted((_run_traced(item, traced) for item in session.items), key=lambda run: run.cpu_s)
        if session.testsfailed:
            return True
        session.config.pluginmanager.unregister(name="terminalreporter")
        gc.freeze()  # Otherwise, each child's garbage collector copies the parent's memory.
        for path, mutants in self._mutants.items():
            preferred = _fastest_cover(baseline, {name for name in traced if resolved[Path(name)] == path})
            for mutant in mutants:
                function = functions[path, mutant.function, mutant.function_line]
                lines = {(function.__code__.co_filename, line) for line in mutant.lines}
                covering = [run for run in baseline if not lines.isdisjoint(run.lines)]
                covering.sort(key=lambda run: run.item not in preferred)
                killed = bool(covering) and self._is_killed(function, mutant, self._sources[path], covering)
                if killed:
                    preferred.add(covering[self._running[0]].item)
                self._report(path, mutant, killed)
        return True

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_makereport(self, call: pytest.CallInfo[None]) -> None:
        if self._in_child and call.excinfo is not None and not call.excinfo.errisinstance(pytest.skip.Exception):
            os._exit(TEST_FAILED)

    def _is_killed(
        self, function: FunctionType, mutant: SourceMutant, source: str, tests: Sequence[BaselineRun]
    ) -> bool:
        code = mutant.compile(source, function.__code__.co_filename)
        # Deleting a call to `super()` removes a free variable, but the function's closure cannot be replaced.
        code = code.replace(co_freevars=function.__code__.co_freevars)
        original, function.__code__ = function.__code__, code
        child = os.fork()
        if child == 0:
            try:
                self._run_in_child(tests)
                os._exit(TESTS_PASSED)
            finally:
                os._exit(TEST_FAILED)
        function.__code__ = original
        return os.waitpid(child, 0)[1] != TESTS_PASSED

    def _run_in_child(self, tests: Sequence[BaselineRun]) -> None:
        self._in_child = True
        resource.setrlimit(resource.RLIMIT_AS, (MEMORY_LIMIT_BYTES, MEMORY_LIMIT_BYTES))
        for position, test in enumerate(tests):
            self._running[0] = position
            # SIGPROF ends an infinite loop. It measures CPU time, so a busy machine cannot kill a mutant by accident.
            signal.setitimer(signal.ITIMER_PROF, 1.0 + 5 * test.cpu_s)
            test.item.ihook.pytest_runtest_protocol(item=test.item, nextitem=None)


def _fastest_cover(baseline: Sequence[BaselineRun], files: set[str]) -> set[pytest.Item]:
    """Return the fastest test for each line of `files`, given the tests in order of duration."""
    return set({line: run.item for run in reversed(baseline) for line in run.lines if line[0] in files}.values())


def _run_traced(item: pytest.Item, files: set[str]) -> BaselineRun:
    lines: set[tuple[str, int]] = set()

    def on_line(frame: FrameType, _event: str, _argument: object) -> Any:
        lines.add((frame.f_code.co_filename, frame.f_lineno))
        return on_line

    def on_call(frame: FrameType, _event: str, _argument: object) -> Any:
        return on_line if frame.f_code.co_filename in files else None

    started_at = time.process_time()
    sys.settrace(on_call)
    try:
        item.ihook.pytest_runtest_protocol(item=item, nextitem=None)
    finally:
        sys.settrace(None)
    return BaselineRun(item, time.process_time() - started_at, lines)
