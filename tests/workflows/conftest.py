"""Fixtures for the tests of workflows."""

import pytest


@pytest.fixture
def unchecked_signals(monkeypatch: pytest.MonkeyPatch) -> None:
    """Publish no types of signals, so that a wrong value reaches the body, as it can before a deploy."""
    monkeypatch.setattr("quorate.node.handlers.registry.describe_signals", lambda _signals: None)
