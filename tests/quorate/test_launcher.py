"""Child processes never outlive the program that started them."""

import os
import signal
import subprocess
import sys
from pathlib import Path

from quorate.platforms.launcher import ProcessLauncher
from tests.polling import eventually

PROGRAM = """
import sys
from quorate.platforms.launcher import ProcessLauncher
with ProcessLauncher() as processes:
    children = [processes.start(name, ["sleep", "600"]) for name in "abc"]
    processes.kill("a")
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


def test_running_and_suspended_children_are_killed_after_their_parent_gets_sigkill() -> None:
    program, (gone, frozen, alive) = begin()
    os.kill(frozen, signal.SIGSTOP)
    eventually(lambda: state(frozen) == "T", within_s=5.0)
    assert not state(gone)
    assert state(alive) not in ("", "T")
    program.kill()
    eventually(lambda: not state(frozen) and not state(alive), within_s=10.0)
    end(program)


def test_launcher_kills_children_on_normal_exit() -> None:
    program, (_, first, second) = begin()
    end(program)
    eventually(lambda: not state(first) and not state(second), within_s=10.0)
    assert program.returncode == 0


def test_close_terminates_frozen_child_and_kills_child_that_ignores_sigterm(tmp_path: Path) -> None:
    with ProcessLauncher(tmp_path, grace_s=1.0) as processes:
        processes.start("frozen", ["sleep", "600"])
        processes.freeze("frozen")
        processes.start("stuck", ["sh", "-c", "trap '' TERM; echo ready; exec sleep 600"])
        eventually(lambda: "ready" in processes.read_log("stuck"), 10.0)
    assert processes.exited() == {"frozen": -signal.SIGTERM, "stuck": -signal.SIGKILL}


def test_log_is_appended_across_restarts(tmp_path: Path) -> None:
    with ProcessLauncher(tmp_path / "logs") as processes:
        for word in ("first", "second"):
            processes.start("a", ["echo", word])
            assert processes.wait("a", 10.0) == 0
    assert processes.read_log("a").split() == ["first", "second"]
