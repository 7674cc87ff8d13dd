"""A simulated disk with a page cache.

Invariants:
- Writes survive a process kill, because the kernel owns the page cache. Operations are submitted in batches, and a kill
  stops the current batch at a random point.
- On power loss, each unsynced 512-byte sector independently survives or is lost. A file whose creation was not synced
  may disappear.
- A completed batch makes the files that it touched durable. It does not sync other files.
"""

from collections.abc import Callable, Sequence
from copy import deepcopy
from typing import Any, Protocol

from quorate.consensus.protocol.ports import Create, DiskOp, Remove, Rename, Sync, Write
from quorate.netsim.world.clock import SeededEntropy
from quorate.netsim.world.failpoints import Killed

SECTOR = 512
FREE_BYTES = 1 << 40
HANG_POLL_S = 0.05


class SimFile:
    """A file on the simulated disk.

    Attributes:
        data: The content as seen through the page cache.
        unsynced: (offset, previous bytes, previous file length) for each write since the last sync.
        name_synced: Whether the directory entry is durable.
    """

    def __init__(self, size: int = 0) -> None:
        self.data = bytearray(size)
        self.unsynced: list[tuple[int, bytes, int]] = []
        self.name_synced = False

    def write(self, offset: int, data: bytes) -> None:
        before = bytes(self.data[offset : offset + len(data)])
        self.unsynced.append((offset, before, len(self.data)))
        if len(self.data) < offset:
            self.data.extend(bytes(offset - len(self.data)))
        self.data[offset : offset + len(data)] = data

    def sync(self) -> None:
        self.unsynced.clear()
        self.name_synced = True

    def lose_power(self, entropy: SeededEntropy, keep: float) -> None:
        """Revert unsynced sectors. Each sector survives with probability `keep`."""
        for offset, before, length in reversed(self.unsynced):
            self._undo(entropy, offset, before, length, keep)
        self.unsynced.clear()

    def tear(self, entropy: SeededEntropy) -> None:
        """Simulate a torn write: lose some sectors of the last unsynced write, and keep all earlier writes."""
        if self.unsynced:
            self._undo(entropy, *self.unsynced[-1], 0.5)
        self.unsynced.clear()

    def _undo(self, entropy: SeededEntropy, offset: int, before: bytes, length: int, keep: float) -> None:
        for start in range(offset - offset % SECTOR, offset + max(len(before), 1), SECTOR):
            if not entropy.with_probability(keep):
                lo = max(start, offset)
                hi = min(start + SECTOR, offset + len(before))
                self.data[lo:hi] = before[lo - offset : hi - offset]
        if len(self.data) > length and not entropy.with_probability(keep):
            del self.data[length:]


class CallLater(Protocol):
    def __call__(self, delay_s: float, call: Callable[..., None], *args: Any) -> None: ...


