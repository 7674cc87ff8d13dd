"""Invitations to join the cluster.

Laws: no more newcomers come with one than it says, and none after its time; whoever has come may repeat it and is told
the same. Of two newcomers that want the same id, one gets it.
"""

from collections.abc import Callable
from hmac import compare_digest
from typing import Any

from msgspec.structs import replace

from quorate.consensus.commands import Applied, Done, Invite, Join, Refused, RevokeInvitation
from quorate.consensus.commands.invitations import DIGEST_BYTES
from quorate.consensus.machine.invitation_records import Invitation
from quorate.consensus.machine.quoting import quoted
from quorate.consensus.machine.store import Store

MAX_KEPT = 256
KEPT_MS = 24 * 3_600_000
"""After its time an invitation is kept for whoever has begun to join with it."""

NOBODY = bytes(DIGEST_BYTES)
"""In place of a newcomer that may not come again. No secret has this hash, as far as anybody can know."""

NO_INVITATION = Refused(
    "no_invitation",
    "no such invitation; it may have been revoked: ask for another with `quorate members invite`",
    "token",
)


def invite(store: Store, command: Invite) -> Applied:
    if command.name in store.invitations.records:
        return Refused("invitation_exists", "there is an invitation of this name", "name")
    spent = [name for name, known in store.invitations.records.items() if known.until_ms + KEPT_MS <= store.wall_ms]
    if len(store.invitations.records) - len(spent) >= MAX_KEPT:
        return Refused("too_many_invitations", f"there are {MAX_KEPT} invitations; revoke some of them")
    for name in sorted(spent):
        store.invitations.drop(name)
    until = store.wall_ms + command.for_ms
    record = Invitation(command.name, command.secret, command.uses, until, command.role, command.by)
    store.invitations.put(record.name, record)
    return Done([str(until)])


def revoke(store: Store, command: RevokeInvitation) -> Applied:
    found = store.invitations.records.get(command.name)
    if found is None or (command.peer and command.peer not in found.joined):
        return NO_INVITATION
    if command.peer:
        store.invitations.put(found.name, replace(found, joined={**found.joined, command.peer: NOBODY}))
    else:
        store.invitations.drop(found.name)
    return Done()


def join(store: Store, command: Join) -> Applied:
    found = store.invitations.records.get(command.name)
    if found is None or not compare_digest(found.secret, command.secret):
        return NO_INVITATION
    if (peer := who(found, command.newcomer)) and found.until_ms + KEPT_MS > store.wall_ms:
        return Done([peer, found.role])
    if found.until_ms <= store.wall_ms:
        return Refused("invitation_over", "the time of this invitation is over; ask for another", "token")
    if len(found.joined) >= found.uses:
        return Refused("invitation_used_up", "as many have come with this invitation as may; ask for another", "token")
    if _is_taken(store, command.peer):
        return Refused("peer_exists", f"another peer is called {quoted(command.peer)}; choose another id", "id")
    joined = {**found.joined, command.peer: command.newcomer}
    store.invitations.put(found.name, replace(found, joined=joined))
    return Done([command.peer, found.role])


def who(invitation: Invitation, newcomer: bytes) -> str:
    """The id under which it has come before; "" if it has not."""
    for peer, known in invitation.joined.items():
        if compare_digest(known, newcomer):
            return peer
    return ""


def _is_taken(store: Store, peer: str) -> bool:
    return peer in store.sessions.records or any(
        peer in invitation.joined for invitation in store.invitations.records.values()
    )


def is_open(store: Store) -> bool:
    """Whether somebody may come, or go on with what was interrupted."""
    return any(
        invitation.until_ms + (KEPT_MS if invitation.joined else 0) > store.wall_ms
        for invitation in store.invitations.records.values()
    )


APPLY: dict[type, Callable[[Store, Any], Applied]] = {Invite: invite, RevokeInvitation: revoke, Join: join}
