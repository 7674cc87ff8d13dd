"""The fuzz targets. Each takes arbitrary bytes and raises if it finds a bug. None of them imports atheris.

A target reads its input as a series of choices, with which it modifies valid data. It then adds correct lengths and
checksums, because random bytes would not get past them.
"""

import contextlib
import functools
import io
import random
from collections.abc import Callable, Sequence
from typing import Any, TypeVar

import msgspec

from quorate.consensus.admin.backup import verify_backup
from quorate.consensus.fsm import SnapshotRestore, StateMachine
from quorate.consensus.fsm.snapshot import CorruptStateError, StateChunk
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import Command, Op
from quorate.consensus.protocol.members import initial_config
from quorate.consensus.protocol.messages import AppendEntries, Hello, SnapshotChunk
from quorate.consensus.raft.core.identity import DiskIdentity
from quorate.consensus.raft.core.log import CONFIG, REGULAR
from quorate.consensus.raft.core.recovery import MissingSnapshotError, read_data_dir
from quorate.consensus.raft.core.state import RaftState
from quorate.consensus.storage import backup_format, wal_format
from quorate.consensus.storage.snapshot import InvalidSnapshotError, SnapshotHeader, SnapshotParser
from quorate.consensus.storage.wal import EMPTY, WriteAheadLog, segment_number
from quorate.consensus.storage.wal_recovery import CorruptWalError, ForeignWalError
from quorate.node.transport.frames import FrameReader, WireError, encode_frame
from quorate.scheduling.model.task import Task
from tests.consensus.fsm.fuzzer import Fuzzer, generate_log
from tests.consensus.fsm.harness import LogHarness, copy_of
from tests.consensus.raft.lab_disk import LabDisk
from tests.fuzz.cluster import COMMANDS, MESSAGES, ROLES, ForgedCluster, snapshot_file
from tests.fuzz.fields import INTEGERS, Hints, Nested, boundary_values, describe, encode, fields, tree_of
from tests.netsim.cluster import others

T = TypeVar("T")
MAX_ACTIONS = 24


class Choices:
    """Reads choices from a fuzzer's input. After the end of the input, it always makes the first choice."""

    def __init__(self, data: bytes) -> None:
        self._input = io.BytesIO(data)
        self._size = len(data)

    @property
    def exhausted(self) -> bool:
        return self._input.tell() >= self._size

    def below(self, limit: int) -> int:
        return int.from_bytes(self._input.read(1 if limit <= 256 else 2)) % limit

    def pick(self, options: Sequence[T]) -> T:
        return options[self.below(len(options))]

    def blob(self) -> bytes:
        return self._input.read(self.below(32))

    def mutate(self, declared: Any, tree: Any, hints: Hints, *, keep: str = "?") -> Any:
        """Replace up to three fields of a value, except for those whose path ends with `keep`."""
        for _ in range(self.below(4)):
            found = [field for field in fields(describe(declared), tree, hints) if not field.path.endswith(keep)]
            # A message's own fields are few, and would rarely be picked among those of the data that it carries.
            depth = self.pick((1, 2, 99))
            field = self.pick([field for field in found[1:] if field.path.count(".") <= depth] or found)
            tree = field.replace(self._value(field.value, boundary_values(field.declared, field.value)))
        return tree

    def _value(self, current: Any, boundaries: list[Any]) -> Any:
        if self.below(2):
            return self.pick(boundaries)
        if type(current) is int:
            return min(max(current + self.below(9) - 4, -(2**63)), 2**64 - 1)
        if isinstance(current, str):
            return self.pick(("a", "b", "c", self.blob().decode(errors="replace")))
        return self.blob() if isinstance(current, bytes) else current

    def corrupt(self, data: bytes) -> bytes:
        """Overwrite or cut off some bytes in one case out of eight."""
        if self.below(8) != 7 or not data:
            return data
        at, patch = self.below(min(len(data), 65_536)), self.blob()
        return data[:at] + patch + data[at + len(patch) :] if patch else data[:at]


# --- frames