class SimDisk:
    """Implements the disk interface for one host. The disk outlives the peer's process.

    `before_op` is called before each operation and may kill the process.
    """

    def __init__(self, schedule: CallLater, entropy: SeededEntropy, now: Callable[[], float] = float) -> None:
        self._schedule = schedule
        self._now = now
        self._entropy = entropy
        self.before_op: Callable[[DiskOp], None] = lambda _op: None
        self.flush_listeners: list[Callable[[Sequence[DiskOp]], None]] = []
        """Called with each batch when it becomes durable, before the peer is notified."""
        self.wipe_listeners: list[Callable[[], None]] = []
        """Called when the disk is wiped."""
        self.image_listeners: list[Callable[[], Callable[[], None]]] = []
        """Called when the disk is copied. Each returns a function that is called when that copy is put back."""
        self.wipes = 0
        """The number of times that the disk has lost its contents, by a wipe or a rollback."""
        self.files: dict[str, SimFile] = {}
        self.flush_s = (0.0002, 0.001)
        self.added_s: list[float] = []
        """Extra flush latency from each active fault."""
        self.hangs: list[object] = []
        """The active faults that keep flushes from completing."""
        self.last_flush_s = 0.0
        self._started_at = 0.0
        self.shortages: list[object] = []
        """The mode of each active fault that makes the disk report no free space. `enospc` also fails new files."""
        self.fail_next: str | None = None
        self.corrupted = False
        self.flushes = 0
        self._boot_id = 0
        self._queue: list[tuple[int, Sequence[DiskOp]]] = []
        self._done: Callable[[int], None] = lambda _ticket: None
        self._failed: Callable[[OSError], None] = lambda _error: None

    def attach(self, done: Callable[[int], None], failed: Callable[[OSError], None]) -> None:
        """Connect the disk to a newly started peer process, and discard the writes that the previous one had queued."""
        self._boot_id += 1
        self._queue.clear()
        self._done = done
        self._failed = failed

    @property
    def flushing_since(self) -> float:
        """The time at which the flush in progress began, or infinity."""
        return self._started_at if self._queue else float("inf")

    # --- Disk port

    def names(self) -> list[str]:
        return sorted(self.files)

    def read(self, name: str) -> bytes:
        return bytes(self._file(name).data)

    def read_at(self, name: str, offset: int, size: int) -> bytes:
        return bytes(self._file(name).data[offset : offset + size])

    def submit(self, ticket: int, ops: Sequence[DiskOp]) -> None:
        self._queue.append((ticket, ops))
        if len(self._queue) == 1:
            self._start()

    def free_bytes(self) -> int:
        return 0 if self.shortages else FREE_BYTES

    def apply_offline(self, ops: Sequence[DiskOp]) -> None:
        """Apply and sync operations at once, as an operator would while the peer is stopped."""
        for op in ops:
            self._execute(op)
        self._sync(ops)
        for listener in self.flush_listeners:
            listener(ops)

    # --- Execution

    def _sync(self, ops: Sequence[DiskOp]) -> None:
        for op in ops:
            if file := self.files.get(op.new if isinstance(op, Rename) else op.name):
                file.sync()

    def _start(self) -> None:
        self._started_at = self._now()
        self._schedule(self._entropy.between(*self.flush_s) + sum(self.added_s), self._finish, self._boot_id)

    def _finish(self, boot_id: int) -> None:
        if boot_id != self._boot_id or not self._queue:
            return
        if self.hangs:
            self._schedule(HANG_POLL_S, self._finish, boot_id)
            return
        self.last_flush_s = self._now() - self._started_at
        ticket, ops = self._queue[0]
        reason = self.fail_next
        self.fail_next = None
        if reason is None and "enospc" in self.shortages and any(type(op) is Create for op in ops):
            reason = "ENOSPC"
        if reason is not None:
            self._queue.clear()
            self._failed(OSError(reason))
            return
        for done, op in enumerate(ops):
            try:
                self.before_op(op)
            except Killed:
                self._queue.clear()
                self._report_partial_batch(ops[:done])
                raise
            self._execute(op)
        self._sync(ops)
        self.flushes += 1
        self._queue.pop(0)
        for listener in self.flush_listeners:
            listener(ops)
        self._done(ticket)
        if self._queue and boot_id == self._boot_id:
            self._start()

    def _report_partial_batch(self, done: Sequence[DiskOp]) -> None:
        """Tell the flush listeners which operations of an interrupted batch became durable.

        These are the operations up to the last point at which every written file had been synced, and any later renames
        of synced files, which this disk never undoes.
        """
        cached: set[str] = set()
        durable = 0
        for count, op in enumerate(done, 1):
            if isinstance(op, Write):
                cached.add(op.name)
            elif isinstance(op, Sync):
                cached.discard(op.name)
                durable = durable if cached else count
        renames = [op for op in done[durable:] if isinstance(op, Rename) and op.old not in cached]
        for listener in self.flush_listeners:
            listener([*done[:durable], *renames])

    def _execute(self, op: DiskOp) -> None:
        match op:
            case Write():
                if op.name not in self.files:
                    self.files[op.name] = SimFile()
                self.files[op.name].write(op.offset, op.data)
            case Sync(name):
                self._file(name).sync()
            case Create(name, size):
                self.files[name] = SimFile(size)
            case Rename(old, new):
                self.files[new] = self.files.pop(old)
                self.files[new].name_synced = True
            case Remove(name):
                self.files.pop(name, None)

    def _file(self, name: str) -> SimFile:
        if name not in self.files:
            raise FileNotFoundError(name)
        return self.files[name]

    # --- Faults

    def kill(self) -> None:
        """Simulate a process kill: execute the pending disk operations up to a random point and drop the rest."""
        self._boot_id += 1
        if self._queue:
            _, ops = self._queue[0]
            done = ops[: self._entropy.below(len(ops) + 1)]
            for op in done:
                self._execute(op)
            self._report_partial_batch(done)
        self._queue.clear()

    def lose_power(self) -> None:
        """Simulate a power loss, which discards a random fraction of the unsynced sectors."""
        self.kill()
        keep = self._entropy.random()
        for name in sorted(self.files):
            file = self.files[name]
            if file.name_synced or self._entropy.with_probability(keep):
                file.lose_power(self._entropy, keep)
            else:
                del self.files[name]

    def tear(self) -> None:
        """Simulate a power loss in the middle of the last write."""
        self.kill()
        for name in sorted(self.files):
            self.files[name].tear(self._entropy)

    def flip_bits(self, entropy: SeededEntropy, bits: int) -> None:
        """Flip random bits in the used part of one file."""
        names = [name for name in sorted(self.files) if any(self.files[name].data)]
        if not names:
            return
        data = self.files[entropy.choice(names)].data
        used = len(data.rstrip(b"\0"))
        for _ in range(bits):
            data[entropy.below(used)] ^= 1 << entropy.below(8)
        self.corrupted = True

    def take_image(self) -> Callable[[], None]:
        """Copy the disk, and return a function that replaces its contents with the copy."""
        files = deepcopy(self.files)
        restorers = [listener() for listener in self.image_listeners]

        def put_back() -> None:
            self.wipe()
            self.files.update(deepcopy(files))
            for restore in restorers:
                restore()

        return put_back

    def wipe(self) -> None:
        self.kill()
        self.files.clear()
        self.wipes += 1
        self.corrupted = False
        for listener in self.wipe_listeners:
            listener()
