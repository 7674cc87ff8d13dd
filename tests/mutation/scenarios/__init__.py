"""Directed scenarios in Python: moments that random runs seldom meet, each a function that raises Violation when the
law it names is broken, and passes on the sound code.
"""

import inspect
from collections.abc import Callable
from types import ModuleType

from tests.mutation.scenarios import (
    admin,
    apply,
    attempts,
    coordination,
    durability,
    elections,
    events,
    figure_8,
    groups,
    handlers,
    membership,
    reconciliation,
    replication,
    scheduler,
    upgrades,
)


def _public_functions(module: ModuleType) -> dict[str, Callable[[], None]]:
    return {
        name: function
        for name, function in vars(module).items()
        if inspect.isfunction(function) and function.__module__ == module.__name__ and not name.startswith("_")
    }


SCENARIOS: dict[str, Callable[[], None]] = {
    name: function
    for module in (
        replication,
        elections,
        figure_8,
        membership,
        durability,
        apply,
        attempts,
        handlers,
        groups,
        scheduler,
        coordination,
        events,
        admin,
        reconciliation,
        upgrades,
    )
    for name, function in _public_functions(module).items()
}
"""By name."""

__all__ = ["SCENARIOS"]
