"""Fixtures for the history tests."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from tests.node.history.harness import HistoryHarness


@pytest.fixture
async def harness(tmp_path: Path) -> AsyncIterator[HistoryHarness]:
    instance = HistoryHarness(tmp_path)
    yield instance
    for history in instance.opened:
        history.close()
