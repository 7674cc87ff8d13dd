"""Join tokens, which let new peers join the cluster.

Invariants:
- A token admits no more peers than its use limit, and none after it expires. A token for workers has neither limit,
  and admits no other peer.
- A peer that repeats its join request gets the same result.
- If two joining peers request the same ID, only one gets it.
"""

from hmac import compare_digest

from msgspec.structs import replace

from quorate.consensus.fsm.records.core import JoinTokenRecord
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import CreateJoinToken, Done, Join, Rejection, RevokeJoinToken
from quorate.consensus.protocol.commands.cluster import DIGEST_BYTES

MAX_TOKENS = 256
RETENTION_MS = 24 * 3_600_000
"""How long an expired token is retained, so that peers can finish an interrupted join."""

REVOKED_DIGEST = bytes(DIGEST_BYTES)
"""Stored instead of the hash of a peer's secret to stop that peer from rejoining. No known secret has this hash."""


def create(store: Store, command: CreateJoinToken) -> Done:
    """Store a join token, delete those past their retention, and return the Unix time at which the new one expires."""
    if command.name in store.join_tokens.records:
        raise Rejection("join_token_exists", field="name", name=command.name)
    expired = [
        name
        for name, known in store.join_tokens.records.items()
        if not known.is_reusable and known.until_age + RETENTION_MS <= store.age
    ]
    if len(store.join_tokens.records) - len(expired) >= MAX_TOKENS:
        raise Rejection("too_many_join_tokens", limit=MAX_TOKENS)
    for name in sorted(expired):
        store.join_tokens.drop(name)
    until = store.age + command.ttl_ms
    record = JoinTokenRecord(command.name, command.secret, command.uses, until, command.role, command.principal)
    store.join_tokens.put(record)
    return Done([str(store.scheduling_ms + command.ttl_ms)])


def revoke(store: Store, command: RevokeJoinToken) -> None:
    """Delete a join token or, if the command names a peer, only stop that peer from repeating its join.

    `token.joined` maps each admitted peer to the hash of its secret, by which a repeated join is recognized. Revoking
    a peer overwrites that hash but keeps the entry, so the peer still counts towards the token's use limit.
    """
    token = store.join_tokens.records.get(command.name)
    if token is None or (command.peer and command.peer not in token.joined):
        raise Rejection("unknown_join_token", field="token")
    if command.peer:
        store.join_tokens.put(replace(token, joined={**token.joined, command.peer: REVOKED_DIGEST}))
    else:
        store.join_tokens.drop(token.name)


def join(store: Store, command: Join) -> Done:
    """Admit a peer with a token, and return its ID and role."""
    token = store.join_tokens.records.get(command.name)
    if token is None or token.is_reusable or not compare_digest(token.secret, command.secret):
        raise Rejection("unknown_join_token", field="token")
    # A peer that has missed the answer repeats its request, and is recognized by `joiner`, the hash of its own secret.
    # It gets the same result until `RETENTION_MS` after the token has expired.
    for peer, joiner in token.joined.items():
        if compare_digest(joiner, command.joiner) and token.until_age + RETENTION_MS > store.age:
            return Done([peer, token.role])
    if token.until_age <= store.age:
        raise Rejection("join_token_expired", field="token")
    if len(token.joined) >= token.uses:
        raise Rejection("join_token_exhausted", field="token")
    tokens = store.join_tokens.records.values()
    # A peer that has joined may not have opened its session yet, so the tokens are searched too.
    if command.peer in store.sessions.records or any(command.peer in other.joined for other in tokens):
        raise Rejection("peer_exists", field="id", peer=command.peer)
    store.join_tokens.put(replace(token, joined={**token.joined, command.peer: command.joiner}))
    return Done([command.peer, token.role])


def accepts_joins(store: Store, age: int) -> bool:
    """Return whether any token allows a peer to start or resume joining at the given age of the cluster."""
    return any(
        token.is_reusable or token.until_age + (RETENTION_MS if token.joined else 0) > age
        for token in store.join_tokens.records.values()
    )
