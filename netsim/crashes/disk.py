"""A simulated disk that remembers every batch it was given, with the folder as it stood before.

Law: what a crash leaves here follows the rules of `Folder`; the peer on it lives on what it finds.
"""

from collections.abc import Callable, Sequence

from quorate.consensus.protocol.ports import DiskOp
from quorate.consensus.storage.wal import segment_number
from quorate.netsim.crashes.directory import CrashDirectory
from quorate.netsim.crashes.wal_model import WalModel, WrittenRecord, records_written_by
from quorate.netsim.world.clock import SeededEntropy
from quorate.netsim.world.disk import CallLater, SimDisk


class RecordedBatch:
    """A batch about to be executed: the folder, the log whose flush is acknowledged, and what was promised since."""

    def __init__(
        self, folder: CrashDirectory, ops: Sequence[DiskOp], log: WalModel, open_promises: tuple[WrittenRecord, ...]
    ) -> None:
        self.directory = folder
        self.ops = ops
        self.log = log
        self.unacked_records = open_promises
        """Not acknowledged: what a killed process had written, then what `ops` write."""


OpenHook = Callable[["CrashDisk"], tuple[WrittenRecord, ...]]


class CrashDisk(SimDisk):
    """In place of a machine's disk. `examining` looks at the folder when a process opens it, and says which of the open
    promises are there.
    """

    def __init__(self, schedule: CallLater, entropy: SeededEntropy, examining: "OpenHook") -> None:
        super().__init__(schedule, entropy)
        self.on_open = examining
        self.directory = CrashDirectory()
        self.recorded_batches: list[RecordedBatch] = []
        self.log = WalModel()
        """What is acknowledged."""
        self.unacked_records: tuple[WrittenRecord, ...] = ()
        self._crash_rng = entropy
        self._after = schedule
        self._batches: list[tuple[int, Sequence[DiskOp]]] = []
        self._crash_epoch = 0
        self._old_segments: frozenset[int] = frozenset()

    def attach(self, *callbacks: object) -> None:
        super().attach(*callbacks)  # type: ignore[arg-type]  # as they are, to whom they belong
        self._crash_epoch += 1
        self._batches.clear()
        numbers = (segment_number(name) for name in self.directory.names())
        self._old_segments = frozenset(number for number in numbers if number is not None)
        self.unacked_records = self.on_open(self)

    @property
    def busy(self) -> bool:
        """A batch is not flushed yet."""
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

    def _complete(self, life: int) -> None:
        if life != self._crash_epoch or not self._batches:
            return
        ticket, ops = self._batches.pop(0)
        self.directory.execute(ops)
        self.directory.finish_batch()
        for promise in self.unacked_records:
            self.log.apply(promise)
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
        """These files, all durable, instead of what is there."""
        self.directory = CrashDirectory.from_files(files)


def crash(folder: CrashDirectory, ops: Sequence[DiskOp], chance: SeededEntropy) -> None:
    """A process dies while it executes `ops`: some of them happened, and perhaps a part of the next."""
    done = chance.below(len(ops) + 1)
    folder.execute(ops[:done])
    if done < len(ops):
        folder.execute_partially(ops[done], chance.random())


def pick_survival_rates(chance: SeededEntropy) -> tuple[float, float]:
    """How much of un-synced sectors and of un-synced names a power loss leaves: all, nothing, or something between."""
    levels = (0.0, 0.1, 0.5, 0.9, 1.0)
    return levels[chance.below(len(levels))], levels[chance.below(len(levels))]
