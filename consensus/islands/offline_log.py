"""What this peer's islands did, on its own disk until the log has heard it.

Laws:
- A deed is durable before anybody is told of it, and goes when the cluster has taken the whole branch.
- One branch is one cut: a file for each life of the peer that wrote in it, each a row of lines with a checksum. What
  follows a damaged line is as if it had not been done: its task runs again.
- A full diary takes nothing more; whoever begins something looks at `room` first.
"""

from collections.abc import Callable, Collection, Iterable, Sequence
from typing import NamedTuple, Protocol
from zlib import crc32

import msgspec

from quorate.consensus.protocol.commands.reconciliation import OfflineResult, PartitionEpisode
from quorate.consensus.protocol.ports import Create, Disk, DiskOp, PeerId, Remove, Sync, Write
from quorate.scheduling.model.hlc import wall_ms_of
from quorate.scheduling.model.task import TaskId

PREFIX = "island-"
MAX_RESULTS = 20_000
MAX_BYTES = 64 << 20
HEADER_BYTES = 8


class OfflineRecord(msgspec.Struct, frozen=True, array_like=True):
    """One of a branch's file: a deed, or who was seen, or that the cut is over."""

    result: OfflineResult | None = None
    seen: tuple[PeerId, ...] = ()
    healed_ms: int = 0


class WritePosition(NamedTuple):
    """Where the next line goes."""

    name: str
    offset: int


class EpisodeLog:
    """One branch, as far as it has come. Wall clock times of this peer."""

    def __init__(self, cut_ms: int) -> None:
        self.started_ms = cut_ms
        self.healed_ms = 0
        """0: the cut goes on."""
        self.seen: set[PeerId] = set()
        self.results: list[OfflineResult] = []
        self.durable = 0
        """Of the deeds, how many are on the disk."""
        self.uploaded = 0
        """Of the deeds, how many the log has heard, as far as this life knows."""
        self.closing = False
        """The log is being told that nothing more follows."""
        self.size_bytes = 0
        self.files: list[str] = []
        self.position: WritePosition | None = None

    def describe(self, peer: PeerId) -> PartitionEpisode:
        return PartitionEpisode(
            peer, self.started_ms, max(self.healed_ms, self.started_ms), tuple(sorted(self.seen | {peer}))
        )


class DurableWriter(Protocol):
    """What a diary needs of Raft, whose flushes it shares."""

    def write_durably(self, ops: Sequence[DiskOp], done: Callable[[], None]) -> None: ...


