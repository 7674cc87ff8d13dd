"""Show the role of a process as the last argument of its command line, which a fork would otherwise inherit."""

import contextlib
from pathlib import Path

PLACEHOLDER = "worker".ljust(len("isolated-worker"))
"""The last argument of a new interpreter. It reserves room for the longest role."""
_ARGUMENTS_END_FIELD = 46
"""The position of `arg_end` in /proc/PID/stat, counted from the field after the name. See proc_pid_stat(5)."""


def show_role(role: str) -> None:
    """Overwrite the placeholder, if the system allows that."""
    with contextlib.suppress(OSError, IndexError, ValueError):
        fields = Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()
        with open("/proc/self/mem", "r+b", buffering=0) as memory:
            memory.seek(int(fields[_ARGUMENTS_END_FIELD]) - len(PLACEHOLDER) - 1)  # A null byte ends the argument.
            memory.write(role.encode().ljust(len(PLACEHOLDER)))
