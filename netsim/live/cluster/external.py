"""Find and signal the peer processes of a cluster that this program did not start.

Invariants:
- A peer's process is the one that holds the lock on its data directory. It is looked up again for every fault.
- A watchdog process resumes a frozen peer even if this program is killed.
"""

import os
import signal
import subprocess
import sys
from pathlib import Path

LOCK_NAME = "lock"
"""Name of the lock file in a peer's data directory."""
LOCKS = Path("/proc/locks")
THAW_GRACE_S = 2.0
"""Seconds after the planned end of a freeze at which the watchdog process resumes the peer, if this program died."""
_THAW = "import os, signal, sys, time; time.sleep(float(sys.argv[2])); os.kill(int(sys.argv[1]), signal.SIGCONT)"


class PeerNotLocalError(Exception):
    """The peer's process is not on this host, or this user may not signal it."""


def find_peer_pid(data: Path, locks: Path = LOCKS) -> int:
    """Return the PID of the process that has locked the data directory.

    Raises `PeerNotLocalError` if there is none.
    """
    try:
        stat = (data / LOCK_NAME).stat()
        lines = locks.read_text("ascii").splitlines()
    except OSError as error:
        raise PeerNotLocalError(f"{error.filename}: {error.strerror}") from error
    file_id = f"{os.major(stat.st_dev):02x}:{os.minor(stat.st_dev):02x}:{stat.st_ino}"
    holders = [fields[4] for line in lines if (fields := line.split())[1:2] == ["FLOCK"] and fields[5] == file_id]
    if len(holders) != 1 or int(holders[0]) <= 1:
        raise PeerNotLocalError(
            f"cannot find the peer's process: no process on this host has locked the data directory {data}"
        )
    pid = int(holders[0])
    try:
        os.kill(pid, 0)
    except PermissionError as error:
        raise PeerNotLocalError(
            f"cannot signal the peer that uses the data directory {data}: its process {pid} belongs to another user"
        ) from error
    except ProcessLookupError as error:
        raise PeerNotLocalError(
            f"cannot signal the peer that used the data directory {data}: its process {pid} has exited"
        ) from error
    return pid


class FrozenPeer:
    """A context manager that keeps a peer stopped with SIGSTOP."""

    def __init__(self, data: Path, for_s: float) -> None:
        """Find the peer's process, and start a watchdog process that resumes the peer if this program dies.

        Raises `PeerNotLocalError` if the peer is not a local process that this user may signal.
        """
        self.pid = find_peer_pid(data)
        self._watchdog = subprocess.Popen(
            [sys.executable, "-c", _THAW, str(self.pid), str(for_s + THAW_GRACE_S)],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,  # The watchdog must survive signals to this process group.
        )

    def __enter__(self) -> None:
        os.kill(self.pid, signal.SIGSTOP)

    def __exit__(self, *_: object) -> None:
        try:
            os.kill(self.pid, signal.SIGCONT)
        except ProcessLookupError:
            pass  # The peer was killed in the meantime.
        finally:
            self._watchdog.kill()
            self._watchdog.wait()


def kill(data: Path) -> int:
    """Send SIGKILL to the peer and return its PID. May raise `PeerNotLocalError`."""
    pid = find_peer_pid(data)
    os.kill(pid, signal.SIGKILL)
    return pid