class OfflineLog:
    def __init__(self, disk: Disk, writing: DurableWriter, heard_ms: Callable[[], int]) -> None:
        """heard_ms: the latest cut of this peer of which the log knows; 0: none."""
        self._writer = writing
        self._last_uploaded_ms = heard_ms
        self.episodes: dict[int, EpisodeLog] = {}
        """By the time of the cut, the oldest first; the last one may go on."""
        self.results: dict[TaskId, OfflineResult] = {}
        """The last one of each task, of all branches; durable."""
        self._recorded: set[tuple[TaskId, PeerId, int]] = set()
        for name in disk.names():
            if name.startswith(PREFIX):
                self._read(name, disk.read(name))

    def _read(self, name: str, data: bytes) -> None:
        cut_ms = int(name.split("-")[1])
        entries = self.episodes.setdefault(cut_ms, EpisodeLog(cut_ms))
        entries.files.append(name)
        for line, size in _read_records(data):
            self._apply_record(entries, line, size)
            if line.result is not None:
                self._mark_durable(entries, line.result)

    @property
    def size_bytes(self) -> int:
        return sum([entries.size_bytes for entries in self.episodes.values()])

    @property
    def pending_upload(self) -> int:
        """Deeds that the log has not heard."""
        return sum([entries.durable - entries.uploaded for entries in self.episodes.values()])

    @property
    def capacity(self) -> int:
        """How many more deeds it takes."""
        if self.size_bytes >= MAX_BYTES:
            return 0
        return max(0, MAX_RESULTS - sum([len(entries.results) for entries in self.episodes.values()]))

    @property
    def current(self) -> EpisodeLog | None:
        """Where deeds go."""
        last = next(reversed(self.episodes.values()), None)
        return None if last is None or last.closing else last

    def begin(self, cut_ms: int) -> EpisodeLog:
        """A cut. One that this peer slept through goes on: its branch was never healed."""
        newest = self.current
        if newest is None or newest.healed_ms:
            # Whatever the wall clock says, they come one after the other: what the log heard of one that had the same
            # name would count for this one.
            cut_ms = max(cut_ms, next(reversed(self.episodes), 0) + 1, self._last_uploaded_ms() + 1)
            newest = self.episodes[cut_ms] = EpisodeLog(cut_ms)
        return newest

    def append(self, deed: OfflineResult, durable: Callable[[], None]) -> None:
        """In the newest branch; one that comes when all of its own is told has one for itself. What was noted is not
        noted again."""
        known = (deed.task, deed.peer, deed.ended_stamp)
        if known in self._recorded:
            self._writer.write_durably([], durable)
            return
        self._recorded.add(known)
        entries = self.current or self.begin(wall_ms_of(deed.started_stamp))

        def written() -> None:
            self._mark_durable(entries, deed)
            durable()

        self._write(entries, OfflineRecord(deed, tuple(sorted(entries.seen)), entries.healed_ms), written)

    def _mark_durable(self, entries: EpisodeLog, deed: OfflineResult) -> None:
        entries.durable += 1
        self.results[deed.task] = deed
        self._recorded.add((deed.task, deed.peer, deed.ended_stamp))

    def record_members(self, peers: Collection[PeerId]) -> None:
        """Who is on this island as well."""
        newest = self.current
        if newest is not None and not newest.seen.issuperset(peers):
            self._write_metadata(newest, OfflineRecord(seen=tuple(sorted(peers))))

    def mark_healed(self, wall_ms: int) -> None:
        """The cut is over; what still runs may yet add to its branch."""
        newest = self.current
        if newest is not None and not newest.healed_ms:
            self._write_metadata(newest, OfflineRecord(healed_ms=max(wall_ms, 1)))

    def _write_metadata(self, entries: EpisodeLog, line: OfflineRecord) -> None:
        """A branch in which nothing was done is no file: the first deed brings along what was remarked before."""
        if entries.files:
            self._write(entries, line, _noop)
        else:
            self._apply_record(entries, line, 0)

    def delete(self, entries: EpisodeLog) -> None:
        """The log has all of it, or there is nothing in it."""
        del self.episodes[entries.started_ms]
        for deed in entries.results:
            self._recorded.discard((deed.task, deed.peer, deed.ended_stamp))
            if self.results.get(deed.task) is deed:
                del self.results[deed.task]
        if entries.files:
            self._writer.write_durably([Remove(name) for name in entries.files], _noop)

    def _write(self, entries: EpisodeLog, line: OfflineRecord, durable: Callable[[], None]) -> None:
        payload = msgspec.msgpack.encode(line)
        data = len(payload).to_bytes(4, "little") + crc32(payload).to_bytes(4, "little") + payload
        ops: list[DiskOp] = []
        if entries.position is None:
            # Never behind what an earlier life wrote: its end may be torn.
            entries.position = WritePosition(f"{PREFIX}{entries.started_ms:015}-{len(entries.files):05}", 0)
            entries.files.append(entries.position.name)
            ops.append(Create(entries.position.name, 0))
        name, at = entries.position
        self._apply_record(entries, line, len(data))
        entries.position = WritePosition(name, at + len(data))
        self._writer.write_durably([*ops, Write(name, at, data), Sync(name)], durable)

    def _apply_record(self, entries: EpisodeLog, line: OfflineRecord, size: int) -> None:
        entries.size_bytes += size
        entries.seen.update(line.seen)
        entries.healed_ms = line.healed_ms or entries.healed_ms
        if line.result is not None:
            entries.results.append(line.result)


def _read_records(data: bytes) -> Iterable[tuple[OfflineRecord, int]]:
    """Up to the first that is not whole."""
    at = 0
    while at + HEADER_BYTES <= len(data):
        size = int.from_bytes(data[at : at + 4], "little")
        payload = data[at + HEADER_BYTES : at + HEADER_BYTES + size]
        if not size or len(payload) < size or crc32(payload) != int.from_bytes(data[at + 4 : at + 8], "little"):
            return
        try:
            yield _decode(payload), HEADER_BYTES + size
        except (msgspec.MsgspecError, ValueError):
            return
        at += HEADER_BYTES + size


_decode = msgspec.msgpack.Decoder(OfflineRecord).decode


def _noop() -> None:
    """Nobody waits for it."""
