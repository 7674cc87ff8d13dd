"""The `cluster` fixture. Every pytest run loads this module."""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from typing import TYPE_CHECKING

import pluggy
import pytest

if TYPE_CHECKING:
    from quorate.testing.cluster import Cluster


@pytest.fixture
def cluster(request: pytest.FixtureRequest, quorate_seed: int) -> Iterator[Cluster]:
    """Provide a simulated cluster. It has three peers unless the test is marked `@pytest.mark.quorate(peers=N)`."""
    if not is_pytest_supported():
        pytest.fail(
            f"Quorate's `cluster` fixture needs pytest 7 and pluggy 1.2 or newer, but found pytest "
            f"{pytest.__version__} and pluggy {pluggy.__version__}; run `pip install --upgrade pytest pluggy`",
            pytrace=False,
        )
    register_run_hooks(request.config)
    from quorate.testing.plugin_runs import provide_cluster

    yield from provide_cluster(request.node, quorate_seed)


def is_pytest_supported() -> bool:
    return hasattr(pytest, "StashKey") and "wrapper" in inspect.signature(pytest.hookimpl).parameters


def register_run_hooks(config: pytest.Config) -> None:
    from quorate.testing import plugin_runs

    if not config.pluginmanager.is_registered(plugin_runs):
        config.pluginmanager.register(plugin_runs)
