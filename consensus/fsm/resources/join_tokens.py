"""Invitations to join the cluster.

Laws: no more newcomers come with one than it says, and none after its time; whoever has come may repeat it and is told
the same. Of two newcomers that want the same id, one gets it.
"""

from collections.abc import Callable
from hmac import compare_digest
from typing import Any

from msgspec.structs import replace

from quorate.consensus.fsm.records.join_tokens import JoinTokenRecord
from quorate.consensus.fsm.store.quotes import quoted
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import Applied, CreateJoinToken, Done, Join, Refused, RevokeJoinToken
from quorate.consensus.protocol.commands.join_tokens import DIGEST_BYTES

MAX_TOKENS = 256
RETENTION_MS = 24 * 3_600_000
"""After its time an invitation is kept for whoever has begun to join with it."""

REVOKED_DIGEST = bytes(DIGEST_BYTES)
"""In place of a newcomer that may not come again. No secret has this hash, as far as anybody can know."""

UNKNOWN_TOKEN = Refused(
    "no_invitation",
    "no such invitation; it may have been revoked: ask for another with `quorate members invite`",
    "token",
)


def create(store: Store, command: CreateJoinToken) -> Applied:
    if command.name in store.join_tokens.records:
        return Refused("invitation_exists", "there is an invitation of this name", "name")
    spent = [
        name for name, known in store.join_tokens.records.items() if known.until_ms + RETENTION_MS <= store.wall_ms
    ]
    if len(store.join_tokens.records) - len(spent) >= MAX_TOKENS:
        return Refused("too_many_invitations", f"there are {MAX_TOKENS} invitations; revoke some of them")
    for name in sorted(spent):
        store.join_tokens.drop(name)
    until = store.wall_ms + command.ttl_ms
    record = JoinTokenRecord(command.name, command.secret, command.uses, until, command.role, command.principal)
    store.join_tokens.put(record.name, record)
    return Done([str(until)])


def revoke(store: Store, command: RevokeJoinToken) -> Applied:
    found = store.join_tokens.records.get(command.name)
    if found is None or (command.peer and command.peer not in found.joined):
        return UNKNOWN_TOKEN
    if command.peer:
        store.join_tokens.put(found.name, replace(found, joined={**found.joined, command.peer: REVOKED_DIGEST}))
    else:
        store.join_tokens.drop(found.name)
    return Done()


def join(store: Store, command: Join) -> Applied:
    found = store.join_tokens.records.get(command.name)
    if found is None or not compare_digest(found.secret, command.secret):
        return UNKNOWN_TOKEN
    if (peer := joined_peer_id(found, command.joiner)) and found.until_ms + RETENTION_MS > store.wall_ms:
        return Done([peer, found.role])
    if found.until_ms <= store.wall_ms:
        return Refused("invitation_over", "the time of this invitation is over; ask for another", "token")
    if len(found.joined) >= found.uses:
        return Refused("invitation_used_up", "as many have come with this invitation as may; ask for another", "token")
    if _is_taken(store, command.peer):
        return Refused("peer_exists", f"another peer is called {quoted(command.peer)}; choose another id", "id")
    joined = {**found.joined, command.peer: command.joiner}
    store.join_tokens.put(found.name, replace(found, joined=joined))
    return Done([command.peer, found.role])


def joined_peer_id(invitation: JoinTokenRecord, newcomer: bytes) -> str:
    """The id under which it has come before; "" if it has not."""
    for peer, known in invitation.joined.items():
        if compare_digest(known, newcomer):
            return peer
    return ""


def _is_taken(store: Store, peer: str) -> bool:
    return peer in store.sessions.records or any(
        peer in invitation.joined for invitation in store.join_tokens.records.values()
    )


def accepts_joins(store: Store) -> bool:
    """Whether somebody may come, or go on with what was interrupted."""
    return any(
        invitation.until_ms + (RETENTION_MS if invitation.joined else 0) > store.wall_ms
        for invitation in store.join_tokens.records.values()
    )


APPLY: dict[type, Callable[[Store, Any], Applied]] = {CreateJoinToken: create, RevokeJoinToken: revoke, Join: join}
