"""Let SIGTERM end the command line when it is process 1, as in a container.

The kernel discards a signal to process 1 unless that process has a handler for it. The `quorate` package therefore
imports this module before anything else, and this module imports nothing that takes time.

Invariant: importing Quorate changes no signal handler in a program other than its own command line.
"""

import os
import signal
import sys

SIGNAL_EXIT_BASE = 128


def ensure_sigterm_exits() -> None:
    """In process 1, replace the default action of SIGTERM, which is ignored there, with an immediate exit."""
    if os.getpid() == 1 and signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
        signal.signal(signal.SIGTERM, lambda number, _frame: os._exit(SIGNAL_EXIT_BASE + number))


def _is_command_line() -> bool:
    program = sys.argv[0] if sys.argv else ""
    if program == "-m":  # Python is still importing the packages of the module, whose name precedes its arguments.
        return sys.orig_argv[-len(sys.argv)].removeprefix("-m") == "quorate.cli"
    return program.rpartition("/")[2] == "quorate"


if os.getpid() == 1 and _is_command_line():
    ensure_sigterm_exits()
