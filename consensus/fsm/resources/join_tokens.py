"""Join tokens, which let new peers join the cluster.

Invariants:
- A token admits no more peers than its use limit, and none after it expires.
- A peer that repeats its join request gets the same result.
- If two joining peers request the same ID, only one gets it.
"""

from collections.abc import Callable
from hmac import compare_digest
from typing import Any

from msgspec.structs import replace

from quorate.consensus.fsm.records.core import JoinTokenRecord
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import Applied, CreateJoinToken, Done, Join, RevokeJoinToken, reject
from quorate.consensus.protocol.commands.cluster import DIGEST_BYTES

MAX_TOKENS = 256
RETENTION_MS = 24 * 3_600_000
"""How long an expired token is retained, so that peers can finish an interrupted join."""

REVOKED_DIGEST = bytes(DIGEST_BYTES)
"""Stored instead of the hash of a peer's secret to stop that peer from rejoining. No known secret has this hash."""

UNKNOWN_TOKEN = reject("unknown_join_token", field="token")


def create(store: Store, command: CreateJoinToken) -> Applied:
    if command.name in store.join_tokens.records:
        return reject("join_token_exists", field="name", name=command.name)
    expired = [name for name, known in store.join_tokens.records.items() if known.until_age + RETENTION_MS <= store.age]
    if len(store.join_tokens.records) - len(expired) >= MAX_TOKENS:
        return reject("too_many_join_tokens", limit=MAX_TOKENS)
    for name in sorted(expired):
        store.join_tokens.drop(name)
    until = store.age + command.ttl_ms
    record = JoinTokenRecord(command.name, command.secret, command.uses, until, command.role, command.principal)
    store.join_tokens.put(record.name, record)
    return Done([str(store.scheduling_ms + command.ttl_ms)])


def revoke(store: Store, command: RevokeJoinToken) -> Applied:
    token = store.join_tokens.records.get(command.name)
    if token is None or (command.peer and command.peer not in token.joined):
        return UNKNOWN_TOKEN
    if command.peer:
        store.join_tokens.put(token.name, replace(token, joined={**token.joined, command.peer: REVOKED_DIGEST}))
    else:
        store.join_tokens.drop(token.name)
    return Done()


def join(store: Store, command: Join) -> Applied:
    token = store.join_tokens.records.get(command.name)
    if token is None or not compare_digest(token.secret, command.secret):
        return UNKNOWN_TOKEN
    if (peer := joined_peer_id(token, command.joiner)) and token.until_age + RETENTION_MS > store.age:
        return Done([peer, token.role])
    if token.until_age <= store.age:
        return reject("join_token_expired", field="token")
    if len(token.joined) >= token.uses:
        return reject("join_token_exhausted", field="token")
    if _is_taken(store, command.peer):
        return reject("peer_exists", field="id", peer=command.peer)
    joined = {**token.joined, command.peer: command.joiner}
    store.join_tokens.put(token.name, replace(token, joined=joined))
    return Done([command.peer, token.role])


def joined_peer_id(token: JoinTokenRecord, joiner: bytes) -> str:
    """Return the ID under which a peer has already joined with this token, or ""."""
    for peer, known in token.joined.items():
        if compare_digest(known, joiner):
            return peer
    return ""


def _is_taken(store: Store, peer: str) -> bool:
    return peer in store.sessions.records or any(peer in token.joined for token in store.join_tokens.records.values())


def accepts_joins(store: Store, age: int) -> bool:
    """Return whether any token allows a peer to start or resume joining at the given age of the cluster."""
    return any(
        token.until_age + (RETENTION_MS if token.joined else 0) > age for token in store.join_tokens.records.values()
    )


APPLY: dict[type, Callable[[Store, Any], Applied]] = {CreateJoinToken: create, RevokeJoinToken: revoke, Join: join}
