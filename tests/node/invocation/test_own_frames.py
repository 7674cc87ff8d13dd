"""Quorate recognizes its own frames by the names of modules, which a move would otherwise break silently."""

import importlib
import inspect
from pathlib import Path

import pytest

from quorate.node.invocation import calls, interruption
from quorate.node.workers.process import runner
from quorate.node.workflows import run


@pytest.mark.parametrize("module", [name for name in interruption._FORWARDERS if "django" not in name])
def test_every_forwarding_function_exists(module: str) -> None:
    source = inspect.getsource(importlib.import_module(module))
    assert [name for name in interruption._FORWARDERS[module] if f"def {name}(" not in source] == []


def test_modules_that_call_handlers_belong_to_the_runtime() -> None:
    for module in (calls, runner, run):
        assert module.__name__.startswith(interruption._RUNTIME_PREFIXES)
        assert any(Path(inspect.getfile(module)).is_relative_to(path) for path in interruption.RUNTIME_DIRECTORIES)