def fuzz_frames(data: bytes) -> None:
    """Deliver forged frames to a peer in any role, and then restart all peers from their disks."""
    choices = Choices(data)
    cluster = ForgedCluster(choices.pick(ROLES))
    for _ in range(MAX_ACTIONS):
        if choices.exhausted:
            break
        choices.pick(_ACTIONS)(cluster, choices)
    cluster.check_survival()


def _send_message(cluster: ForgedCluster, choices: Choices, kinds: Sequence[type] = MESSAGES) -> None:
    kind = choices.pick(kinds)
    # With another schema, the state hash is not compared. `fuzz_snapshot` covers such states.
    tree = choices.mutate(kind, cluster.template(kind, choices.pick(COMMANDS)), cluster.hints(), keep=".schema")
    if kind is Hello:
        cluster.handshake(choices.corrupt(encode(tree)))
        return
    chunks: list[bytes] = []
    chunks.append(encode_frame(choices.corrupt(encode(tree)), choices.pick((1 << 30, 0))))
    try:
        frames = FrameReader().feed(choices.corrupt(b"".join(chunks)))
    except WireError:
        return
    for frame in frames:
        cluster.deliver(frame, choices.pick((0.0, 0.0003, 0.02)))


def _forward_command(cluster: ForgedCluster, choices: Choices) -> None:
    kind = choices.pick(COMMANDS)
    cluster.forward([choices.mutate(kind, cluster.command(kind), cluster.hints())])


def _switch_sender(cluster: ForgedCluster, choices: Choices) -> None:
    cluster.sender = choices.pick(others(cluster.world, cluster.victim_id))


def _wait(cluster: ForgedCluster, choices: Choices) -> None:
    cluster.run(choices.pick((0.1, 0.7, 2.0)))


def _disturb(cluster: ForgedCluster, choices: Choices) -> None:
    choices.pick((cluster.victim.raft.compaction.request_snapshot, cluster.world.heal_everything, cluster.restart))()


_send_log = functools.partial(_send_message, kinds=(AppendEntries, AppendEntries, SnapshotChunk))
_ACTIONS: tuple[Callable[[ForgedCluster, Choices], None], ...] = (
    *[_send_message] * 6,
    *[_send_log] * 3,
    _forward_command,
    _switch_sender,
    _wait,
    _disturb,
)


def fuzz_commands(data: bytes) -> None:
    """Modify the commands of a random log, which refer to existing records, and restore a snapshot of the result."""
    choices = Choices(data)

    class MutatingLog(LogHarness):
        def op(self, command: Command, peer: str = "client", incarnation: int = 1) -> msgspec.Raw:
            op = msgspec.msgpack.decode(super().op(command, peer, incarnation), type=Op)
            if choices.below(4) == 3:
                op = msgspec.structs.replace(op, command=encode(choices.mutate(type(command), tree_of(command), {})))
            return msgspec.Raw(msgspec.msgpack.encode(op))

    fuzzer = Fuzzer(choices.below(65_536), MutatingLog())
    while not choices.exhausted:
        fuzzer.step()
    copy_of(fuzzer.machine)
    fuzzer.log.wait(100_000)
    copy_of(fuzzer.machine)


# --- files


def fuzz_wal(data: bytes) -> None:
    """Recover from a write-ahead log that has arbitrary records and segment headers with valid checksums."""
    choices, disk = Choices(data), LabDisk(random.Random(0))
    wal = WriteAheadLog("fuzz", "disk", 1_024, EMPTY)
    index = 1
    for _ in range(choices.below(MAX_ACTIONS)):
        if choices.below(3) < 2:
            index += 1
            wal.append(index, 1, choices.pick((REGULAR, REGULAR, CONFIG)) + choices.blob() * choices.pick((1, 30)))
            continue
        numbers = [choices.pick((index, index + 1, 2, *INTEGERS[2:])) for _ in range(2)]
        wal._put(choices.below(6), wal_format.INDEX_TERM.pack(*numbers)[: choices.pick((16, 8, 3))] + choices.blob())
        if choices.below(2):
            disk.submit(0, wal.take())
            wal.flushed()
    disk.submit(0, wal.take())
    while disk.batches:
        disk.finish_batch()
    for name in disk.names():
        file = disk.files[name]
        header = wal_format.read_header(bytes(file), segment_number(name) or 0)
        assert isinstance(header, wal_format.SegmentHeader)
        payload = encode(choices.mutate(wal_format.SegmentHeader, tree_of(header), {}))
        file[: wal_format.SECTOR] = segment_header(payload, header.segment)
        disk.files[name] = bytearray(choices.corrupt(bytes(file)))
    identity = DiskIdentity("fuzz", "a", "disk", 1, "id", {"a": "disk"}, "voter", 0, choices.pick((0, 1 << 32 | 600)))
    with contextlib.suppress(CorruptWalError, ForeignWalError, MissingSnapshotError):
        read_data_dir(disk, identity, fresh=False).open_log(identity, RaftState(), 1_024)


