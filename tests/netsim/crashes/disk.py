"""A simulated disk that records every batch of disk operations and the directory state before that batch.

Crashes follow the rules of `CrashDirectory`, and the peer restarts from whatever survives.
"""

from collections.abc import Callable, Sequence

from quorate.consensus.protocol.ports import DiskOp
from quorate.consensus.storage.wal import segment_number
from quorate.netsim.world.clock import SeededEntropy
from quorate.netsim.world.disk import CallLater, SimDisk
from tests.netsim.crashes.directory import CrashDirectory
from tests.netsim.crashes.wal_model import WalModel, WrittenRecord, records_written_by


class RecordedBatch:
    """A batch of disk operations, together with the files and the flushed Raft log from just before the batch ran."""

    def __init__(
        self,
        directory: CrashDirectory,
        ops: Sequence[DiskOp],
        log: WalModel,
        unacked_records: tuple[WrittenRecord, ...],
    ) -> None:
        self.directory = directory
        self.ops = ops
        self.log = log
        self.unacked_records = unacked_records
        """WAL records that may or may not survive a crash, because their flush has not completed.

        Records that an earlier, killed process wrote come first, followed by the records that this batch writes.
        """


OpenHook = Callable[["CrashDisk"], tuple[WrittenRecord, ...]]


class CrashDisk(SimDisk):
    """A simulated disk that records all writes, so that crashes can be simulated at any point.

    `on_open` is called with the directory at process start. It returns the WAL records that survived although their
    flush was never confirmed.
    """

    def __init__(self, schedule: CallLater, entropy: SeededEntropy, on_open: "OpenHook") -> None:
        super().__init__(schedule, entropy)
        self.on_open = on_open
        self.directory = CrashDirectory()
        self.recorded_batches: list[RecordedBatch] = []
        self.log = WalModel()
        """The contents of the Raft log at the last flush that the disk confirmed to the peer."""
        self.unacked_records: tuple[WrittenRecord, ...] = ()
        self._crash_rng = entropy
        self._after = schedule
        self._batches: list[tuple[int, Sequence[DiskOp]]] = []
        self._crash_epoch = 0
        self._old_segments: frozenset[int] = frozenset()

    def attach(self, *callbacks: object) -> None:
        super().attach(*callbacks)  # type: ignore[arg-type]
        self._crash_epoch += 1
        self._batches.clear()
        numbers = (segment_number(name) for name in self.directory.names())
        self._old_segments = frozenset(number for number in numbers if number is not None)
        self.unacked_records = self.on_open(self)

    @property
    def busy(self) -> bool:
        """Whether a batch is waiting to be flushed."""
        return bool(self._batches)

    # --- ports.Disk

    def names(self) -> list[str]:
        return self.directory.names()

    def read(self, name: str) -> bytes:
        return self.directory.read(name)

    def read_at(self, name: str, offset: int, size: int) -> bytes:
        return self.directory.read(name)[offset : offset + size]

    def submit(self, ticket: int, ops: Sequence[DiskOp]) -> None:
        self._batches.append((ticket, ops))
        if len(self._batches) == 1:
            self._begin()

    # --- execution

    def _begin(self) -> None:
        _, ops = self._batches[0]
        self.unacked_records += tuple(records_written_by(ops, self._old_segments))
        self.recorded_batches.append(RecordedBatch(self.directory.copy(), ops, self.log.copy(), self.unacked_records))
        low, high = self.flush_s
        self._after(low + (high - low) * self._crash_rng.random(), self._complete, self._crash_epoch)

    def _complete(self, epoch: int) -> None:
        if epoch != self._crash_epoch or not self._batches:
            return
        ticket, ops = self._batches.pop(0)
        self.directory.execute(ops)
        self.directory.finish_batch()
        for record in self.unacked_records:
            self.log.apply(record)
        self.unacked_records = ()
        if self._batches:
            self._begin()
        self._done(ticket)

    # --- faults

    def kill(self) -> None:
        self._crash_epoch += 1
        if self._batches:
            crash(self.directory, self._batches[0][1], self._crash_rng)
        self._batches.clear()
        self.directory.reopen()

    def lose_power(self) -> None:
        self.kill()
        keep, keep_names = pick_survival_rates(self._crash_rng)
        self.replace_files(self.directory.lose_power(self._crash_rng, keep, keep_names))

    def wipe(self) -> None:
        self.kill()
        self.replace_files({})
        self.log, self.unacked_records = WalModel(), ()
        self.wipes += 1

    def replace_files(self, files: dict[str, bytes]) -> None:
        """Replace the contents of the directory with these files, all durable."""
        self.directory = CrashDirectory.from_files(files)


def crash(directory: CrashDirectory, ops: Sequence[DiskOp], rng: SeededEntropy) -> None:
    """Simulate a crash: execute a random number of the disk operations in `ops`, and then part of the next one."""
    done = rng.below(len(ops) + 1)
    directory.execute(ops[:done])
    if done < len(ops):
        directory.execute_partially(ops[done], rng.random())


def pick_survival_rates(rng: SeededEntropy) -> tuple[float, float]:
    """Pick the fractions of unsynced sectors and unsynced directory changes that survive a power loss."""
    levels = (0.0, 0.1, 0.5, 0.9, 1.0)
    return levels[rng.below(len(levels))], levels[rng.below(len(levels))]
