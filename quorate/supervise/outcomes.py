"""How a supervised command came to its end, and which exit code says so.

Law: the command's own exit code is passed on unchanged. What the supervisor has to say itself has codes that few
programs use: 126 and 127 as of `env` and shells, and 75 for a token that was lost (EX_TEMPFAIL of sysexits.h: repeat it
later).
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
    """By itself. `status`: as of wait(2)."""

    status: int

    @property
    def exit_code(self) -> int:
        code = os.waitstatus_to_exitcode(self.status)
        return code if code >= 0 else SIGNAL_BASE - code


@dataclass(frozen=True, slots=True)
class CommandStopped:
    """By us, because the token could not be trusted any longer, or nobody was left to watch."""

    reason: str

    @property
    def exit_code(self) -> int:
        return LEASE_LOST


@dataclass(frozen=True, slots=True)
class CommandNotStarted:
    """`number`: the errno of execve(2)."""

    error_number: int

    @property
    def reason(self) -> str:
        return os.strerror(self.error_number)

    @property
    def exit_code(self) -> int:
        return NOT_FOUND if self.error_number == errno.ENOENT else CANNOT_RUN


CommandOutcome = CommandExited | CommandStopped | CommandNotStarted
