"""Start a peer whose Python calls can be counted. The count does not depend on the speed of the machine.

Usage: python -m bench.rivals.calls FILE ID

The first `TOGGLE` signal starts a profiler, and the second writes its statistics next to the cluster file.
"""

import cProfile
import pstats
import runpy
import signal
import sys
from pathlib import Path

TOGGLE = signal.SIGRTMIN


def count_calls(source: cProfile.Profile | Path) -> int:
    """Return how often a profile entered a Python function, including those of libraries, or resumed a coroutine."""
    return int(vars(pstats.Stats(str(source) if isinstance(source, Path) else source))["total_calls"])


def _run_peer(file: Path) -> None:
    profile = cProfile.Profile(builtins=False)

    def start(*_: object) -> None:
        signal.signal(TOGGLE, stop)
        file.with_suffix(".started").touch()
        profile.enable()

    def stop(*_: object) -> None:
        profile.dump_stats(file.with_suffix(".partial"))
        file.with_suffix(".partial").rename(file.with_suffix(".profile"))

    signal.signal(TOGGLE, start)
    sys.argv.insert(1, "peer")
    runpy.run_module("quorate.cli", run_name="__main__")


if __name__ == "__main__":
    _run_peer(Path(sys.argv[1]))