def segment_header(payload: bytes, segment: int) -> bytes:
    prefix = wal_format._HEADER_PREFIX
    filled = payload[: wal_format.SECTOR - prefix.size].ljust(wal_format.SECTOR - prefix.size, b"\xa5")
    check = wal_format._file_check(len(payload), segment, filled)
    return prefix.pack(wal_format.MAGIC, len(payload), check, segment) + filled


@functools.cache
def _busy_state() -> tuple[StateMachine, list[Any]]:
    """Return a state machine with records of many kinds, and the single chunk of its snapshot."""
    machine = generate_log(1, 150).machine
    return machine, msgspec.msgpack.decode(machine.begin_snapshot().chunk(1 << 30) or b"")


def _forge_snapshot(choices: Choices) -> bytes:
    machine, (state_header, slices) = _busy_state()
    kinds = {table.name: table.kind for table in Store().tables.values()}
    slices = [[name, list(records)] for name, records in slices]
    for _ in range(choices.below(4)):
        name, records = choices.pick(slices)
        at = choices.below(len(records))
        records[at] = choices.mutate(kinds[name], records[at], {})
    if choices.below(4):
        state_header = [*state_header[:-1], b"else"]  # With another schema, the state hash is not compared.
    chunk = [state_header, slices]
    header = tree_of(SnapshotHeader("fuzz", machine.index, 1, initial_config({"a": "disk"})))
    if choices.below(4) == 3:
        chunk, header = choices.mutate(StateChunk, chunk, {}), choices.mutate(SnapshotHeader, header, {})
    return choices.corrupt(snapshot_file(encode([header, [Nested(StateChunk, chunk)]])))


def fuzz_snapshot(data: bytes) -> None:
    """Restore a snapshot with arbitrary records and valid checksums."""
    file = _forge_snapshot(Choices(data))
    parser, restore = SnapshotParser(), SnapshotRestore()
    with contextlib.suppress(InvalidSnapshotError, CorruptStateError):
        for at in range(0, len(file), 10_000):
            for chunk in parser.feed(file[at : at + 10_000]):
                restore.feed(chunk)
        parser.finish()
        restore.finish()


def fuzz_backup(data: bytes) -> None:
    """Verify a backup with an arbitrary header, state and history, and valid checksums."""
    choices = Choices(data)
    state = _forge_snapshot(choices)
    header = backup_format.BackupHeader(backup_format.VERSION, "1", "fuzz", "a", 1, 1, len(state))
    forged: Any = msgspec.Raw(encode(choices.mutate(backup_format.BackupHeader, tree_of(header), {})))
    rows: Any = msgspec.Raw(encode(choices.mutate(list[Task], tree_of([*_busy_state()[0].tasks.values()][:2]), {})))
    file = choices.corrupt(b"".join(backup_format.write(forged, [state], [rows])))
    with contextlib.suppress(backup_format.InvalidBackupError):
        verify_backup(io.BytesIO(file))


TARGETS: dict[str, Callable[[bytes], None]] = {
    "frames": fuzz_frames,
    "commands": fuzz_commands,
    "wal": fuzz_wal,
    "snapshot": fuzz_snapshot,
    "backup": fuzz_backup,
}
