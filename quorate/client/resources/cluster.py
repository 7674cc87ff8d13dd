"""Cluster status, membership, pauses, circuit breakers and maintenance operations."""

from collections.abc import Callable, Sequence
from contextlib import aclosing
from functools import partial
from typing import Literal

from quorate.api import cluster as cluster_api
from quorate.api import credentials as credentials_api
from quorate.api import overview as overview_api
from quorate.api import pauses as pauses_api
from quorate.api import shards as shards_api
from quorate.api.cluster import (
    DRAIN_S,
    ERASURE_WAIT_S,
    RELOAD_S,
    ClusterInfo,
    DrainInfo,
    DrainRequest,
    ErasureInfo,
    FeatureLevelInfo,
    FeatureLevelRequest,
    LeaderInfo,
    LeaderTransferRequest,
    MemberChangeInfo,
    MemberRequest,
    ReloadInfo,
    ReloadRequest,
)
from quorate.api.credentials import (
    JoinTokenInfo,
    JoinTokenRequest,
    NewJoinTokenInfo,
    RevocationInfo,
    RevocationRequest,
    RevocationResultInfo,
)
from quorate.api.endpoint import RetrySafety
from quorate.api.overview import PeerFailureInfo
from quorate.api.pauses import BreakerInfo, BreakerResetRequest, PauseInfo, PauseRequest, PauseScope
from quorate.api.shards import SHARD_HEADER, ShardMapInfo
from quorate.client.core import AsyncResource
from quorate.client.protocol.filters import Consistency
from quorate.client.protocol.messages import build_request
from quorate.conversion.durations import Duration, to_seconds
from quorate.errors import ConnectError, OutcomeUnknownError

MemberRole = Literal["voter", "nonvoter"]
DRAIN_POLL_INTERVAL_S = 0.2
ERASURE_POLL_INTERVAL_S = 0.2


class AsyncClusterMethods(AsyncResource):
    """The client methods for cluster status and pauses."""

    async def cluster(self, *, all_shards: bool = False) -> ClusterInfo:
        """Return the members, leader and Raft progress as seen by one peer. This works without quorum.

        Args:
            all_shards: Also report the other shards in `shards`. This takes up to two seconds if one is unreachable.

        Returns:
            The status.
        """
        # With `local=true`, the peer does not contact other shards.
        return await self._transport.call(cluster_api.STATUS, query={"local": None if all_shards else "true"})

    async def pause(self, kind: PauseScope, name: str = "", *, reason: str = "") -> PauseInfo:
        """Stop new attempts from starting. Running attempts continue.

        Args:
            kind: "cluster", "namespace", "queue", "handler" or "peer".
            name: Name of the target. Use `namespace/queue` for a queue, and omit it for the cluster.
            reason: Explanation to record for operators.

        Returns:
            The active pause.
        """
        body = PauseRequest(kind, name, reason)
        return await self._transport.call(pauses_api.PAUSE, body=body, namespace=_paused_namespace(kind, name))

    async def resume(self, kind: PauseScope, name: str = "") -> None:
        """Let tasks start again after a pause or a drain. This succeeds even if the target is not paused.

        Args:
            kind: "cluster", "namespace", "queue", "handler" or "peer".
            name: Name of the target. Use `namespace/queue` for a queue, and omit it for the cluster.
        """
        query = {"kind": kind, "name": name or None}
        await self._transport.call(pauses_api.RESUME, query=query, namespace=_paused_namespace(kind, name))


def _paused_namespace(kind: PauseScope, name: str) -> str:
    """Return the namespace whose shard stores a pause, or "" if the pause belongs to none."""
    return name.partition("/")[0] if kind in ("namespace", "queue") else ""


