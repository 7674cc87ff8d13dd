"""Child processes never outlive the program that started them."""

import os
import signal
import subprocess
import sys
from pathlib import Path

from tests.polling import eventually

PROGRAM = """
import subprocess, sys
from quorate.netsim.live.cluster.reaper import Guard
with Guard() as guard:
    children = [subprocess.Popen(["sleep", "600"], start_new_session=True) for _ in range(3)]
    for child in children:
        guard.watch(child.pid)
    children[0].kill()
    children[0].wait()
    guard.forget(children[0].pid)
    print(*[child.pid for child in children], flush=True)
    sys.stdin.read()
"""


def state(pid: int) -> str:
    """Return the process state from /proc (T means stopped), or "" for a missing or zombie process."""
    try:
        stat = Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return ""
    letter = stat.rpartition(")")[2].split()[0]
    return "" if letter == "Z" else letter


def begin() -> tuple[subprocess.Popen[str], list[int]]:
    program = subprocess.Popen(
        [sys.executable, "-c", PROGRAM],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        env={**os.environ, "PYTHONPATH": os.pathsep.join(path for path in sys.path if path)},
    )
    assert program.stdout is not None
    return program, [int(pid) for pid in program.stdout.readline().split()]


def end(program: subprocess.Popen[str]) -> None:
    program.communicate()


def test_reaper_kills_running_and_stopped_children_after_sigkill() -> None:
    program, (gone, frozen, alive) = begin()
    os.kill(frozen, signal.SIGSTOP)
    eventually(lambda: state(frozen) == "T", within_s=5.0)
    assert not state(gone)
    assert state(alive) not in ("", "T")
    program.kill()
    eventually(lambda: not state(frozen) and not state(alive), within_s=10.0)
    end(program)


def test_reaper_kills_registered_children_on_normal_exit() -> None:
    program, (_, first, second) = begin()
    end(program)
    eventually(lambda: not state(first) and not state(second), within_s=10.0)
    assert program.returncode == 0
