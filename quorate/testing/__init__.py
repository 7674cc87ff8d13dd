"""Test your handlers on a simulated cluster that runs the real peer code with virtual time and seeded faults.

Installing Quorate provides the pytest fixture `cluster`. Without pytest, use `with Cluster(seed=1) as cluster:`.
"""

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from quorate.netsim.scenario.violation import Violation
    from quorate.testing.backend import UnsupportedOperationError
    from quorate.testing.cluster import Cluster
    from quorate.testing.driver import WaitLimitError
    from quorate.testing.effects import Effect, MissingEffectWarning, UnknownEffectError
    from quorate.testing.fault import InjectedFault
    from quorate.testing.ledger import Ledger, LedgerFenceError
    from quorate.testing.lockstep import HandlerStuckError, PeerDied, WrongThreadError
    from quorate.testing.workflows import NondeterminismError

__all__ = [
    "Cluster",
    "Effect",
    "HandlerStuckError",
    "InjectedFault",
    "Ledger",
    "LedgerFenceError",
    "MissingEffectWarning",
    "NondeterminismError",
    "PeerDied",
    "UnknownEffectError",
    "UnsupportedOperationError",
    "Violation",
    "WaitLimitError",
    "WrongThreadError",
]

_LAZY_EXPORTS = {
    "Cluster": "quorate.testing.cluster",
    "Effect": "quorate.testing.effects",
    "InjectedFault": "quorate.testing.fault",
    "HandlerStuckError": "quorate.testing.lockstep",
    "Ledger": "quorate.testing.ledger",
    "MissingEffectWarning": "quorate.testing.effects",
    "NondeterminismError": "quorate.testing.workflows",
    "PeerDied": "quorate.testing.lockstep",
    "LedgerFenceError": "quorate.testing.ledger",
    "UnknownEffectError": "quorate.testing.effects",
    "UnsupportedOperationError": "quorate.testing.backend",
    "Violation": "quorate.netsim.scenario.violation",
    "WaitLimitError": "quorate.testing.driver",
    "WrongThreadError": "quorate.testing.lockstep",
}


def __getattr__(name: str) -> Any:
    if name not in _LAZY_EXPORTS:
        raise AttributeError(f"module 'quorate.testing' has no attribute {name!r}")
    import importlib

    value = getattr(importlib.import_module(_LAZY_EXPORTS[name]), name)
    globals()[name] = value
    return value


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
