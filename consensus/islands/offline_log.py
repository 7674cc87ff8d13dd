"""Store results produced during a network partition on the local disk until they are uploaded.

An episode is one period that this peer spent without a quorum.

Invariants:

- A result is durable before it is reported. It is deleted once the cluster has committed its whole episode.
- An episode is stored in files of checksummed records, and each restart of the peer begins a new file. Records after a
  corrupt one are ignored, and their tasks run again. Such a file is renamed and kept instead of deleted.
- An unfinished write at the end of a file is not damage, because its result was never reported.
- The log is bounded, together with the kept files. Callers check `capacity` before they start a task.
"""

import struct
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from typing import Protocol
from zlib import crc32

import msgspec

from quorate.consensus.protocol.codec import DECODE_ERRORS
from quorate.consensus.protocol.commands.reconciliation import OfflineResult, PartitionEpisode
from quorate.consensus.protocol.levels import pack
from quorate.consensus.protocol.ports import Create, Disk, DiskOp, PeerId, Remove, Rename, Sync, Write
from quorate.consensus.replica.proposer import ignore
from quorate.consensus.storage.files import DAMAGED_PREFIX
from quorate.consensus.storage.wal_format import SECTOR
from quorate.scheduling.model.hlc import wall_ms_of
from quorate.scheduling.model.task import TaskId
from quorate.scheduling.model.types import Ms

PREFIX = "island-"
MAX_RESULTS = 20_000
MAX_BYTES = 64 << 20
HEADER = struct.Struct("<II")
"""The size and checksum of a record."""


