"""Commands that maintain the registry of blobs, the files that hold large values."""

from typing import Annotated

import msgspec

from quorate.conversion.blobs import BLOB_PATTERN

BlobName = Annotated[str, msgspec.Meta(pattern=rf"^{BLOB_PATTERN}\Z")]


class AddBlobs(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="add_blobs"):
    """Register blobs that a peer has flushed, and keep them until a command refers to them or the upload expires."""

    peer: str
    disk: str
    blobs: tuple[BlobName, ...]


class ReportBlobs(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="report_blobs"):
    """State for some registered blobs whether a peer has a flushed copy. Other blobs are ignored."""

    peer: str
    disk: str
    held: dict[BlobName, bool]
