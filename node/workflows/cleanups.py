"""Find out whether the code of a workflow is in a *cleanup block*: a `finally` block or the exit of a `with` block.

Invariant: the answer depends only on the place in the source code, so it is the same in every replay and in every
version of Python. It is derived from the loaded code, because a deploy may replace or omit the source files.
"""

import dis
import functools
import gc
import sys
from collections.abc import Iterable, Iterator
from itertools import pairwise
from types import AsyncGeneratorType, CodeType, CoroutineType, FrameType, GeneratorType

_RUNTIME_PACKAGES = ("quorate", "asyncio")
_EXIT_METHODS = ("__exit__", "__aexit__")
_FRAME_OWNERS = (CoroutineType, GeneratorType, AsyncGeneratorType)
_CLASS_TESTS = ("CHECK_EXC_MATCH", "CHECK_EG_MATCH")
"""The instructions with which `except E` and `except* E` test an exception."""
_OPENINGS = ("POP_TOP", "WITH_EXCEPT_START")
"""The instructions with which the handlers of a bare `except` and of a `with` block begin."""


def is_running_cleanup() -> bool:
    """Return whether the caller is in a cleanup block, directly or through other functions."""
    frames = []
    frame: FrameType | None = sys._getframe(1)
    # The frames from `call_interruptibly` outwards are those of the worker, and not of the body.
    while frame is not None and frame.f_code.co_name != "call_interruptibly":
        frames.append(frame)
        frame = frame.f_back
    return _has_cleanup(frames)


def is_waiting_in_cleanup(coroutine: object) -> bool:
    """Return whether a suspended coroutine is in a cleanup block, directly or through those that it awaits."""
    return _has_cleanup(reversed([frame for frame in _walk_awaited(coroutine) if frame is not None]))


def _walk_awaited(awaitable: object) -> Iterator[FrameType | None]:
    while awaitable is not None:
        if isinstance(awaitable, CoroutineType):
            yield awaitable.cr_frame
            awaitable = awaitable.cr_await
        elif isinstance(awaitable, GeneratorType):
            yield awaitable.gi_frame
            awaitable = awaitable.gi_yieldfrom
        elif isinstance(awaitable, AsyncGeneratorType):
            yield awaitable.ag_frame
            awaitable = awaitable.ag_await
        else:  # The results of `anext(generator)` and `coroutine.__await__()` have no attribute for what they wrap.
            awaitable = next((each for each in gc.get_referents(awaitable) if isinstance(each, _FRAME_OWNERS)), None)


def _has_cleanup(frames: Iterable[FrameType]) -> bool:
    """Return whether a stack is in a cleanup block. `frames` must start with the innermost one."""
    counts_exits = True
    for frame in frames:
        code = frame.f_code
        if str(frame.f_globals.get("__name__")).partition(".")[0] in _RUNTIME_PACKAGES:
            # The exit of a `TaskGroup` waits for ordinary work, and that of a saga must see the cancellation. Neither
            # becomes a cleanup because another context manager, such as an `ExitStack`, has called it.
            if code.co_name in _EXIT_METHODS:
                counts_exits = False
        elif (counts_exits and code.co_name in _EXIT_METHODS) or frame.f_lineno in find_finally_lines(code):
            return True
    return False


@functools.lru_cache(maxsize=1_024)
def find_finally_lines(code: CodeType) -> frozenset[int]:
    """Return the numbers of the lines that belong to the `finally` blocks of a function.

    Python compiles such a block once for each way of leaving the `try` block. Only the copy for exceptions can be
    recognized, as an exception handler, but all copies have the same lines.
    """
    if not code.co_exceptiontable:
        return frozenset()
    bytecode = dis.Bytecode(code)
    instructions = [each for each in bytecode if each.opname != "NOP"]
    entries = bytecode.exception_entries  # type: ignore[attr-defined]
    targets = {offset: entry.target for entry in entries for offset in range(entry.start, entry.end, 2)}
    # A handler begins with `PUSH_EXC_INFO`. All of it is covered by a target of its own, its *guard*, which restores
    # the previous exception.
    guards = {each.offset: targets[each.offset] for each in instructions if each.opname == "PUSH_EXC_INFO"}
    # Every handler that does not belong to `except` or `with` is a `finally` block.
    others = [each for each in instructions if each.opname in _CLASS_TESTS]
    others += [each for each, after in pairwise(instructions) if each.offset in guards and after.opname in _OPENINGS]
    finally_guards = set(guards.values()) - {targets[each.offset] for each in others}
    lines = set()
    for instruction in instructions:
        target = targets.get(instruction.offset)
        # Go outwards through the enclosing blocks. The body of a `try` block is not inside its own handler.
        while target is not None and target not in finally_guards:
            target = targets.get(guards.get(target, target))
        line = None if instruction.positions is None else instruction.positions.lineno
        if target is not None and line is not None and instruction.offset not in guards:
            lines.add(line)
    return frozenset(lines)
