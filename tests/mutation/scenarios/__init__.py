"""Directed scenarios: scripted simulations of interleavings that random runs rarely reach.

Each public function in these modules is a scenario. It passes on correct code and raises `Violation` if an invariant is
broken. `test_mutants.py` runs all of them, whether or not a mutant names them.
"""

import inspect
from collections.abc import Callable
from types import ModuleType

from tests.mutation.scenarios import (
    admin,
    apply,
    attempts,
    builds,
    durability,
    elections,
    handlers,
    images,
    leases,
    membership,
    placement,
    reconciliation,
    recovery,
    releases,
    replication,
    retention,
    upgrades,
    workflows,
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
        membership,
        durability,
        images,
        apply,
        attempts,
        handlers,
        leases,
        retention,
        placement,
        admin,
        recovery,
        reconciliation,
        upgrades,
        releases,
        builds,
        workflows,
    )
    for name, function in _public_functions(module).items()
}
"""All scenarios by name."""

__all__ = ["SCENARIOS"]
