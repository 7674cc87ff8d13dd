"""Run a command only while a lease is held, and kill it before the lease can be reassigned. See DESIGN.md.

This package does not contact the cluster. The caller supplies the lock or leadership as a `HeldLease`.
"""

from quorate.supervise.lease import HeldLease, StopPolicy
from quorate.supervise.settings import StandbySettings, StandbySettingsError, read_settings
from quorate.supervise.supervisor import (
    Campaign,
    CommandExited,
    CommandNotStarted,
    CommandOutcome,
    CommandStopped,
    TerminationRequested,
    run_once,
    run_standby,
)

__all__ = [
    "Campaign",
    "CommandExited",
    "CommandNotStarted",
    "CommandOutcome",
    "CommandStopped",
    "HeldLease",
    "StandbySettings",
    "StandbySettingsError",
    "StopPolicy",
    "TerminationRequested",
    "read_settings",
    "run_once",
    "run_standby",
]
