"""Lets a peer authenticate to another shard, and pass on the identity of a caller that has no bearer token.

With TLS, a peer is identified by its certificate. Without TLS, it is identified by its address, as on the Raft port:
it sends a random key, and the recipient fetches the key's hash from the address that its own cluster file lists.

Invariant: `Quorate-Principal` is accepted only from an authenticated peer.
"""

import asyncio
import secrets
from collections.abc import Awaitable, Callable, Mapping
from typing import Final

import msgspec

from quorate.api.shards import FORWARDED_HEADER, PRINCIPAL_HEADER
from quorate.consensus.protocol.revocations import Certificate
from quorate.node.admission.errors import ProblemError
from quorate.node.http.settings import ShardSettings
from quorate.node.security.tokens import hash_token

KEY_HEADER: Final = "Quorate-Peer-Key"
"""In a request, the sender's key. In a response of `/livez`, the hash of the responding peer's key."""
REFETCH_INTERVAL_S: Final = 0.5
"""Minimum time between two requests for one peer's hash, which unauthenticated callers can trigger."""


class Assertion(msgspec.Struct, frozen=True, omit_defaults=True):
    """The caller for which a peer sends a request.

    Attributes:
        principal: The caller's principal, or None if the peer acts for itself.
        certificate: The caller's client certificate, which the recipient checks against its own revocations.
    """

    principal: str | None = None
    certificate: Certificate | None = None


def parse_assertion(text: str) -> Assertion:
    try:
        return msgspec.json.decode(text, type=Assertion)
    except (msgspec.DecodeError, UnicodeError, RecursionError):
        raise untrusted_peer("the header is malformed") from None


def untrusted_peer(reason: str) -> ProblemError:
    detail = f"only a peer of this cluster may act for another principal, but {reason}"
    headers = {"WWW-Authenticate": 'Bearer realm="quorate"'}
    return ProblemError(401, "untrusted_peer", detail, field=PRINCIPAL_HEADER, headers=headers)


class PeerKeys:
    """This peer's key, and the hashes of the keys of other peers. They are used only without TLS."""

    def __init__(self, settings: ShardSettings, fetch_hash: Callable[[str], Awaitable[str]]) -> None:
        self.key = secrets.token_urlsafe(32)
        self._urls = {peer.id: peer.http for peers in settings.peers.values() for peer in peers}
        self._fetch_hash = fetch_hash
        self._hashes: dict[str, str] = {}
        self._fetches: dict[str, tuple[float, asyncio.Future[str]]] = {}

    async def verify(self, headers: Mapping[str, str]) -> str:
        """Return the ID of the peer that sent a request, or raise `ProblemError` (401)."""
        peer = headers.get(FORWARDED_HEADER, "")
        digest = hash_token(headers.get(KEY_HEADER, ""))
        if peer not in self._urls:
            raise untrusted_peer("the sender is not in this peer's cluster file")
        if self._hashes.get(peer) != digest:  # The sender has a new key after each restart.
            self._hashes[peer] = await asyncio.shield(self._fetch(peer)) or self._hashes.get(peer, "")
        if self._hashes[peer] != digest:
            raise untrusted_peer("the sender's key could not be confirmed at its address")
        return peer

    def _fetch(self, peer: str) -> "asyncio.Future[str]":
        now = asyncio.get_running_loop().time()
        latest = self._fetches.get(peer)
        if latest is None or (latest[1].done() and now - latest[0] >= REFETCH_INTERVAL_S):
            latest = self._fetches[peer] = now, asyncio.ensure_future(self._fetch_hash(self._urls[peer]))
        return latest[1]
