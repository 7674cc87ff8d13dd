"""The outcomes of a supervised command, and their exit codes.

The command's own exit code is passed through. The supervisor uses 126 and 127 as shells do, and 75 (EX_TEMPFAIL in
sysexits.h) for a lost lease.
"""

import errno
import os
from dataclasses import dataclass

LEASE_LOST = 75
CANNOT_RUN = 126
NOT_FOUND = 127
SIGNAL_BASE = 128


@dataclass(frozen=True, slots=True)
class CommandExited:
    """The supervised command exited on its own. `status` is its wait(2) status."""

    status: int

    @property
    def exit_code(self) -> int:
        code = os.waitstatus_to_exitcode(self.status)
        return code if code >= 0 else SIGNAL_BASE - code


@dataclass(frozen=True, slots=True)
class CommandStopped:
    """The supervised command was stopped, because its lease was lost or the process that enforces the lease failed."""

    reason: str

    @property
    def exit_code(self) -> int:
        return LEASE_LOST


@dataclass(frozen=True, slots=True)
class CommandNotStarted:
    """The command could not be started, because execve(2) failed with this errno."""

    error_number: int

    @property
    def reason(self) -> str:
        return os.strerror(self.error_number)

    @property
    def exit_code(self) -> int:
        return NOT_FOUND if self.error_number == errno.ENOENT else CANNOT_RUN


CommandOutcome = CommandExited | CommandStopped | CommandNotStarted
