"""A folder for the tests of history."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from tests.node.history.harness import HistoryHarness


@pytest.fixture
async def shelf(tmp_path: Path) -> AsyncIterator[HistoryHarness]:
    made = HistoryHarness(tmp_path)
    yield made
    for history in made.opened:
        history.close()