class OfflineRecord(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """One record in the log of a network partition: a task result, the reachable peers, or the time of healing."""

    result: OfflineResult | None = None
    seen: tuple[PeerId, ...] = ()
    healed_ms: Ms = 0


class EpisodeLog:
    """The task results from one network partition, and their upload progress. Times use this peer's wall clock."""

    def __init__(self, started_ms: int) -> None:
        self.started_ms = started_ms
        self.healed_ms = 0
        """The time at which the network partition healed, or 0 if it is ongoing."""
        self.seen: set[PeerId] = set()
        self.results: list[OfflineResult] = []
        self.durable = 0
        """The number of results that are on disk."""
        self.uploaded = 0
        """The number of results that the cluster has confirmed as committed since this peer started."""
        self.closing = False
        """Whether the final batch of results from this network partition has been proposed."""
        self.size_bytes = 0
        self.salvaged_bytes = 0
        """The part of `size_bytes` that was read from damaged files."""
        self.files: list[str] = []
        self.offset = 0
        """The offset of the next record in the last file, or 0 if this process has not written to the episode."""

    def describe(self, peer: PeerId) -> PartitionEpisode:
        return PartitionEpisode(
            peer, self.started_ms, max(self.healed_ms, self.started_ms), tuple(sorted(self.seen | {peer}))
        )


class DurableWriter(Protocol):
    """Writes files to disk as part of the Raft log's next flush."""

    def write_durably(self, ops: Sequence[DiskOp], done: Callable[[], None]) -> None: ...


class OfflineLog:
    def __init__(self, disk: Disk, writer: DurableWriter, last_uploaded_ms: Callable[[], int]) -> None:
        """Load the logs of earlier network partitions from disk.

        `last_uploaded_ms` returns the start time of the latest partition that was uploaded to the cluster, or 0.
        """
        self._disk = disk
        self._writer = writer
        self._last_uploaded_ms = last_uploaded_ms
        self.episodes: dict[int, EpisodeLog] = {}
        """The log of each network partition by start time, oldest first. The last partition may be ongoing."""
        self.results: dict[TaskId, OfflineResult] = {}
        """The latest durable result of each task, across all network partitions."""
        self.damaged: dict[str, int] = {}
        """The size of each file that had a corrupt record at startup, by its name at that time."""
        for name in disk.names():
            if name.startswith(PREFIX):
                self._read(name, disk.read(name))
            elif name.startswith(DAMAGED_PREFIX + PREFIX):
                self.damaged[name] = len(disk.read(name))

    def _read(self, name: str, data: bytes) -> None:
        started_ms = int(name.split("-")[1])
        episode = self.episodes.setdefault(started_ms, EpisodeLog(started_ms))
        episode.files.append(name)
        read_bytes = 0
        for record, size in read_records(data):
            read_bytes += size
            self._apply_record(episode, record, size)
            if record.result is not None:
                self._mark_durable(episode, record.result)
        if read_bytes < len(data) and not is_unfinished_write(data, read_bytes):
            self.damaged[name] = len(data)
            episode.salvaged_bytes += read_bytes

    @property
    def size_bytes(self) -> int:
        """The size of the log, including the damaged files that it keeps."""
        intact_bytes = sum([episode.size_bytes - episode.salvaged_bytes for episode in self.episodes.values()])
        return intact_bytes + sum(self.damaged.values())

    @property
    def pending_upload(self) -> int:
        """The number of results that have not been uploaded."""
        return sum([episode.durable - episode.uploaded for episode in self.episodes.values()])

    @property
    def capacity(self) -> int:
        """The number of additional results that fit in the log."""
        if self.size_bytes >= MAX_BYTES:
            return 0
        return max(0, MAX_RESULTS - sum([len(episode.results) for episode in self.episodes.values()]))

    @property
    def current(self) -> EpisodeLog | None:
        """The log of the network partition to which new results are added, if any."""
        last = next(reversed(self.episodes.values()), None)
        return None if last is None or last.closing else last

    def begin(self, started_ms: int) -> EpisodeLog:
        """Start the log of a new network partition, or continue one that had not healed when the peer restarted."""
        if self.damaged:
            self._forget_removed_files()
        current = self.current
        if current is None or current.healed_ms:
            # The start time serves as the ID of the network partition, so it must increase even if the wall clock goes
            # backwards.
            started_ms = max(started_ms, next(reversed(self.episodes), 0) + 1, self._last_uploaded_ms() + 1)
            current = self.episodes[started_ms] = EpisodeLog(started_ms)
        return current

    def _forget_removed_files(self) -> None:
        with suppress(OSError):  # The process may have no file descriptor left.
            names = self._disk.names()
            for name in list(self.damaged):
                if name not in names and DAMAGED_PREFIX + name not in names:
                    del self.damaged[name]

    def append(self, result: OfflineResult, on_durable: Callable[[], None]) -> None:
        """Append a result to the current network partition's log, starting one if necessary."""
        episode = self.current or self.begin(wall_ms_of(result.started_stamp))

        def written() -> None:
            self._mark_durable(episode, result)
            on_durable()

        self._write(episode, OfflineRecord(result, tuple(sorted(episode.seen)), episode.healed_ms), written)

    def _mark_durable(self, episode: EpisodeLog, result: OfflineResult) -> None:
        episode.durable += 1
        self.results[result.task] = result

    def record_members(self, peers: Collection[PeerId]) -> None:
        """Record which peers are on this peer's side of the network partition."""
        current = self.current
        if current is not None and not current.seen.issuperset(peers):
            self._write_metadata(current, OfflineRecord(seen=tuple(sorted(peers))))

    def mark_healed(self, wall_ms: int) -> None:
        """Record that the network partition has healed. Attempts that are still running can add results afterwards."""
        current = self.current
        if current is not None and not current.healed_ms:
            self._write_metadata(current, OfflineRecord(healed_ms=max(wall_ms, 1)))

    def _write_metadata(self, episode: EpisodeLog, record: OfflineRecord) -> None:
        """Write a network partition's metadata, or keep it in memory until the first result creates the log file."""
        if episode.files:
            self._write(episode, record, ignore)
        else:
            self._apply_record(episode, record, 0)

    def delete(self, episode: EpisodeLog) -> None:
        """Delete the log of a network partition that has no results or is fully uploaded."""
        del self.episodes[episode.started_ms]
        for result in episode.results:
            if self.results.get(result.task) is result:
                del self.results[result.task]
        if episode.files:
            self._writer.write_durably([self._dispose_of(name) for name in episode.files], ignore)

    def _dispose_of(self, name: str) -> DiskOp:
        return Rename(name, DAMAGED_PREFIX + name) if name in self.damaged else Remove(name)

    def _write(self, episode: EpisodeLog, record: OfflineRecord, on_durable: Callable[[], None]) -> None:
        payload = pack(record)
        data = HEADER.pack(len(payload), crc32(payload)) + payload
        ops: list[DiskOp] = []
        if not (offset := episode.offset):
            # Do not append to a file from before the last restart, because its last record may be incomplete.
            episode.files.append(f"{PREFIX}{episode.started_ms:015}-{len(episode.files):05}")
            ops.append(Create(episode.files[-1], 0))
        name = episode.files[-1]
        episode.offset = offset + len(data)
        self._apply_record(episode, record, len(data))
        self._writer.write_durably([*ops, Write(name, offset, data), Sync(name)], on_durable)

    def _apply_record(self, episode: EpisodeLog, record: OfflineRecord, size: int) -> None:
        episode.size_bytes += size
        episode.seen.update(record.seen)
        episode.healed_ms = record.healed_ms or episode.healed_ms
        if record.result is not None:
            episode.results.append(record.result)


def read_records(data: bytes) -> Iterable[tuple[OfflineRecord, int]]:
    """Yield each record with its size, stopping at the first incomplete or corrupt one.

    An intact record that cannot be decoded raises one of `DECODE_ERRORS`.
    """
    offset = 0
    while offset + HEADER.size <= len(data):
        size, check = HEADER.unpack_from(data, offset)
        start = offset + HEADER.size
        offset += HEADER.size + size
        if not size or offset > len(data) or crc32(data[start:offset]) != check:
            return
        yield msgspec.msgpack.decode(data[start:offset], type=OfflineRecord), HEADER.size + size


def is_unfinished_write(data: bytes, offset: int) -> bool:
    """Return whether the data from `offset` on is only the beginning of a record, and sectors that were not written."""
    end = len(data.rstrip(b"\0"))
    if end <= offset:
        return True
    written = data[offset : end + -end % SECTOR]
    if len(written) < HEADER.size:
        return True
    if len(written) >= HEADER.size + HEADER.unpack_from(written)[0]:
        return False
    # The size has no checksum. If it is corrupt, the record is complete, and acknowledged results may follow it.
    try:
        msgspec.msgpack.decode(written[HEADER.size :], type=OfflineRecord)
    except DECODE_ERRORS as error:
        return str(error) == "Input data was truncated"  # msgspec has no separate exception for this.
    return False
