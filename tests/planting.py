"""Plants a change in the source of one function, as a faulty release would contain it."""

import inspect
import textwrap
from collections.abc import Callable
from typing import Any

import pytest


def plant(patch: pytest.MonkeyPatch, function: Callable[..., Any], old: str, new: str) -> None:
    """Replace the only occurrence of `old`. Every reference to the function sees the change."""
    function = inspect.unwrap(function)
    source = textwrap.dedent(inspect.getsource(function))
    assert source.count(old) == 1, f"{function.__qualname__} no longer contains {old!r} exactly once"
    defined: dict[str, Any] = {}
    changed = f"from __future__ import annotations\n{source.replace(old, new)}"
    exec(changed, function.__globals__, defined)  # noqa: S102 - this package's source
    patch.setattr(function, "__code__", inspect.unwrap(defined[function.__name__]).__code__)
