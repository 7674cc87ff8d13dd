"""Measure work in executed lines, which do not depend on the machine's speed or load."""

import sys
from collections.abc import Callable
from types import FrameType
from typing import Any


def steps_of(work: Callable[[], Any]) -> int:
    """Return the number of Python lines that `work()` executes."""
    steps = 0

    def count(_frame: FrameType, event: str, _about: object) -> Any:
        nonlocal steps
        steps += event == "line"
        return count

    before = sys.gettrace()
    sys.settrace(count)
    try:
        work()
    finally:
        sys.settrace(before)
    return steps
