"""Keeps the revocation lists of all shards equal.

Every peer remembers the list that each other shard last reported. While that differs from its own shard's committed
list, the peer sends the entries that the other shard lacks and commits those that its own shard lacks. Nothing about
the delivery is stored: a peer that starts knows no other list, so it compares them all once.

Invariants:
- A shard counts as reached only when it has reported an entry as committed.
- A new shard accepts no client's credentials before it has the revocations of an existing shard.
- No request is sent while all lists are equal.
"""

import asyncio
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

import msgspec
from msgspec.structs import astuple

from quorate.api.credentials import EXCHANGE_REVOCATIONS as EXCHANGE
from quorate.api.credentials import (
    MAX_EXCHANGED,
    RevocationEntry,
    RevocationExchangeInfo,
    RevocationExchangeRequest,
)
from quorate.consensus.peer import Peer
from quorate.consensus.protocol.revocations import Revocation, Revocations, is_credential, is_newer
from quorate.node.admission.errors import ProblemError
from quorate.node.http.gateway import PeerGateway
from quorate.node.http.shards.client import ShardClient
from quorate.node.http.shards.ownership import Ownership

TIMEOUT_S: Final = 5.0
FLUSH_S: Final = 3.0
"""How long a request waits for the other shards before it reports them as pending."""
MIN_RETRY_S: Final = 0.1
MAX_RETRY_S: Final = 2.0
COMMIT_POLL_S: Final = 0.01


