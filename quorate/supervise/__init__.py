"""Runs any program while a token is held, so that it can neither outlive nor outrun its supervisor: see DESIGN.md.

Law: knows nothing of clusters. Whoever holds a lock, an election or a place in a standby group brings it as a `Hold`.
"""

from quorate.supervise.lease import HeldLease, StopPolicy
from quorate.supervise.outcomes import CommandExited, CommandNotStarted, CommandOutcome, CommandStopped
from quorate.supervise.settings import StandbySettings, StandbySettingsError, read_settings
from quorate.supervise.signals import Interrupted
from quorate.supervise.standby import Campaign, run_once, run_standby

__all__ = [
    "Campaign",
    "CommandExited",
    "CommandNotStarted",
    "CommandOutcome",
    "CommandStopped",
    "HeldLease",
    "Interrupted",
    "StandbySettings",
    "StandbySettingsError",
    "StopPolicy",
    "read_settings",
    "run_once",
    "run_standby",
]
