"""Recover a data directory as a starting peer does, and compare the result with the acknowledged log.

A WAL record is acknowledged once the disk has confirmed its flush.

Invariants:
- Recovery after a crash always succeeds. It yields exactly the acknowledged log plus a prefix of the unacknowledged
  records.
- The recovered state equals the cluster's state at that index, and startup cleanup does not change it.
"""

from collections.abc import Mapping, Sequence

import msgspec

from quorate.consensus.peer import Peer
from quorate.consensus.protocol.ports import DiskOp, Ports, Rename
from quorate.consensus.raft.core.identity import ForeignDataDirError, read_identity
from quorate.consensus.raft.core.recovery import MissingSnapshotError, StartupRecovery, read_data_dir
from quorate.consensus.replica.settings import PeerSettings
from quorate.consensus.storage.snapshot import snapshot_index
from quorate.consensus.storage.wal_recovery import CorruptWalError, Entry, ForeignWalError
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.blobs import SimBlobFiles, SimBlobs
from quorate.netsim.world.clock import SeededEntropy, TimeSource, VirtualClock
from quorate.netsim.world.history import SimHistory
from quorate.scheduling.model.task import Attempt, TaskId
from tests.netsim.crashes.directory import CrashDirectory
from tests.netsim.crashes.wal_model import WalModel, WrittenRecord

RECOVERY_ERRORS = (CorruptWalError, ForeignWalError, MissingSnapshotError, ForeignDataDirError)
CHECK = "crash_states"
Files = Mapping[str, bytes]


class StaticDisk:
    """A `Disk` that serves fixed files and records writes without executing them."""

    def __init__(self, files: Files) -> None:
        self._files = files
        self.submitted: list[DiskOp] = []

    def names(self) -> list[str]:
        return sorted(self._files)

    def read(self, name: str) -> bytes:
        if name not in self._files:
            raise FileNotFoundError(name)
        return self._files[name]

    def read_at(self, name: str, offset: int, size: int) -> bytes:
        return self.read(name)[offset : offset + size]

    def submit(self, ticket: int, ops: Sequence[DiskOp]) -> None:
        self.submitted += ops

    def free_bytes(self) -> int:
        return 1 << 40


class RecoveredState(msgspec.Struct, frozen=True):
    """The result of recovering a data directory.

    `incarnation` counts the peer's starts, and is 0 if recovery treats the directory as empty.
    """

    incarnation: int = 0
    identity: tuple[object, ...] = ()
    term: int = 0
    vote: str | None = None
    base: tuple[int, int] = (1, 0)
    entries: list[Entry] = []
    snapshot: tuple[int, int] = (0, 0)
    """Index and term of the snapshot."""
    log_reset: bool = False
    """Whether recovery discarded the WAL's entries because they do not continue from the snapshot."""

    def has_same_log(self, other: "RecoveredState") -> bool:
        """Return whether two recovered states have the same peer identity, term, vote and uncompacted log entries."""
        if (self.identity, self.term, self.vote) != (other.identity, other.term, other.vote):
            return False
        low = max(self.base[0], other.base[0])
        return self.entries[low - self.base[0] :] == other.entries[low - other.base[0] :]


def recover_state(files: Files, settings: PeerSettings) -> RecoveredState:
    """Run recovery on the files. Raises one of `RECOVERY_ERRORS` if they are invalid."""
    disk = StaticDisk(files)
    identity = read_identity(disk, settings.cluster, settings.me)
    if identity is None:
        return RecoveredState()
    directory = read_data_dir(disk, identity, fresh=False)
    snapshot = (directory.snapshot.index, directory.snapshot.term) if directory.snapshot else (0, 0)
    log = directory.log
    identity_fields = (
        identity.disk,
        identity.bootstrap_id,
        sorted(identity.disks.items()),
        identity.role,
        identity.config_index,
    )
    return RecoveredState(
        identity.incarnation,
        identity_fields,
        log.tail.term,
        log.tail.vote,
        (log.base_index, log.base_term),
        log.entries,
        snapshot,
        directory.reset,
    )


def count_surviving_records(
    recovered: RecoveredState, log: WalModel, records: Sequence[WrittenRecord], durable: Files
) -> int | None:
    """Return how many unflushed WAL records survived the crash, or None if the recovered state is wrong."""
    if not recovered.incarnation:
        is_empty = not (log.entries or log.term or "identity" in durable)
        return 0 if is_empty else None
    if recovered.snapshot[0] < max((snapshot_index(name) or 0 for name in durable), default=0):
        return None
    return count_surviving_wal_records(recovered, log, records)