class AsyncOperations(AsyncResource):
    """Cluster administration, available as `client.operations`."""

    async def shards(self) -> ShardMapInfo:
        """Return the shards with their peers and namespaces, as one peer knows them. An unsharded cluster has none."""
        return await self._transport.call(shards_api.MAP)

    async def add_member(self, peer: str, role: MemberRole = "voter", raft: str = "") -> MemberChangeInfo:
        """Add a peer to the cluster, or change its role or address.

        Args:
            peer: Peer ID.
            role: "voter" or "nonvoter". A new voter is a learner until it has caught up.
            raft: Address for peer traffic, as `host:port`. Defaults to the address that the cluster already knows.

        Returns:
            The peer's ID and its current role.
        """
        return await self._transport.call(cluster_api.ADD_MEMBER, body=MemberRequest(peer, role, raft))

    async def remove_member(self, peer: str) -> MemberChangeInfo:
        """Remove a peer from the cluster, and revoke all certificates issued to it so far.

        Args:
            peer: Peer ID.

        Returns:
            The peer's ID, with the role None, and the members and shards that have not stored the removal yet.

        Raises:
            NotFoundError: The peer is not a member.
        """
        return await self._transport.call(cluster_api.REMOVE_MEMBER, peer)

    async def pauses(self) -> list[PauseInfo]:
        """Return the active pauses, sorted by kind and name."""
        return (await self._transport.call(pauses_api.LIST)).pauses

    async def breakers(self) -> list[BreakerInfo]:
        """Return the circuit breakers that are not closed or have recent failures."""
        return (await self._transport.call(pauses_api.LIST_BREAKERS)).breakers

    async def reset_breaker(self, kind: Literal["handler", "peer"], name: str) -> None:
        """Close a circuit breaker and clear its counters.

        Args:
            kind: "handler" or "peer".
            name: Handler name or peer ID.

        Raises:
            NotFoundError: There is no such breaker.
        """
        await self._transport.call(pauses_api.RESET_BREAKER, body=BreakerResetRequest(kind, name))

    async def transfer_leadership(self, to: str | None = None) -> LeaderInfo:
        """Transfer the Raft leadership, and wait until the new leader has taken over.

        Args:
            to: ID of the new leader. Defaults to the healthiest voter.

        Returns:
            The new leader and its term.

        Raises:
            ConflictError: The peer cannot take over.
        """
        # Without a target, repeating a successful request would move the leadership again.
        retry = RetrySafety.NOT_IDEMPOTENT if to is None else RetrySafety.IDEMPOTENT
        return await self._transport.call(cluster_api.TRANSFER_LEADERSHIP, body=LeaderTransferRequest(to), retry=retry)

    async def raise_level(self, to: int | None = None) -> FeatureLevelInfo:
        """Raise the cluster's feature level, which enables the features of a new version after an upgrade.

        Afterwards, no peer can be downgraded to a version that does not support this level.

        Args:
            to: New level. Defaults to the highest level that all voters support.

        Returns:
            The cluster's feature level.

        Raises:
            ConflictError: A voter is offline or does not support the level.
        """
        return await self._transport.call(cluster_api.RAISE_LEVEL, body=FeatureLevelRequest(to))

    async def erase(self, wait: Duration = ERASURE_WAIT_S) -> ErasureInfo:
        """Remove the values of purged and expired tasks from the data directory of every peer, in all shards.

        The peers take turns to replace their logs, snapshots and history files. The erasure continues after this
        method has returned, and a peer that is offline does its part when it returns. Backups are not changed.

        Args:
            wait: Seconds to wait for the peers that are connected. Defaults to 600.

        Returns:
            The peers that have finished, and those that have not. The erasure is complete if `pending` is empty,
            although the offline non-voters in `absent` have the values until they return.
        """
        deadline = self._backend.deadline_after(to_seconds(wait))
        shards = await self._list_shards()
        for shard in shards:
            await self._transport.call(cluster_api.ERASE, shard=shard)
        for shard in shards:
            while self._backend.now() < deadline and await self._is_erasing(shard):
                await self._backend.sleep(ERASURE_POLL_INTERVAL_S)
        return await self.erasure()

    async def erasure(self) -> ErasureInfo:
        """Return which peers have completed the latest `erase`, in all shards."""
        parts = [await self._transport.call(cluster_api.ERASURE, shard=shard) for shard in await self._list_shards()]
        erased = [peer for part in parts for peer in part.erased]
        pending = [peer for part in parts for peer in part.pending]
        absent = [peer for part in parts for peer in part.absent]
        return ErasureInfo(erased, pending, absent)

    async def _is_erasing(self, shard: str) -> bool:
        """Return whether a connected peer of the shard has yet to complete the erasure."""
        pending = (await self._transport.call(cluster_api.ERASURE, shard=shard)).pending
        status = await self._transport.call(cluster_api.STATUS, query={"local": "true"}, shard=shard)
        return any(member.connected and member.id in pending for member in status.peers)

    async def _list_shards(self) -> list[str]:
        """Return the names of the shards. An unsharded cluster has one without a name."""
        return [shard.name for shard in (await self.shards()).shards] or [""]

    async def drain(self, peer: str, grace_period: Duration = DRAIN_S, *, reason: str = "") -> DrainInfo:
        """Move all tasks and the leadership off a peer, and wait until that is complete.

        The peer claims no tasks until `client.resume("peer", peer)` is called.

        Args:
            peer: Peer ID.
            grace_period: Seconds that running attempts have to finish before they are requeued. Defaults to 60.
            reason: Explanation to record for operators.

        Returns:
            The final state of the drain.

        Raises:
            OutcomeUnknownError: The peer is still draining after the grace period and the client's timeout.
        """
        grace_period = to_seconds(grace_period)
        request = build_request(cluster_api.DRAIN, peer, body=DrainRequest(grace_period, reason))
        response = await self._transport.send(request)
        drain = cluster_api.DRAIN.decode(response.body)
        # The response names the shard of the draining peer. The loop polls only that shard (`local=true`).
        shard = response.headers.get(SHARD_HEADER, "")
        deadline = self._backend.deadline_after(grace_period + self._transport.timeout_s)
        while drain.state != "drained":
            if self._backend.now() > deadline:
                raise OutcomeUnknownError(f"peer {peer} is still draining, with {drain.running} running tasks")
            await self._backend.sleep(DRAIN_POLL_INTERVAL_S)
            status = await self._transport.call(cluster_api.STATUS, query={"local": "true"}, shard=shard)
            found = [DrainInfo(peer, member.state, member.running) for member in status.peers if member.id == peer]
            drain = found[0] if found else DrainInfo(peer, "drained", 0)  # A worker may have left meanwhile.
        return drain

    async def reload(self, peer: str, timeout: Duration = RELOAD_S) -> ReloadInfo:
        """Make a peer load new application code without a restart, and wait until that code serves.

        Running attempts finish on the old code. Peers do not forward this request, so use a client whose only endpoint
        is that peer.

        Args:
            peer: Peer ID.
            timeout: Seconds for the imports and the start hooks. Defaults to 60.

        Returns:
            The peer's ID and the duration of the reload.

        Raises:
            ConflictError: The new code has failed to start or needs a restart, or another peer has received the
                request. The old code keeps serving.
        """
        timeout_s = to_seconds(timeout)
        wait_s = 2 * timeout_s  # The peer first completes a reload that is in progress.
        return await self._transport.call(cluster_api.RELOAD, peer, body=ReloadRequest(timeout_s), wait_s=wait_s)

    async def backup(self, write: Callable[[bytes], object]) -> None:
        """Download a backup of the cluster. Verify it with `quorate snapshot inspect`.

        Args:
            write: Function that receives each chunk, such as the `write` method of a binary file.

        Raises:
            ConnectError: The download was interrupted.
        """
        request = build_request(cluster_api.BACKUP, wait_s=cluster_api.BACKUP_WAIT_S)
        head = await self._transport.send(request, is_streamed=True)
        async with aclosing(self._transport.read(request, head)) as chunks:
            while True:
                try:
                    chunk = await anext(chunks, None)
                except OSError as error:  # `write` is outside this block, so a full disk is not a `ConnectError`.
                    raise ConnectError(f"the download from {head.endpoint} was interrupted: {error}") from error
                if chunk is None:
                    return
                await self._backend.call(partial(write, chunk))

    async def create_join_token(
        self,
        *,
        uses: int | None = None,
        ttl: Duration | None = None,
        role: Literal["voter", "nonvoter", "worker"] = "nonvoter",
    ) -> NewJoinTokenInfo:
        """Create a token with which new peers can join the cluster.

        Args:
            uses: Number of peers that may join with the token. The default is 1.
            ttl: Lifetime of the token, in seconds. The default is one hour.
            role: Role of the joining peers. A token for workers takes neither `uses` nor `ttl`, and is valid until it
                is revoked.

        Returns:
            The token, whose secret cannot be retrieved again.
        """
        body = JoinTokenRequest(uses, None if ttl is None else to_seconds(ttl), role)
        return await self._transport.call(credentials_api.CREATE_JOIN_TOKEN, body=body)

    async def join_tokens(self) -> Sequence[JoinTokenInfo]:
        """Return the join tokens, without their secrets, and the peers that have used them."""
        return (await self._transport.call(credentials_api.LIST_JOIN_TOKENS)).tokens

    async def revoke_join_token(self, token_id: str) -> None:
        """Revoke a join token. Its workers are disconnected, but other peers that have joined remain members.

        Args:
            token_id: ID of the token.

        Raises:
            NotFoundError: The token does not exist.
        """
        await self._transport.call(credentials_api.REVOKE_JOIN_TOKEN, token_id)

    async def revoke(self, *, tokens: Sequence[str] = (), certificates: Sequence[str] = ()) -> RevocationResultInfo:
        """Revoke bearer tokens or certificates on all peers, and end their open requests and connections.

        Args:
            tokens: Names or SHA-256 hashes of tokens, as in the token file.
            certificates: Client or peer certificates, each as PEM text or as a serial number in hex.

        Returns:
            The revocations, and the members and shards that have not stored them yet. They receive them automatically.
            Repeat the call to check again.

        Raises:
            TypeError: An argument is a single string instead of a sequence of strings.
            NotFoundError: The responding peer has no token with one of the names.
            ConflictError: The revocation list is full.
        """
        if isinstance(tokens, str) or isinstance(certificates, str):
            raise TypeError("`tokens` and `certificates` must be sequences of strings, such as tokens=['ci']")
        body = RevocationRequest(list(tokens), list(certificates))
        return await self._transport.call(credentials_api.REVOKE_CREDENTIALS, body=body)

    async def revocations(self, consistency: Consistency = "linearizable") -> Sequence[RevocationInfo]:
        """List the revoked tokens, certificates and peer identities.

        Args:
            consistency: "linearizable", or "stale" to read one peer's local state without quorum.

        Returns:
            The revocations, oldest first, each with the shards that have not confirmed it yet.
        """
        listed = await self._transport.call(credentials_api.LIST_REVOCATIONS, query={"consistency": consistency})
        return listed.revocations

    async def delete_revocation(self, revocation_id: str) -> None:
        """Delete a revocation. The credential becomes valid again, unless it has expired or left the token file.

        Args:
            revocation_id: ID of the revocation.

        Raises:
            NotFoundError: The revocation does not exist.
        """
        await self._transport.call(credentials_api.DELETE_REVOCATION, revocation_id)

    async def failures(self, consistency: Consistency = "linearizable") -> Sequence[PeerFailureInfo]:
        """List recent peer failures.

        Args:
            consistency: "linearizable", or "stale" to read one peer's local state without quorum.

        Returns:
            The failures with their impact and recovery progress, newest first.
        """
        return (await self._transport.call(overview_api.PEER_FAILURES, query={"consistency": consistency})).failures
