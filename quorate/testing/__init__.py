"""Test your application and its handlers on a simulated cluster that runs the real peer code in virtual time.

`set_mode` makes an existing suite run or record the tasks that it submits. To inject faults, use the pytest fixture
`cluster` or, without pytest, `with Cluster(seed=1) as cluster:`.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from quorate.netsim.scenario.violation import Violation
    from quorate.netsim.world.faults.base import InjectedFault
    from quorate.testing.backend import UnsupportedOperationError
    from quorate.testing.cluster import Cluster
    from quorate.testing.driver import WaitLimitError
    from quorate.testing.effects import Effect, MissingEffectWarning, UnknownEffectError
    from quorate.testing.journals.check import ReplayError, ReplayWarning, replay_journals
    from quorate.testing.journals.download import save_journal
    from quorate.testing.journals.files import JournalError
    from quorate.testing.ledger import Ledger, LedgerFenceError
    from quorate.testing.lockstep import HandlerStuckError, PeerDied, WrongThreadError
    from quorate.testing.modes.controls import current_cluster, run_tasks, submitted_tasks, take_failures
    from quorate.testing.modes.selection import override_mode, set_mode
    from quorate.testing.workflows import NondeterminismError

__all__ = [
    "Cluster",
    "Effect",
    "HandlerStuckError",
    "InjectedFault",
    "JournalError",
    "Ledger",
    "LedgerFenceError",
    "MissingEffectWarning",
    "NondeterminismError",
    "PeerDied",
    "ReplayError",
    "ReplayWarning",
    "UnknownEffectError",
    "UnsupportedOperationError",
    "Violation",
    "WaitLimitError",
    "WrongThreadError",
    "current_cluster",
    "override_mode",
    "replay_journals",
    "run_tasks",
    "save_journal",
    "set_mode",
    "submitted_tasks",
    "take_failures",
]

_MODE_MODULES = {
    **dict.fromkeys(("override_mode", "set_mode"), "modes.selection"),
    **dict.fromkeys(("current_cluster", "run_tasks", "submitted_tasks", "take_failures"), "modes.controls"),
}
"""The exports that do not load the simulator."""
_MODULES = (
    "cluster",
    "backend",
    "driver",
    "effects",
    "ledger",
    "lockstep",
    "workflows",
    "journals.download",
    "journals.check",
)
"""The modules that provide the exports. They are imported on first use, because every pytest run loads this package."""


def __getattr__(name: str) -> Any:
    if name not in __all__:
        raise AttributeError(f"module 'quorate.testing' has no attribute {name!r}")
    candidates = [_MODE_MODULES[name]] if name in _MODE_MODULES else _MODULES
    modules = (vars(import_module(f"{__name__}.{module}")) for module in candidates)
    return next(module[name] for module in modules if name in module)


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
