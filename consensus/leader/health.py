"""How fit a peer is to lead: how long its disk takes to flush, how late its loop is.

Law: a figure is the best of what happened since it was told last, so that one long flush or one late turn says nothing:
only a disk or a loop that is slow all the time has bad figures.
"""

from collections.abc import Sequence

import msgspec

from quorate.consensus.protocol.ports import Clock, Disk, DiskOp


class LeaderHealth(msgspec.Struct, frozen=True):
    """`flush_ms`: the quickest flush, or the age of one that is still under way. `late_ms`: by how much the loop missed
    its second.
    """

    flush_ms: int = 0
    loop_lag_ms: int = 0


class TimedDisk:
    """`disk`, with an eye on how long it takes. One batch is under way at a time (`raft/gate.py`)."""

    def __init__(self, disk: Disk, clock: Clock) -> None:
        self._disk = disk
        self._clock = clock
        self._since: float | None = None
        self._fastest_s: float | None = None

    def names(self) -> list[str]:
        return self._disk.names()

    def read(self, name: str) -> bytes:
        return self._disk.read(name)

    def read_at(self, name: str, offset: int, size: int) -> bytes:
        return self._disk.read_at(name, offset, size)

    def free_bytes(self) -> int:
        return self._disk.free_bytes()

    def submit(self, ticket: int, ops: Sequence[DiskOp]) -> None:
        self._since = self._clock.monotonic()
        self._disk.submit(ticket, ops)

    def flushed(self) -> None:
        if self._since is not None:
            took_s = self._clock.monotonic() - self._since
            self._since = None
            if self._fastest_s is None or took_s < self._fastest_s:
                self._fastest_s = took_s

    def take_flush_ms(self, now: float) -> int:
        """Since this was asked last."""
        quickest_s, self._fastest_s = self._fastest_s, None
        if quickest_s is None:
            quickest_s = 0.0 if self._since is None else now - self._since
        return int(quickest_s * 1000)
