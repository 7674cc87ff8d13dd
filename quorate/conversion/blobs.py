"""References to blobs, the files that hold the large parts of a value.

A value is stored as JSON in which `{"$quorate": "blob", "id": ...}` stands for large `bytes`, and
`{"$quorate": "document", "id": ...}` stands for any other large part.

Invariants:
- A blob's ID depends only on its namespace and content, and states its size and namespace.
- A document contains no references to blobs, so the stored JSON names every blob that a value needs.
- The converters escape the tag key in user data, so data is never mistaken for a reference.
"""

import hashlib
import re
from collections.abc import Callable, Collection, Iterable
from typing import Any, Final

import msgspec
from xxhash import xxh3_64

from quorate.conversion.plain import SCALARS, TAG, ConversionError, encode_json, get_tag, has_marker

INLINE_BYTES: Final = 64 * 1024
"""A larger value is stored as a blob."""
JOURNALED_INLINE_BYTES: Final = 8 * 1024
"""Replaces `INLINE_BYTES` for the results of steps and child tasks, a few hundred of which would fill a journal."""
STORED_MAX_BYTES: Final = 256 * 1024
"""Limit on the part of a value that cannot move into blobs, such as references to the results of other tasks."""
VALUE_MAX_BYTES: Final = 64 * 1024 * 1024
"""The default limit on a value, including its blobs."""
PARTS_MAX: Final = 256
"""A container with more items becomes one document, even if some of them are large `bytes`."""
PART_MIN_BYTES: Final = 1_024
QUICK_DEPTH: Final = 2
"""How deep every value is searched for large `bytes`, which saves encoding them to find the value's size."""
SEARCH_DEPTH: Final = 8
"""How deep a large value is searched. Deeper `bytes` stay in a document, as base64."""

BLOB_PATTERN: Final = r"[0-9a-f]{48}-[1-9][0-9]{0,11}-[A-Za-z0-9][A-Za-z0-9._-]{0,62}"
REFERENCE: Final = re.compile(rb'\{"\$quorate":"(blob|document)","id":"(%b)"' % BLOB_PATTERN.encode())
"""Matches the start of a reference in compact JSON. It cannot match inside a string, where quotes are escaped."""
WHOLE_REFERENCE: Final = re.compile(REFERENCE.pattern + rb'(,"tagged":true)?\}')
"""Matches a stored reference. The flag marks `bytes` without an annotation, whose JSON form is a tagged object."""

REFERENCE_MARKER: Final = b'{"$quorate":"'
"""Data that lacks these bytes has no references, which is much faster to test than `REFERENCE`."""

BlobId = str


class BlobHash:
    """Computes a blob's ID: a SHA-256 prefix against forged collisions, then a checksum that is fast to verify."""

    def __init__(self, namespace: str) -> None:
        self._namespace = namespace
        self._digest = hashlib.sha256(namespace.encode() + b"\0")
        self._checksum = xxh3_64()
        self._size_bytes = 0

    def update(self, chunk: bytes) -> None:
        self._digest.update(chunk)
        self._checksum.update(chunk)
        self._size_bytes += len(chunk)

    @property
    def blob(self) -> BlobId:
        return f"{self._digest.hexdigest()[:32]}{self._checksum.hexdigest()}-{self._size_bytes}-{self._namespace}"


def identify(namespace: str, data: bytes) -> BlobId:
    digest = BlobHash(namespace)
    digest.update(data)
    return digest.blob


def size_of(blob: BlobId) -> int:
    return int(blob.split("-", 2)[1])


def namespace_of(blob: BlobId) -> str:
    return blob.split("-", 2)[2]


def is_intact(blob: BlobId, chunks: Iterable[bytes]) -> bool:
    """Return whether content matches the checksum in a blob's ID."""
    checksum = xxh3_64()
    for chunk in chunks:
        checksum.update(chunk)
    return checksum.hexdigest() == blob[32:48]


def find_blobs(stored: bytes) -> list[BlobId]:
    """Return the ID in each reference of a stored value."""
    if not has_marker(stored, REFERENCE_MARKER):
        return []
    return [blob.decode() for _, blob in REFERENCE.findall(stored)]


