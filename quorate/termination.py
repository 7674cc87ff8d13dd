"""The signals that stop the command line, which may be process 1 of a container.

The kernel discards a signal to process 1 unless that process has a handler for it. The `quorate` package therefore
imports this module before anything else, and this module imports nothing that takes time.

Invariants:
- Importing Quorate changes no signal handler in a program other than its own command line.
- Only SIGINT cuts a graceful shutdown short. Process managers and wrapper scripts often repeat the other signals.
"""

import os
import signal
import sys

SIGNAL_EXIT_BASE = 128


def ensure_sigterm_exits() -> None:
    """In process 1, replace the default action of SIGTERM, which is ignored there, with an immediate exit."""
    if os.getpid() == 1 and signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
        signal.signal(signal.SIGTERM, lambda number, _frame: os._exit(SIGNAL_EXIT_BASE + number))


def list_stop_signals() -> list[signal.Signals]:
    """Return the signals that begin a graceful shutdown. SIGHUP is not among them under `nohup` or on Windows."""
    # A shell starts background commands with SIGINT ignored, which is not a request to keep running.
    is_hangup_ignored = not hasattr(signal, "SIGHUP") or signal.getsignal(signal.SIGHUP) == signal.SIG_IGN
    return [signal.SIGINT, signal.SIGTERM, *([] if is_hangup_ignored else [signal.SIGHUP])]


def interrupt_on_stop_signal() -> None:
    """Raise KeyboardInterrupt in the main thread at the first stop signal, and after that only at SIGINT."""
    is_stopping = False

    def interrupt(number: int, _frame: object) -> None:
        nonlocal is_stopping
        if not is_stopping or number == signal.SIGINT:
            is_stopping = True
            raise KeyboardInterrupt

    for number in list_stop_signals():
        signal.signal(number, interrupt)


def _is_command_line() -> bool:
    program = sys.argv[0] if sys.argv else ""
    if program == "-m":  # Python is still importing the packages of the module, whose name precedes its arguments.
        return sys.orig_argv[-len(sys.argv)].removeprefix("-m") == "quorate.cli"
    return program.rpartition("/")[2] == "quorate"


if os.getpid() == 1 and _is_command_line():
    ensure_sigterm_exits()
