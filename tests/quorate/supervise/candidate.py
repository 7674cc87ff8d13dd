"""A test program that runs COMMAND under the supervisor while it holds a simulated lease.

Usage: `python -m tests.quorate.supervise.candidate DIR once|standby -- COMMAND`

There is no cluster. A test controls the lease by creating files in DIR:

- `cut` blocks lease renewals.
- `lost` revokes the lease.
- `taken` means that another process holds the lease.

The program writes each new lease deadline to the file `trust` before relying on it. When it releases a lease, it
appends the fencing token to the file `given_up`.
"""

import sys
import threading
import time
from pathlib import Path

from quorate.supervise.lease import HeldLease, StopPolicy
from quorate.supervise.supervisor import supervise

TTL_S = 1.5
RENEW_EVERY_S = 0.1
STOP_POLICY = StopPolicy(grace_s=0.3, margin_s=0.3)


def boottime_s() -> float:
    return time.clock_gettime(time.CLOCK_BOOTTIME)


class FileLease:
    def __init__(self, directory: Path, fence: int) -> None:
        self._directory = directory
        self._fence = fence
        self._until = 0.0
        self._is_over = threading.Event()
        self._renew()
        threading.Thread(target=self._keep_alive, daemon=True).start()

    @property
    def fence(self) -> int:
        return self._fence

    @property
    def trusted_until(self) -> float:
        return self._until

    @property
    def has_ended(self) -> bool:
        return (self._directory / "lost").exists()

    def release(self) -> None:
        self._is_over.set()
        with (self._directory / "given_up").open("a") as file:
            file.write(f"{self._fence}\n")

    def _keep_alive(self) -> None:
        while not self._is_over.wait(RENEW_EVERY_S):
            if not (self._directory / "cut").exists() and not self.has_ended:
                self._renew()

    def _renew(self) -> None:
        until = boottime_s() + TTL_S
        new = self._directory / "trust.new"
        new.write_text(str(until))
        new.replace(self._directory / "trust")
        self._until = until


def main(directory: Path, kind: str, command: list[str]) -> int:
    fences = iter(range(7, 1000))

    def campaign() -> HeldLease:
        while any((directory / marker).exists() for marker in ("cut", "lost", "taken")):
            (directory / "waiting").touch()
            threading.Event().wait(0.01)
        return FileLease(directory, next(fences))

    def report(message: str) -> None:
        sys.stderr.write(f"{message}\n")

    return supervise(campaign, command, STOP_POLICY, {"QUORATE_LOCK": "door"}, report, restart=kind == "standby")


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1]), sys.argv[2], sys.argv[4:]))