class RevocationExchange:
    def __init__(
        self, peer: Peer, gateway: PeerGateway, ownership: Ownership, client: ShardClient, *, requires_auth: bool
    ) -> None:
        self._peer = peer
        self._gateway = gateway
        self._ownership = ownership
        self._client = client
        self._reported: dict[str, Revocations] = {}
        self._assumed: Revocations | None = None if requires_auth else {}
        """The list of a shard that has not reported yet. Without authentication, there is no reason to ask for it."""
        self._has_default_list = asyncio.Event()
        self._polled: Revocations | None = None

    @property
    def _others(self) -> list[str]:
        return [name for name in self._ownership.map.names if name != self._ownership.local]

    @property
    def _committed(self) -> Revocations:
        return self._peer.raft.contacts.committed.revocations

    def poll(self) -> None:
        """Start an exchange with every shard if the committed list has changed."""
        if not self._ownership.local or self._polled is self._committed:
            return
        self._polled = self._committed
        for shard in self._others:
            self._client.tasks.start(f"revocations of shard {shard}", partial(self._retry, shard))

    async def wait_if_new_shard(self, *, is_new_peer: bool) -> None:
        """Wait until a new shard can check credentials, or raise `ProblemError` (503).

        A shard that owns a namespace does not wait, because it fetched the revocations of the previous owner.
        """
        ownership = self._ownership
        if self._assumed is not None or self._has_default_list.is_set() or ownership.local == ownership.map.default:
            return
        if ownership.has_received_namespace() or (ownership.record is None and not is_new_peer):
            return
        try:
            await asyncio.wait_for(self._has_default_list.wait(), FLUSH_S)
        except TimeoutError:
            detail = (
                f"the new shard {ownership.local!r} cannot check credentials until it has fetched the revocation list "
                f"from shard {ownership.map.default!r}; see /readyz?verbose, retry shortly or use another shard"
            )
            raise ProblemError(503, "shard_unreachable", detail, retry_after_s=1) from None

    def pending_shards(self, entries: Sequence[Revocation]) -> list[str]:
        """Return the other shards that have not confirmed all of the entries."""
        return [
            shard for shard in self._others if any(is_newer(self._reported.get(shard, {}), entry) for entry in entries)
        ]

    async def flush(self, index: int, available_s: float) -> tuple[list[str], list[str]]:
        """Send the list as of log index `index` to the shards that lack it, using at most half of the available time.

        Return the members of the reached shards that have not stored it yet, and the shards that were not reached.
        """
        members: list[str] = []
        shards = self._others

        async def push(shard: str) -> None:
            with suppress(ProblemError):
                members.extend(await self.exchange(shard))

        entries: list[Revocation] | None = None
        with suppress(TimeoutError):
            async with asyncio.timeout(min(FLUSH_S, available_s / 2)):
                while shards and self._peer.raft.contacts.committed.index < index:  # noqa: ASYNC110 - no event
                    await asyncio.sleep(COMMIT_POLL_S)
                entries = list(self._committed.values()) if shards else []
                await asyncio.gather(*map(push, shards))
        return sorted(members), shards if entries is None else self.pending_shards(entries)

    async def merge(self, entries: Iterable[RevocationEntry], timeout_s: float) -> RevocationExchangeInfo:
        """Commit the entries that another shard sent, and return the resulting list."""
        pending, _ = await self._gateway.revoke(_next_batch(_from_wire(entries), self._committed), timeout_s)
        await self._gateway.read_index(timeout_s)
        return RevocationExchangeInfo(_to_wire(self._committed.values()), pending)

    async def exchange(self, shard: str) -> Sequence[str]:
        """Make both lists equal, or raise `ProblemError`. Return the other shard's members that are behind."""
        pending: Sequence[str] = ()
        while (known := self._reported.get(shard, self._assumed)) != self._committed:
            ours = self._committed
            info = await self._send(shard, [] if known is None else _next_batch(ours.values(), known))
            pending = info.pending
            theirs = {entry.id: entry for entry in _from_wire(info.entries)}
            self._reported[shard] = self._committed if theirs == self._committed else theirs  # Share the memory.
            if _next_batch(theirs.values(), self._committed):
                await self.merge(info.entries, TIMEOUT_S)
            if (known, ours) == (theirs, self._committed):
                raise ProblemError(503, "shard_unreachable", f"shard {shard!r} did not store the revocations")
        if shard == self._ownership.map.default:
            self._has_default_list.set()
        return pending

    async def _send(self, shard: str, entries: Sequence[Revocation]) -> RevocationExchangeInfo:
        body = msgspec.json.encode(RevocationExchangeRequest(_to_wire(entries)))
        try:
            return await self._client.call(shard, EXCHANGE, TIMEOUT_S, body=body)
        except ProblemError as error:
            is_rejected = isinstance(error.__cause__, ProblemError) and error.__cause__.kind == "untrusted_peer"
            if is_rejected and self._peer.raft.removed:  # This peer reports its own removal, which the shard has.
                return RevocationExchangeInfo(_to_wire(self._committed.values()), ())
            raise

    async def _retry(self, shard: str) -> None:
        delay_s = MIN_RETRY_S
        while not self._peer.raft.removed and not self._peer.replica.retirement:
            with suppress(ProblemError):
                await self.exchange(shard)
                return
            await asyncio.sleep(delay_s)
            delay_s = min(2 * delay_s, MAX_RETRY_S)


def _next_batch(entries: Iterable[Revocation], stored: Revocations) -> list[Revocation]:
    """Select entries that a list lacks. Removals and deletions come first, because a full list still accepts them."""
    missing = [entry for entry in entries if is_newer(stored, entry)]
    return ([entry for entry in missing if not is_credential(entry)] or missing)[:MAX_EXCHANGED]


def _to_wire(entries: Iterable[Revocation]) -> list[RevocationEntry]:
    return [RevocationEntry(*astuple(entry)) for entry in entries]


def _from_wire(entries: Iterable[RevocationEntry]) -> list[Revocation]:
    """Convert the entries that this release can store. A newer shard may respond with others."""
    converted = []
    for entry in entries:
        with suppress(msgspec.ValidationError):
            valid = msgspec.convert(msgspec.to_builtins(entry), RevocationEntry)
            converted.append(Revocation(*astuple(valid)))
    return converted
