"""Copies the blobs of a submission to the shard that it is sent to."""

from collections.abc import Iterable, Mapping

from quorate.api.endpoint import BINARY
from quorate.api.tasks import UPLOAD_BLOB
from quorate.conversion.blobs import BlobId, namespace_of, size_of
from quorate.node.http.blob_gateway import BlobGateway, transfer_s
from quorate.node.http.shards.client import ShardClient, ShardRequest

TIMEOUT_S = 4.0


async def upload_local_blobs(
    files: BlobGateway, client: ShardClient, shard: str, credentials: Mapping[str, str], blobs: Iterable[BlobId]
) -> None:
    """Upload those of the blobs that this peer has. The other shard should already have the rest."""
    for blob in dict.fromkeys(blobs):
        if not await files.is_local(blob):
            continue
        request = ShardRequest(
            method=UPLOAD_BLOB.method,
            target=f"{UPLOAD_BLOB.path}?namespace={namespace_of(blob)}",
            headers={**credentials, "Content-Type": BINARY, "Content-Length": str(size_of(blob))},
            body=files.read(blob),
            timeout_s=TIMEOUT_S,
            wait_s=transfer_s(size_of(blob)),
        )
        await client.send(shard, request, UPLOAD_BLOB.status)
