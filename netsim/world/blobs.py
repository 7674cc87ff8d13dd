"""The blob files of a simulated host. A power loss deletes those that were not flushed."""

import contextlib
from collections.abc import Callable
from typing import TypeVar
from zlib import crc32

from quorate.conversion.blobs import BlobId, identify, is_intact, size_of

BLOB_JOB_S = 0.002
"""The longest time that an operation on a blob takes."""
SLOW_BLOB_JOB_S = 0.25
"""The same for a slow process. In a run with large values, a third of the processes are slow, so that copies lag."""

T = TypeVar("T")


class SimBlobFiles:
    """Implements `BlobFiles` in memory.

    Attributes:
        flushed: The blobs that survive a power loss.
        inbox: The blobs that were written but not adopted, and the incomplete copies.
        reverted: The blobs that a rollback of the disk has deleted.
        rotted: The blobs that a fault has corrupted or deleted, until they are replaced or removed.
        damaged: The copies that the peer has set aside.
    """

    def __init__(self) -> None:
        self.flushed: dict[BlobId, bytes] = {}
        self.inbox: dict[str, bytes] = {}
        self.reverted: set[BlobId] = set()
        self.rotted: set[BlobId] = set()
        self.damaged: dict[BlobId, bytes] = {}
        self._scrub_position = ""

    def take_image(self) -> Callable[[], None]:
        """Copy the files, and return a function that puts the copy back."""
        image = dict(self.flushed)
        rotted = set(self.rotted)
        damaged = dict(self.damaged)

        def revert() -> None:
            self.reverted |= self.flushed.keys() - image.keys()
            self.flushed = dict(image)
            self.inbox = {}
            self.rotted, self.damaged = set(rotted), dict(damaged)

        return revert

    def lose_power(self) -> None:
        self.inbox.clear()

    def wipe(self) -> None:
        self.inbox.clear()
        self.flushed.clear()
        self.reverted.clear()
        self.rotted.clear()
        self.damaged.clear()
        self._scrub_position = ""

    def names(self) -> list[BlobId]:
        return sorted(self.flushed)

    def list_inbox(self) -> list[BlobId]:
        return sorted(name for name in self.inbox if not name.endswith(".partial"))

    def create(self, namespace: str) -> "_Writer":
        return _Writer(self, namespace)

    def write(self, namespace: str, data: bytes) -> BlobId:
        self.inbox[blob := identify(namespace, data)] = data
        return blob

    def read(self, blob: BlobId, offset: int = 0, size: int = -1) -> bytes:
        if (data := self.flushed.get(blob, self.inbox.get(blob))) is None:
            raise FileNotFoundError(blob)
        return data[offset : None if size < 0 else offset + size]

    def verify(self, blob: BlobId) -> bool:
        return is_intact(blob, [self.flushed.get(blob, b"")])

    def set_aside(self, blob: BlobId) -> None:
        if blob in self.flushed:
            self.damaged[blob] = self.flushed.pop(blob)

    def list_damaged(self) -> list[BlobId]:
        return sorted(self.damaged)

    def recover(self, blob: BlobId) -> bool:
        if is_intact(blob, [self.damaged.get(blob, b"")]):
            self.flushed[blob] = self.damaged.pop(blob)
        return self.verify(blob)

    def remove_damaged(self, blob: BlobId) -> None:
        self.damaged.pop(blob, None)

    def load_scrub_position(self) -> str:
        return self._scrub_position

    def save_scrub_position(self, blob: BlobId) -> None:
        self._scrub_position = blob

    def adopt(self, blob: BlobId) -> bool:
        with contextlib.suppress(KeyError):
            self.flushed[blob] = self.inbox.pop(blob)
            self.rotted.discard(blob)
            return True
        return False

    def receive(self, blob: BlobId, offset: int, data: bytes) -> bool:
        data = self.inbox.pop(f"{blob}.partial", b"")[:offset] + data
        if len(data) < size_of(blob):
            self.inbox[f"{blob}.partial"] = data
        elif is_intact(blob, [data]):
            self.flushed[blob] = data
            self.rotted.discard(blob)
        else:
            return False
        return True

    def remove(self, blob: BlobId) -> None:
        self.flushed.pop(blob, None)
        self.rotted.discard(blob)

    def discard(self, blob: BlobId) -> None:
        self.inbox.pop(blob, None)


def attach_blob(value: bytes, files: SimBlobFiles, namespace: str, label: str) -> bytes:
    """Write a blob that `label` determines, and add a reference to it to a JSON object. Some need several chunks."""
    blob = files.write(namespace, label.encode().ljust(crc32(label.encode()) % 20_000))
    return b'%b,"data":{"$quorate":"blob","id":"%b"}}' % (value[:-1], blob.encode())


class _Writer:
    def __init__(self, files: SimBlobFiles, namespace: str) -> None:
        self._files = files
        self._namespace = namespace
        self._chunks: list[bytes] = []

    def write(self, chunk: bytes) -> None:
        self._chunks.append(chunk)

    def finish(self) -> BlobId:
        return self._files.write(self._namespace, b"".join(self._chunks))

    def abort(self) -> None:
        self._chunks.clear()


class SimBlobs:
    """Implements `BlobPort`. `later` makes a call after a disk's delay, unless the process has died by then."""

    def __init__(self, files: SimBlobFiles, later: Callable[[Callable[[], None]], None]) -> None:
        self.files = files
        self._later = later

    def run(self, job: Callable[[], T], done: Callable[[T | OSError], object]) -> None:
        def work() -> None:
            try:
                result: T | OSError = job()
            except OSError as error:
                result = error
            done(result)

        self._later(work)
