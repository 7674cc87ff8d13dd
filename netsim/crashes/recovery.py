"""Opening a folder as a peer does at its start, and measuring what comes out against what was promised.

Laws:
- Of what a crash leaves, recovery makes the acknowledged log and some of the promises not yet acknowledged, in order,
  and nothing else; it never refuses.
- A peer opens on it, its state is the one the cluster had at that index, and what it cleans up changes nothing that
  was recovered.
"""

from collections.abc import Mapping, Sequence

import msgspec

from quorate.consensus.peer import Peer
from quorate.consensus.protocol.ports import DiskOp, Ports, Rename
from quorate.consensus.raft.core.identity import ForeignDataDirError, read_identity
from quorate.consensus.raft.recovery import MissingSnapshotError, StartupRecovery, read_data_dir
from quorate.consensus.replica.settings import PeerSettings
from quorate.consensus.storage.snapshot import snapshot_index
from quorate.consensus.storage.wal_recovery import CorruptWalError, Entry, ForeignWalError
from quorate.netsim.crashes.directory import CrashDirectory
from quorate.netsim.crashes.wal_model import WalModel, WrittenRecord
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.clock import SeededEntropy, TimeSource, VirtualClock
from quorate.netsim.world.history import SimHistory
from quorate.scheduling.model.task import Attempt, TaskId

RECOVERY_ERRORS = (CorruptWalError, ForeignWalError, MissingSnapshotError, ForeignDataDirError)
CHECK = "crash_states"
Files = Mapping[str, bytes]


class StaticDisk:
    """`ports.Disk` on given files; keeps what is to be written."""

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

    def submit(self, ticket: int, ops: Sequence[DiskOp]) -> None:  # noqa: ARG002 - nobody waits for it
        self.submitted += ops

    def free_bytes(self) -> int:
        return 1 << 40


class RecoveredState(msgspec.Struct, frozen=True):
    """What recovery made of a folder. `incarnation` 0: the folder is empty to it."""

    incarnation: int = 0
    identity: tuple[object, ...] = ()
    term: int = 0
    vote: str | None = None
    base: tuple[int, int] = (1, 0)
    entries: list[Entry] = []
    snapshot: tuple[int, int] = (0, 0)
    """Index and term."""
    log_reset: bool = False
    """The log begins after the snapshot: what the journal holds does not continue it."""

    def has_same_log(self, other: "RecoveredState") -> bool:
        """Equal but for how far older entries reach back, and the number of the life."""
        if (self.identity, self.term, self.vote) != (other.identity, other.term, other.vote):
            return False
        low = max(self.base[0], other.base[0])
        return self.entries[low - self.base[0] :] == other.entries[low - other.base[0] :]


def recover_state(files: Files, settings: PeerSettings) -> RecoveredState:
    """Raises one of `REFUSALS`."""
    disk = StaticDisk(files)
    identity = read_identity(disk, settings.cluster, settings.me)
    if identity is None:
        return RecoveredState()
    folder = read_data_dir(disk, identity, fresh=False)
    snapshot = (folder.snapshot.index, folder.snapshot.term) if folder.snapshot else (0, 0)
    log = folder.log
    who = (identity.disk, identity.founding, sorted(identity.disks.items()), identity.role, identity.config_index)
    return RecoveredState(
        identity.incarnation,
        who,
        log.tail.term,
        log.tail.vote,
        (log.base_index, log.base_term),
        log.entries,
        snapshot,
        folder.reset,
    )


def count_surviving_records(
    found: RecoveredState, log: WalModel, promises: Sequence[WrittenRecord], durable: Files
) -> int | None:
    """How many of the open promises are there; None: something acknowledged is not, or something else is."""
    if not found.incarnation:
        nothing = not (log.entries or log.term or "identity" in durable)
        return 0 if nothing else None
    if found.snapshot[0] < max((snapshot_index(name) or 0 for name in durable), default=0):
        return None
    return count_surviving_wal_records(found, log, promises)


def count_surviving_wal_records(found: RecoveredState, log: WalModel, promises: Sequence[WrittenRecord]) -> int | None:
    """The same for the journal alone, whichever snapshot stands for the entries before it."""
    told = log.copy()
    for number in range(len(promises) + 1):
        if _matches(found, told):
            return number
        if number < len(promises):
            told.apply(promises[number])
    return None


def _matches(found: RecoveredState, told: WalModel) -> bool:
    if (found.term, found.vote) != (told.term, told.vote):
        return False
    if found.log_reset:
        return told.term_at(found.snapshot[0]) != found.snapshot[1]
    last = found.entries[-1][1] if found.entries else found.base[0]
    if last != max(told.last_index, found.base[0]) or told.base[0] > found.base[0]:
        return False
    if told.last_index >= found.base[0] and told.term_at(found.base[0]) != found.base[1]:
        return False
    return told.entries_after(found.base[0]) == found.entries


class _NullPorts:
    """`ports.Network` and `ports.Work` of a peer that is only opened."""

    def send(self, to: str, frame: bytes) -> bool:  # noqa: ARG002 - nobody hears it
        return False

    def set_peers(self, peers: Mapping[str, str]) -> None:
        """Nobody is there."""

    def start(self, attempt: Attempt) -> None:
        raise AssertionError(f"{attempt.task} was started by a peer that was only opened")

    def cancel(self, task: TaskId, fence: int) -> None:
        """Nothing runs."""

    def slots_for(self, _handler: str) -> int:
        return 0

    def notify_lease_lost(self) -> None:
        """Nothing runs."""


def open_peer(files: Files, settings: PeerSettings) -> tuple[Peer, StaticDisk, StartupRecovery]:
    """Raises one of `REFUSALS`."""
    disk = StaticDisk(files)
    silence = _NullPorts()
    ports = Ports(
        clock=VirtualClock(TimeSource()),
        entropy=SeededEntropy("opening"),
        network=silence,
        disk=disk,
        work=silence,
        history=SimHistory(lambda *_later: None),
    )
    peer = Peer(settings, ports)
    return peer, disk, peer.open()


def verify_startup(files: Files, settings: PeerSettings, found: RecoveredState, hashes: Mapping[int, bytes]) -> None:
    """Open a peer, look at its state, carry out its first batch, and recover again. `hashes`: the cluster's state
    hashes by index. Raises one of `REFUSALS`, Violation.
    """
    peer, disk, recovery = open_peer(files, settings)
    index = peer.machine.index
    if index and index in hashes and hashes[index] != peer.machine.state_hash:
        raise Violation(CHECK, f"the state restored at index {index} is not the one the cluster had")
    if found.incarnation and recovery.incarnation != found.incarnation + 1:
        raise Violation(CHECK, f"incarnation {recovery.incarnation} follows {found.incarnation}")
    folder = CrashDirectory.from_files(dict(files))
    ops = disk.submitted
    named = next(place + 1 for place, op in enumerate(ops) if isinstance(op, Rename))
    for part in (ops[:named], ops[named:]):  # killed after its first rename, or not at all
        folder.execute(part)
        again = _recover_again(folder, settings)
        if again.incarnation != recovery.incarnation:
            raise Violation(CHECK, f"incarnation {recovery.incarnation} was written, {again.incarnation} is read")
        if found.incarnation and not found.log_reset and not again.has_same_log(found):
            raise Violation(CHECK, "its first batch changed what was recovered")


def _recover_again(folder: CrashDirectory, settings: PeerSettings) -> RecoveredState:
    try:
        return recover_state(folder.visible(), settings)
    except RECOVERY_ERRORS as refusal:
        raise Violation(CHECK, f"after its first batch, or the start of it, it is refused: {refusal}") from refusal
