"""A candidate as a process of its own: `python -m tests.quorate.supervise.candidate FOLDER once|standby -- COMMAND`.

Its cluster is a folder. `cut` there: no renewal arrives. `lost`: the cluster said that it is over. `taken`: somebody
else holds the token. It writes down `trust`, the furthest end of trust it ever had, before anybody is told of it, and
`given_up`, the fences it gave up.
"""

import sys
import threading
import time
from pathlib import Path

from quorate.supervise import (
    CommandNotStarted,
    CommandStopped,
    HeldLease,
    Interrupted,
    StopPolicy,
    run_once,
    run_standby,
)

TTL_S = 1.5
RENEW_EVERY_S = 0.1
STOP_POLICY = StopPolicy(grace_s=0.3, margin_s=0.3)


def boottime_s() -> float:
    return time.clock_gettime(time.CLOCK_BOOTTIME)


class FileLease:
    def __init__(self, folder: Path, fence: int) -> None:
        self._directory = folder
        self._fence = fence
        self._until = 0.0
        self._is_over = threading.Event()
        self._renew()
        threading.Thread(target=self._keep_alive, daemon=True).start()

    @property
    def fence(self) -> int:
        return self._fence

    def trusted_until(self) -> float:
        return self._until

    def is_lost(self) -> bool:
        return (self._directory / "lost").exists()

    def release(self) -> None:
        self._is_over.set()
        with (self._directory / "given_up").open("a") as file:
            file.write(f"{self._fence}\n")

    def _keep_alive(self) -> None:
        while not self._is_over.wait(RENEW_EVERY_S):
            if not (self._directory / "cut").exists() and not self.is_lost():
                self._renew()

    def _renew(self) -> None:
        until = boottime_s() + TTL_S
        new = self._directory / "trust.new"
        new.write_text(str(until))
        new.replace(self._directory / "trust")
        self._until = until


def main(folder: Path, kind: str, command: list[str]) -> int:
    fences = iter(range(7, 1000))

    def campaign() -> HeldLease:
        while any((folder / obstacle).exists() for obstacle in ("cut", "lost", "taken")):
            (folder / "waiting").touch()
            threading.Event().wait(0.01)
        return FileLease(folder, next(fences))

    def tell(sentence: str) -> None:
        sys.stderr.write(f"{sentence}\n")

    run = {"once": run_once, "standby": run_standby}[kind]
    try:
        ending = run(campaign, command, STOP_POLICY, {"QUORATE_LOCK": "door"}, tell)
    except Interrupted as interrupted:
        return interrupted.exit_code
    if isinstance(ending, CommandStopped | CommandNotStarted):
        tell(ending.reason)
    return ending.exit_code


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1]), sys.argv[2], sys.argv[4:]))
