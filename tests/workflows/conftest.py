"""Fixtures for the tests of workflows."""

import gc

import pytest


@pytest.fixture(autouse=True, scope="module")
def _freeze_earlier_objects() -> None:
    """Hide what earlier modules have cached from the garbage collector, which the tests of leaks run many times."""
    gc.collect()
    gc.freeze()


@pytest.fixture
def unchecked_signals(monkeypatch: pytest.MonkeyPatch) -> None:
    """Publish no types of signals, so that a wrong value reaches the body, as it can before a deploy."""
    monkeypatch.setattr("quorate.node.handlers.registry.describe_signals", lambda _signals: None)
