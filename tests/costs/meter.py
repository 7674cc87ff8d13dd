"""Count the calls and the bytecodes that the product executes.

Invariant: the simulator, the standard library and the dependencies are not counted.
"""

import os
import sys
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import CodeType, FrameType
from typing import Any

import quorate

PACKAGE_DIR = os.path.dirname(quorate.__file__) + os.sep
SIMULATOR_PACKAGES = ("netsim/", "testing/")

Tracer = Callable[[FrameType, str, Any], Any]


class Meter:
    """A trace function with its counts.

    Attributes:
        calls: The number of calls, including each resumption of a generator or coroutine.
        bytecodes: The number of bytecodes by function, which is named as `path:qualified name`.
    """

    def __init__(self) -> None:
        self.calls = 0
        self.bytecodes = Counter[str]()
        self._is_counting = False
        self._tracers: dict[CodeType, Tracer | None] = {}

    @contextmanager
    def installed(self) -> Iterator[None]:
        """Trace this thread and all new ones. A thread that is already running cannot be traced."""
        threading.settrace(self._on_call)
        sys.settrace(self._on_call)
        try:
            yield
        finally:
            sys.settrace(None)
            threading.settrace(None)

    @contextmanager
    def counting(self) -> Iterator[None]:
        self._is_counting = True
        try:
            yield
        finally:
            self._is_counting = False

    def _on_call(self, frame: FrameType, _event: str, _argument: object) -> Tracer | None:
        if not self._is_counting:
            return None
        code = frame.f_code
        if code not in self._tracers:
            self._tracers[code] = self._create_tracer(code)
        tracer = self._tracers[code]
        if tracer is not None:
            self.calls += 1
            frame.f_trace_opcodes = True
            frame.f_trace_lines = False
        return tracer

    def _create_tracer(self, code: CodeType) -> Tracer | None:
        path = code.co_filename.removeprefix(PACKAGE_DIR)
        if path == code.co_filename or path.startswith(SIMULATOR_PACKAGES):
            return None
        function = f"{path}:{code.co_qualname}"

        def count_bytecode(_frame: FrameType, event: str, _argument: object) -> Tracer:
            if event == "opcode" and self._is_counting:
                self.bytecodes[function] += 1
            return count_bytecode

        return count_bytecode