def value_size(stored: bytes) -> int:
    """Return the size of a stored value with each reference counted as its blob."""
    if not (blobs := find_blobs(stored)):
        return len(stored)
    return len(WHOLE_REFERENCE.sub(b"", stored)) + sum(map(size_of, blobs))


def needs_blobs(data: Any) -> bool:
    """Return whether JSON data is a reference, or a tagged object that cannot be checked without its blobs."""
    return bool(get_tag(data)) and not holds_bytes(data) and REFERENCE.search(encode_json(data)) is not None


def pack(
    data: Any, write: Callable[[bytes], BlobId], *, is_arguments: bool = False, inline_bytes: int = INLINE_BYTES
) -> Any:
    """Replace the large parts of JSON data with references. `write` stores a blob and returns its ID.

    Arguments keep their names and their `$result` references inline, so that a peer can check them.
    """
    return _shrink(data, inline_bytes, write, is_arguments=is_arguments, has_names=is_arguments)


# A nested function that calls itself is a reference cycle, which would keep each value until a full collection.
def _shrink(
    part: Any, limit_bytes: int, write: Callable[[bytes], BlobId], *, is_arguments: bool, has_names: bool = False
) -> Any:
    if type(part) is bytes:
        return {TAG: "blob", "id": write(part)}
    if holds_bytes(part):
        return {TAG: "blob", "id": write(part["value"])} | ({} if is_arguments else {"tagged": True})
    items = _list_items(part)
    if not _contains_bytes(items, QUICK_DEPTH):
        encoded = encode_json(part)
        if len(encoded) <= limit_bytes:
            return part
        must_split = items and (REFERENCE.search(encoded) or (is_arguments and b'$result":' in encoded))
        keeps_names = has_names and 0 < len(items) <= PARTS_MAX
        if not (must_split or keeps_names or _contains_bytes(items, SEARCH_DEPTH)):
            return {TAG: "document", "id": write(encoded)}
    share_bytes = max(limit_bytes // len(items), PART_MIN_BYTES)
    shrunk = [_shrink(item, share_bytes, write, is_arguments=is_arguments) for item in items]
    return dict(zip(part, shrunk, strict=True)) if isinstance(part, dict) else shrunk


def _list_items(data: Any) -> Collection[Any]:
    return data.values() if isinstance(data, dict) else data if isinstance(data, list) else ()


def _contains_bytes(items: Collection[Any], depth: int) -> bool:
    """Return whether there are large `bytes` within `depth` levels of containers that can be split."""
    if len(items) > PARTS_MAX:
        return False
    types = set(map(type, items))
    if bytes in types or depth == 1 or types <= SCALARS:
        return bytes in types
    return any(_contains_bytes(_list_items(item), depth - 1) for item in items)


def holds_bytes(data: Any) -> bool:
    """Return whether JSON data is a tagged object that holds large `bytes` as they are, instead of base64."""
    return type(data) is dict and type(data.get("value")) is bytes and data.get(TAG) == "bytes"


def unpack(stored: bytes, read: Callable[[BlobId], bytes], decode: Callable[[bytes], Any] = msgspec.json.decode) -> Any:
    """Decode a stored value, and replace its references with the content that `read` returns."""
    if not (blobs := set(find_blobs(stored))):
        return decode(stored)
    return _expand(decode(stored), blobs, read, decode)


def _expand(data: Any, blobs: set[BlobId], read: Callable[[BlobId], bytes], decode: Callable[[bytes], Any]) -> Any:
    if type(data) is list:
        return [_expand(item, blobs, read, decode) for item in data]
    if type(data) is not dict:
        return data
    kind = get_tag(data)
    blob = data.get("id")
    if kind not in ("blob", "document") or type(blob) is not str or blob not in blobs:
        return {name: _expand(item, blobs, read, decode) for name, item in data.items()}
    if kind == "blob":
        return {TAG: "bytes", "value": read(blob)}
    try:
        # A document can hold the results of many dependencies, each in its own span.
        return decode(read(blob)[slice(*data.get("span", [None]))])
    except (msgspec.DecodeError, TypeError, ValueError) as error:
        raise ConversionError(f"a large value is not valid JSON: {error}") from None