def count_surviving_wal_records(
    recovered: RecoveredState, log: WalModel, records: Sequence[WrittenRecord]
) -> int | None:
    """Like `count_surviving_records`, but check only the WAL and not the snapshot index."""
    expected = log.copy()
    for number in range(len(records) + 1):
        if _matches(recovered, expected):
            return number
        if number < len(records):
            expected.apply(records[number])
    return None


def _matches(recovered: RecoveredState, expected: WalModel) -> bool:
    if (recovered.term, recovered.vote) != (expected.term, expected.vote):
        return False
    if recovered.log_reset:
        return expected.term_at(recovered.snapshot[0]) != recovered.snapshot[1]
    last = recovered.entries[-1][1] if recovered.entries else recovered.base[0]
    if last != max(expected.last_index, recovered.base[0]) or expected.base[0] > recovered.base[0]:
        return False
    if expected.last_index >= recovered.base[0] and expected.term_at(recovered.base[0]) != recovered.base[1]:
        return False
    return expected.entries_after(recovered.base[0]) == recovered.entries


class _NullPorts:
    """No-op network and worker implementations for a peer that is opened but never run."""

    def send(self, to: str, frame: bytes) -> bool:
        return False

    def set_peers(self, peers: Mapping[str, str]) -> None: ...

    def start(self, attempt: Attempt) -> None:
        raise AssertionError(
            f"the peer started task {attempt.task} while recovering its data directory, when it must not run tasks"
        )

    def cancel(self, task: TaskId, fence: int) -> None: ...

    def deliver(self, task: TaskId, fence: int, page: object) -> None: ...

    def evict(self, task: TaskId) -> None: ...

    def slots_for(self, _handler: str) -> int:
        return 0

    def short_slots_for(self, _handler: str) -> int:
        return 0

    def notify_lease_lost(self) -> None: ...


def open_peer(files: Files, settings: PeerSettings) -> tuple[Peer, StaticDisk, StartupRecovery]:
    """Open a peer on the files. Raises one of `RECOVERY_ERRORS` if they are invalid."""
    disk = StaticDisk(files)
    null_ports = _NullPorts()
    ports = Ports(
        clock=VirtualClock(TimeSource()),
        entropy=SeededEntropy("opening"),
        network=null_ports,
        disk=disk,
        work=null_ports,
        history=SimHistory(lambda *_later: None),
        blobs=SimBlobs(SimBlobFiles(), lambda _call: None),
    )
    peer = Peer(settings, ports)
    return peer, disk, peer.open()


def verify_startup(
    files: Files, settings: PeerSettings, recovered: RecoveredState, hashes: Mapping[int, bytes]
) -> None:
    """Check that a peer starts correctly from the given files and leaves them recoverable.

    The peer's restored state must match `hashes`, which maps log indexes to the cluster's state hashes. The writes that
    the peer makes during startup are then applied, and recovery must succeed again. Raises `Violation` or one of
    `RECOVERY_ERRORS` on failure.
    """
    peer, disk, recovery = open_peer(files, settings)
    index = peer.machine.index
    if index and index in hashes and hashes[index] != peer.machine.state_hash:
        raise Violation(CHECK, f"the state restored at index {index} differs from the cluster's state at that index")
    if recovery.incarnation <= recovered.incarnation:
        raise Violation(
            CHECK,
            (
                f"the peer's restart counter (incarnation) went from {recovered.incarnation} to "
                f"{recovery.incarnation}; expected an increase"
            ),
        )
    directory = CrashDirectory.from_files(dict(files))
    ops = disk.submitted
    after_rename = next(position + 1 for position, op in enumerate(ops) if isinstance(op, Rename))
    for part in (ops[:after_rename], ops[after_rename:]):  # Also check a kill right after the first rename.
        directory.execute(part)
        reopened = _recover_again(directory, settings)
        if reopened.incarnation != recovery.incarnation:
            raise Violation(
                CHECK,
                (
                    f"the peer wrote the restart counter (incarnation) {recovery.incarnation}, but read back "
                    f"{reopened.incarnation}"
                ),
            )
        if recovered.incarnation and not recovered.log_reset and not reopened.has_same_log(recovered):
            raise Violation(
                CHECK,
                ("the files that the peer wrote during startup changed its Raft log; startup must preserve the log"),
            )


def _recover_again(directory: CrashDirectory, settings: PeerSettings) -> RecoveredState:
    try:
        return recover_state(directory.visible(), settings)
    except RECOVERY_ERRORS as error:
        raise Violation(
            CHECK, f"the data directory can no longer be recovered after the peer wrote to it during startup: {error}"
        ) from error
