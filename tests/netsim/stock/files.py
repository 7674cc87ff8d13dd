"""Map PySyncObj's file access onto the simulated disk.

The order of operations matches PySyncObj's source: the journal is written through a memory map, the metadata is written
to a temporary file and renamed, and a child process writes the snapshot. Nothing is flushed. Each operation is a
failpoint.
"""

from collections.abc import Callable
from types import ModuleType, SimpleNamespace
from typing import Any

from pysyncobj import journal
from pysyncobj import pickle as its_pickle
from pysyncobj.config import SERIALIZER_STATE

from quorate.netsim.world.disk import SimDisk, SimFile

JOURNAL, META, DUMP = "journal", "journal.meta", "dump"
MIN_FILE_BYTES = 1_024
"""PySyncObj pads its journal to at least this size with zeros."""
Failpoint = Callable[[], None]


class MappedFile:
    """Replaces PySyncObj's `ResizableFile`."""

    def __init__(self, disk: SimDisk, failpoint: Failpoint, name: str, content: bytes) -> None:
        self._disk = disk
        self._failpoint = failpoint
        if name not in disk.files:
            disk.files[name] = SimFile()
            self._write(name, 0, content)
        self._name = name
        data = disk.files[name].data
        data.extend(bytes(max(0, MIN_FILE_BYTES - len(data))))

    def _write(self, name: str, offset: int, values: bytes) -> None:
        self._failpoint()
        self._disk.files[name].write(offset, values)

    def write(self, offset: int, values: bytes) -> None:
        self._write(self._name, offset, values)

    def read(self, offset: int, size: int) -> bytes:
        return bytes(self._disk.files[self._name].data[offset : offset + size])


class MetaFile:
    """Replaces PySyncObj's `MetaStorer`, which writes and renames without flushing."""

    def __init__(self, disk: SimDisk, failpoint: Failpoint, name: str) -> None:
        self._disk = disk
        self._failpoint = failpoint
        self._name = name

    def getMeta(self) -> Any:  # noqa: N802 - named by PySyncObj
        try:
            return its_pickle.loads(bytes(self._disk.files[self._name].data))
        except Exception:  # noqa: BLE001 - PySyncObj also ignores every error here
            return {}

    def storeMeta(self, meta: Any) -> None:  # noqa: N802 - named by PySyncObj
        replace_file(self._disk, self._failpoint, self._name, its_pickle.dumps(meta))


def replace_file(disk: SimDisk, failpoint: Failpoint, name: str, data: bytes) -> None:
    failpoint()
    file = SimFile()
    file.write(0, data)
    failpoint()
    before = disk.files.get(name)
    if before is not None:  # After a power loss, the name may refer to the old or to unwritten contents.
        file.unsynced.insert(0, (0, bytes(before.data), len(before.data)))
    disk.files[name] = file


def open_journal(disk: SimDisk, failpoint: Failpoint) -> Any:
    """Create PySyncObj's real `FileJournal` on the simulated disk."""
    module = ModuleType("pysyncobj.journal")
    module.__package__ = "pysyncobj"
    with open(journal.__file__, encoding="utf-8") as source:
        exec(compile(source.read(), journal.__file__, "exec"), vars(module))  # noqa: S102 - an installed package
    module.ResizableFile = lambda name, defaultContent: MappedFile(disk, failpoint, name, defaultContent)  # type: ignore[attr-defined]  # noqa: N803
    module.MetaStorer = lambda name: MetaFile(disk, failpoint, name)  # type: ignore[attr-defined]
    return module.FileJournal(JOURNAL)


class SimSerializer:
    """Replaces PySyncObj's `Serializer`. It simulates the child process that writes snapshots with a delay."""

    def __init__(
        self, disk: SimDisk, failpoint: Failpoint, after: Callable[..., None], batch: int, alive: Callable[[], bool]
    ) -> None:
        self._disk = disk
        self._failpoint = failpoint
        self._after = after
        self._batch = batch
        self._alive = alive
        self._child = False
        self._done = False
        self._id = 0
        self._sent: dict[Any, int] = {}
        self._incoming: bytes | None = None

    def checkSerializing(self) -> tuple[int, int | None]:  # noqa: N802 - named by PySyncObj
        if not self._child:
            return SERIALIZER_STATE.NOT_SERIALIZING, None
        if not self._done:
            return SERIALIZER_STATE.SERIALIZING, self._id
        self._child, self._sent = False, {}
        return SERIALIZER_STATE.SUCCESS, self._id

    def serialize(self, data: Any, number: int) -> None:
        if self._child:
            return
        self._child, self._done, self._id = True, False, number
        blob = its_pickle.dumps(data)
        self._after(0.05, self._finish, blob)

    def _finish(self, blob: bytes) -> None:
        if self._alive():
            replace_file(self._disk, _no_failpoint, DUMP, blob)
            self._done = True

    def deserialize(self) -> Any:
        return its_pickle.loads(bytes(self._disk.files[DUMP].data))

    def getTransmissionData(self, to: Any) -> tuple[bytes, bool, bool] | None:  # noqa: N802 - named by PySyncObj
        if self._child or DUMP not in self._disk.files:
            return None
        at = self._sent.get(to, 0)
        data = bytes(self._disk.files[DUMP].data[at : at + self._batch])
        self._sent[to] = at + len(data)
        if not data:
            del self._sent[to]
        return data, at == 0, not data

    def setTransmissionData(self, data: Any) -> bool:  # noqa: N802 - named by PySyncObj
        if data is None:
            return False
        part, first, last = data
        if first:
            self._incoming = b""
        elif self._incoming is None:
            return False
        self._incoming = (self._incoming or b"") + part
        if last:
            replace_file(self._disk, self._failpoint, DUMP, self._incoming)
            self._incoming = None
        return bool(last)

    def cancelTransmisstion(self, to: Any) -> None:  # noqa: N802 - named by PySyncObj
        self._sent.pop(to, None)


def _no_failpoint() -> None:
    """Inject no crash. The child process that writes a snapshot keeps running when its peer is killed."""


def fake_os(disk: SimDisk) -> SimpleNamespace:
    """Return a replacement for the `os` module whose `path.isfile` uses the simulated disk."""
    return SimpleNamespace(path=SimpleNamespace(isfile=lambda name: name in disk.files))
