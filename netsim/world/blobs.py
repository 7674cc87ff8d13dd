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
    """

    def __init__(self) -> None:
        self.flushed: dict[BlobId, bytes] = {}
        self.inbox: dict[str, bytes] = {}
        self.reverted: set[BlobId] = set()

    def take_image(self) -> Callable[[], None]:
        """Copy the files, and return a function that puts the copy back."""
        image = dict(self.flushed)

        def revert() -> None:
            self.reverted |= self.flushed.keys() - image.keys()
            self.flushed, self.inbox = dict(image), {}

        return revert

    def lose_power(self) -> None:
        self.inbox.clear()

    def wipe(self) -> None:
        self.inbox.clear()
        self.flushed.clear()
        self.reverted.clear()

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

    def adopt(self, blob: BlobId) -> bool:
        with contextlib.suppress(KeyError):
            self.flushed[blob] = self.inbox.pop(blob)
            return True
        return False

    def receive(self, blob: BlobId, offset: int, data: bytes) -> bool:
        data = self.inbox.pop(f"{blob}.partial", b"")[:offset] + data
        if len(data) < size_of(blob):
            self.inbox[f"{blob}.partial"] = data
        elif is_intact(blob, [data]):
            self.flushed[blob] = data
        else:
            return False
        return True

    def remove(self, blob: BlobId) -> None:
        self.flushed.pop(blob, None)

    def discard(self, blob: BlobId) -> None:
        self.inbox.pop(blob, None)


def attach_blob(value: bytes, files: SimBlobFiles, namespace: str, label: str) -> bytes:
    """Write a blob that `label` determines, and add a reference to it to a JSON object. Some need several chunks."""
    blob = files.write(namespace, label.encode().ljust(crc32(label.encode()) % 20_000))
    return b'%b,"data":{"$quorate":"blob","id":"%b"}}' % (value[:-1], blob.encode())


class _Writer:
    def __init__(self, files: SimBlobFiles, namespace: str) -> None:
        self._files, self._namespace = files, namespace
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
