"""A standalone peer uses uvloop if it is installed."""

import asyncio
import sys
from types import ModuleType

import pytest

from quorate.node import process


def test_asyncio_loop_is_used_without_uvloop(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "uvloop", None)
    assert process._loop_factory() is asyncio.new_event_loop


def test_uvloop_is_used_if_installed(monkeypatch: pytest.MonkeyPatch) -> None:
    extra = ModuleType("uvloop")
    extra.new_event_loop = asyncio.SelectorEventLoop  # type: ignore[attr-defined]  # A fake module.
    monkeypatch.setitem(sys.modules, "uvloop", extra)
    assert process._loop_factory() is asyncio.SelectorEventLoop
