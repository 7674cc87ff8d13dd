"""The fuzz targets run without atheris, and the inputs with which they found bugs stay fixed."""

import io
import random

import msgspec
import pytest

from quorate.consensus.raft.core.identity import DiskIdentity
from quorate.consensus.raft.core.log import CONFIG
from quorate.consensus.raft.core.recovery import read_data_dir
from quorate.consensus.storage import backup_format, wal_format
from quorate.consensus.storage.wal import EMPTY, WriteAheadLog
from quorate.consensus.storage.wal_recovery import CorruptWalError
from tests.consensus.raft.lab_disk import LabDisk
from tests.fuzz.fields import DEEP
from tests.fuzz.targets import TARGETS, segment_header


@pytest.mark.exhaustive
@pytest.mark.parametrize("name", TARGETS)
def test_target_passes_with_random_input(name: str) -> None:
    for seed in range(2):
        TARGETS[name](random.Random(seed).randbytes(256))


@pytest.mark.parametrize(
    ("kind", "payload"),
    [
        (wal_format.ENTRY, b"short"),
        (wal_format.TRUNCATE, b"short"),
        (wal_format.RESET, b"short"),
        (wal_format.VOTE, b"short"),
        (wal_format.VOTE, bytes(8) + b"\xe4<"),
        (wal_format.ENTRY, wal_format.INDEX_TERM.pack(2, 1) + CONFIG + b"\xc1"),
        (9, bytes(8)),
    ],
)
def test_invalid_wal_record_with_valid_checksum_is_reported_as_corruption(kind: int, payload: bytes) -> None:
    disk, wal = LabDisk(random.Random(0)), WriteAheadLog("fuzz", "disk", 1_024, EMPTY)
    wal._put(kind, payload)
    disk.submit(0, wal.take())
    disk.finish_batch()
    with pytest.raises(CorruptWalError):
        read_data_dir(disk, DiskIdentity("fuzz", "a", "disk", 1, "id", {"a": "disk"}, "voter", 0, 0), fresh=False)


@pytest.mark.parametrize(
    "payload", [b"\x9b", b"\x90", msgspec.msgpack.encode(["c", "d", 1, 0, -1, 0, 0, 0, 0, 0, None])]
)
def test_invalid_segment_header_with_valid_checksum_is_reported_as_corruption(payload: bytes) -> None:
    assert isinstance(wal_format.read_header(segment_header(payload, 1), 1), wal_format.CorruptRecord)


def test_deeply_nested_backup_header_is_reported_as_invalid() -> None:
    header = msgspec.Raw(msgspec.msgpack.encode([backup_format.VERSION, "1", "fuzz", "a", 1, 1, 1, None, DEEP]))
    file = io.BytesIO(b"".join(backup_format.write(header, [], [])))  # type: ignore[arg-type]  # already encoded
    with pytest.raises(backup_format.InvalidBackupError):
        list(backup_format.read(file))
