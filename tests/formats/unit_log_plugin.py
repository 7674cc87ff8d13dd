"""A pytest plugin that saves the entries of each `LogHarness` that the tests create. `unit_logs.py` loads it."""

from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from quorate.consensus.protocol.levels import NEWEST
from tests.consensus.fsm.harness import LogHarness

LOGS = pytest.StashKey[list[tuple[str, int, list[bytes]]]]()
"""The test, the initial feature level and the entries of each log."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--save-logs", type=Path, required=True, help="the file that receives the logs")


def pytest_configure(config: pytest.Config) -> None:
    config.stash[LOGS] = []


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Leave out the random tests, which would add thousands of similar logs."""
    items[:] = [item for item in items if not _is_random(item)]


def _is_random(item: pytest.Item) -> bool:
    assert isinstance(item, pytest.Function)
    return getattr(item.function, "is_hypothesis_test", False) or "seed" in item.fixturenames


@pytest.fixture(autouse=True)
def _collect_logs(request: pytest.FixtureRequest) -> Iterator[None]:
    harnesses: list[LogHarness] = []
    levels: list[int] = []
    initialize = LogHarness.__init__

    def initialize_and_collect(harness: LogHarness, level: int = NEWEST) -> None:
        initialize(harness, level)
        harnesses.append(harness)
        levels.append(level)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(LogHarness, "__init__", initialize_and_collect)
        yield
    for harness, level in zip(harnesses, levels, strict=True):
        # The rules of a future level are not known yet, so a log that pretends to reach one cannot be frozen.
        if harness.entries and harness.machine.level <= NEWEST:
            request.config.stash[LOGS].append((request.node.nodeid, level, harness.entries))


def pytest_sessionfinish(session: pytest.Session) -> None:
    session.config.getoption("--save-logs").write_bytes(msgspec.msgpack.encode(session.config.stash[LOGS]))
