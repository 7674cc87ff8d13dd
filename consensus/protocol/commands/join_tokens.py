"""How a peer that nobody has named comes in.

Law: the secret of an invitation and that of a newcomer never stand in the log, only what they hash to.
"""

from typing import Annotated, Literal

import msgspec

from quorate.consensus.protocol.commands.coordination import Text

DIGEST_BYTES = 32
MAX_USES = 64
MAX_TOKEN_TTL_MS = 30 * 24 * 3_600_000

JoinTokenName = Annotated[str, msgspec.Meta(pattern=r"^[a-z0-9]{6,31}\Z")]
Digest = Annotated[bytes, msgspec.Meta(min_length=DIGEST_BYTES, max_length=DIGEST_BYTES)]
"""SHA-256 of a secret that is 256 bits of chance."""
PeerName = Annotated[str, msgspec.Meta(pattern=r"^[a-z0-9][a-z0-9-]{0,30}\Z")]


class CreateJoinToken(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="invite"):
    """So many newcomers may join with that secret, in that role, for so long by the cluster's wall clock.

    Done value: the Unix ms until which it holds. Refused as `invitation_exists` or `too_many_invitations`.
    """

    name: JoinTokenName
    secret: Digest
    uses: Annotated[int, msgspec.Meta(ge=1, le=MAX_USES)]
    ttl_ms: Annotated[int, msgspec.Meta(ge=1, le=MAX_TOKEN_TTL_MS)]
    role: Literal["voter", "nonvoter"]
    principal: Text = ""


class RevokeJoinToken(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="disinvite"):
    """Nobody joins with it any more, also nobody who has begun to. `peer`: only whoever came under this id, and may not
    come again with it. Refused as `no_invitation`.
    """

    name: JoinTokenName
    peer: Annotated[str, msgspec.Meta(pattern=r"^([a-z0-9][a-z0-9-]{0,30})?\Z")] = ""


class Join(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="join"):
    """`newcomer` (the hash of its own secret) comes with an invitation and wants to be called `peer`.

    Done value: the id it has, and its role. The same newcomer again is told the same id and uses nothing up, also when
    the time is over: so an interrupted joining goes on. Refused as `no_invitation`, `invitation_over`,
    `invitation_used_up` or `peer_exists`.
    """

    name: JoinTokenName
    secret: Digest
    joiner: Digest
    peer: PeerName
