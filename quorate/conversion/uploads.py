"""Moves the large parts of HTTP requests into blobs, and describes blobs in responses."""

import re
from collections.abc import Mapping
from functools import partial
from typing import Any, Final

from quorate.conversion.blobs import REFERENCE, REFERENCE_MARKER, BlobId, identify, pack, size_of
from quorate.conversion.plain import has_marker

DOCUMENT_TAG: Final = b'{"$quorate":"document"'
_NESTED_REQUESTS: Final = ("task", "on_failure", "partition", "compensate", "signal", "update")
_UNLINKED: Final = re.compile(REFERENCE.pattern + rb'(?!,"size":)')
_LINKED: Final = re.compile(rb'(%b),"size":[0-9]+,"url":"[^"]*"' % REFERENCE.pattern)


class PendingBlobs(dict[BlobId, bytes]):
    """The content of the blobs that a request refers to and that are not stored yet."""

    def add(self, namespace: str, content: bytes) -> BlobId:
        blob = identify(namespace, content)
        self[blob] = content
        return blob

    def pack_request(self, request: Mapping[str, Any], namespace: str) -> dict[str, Any]:
        """Return a copy of a request for a task, schedule or signal, with references in place of its large values."""
        packed = dict(request)
        write = partial(self.add, namespace)
        for name, part in request.items():
            if name == "value" or (name == "args" and isinstance(part, dict | list)):
                packed[name] = pack(part, write, is_arguments=name == "args")
            elif name in _NESTED_REQUESTS and isinstance(part, Mapping):
                packed[name] = self.pack_request(part, namespace)
        return packed


def find_documents(stored: bytes) -> list[BlobId]:
    """Return the blobs of a stored value that hold JSON."""
    return [blob.decode() for kind, blob in REFERENCE.findall(stored) if kind == b"document"]


def add_links(stored: bytes) -> bytes:
    """Add the size and the download path to each reference in a stored value."""
    if not has_marker(stored, REFERENCE_MARKER):
        return stored
    return _UNLINKED.sub(
        lambda found: b'%b,"size":%d,"url":"/v1/blobs/%b"' % (found[0], size_of(found[2].decode()), found[2]), stored
    )


def remove_links(rendered: bytes) -> bytes:
    """Undo `add_links`."""
    return _LINKED.sub(rb"\1", rendered)
