"""Read and write the stored form of an attempt's values, whose large parts are blobs.

Invariants:
- A worker uses the peer's files directly, and verifies each one that it reads. It asks the peer for a missing or
  corrupt blob.
- A value that a handler produces refers only to the blobs that were written for it.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any, Protocol

import msgspec

from quorate.consensus.protocol.commands import Done
from quorate.consensus.protocol.handler_rpc import FetchBlob, RpcRequest, RpcResponse
from quorate.conversion import blobs
from quorate.conversion.blobs import BlobId
from quorate.conversion.plain import ConversionError, encode_json
from quorate.errors import QuorateError
from quorate.node.handlers.rpc import OperationFailedError, OperationTimeoutError, to_error

TRANSFER_TRIES = 30
"""The number of requests for a blob, each of which waits up to `RPC_TIMEOUT_S` for its transfer."""
ITEM_BYTES = 64
OBJECT_BYTES = 384
"""The memory that decoding adds for each item of an array or object, and for an object that may become a model."""


class ValueLostError(QuorateError):
    """A large value cannot be read, because no reachable peer has an intact copy."""

    is_final = False
    """Whether the unreachable peers have no copy either."""


class NoRoomError(ValueLostError):
    """This peer's disk has no room for a large value. Another peer can run the task."""


class ValueFiles(Protocol):
    def read(self, blob: BlobId, offset: int = 0, size: int = -1) -> bytes: ...

    def write(self, namespace: str, data: bytes) -> BlobId: ...


class DetachedFiles(dict[BlobId, bytes]):
    """Stands in for the files of a peer in a context that has none. It discards what is written."""

    def read(self, blob: BlobId, offset: int = 0, size: int = -1) -> bytes:  # noqa: ARG002
        if blob not in self:
            raise ValueLostError(f"cannot read the large value {blob}: the context is not attached to a peer")
        return self[blob]

    def write(self, namespace: str, data: bytes) -> BlobId:
        return blobs.identify(namespace, data)


NO_FILES = DetachedFiles()


@dataclass(eq=False)
class ValueStore:
    """The values of one attempt. `find_stop_reason` returns why the attempt must stop waiting, or ""."""

    files: ValueFiles
    namespace: str
    call_peer: Callable[[RpcRequest], RpcResponse]
    find_stop_reason: Callable[[], str]
    unreadable: Mapping[BlobId, ValueLostError] | None = None
    """The result of `prefetch`. Reading one of these blobs fails at once."""
    is_measured = False
    loaded_bytes = 0
    """If `is_measured`, an estimate of the memory of all values that have been loaded."""
    _latest = ("", b"")
    """The blob that was read last. The results of many dependencies can share it."""

    def attach(self, files: ValueFiles, call_peer: Callable[[RpcRequest], RpcResponse]) -> None:
        """Serve the next attempt of a cached workflow."""
        self.files = files
        self.call_peer = call_peer

    def release(self) -> None:
        """Free the memory of the blob that was read last."""
        self._latest = ("", b"")

    def load(self, stored: bytes, decode: Callable[[bytes], Any] = msgspec.json.decode) -> Any:
        """Return the JSON data of a stored value, or raise `ValueLostError`."""
        if self.is_measured:
            decode = partial(self._measure, decode)
        return blobs.unpack(stored, self._read, decode)

    def _measure(self, decode: Callable[[bytes], Any], text: bytes) -> Any:
        characters_bytes = len(text) if text.isascii() else 4 * len(text)  # One emoji widens its whole string.
        items = text.count(b",") + text.count(b"[")
        self.loaded_bytes += characters_bytes + ITEM_BYTES * items + OBJECT_BYTES * text.count(b"{")
        return decode(text)

    def _read(self, blob: BlobId) -> bytes:
        if self._latest[0] == blob:
            return self._latest[1]
        if self.unreadable and blob in self.unreadable:
            raise self.unreadable[blob]
        tries = 0
        while (data := self._read_local(blob)) is None:
            tries += 1
            self._check_fetch(blob, self.call_peer(FetchBlob(blob)), tries)
        self._latest = blob, data
        self.loaded_bytes += len(data)
        return data

    def _read_local(self, blob: BlobId) -> bytes | None:
        """Return the peer's copy of a blob, or None if it is missing or corrupt."""
        try:
            data = self.files.read(blob)
        except OSError:
            return None
        return data if blobs.is_intact(blob, [data]) else None

    def _check_fetch(self, blob: BlobId, response: RpcResponse, tries: int) -> None:
        """Raise `ValueLostError` unless it is worth reading a blob again after this response to `FetchBlob`."""
        if isinstance(response, Done):
            error = OperationFailedError("unreadable", "this worker cannot read the peer's copy")
            may_retry = True
        else:
            error = to_error(response)
            may_retry = isinstance(error, OperationTimeoutError) and not self.find_stop_reason()
        if may_retry and tries < TRANSFER_TRIES:
            return
        error_type = NoRoomError if error.reason == "disk_full" else ValueLostError
        lost = error_type(f"cannot read a value of {blobs.size_of(blob):,} bytes: {error}")
        lost.is_final = error.reason in ("blob_lost", "unknown_blob")
        raise lost

    async def prefetch(
        self, wanted: Iterable[BlobId], call_peer: Callable[[RpcRequest], Awaitable[RpcResponse]]
    ) -> dict[BlobId, ValueLostError]:
        """Wait, without holding a thread, until the peer has intact copies. Return the errors of the other blobs."""
        errors = {}
        for blob in dict.fromkeys(wanted):
            tries = 0
            try:
                while await asyncio.to_thread(self._read_local, blob) is None:
                    tries += 1
                    self._check_fetch(blob, await call_peer(FetchBlob(blob)), tries)
            except ValueLostError as error:
                errors[blob] = error
        return errors

    def dump(
        self, data: Any, max_bytes: int, *, is_arguments: bool = False, inline_bytes: int = blobs.INLINE_BYTES
    ) -> tuple[bytes, int]:
        """Return the stored form of JSON data and its size. If that exceeds `max_bytes`, it must be discarded."""
        if data is None or type(data) in (bool, int, float):
            return (stored := encode_json(data)), len(stored)
        written: dict[BlobId, int] = {}

        def write(content: bytes) -> BlobId:
            files = self.files if sum(written.values()) + len(content) <= max_bytes else NO_FILES
            written[blob := files.write(self.namespace, content)] = len(content)
            return blob

        stored = encode_json(blobs.pack(data, write, is_arguments=is_arguments, inline_bytes=inline_bytes))
        if blobs.REFERENCE_MARKER not in stored:
            return stored, len(stored)
        if len(stored) > blobs.STORED_MAX_BYTES or not written.keys() >= set(blobs.find_blobs(stored)):
            raise ConversionError("it contains a reference to a large value, or has too many large parts")
        return stored, blobs.value_size(stored)
