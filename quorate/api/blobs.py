"""Uploads and downloads of blobs, the files that hold the large parts of arguments, results and signals."""

from typing import Final, Literal

import msgspec

from quorate.api.endpoint import BINARY, Endpoint, RetrySafety
from quorate.api.parameters import NamespaceQuery

LINKS_HEADER: Final = "Quorate-Blobs"
"""With the value `link`, a response refers to the blobs of a result instead of including their content."""


class BlobInfo(msgspec.Struct):
    """A reference to a blob. It can replace an argument, a signal's value or any part of them.

    Attributes:
        kind: `blob` if the content is a `bytes` value, or `document` if it is JSON.
        id: Blob ID, which is valid in one namespace.
        size: Size of the content in bytes.
        url: Path from which the content can be downloaded.
    """

    kind: Literal["blob", "document"] = msgspec.field(name="$quorate")
    id: str
    size: int
    url: str


class UploadQuery(NamespaceQuery, kw_only=True):
    """The options of an upload.

    Attributes:
        accept: With `local`, only this peer stores the blob, for a submission to its outbox.
    """

    accept: Literal["cluster", "local"] = "cluster"


UPLOAD: Final = Endpoint(
    "POST",
    "/v1/blobs",
    "blob_upload",
    "Upload a large argument. It is deleted unless a task or signal refers to it within ten minutes",
    BlobInfo,
    permission="submit",
    retry=RetrySafety.IDEMPOTENT,
    body_required=True,
    accepts_any_json=True,
    accepts_binary=True,
    status=201,
    query=UploadQuery,
)
DOWNLOAD: Final = Endpoint(
    "GET",
    "/v1/blobs/{id}",
    "blob_download",
    "Download a large argument or result",
    bytes,
    permission="read",
    content_type=BINARY,
    response_headers=("Content-Disposition",),
    namespaced=True,
)
