"""The parent of one worker process, which ensures that nothing the worker started outlives it.

Usage: python -I -S reaper.py PEER_PID PROGRAM [ARGUMENT ...]

The reaper adopts the worker's orphaned descendants, including those that started a session of their own. When the
worker or the reaper's parent exits, or on `KILL_SIGNAL`, it kills all of them. It runs no user code, so it reacts
even if a handler holds the GIL. If the worker is a new interpreter, the reaper is a script that imports little, to stay
at about 3 MiB. If the worker is forked, the reaper is another fork of the fork server, and calls `supervise`.

macOS can neither adopt orphans nor signal the death of a parent. There, the reaper polls for the peer's exit and kills
the worker's process group, so a descendant that started a session of its own survives.

Invariant: the reaper exits only after it has killed these processes. Its exit code is the worker's, or 128 plus the
number of the signal that killed the worker.
"""

import ctypes
import os
import signal
import sys

KILL_SIGNAL = 26
"""SIGVTALRM, which Linux and macOS both have, and which no service manager sends."""
SIGNAL_EXIT_BASE = 128
HANGUP_SIGNAL = 1
"""SIGHUP, whose name Windows lacks."""
STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT, HANGUP_SIGNAL)
"""The worker starts with these signals blocked, and unblocks them when it can handle them."""
PR_SET_PDEATHSIG = 1
PR_SET_CHILD_SUBREAPER = 36
POLL_INTERVAL_S = 0.1


def prctl(option: int, value: int) -> bool:
    """Set a property of this process, and return whether the system supports it."""
    libc = ctypes.CDLL(None)
    return hasattr(libc, "prctl") and libc.prctl(option, ctypes.c_ulong(value), 0, 0, 0) == 0


def main(peer: int, command: list[str]) -> int:
    """Start the worker with `command`, supervise it, and return the reaper's exit code."""
    # Blocked signals stay pending, so a signal sent to every process of the service does not end this one.
    signal.pthread_sigmask(signal.SIG_SETMASK, signal.valid_signals())
    adopts = adopt_descendants()
    worker = os.posix_spawn(
        command[0],
        command,
        os.environ,
        setpgroup=os.getpgrp() if adopts else 0,  # Without adoption, the worker's own group is killed instead.
        setsigmask=STOP_SIGNALS,  # The worker unblocks them when it has installed its signal handlers.
        setsigdef=signal.valid_signals(),
    )
    return supervise(worker, peer, adopts=adopts)


def adopt_descendants() -> bool:
    """Become the parent of this process's orphaned descendants, and return whether the system supports that."""
    return os.path.exists("/proc/self/stat") and prctl(PR_SET_CHILD_SUBREAPER, 1)


def supervise(worker: int, parent: int, *, adopts: bool = True) -> int:
    """Wait for a worker, kill its descendants and return the reaper's exit code.

    The caller must have blocked all signals, which then stay pending until `sigwait` takes them. `adopts` is the result
    of `adopt_descendants`. If it is false, the reaper cannot find the descendants, and kills the worker's process group
    instead.
    """
    signal.signal(signal.SIGCHLD, lambda *_: None)  # Without a handler, macOS discards the signal.
    if not prctl(PR_SET_PDEATHSIG, KILL_SIGNAL):  # The system cannot signal the parent's exit, so poll for it.
        signal.setitimer(signal.ITIMER_REAL, POLL_INTERVAL_S, POLL_INTERVAL_S)
    code = _wait_for(worker, parent)
    if adopts:
        _kill_descendants()
    else:
        _kill(-worker)  # A negative ID names the process group.
    return SIGNAL_EXIT_BASE - code if code < 0 else code  # A negative code is the signal that killed the worker.


def _wait_for(worker: int, parent: int) -> int:
    """Return the worker's exit code when it has ended. Kill it on `KILL_SIGNAL`, or if the parent has exited."""
    while True:
        pid, status = os.waitpid(-1, os.WNOHANG)
        if pid == worker:
            return os.waitstatus_to_exitcode(status)
        if pid:
            continue  # An adopted descendant has exited, and more may have.
        if os.getppid() != parent:  # The parent has exited.
            _kill(worker)
        # SIGCHLD means that a child has exited, and SIGALRM is the timer that polls for the parent's exit.
        if signal.sigwait({signal.SIGCHLD, signal.SIGALRM, KILL_SIGNAL}) == KILL_SIGNAL:
            _kill(worker)


def _kill_descendants() -> None:
    """Kill one generation at a time. The children of a killed process become children of this process.

    A child that cannot be killed is left out of `killed`, because waiting for that child could take forever.
    """
    while killed := [child for child in _list_children() if _kill(child)]:
        for child in killed:
            os.waitpid(child, 0)


def _kill(pid: int) -> bool:
    """Send SIGKILL to a process, or to a process group if `pid` is negative. Return whether the signal was sent."""
    try:
        os.kill(pid, signal.SIGKILL)
    except OSError:
        return False  # The process group is empty, or the process has changed its user, as `sudo` does.
    return True


def _list_children() -> list[int]:
    """Return the IDs of this process's children. `waitpid` serves only as a quick test of whether there are any."""
    try:
        os.waitpid(-1, os.WNOHANG)
    except ChildProcessError:
        return []  # This is the usual case, and reading all of /proc would take longer than a fork.
    return [int(name) for name in os.listdir("/proc") if name.isdigit() and _read_parent(name) == os.getpid()]


def _read_parent(pid: str) -> int | None:
    try:
        with open(f"/proc/{pid}/stat", "rb") as file:
            # The line is "PID (NAME) STATE PARENT ...", and the name may contain spaces and parentheses.
            return int(file.read().rpartition(b")")[2].split()[1])
    except (OSError, IndexError):
        return None  # The process has exited or is hidden.


if __name__ == "__main__":
    sys.exit(main(int(sys.argv[1]), sys.argv[2:]))
