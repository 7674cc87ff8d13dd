"""The components with which a peer takes part in a sharded cluster."""

from typing import Final

from quorate.api.shards import LEADER_HEADER, SHARD_HEADER, SHARD_MAP_HEADER
from quorate.consensus.peer import Peer
from quorate.node.http.blob_gateway import BlobGateway
from quorate.node.http.gateway import PeerGateway
from quorate.node.http.settings import HistoryList, ShardSettings
from quorate.node.http.shards.client import IsTrusted, ShardClient
from quorate.node.http.shards.outbox import OutboxDelivery
from quorate.node.http.shards.ownership import Ownership
from quorate.node.http.shards.revocations import RevocationExchange
from quorate.scheduling.model.shards import ShardMap

UNKNOWN_SHARD: Final = "(unknown)"
"""Stands for a shard that is missing from this peer's cluster file, and is therefore unreachable."""


class Sharding:
    """Creates, starts and stops these components. In an unsharded cluster, it starts no task and sends nothing."""

    def __init__(
        self,
        peer: Peer,
        settings: ShardSettings,
        gateway: PeerGateway,
        blobs: BlobGateway,
        history: HistoryList,
        is_trusted: IsTrusted,
        *,
        requires_auth: bool,
    ) -> None:
        self._peer = peer
        self.settings = settings
        self.client = ShardClient(settings, peer.id, is_trusted)
        self.ownership = Ownership(peer, settings, gateway, history, self.client)
        self.outbox = OutboxDelivery(peer, gateway, blobs, self.ownership, self.client)
        self.revocations = RevocationExchange(peer, gateway, self.ownership, self.client, requires_auth=requires_auth)
        self.ownership.fetch_revocations = self.revocations.exchange

    @property
    def enabled(self) -> bool:
        """Whether the cluster is sharded. The log can say so before this peer has been restarted with the new file."""
        return bool(self.ownership.local)

    @property
    def local(self) -> str:
        """This peer's shard, or "" if the cluster is not sharded."""
        return self.ownership.local

    @property
    def map(self) -> ShardMap:
        """The map by which this peer routes requests."""
        return self.ownership.map

    @property
    def tag(self) -> str:
        """The tag in the IDs of this shard."""
        return self.map.tag_of_shard(self.local)

    def shard_of_id(self, identifier: str) -> str:
        """Return the shard of a task or session. The object may exist even if this peer knows no such shard."""
        return self.map.shard_of_id(identifier) or UNKNOWN_SHARD

    def response_headers(self) -> dict[str, str]:
        local = self.ownership.local
        if not local:
            return {}
        headers = {SHARD_HEADER: local, SHARD_MAP_HEADER: self.ownership.version}
        if leader := self._peer.raft.leader:
            headers[LEADER_HEADER] = leader
        return headers

    def start(self) -> None:
        if self.settings.map is not None:
            self.client.tasks.start("shard ownership", self.ownership.run)
            self.client.tasks.start("shard group", self.ownership.watch_group)
            self._peer.outbox.on_remote_entry = self.outbox.start
            for entry in self._peer.outbox.remote.values():
                self.outbox.start(entry)

    async def stop(self) -> None:
        await self.client.aclose()
