"""Commands for join tokens, which admit peers that are not in the cluster file.

Invariant: the log contains only hashes of the token's secret and of the joining peer's secret.
"""

from typing import Annotated, Literal

import msgspec

from quorate.consensus.protocol.commands.coordination import Text

DIGEST_BYTES = 32
MAX_USES = 64
MAX_TOKEN_TTL_MS = 30 * 24 * 3_600_000

JoinTokenName = Annotated[str, msgspec.Meta(pattern=r"^[a-z0-9]{6,31}\Z")]
Digest = Annotated[bytes, msgspec.Meta(min_length=DIGEST_BYTES, max_length=DIGEST_BYTES)]
"""The SHA-256 hash of a random 256-bit secret."""
PeerName = Annotated[str, msgspec.Meta(pattern=r"^[a-z0-9][a-z0-9-]{0,30}\Z")]


class CreateJoinToken(
    msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="create_join_token"
):
    """Create a token that admits up to `uses` peers in the given role for `ttl_ms`.

    Result: the expiry time in Unix milliseconds. The command is rejected if the name is in use or too many tokens
    exist.
    """

    name: JoinTokenName
    secret: Digest
    uses: Annotated[int, msgspec.Meta(ge=1, le=MAX_USES)]
    ttl_ms: Annotated[int, msgspec.Meta(ge=1, le=MAX_TOKEN_TTL_MS)]
    role: Literal["voter", "nonvoter"]
    principal: Text = ""


class RevokeJoinToken(
    msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="revoke_join_token"
):
    """Revoke a join token, including joins in progress. If `peer` is set, revoke it only for that peer."""

    name: JoinTokenName
    peer: Annotated[str, msgspec.Meta(pattern=r"^([a-z0-9][a-z0-9-]{0,30})?\Z")] = ""


class Join(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="join"):
    """Redeem a join token for the peer ID `peer`. `joiner` is the hash of the joining peer's own secret.

    Result: the assigned ID and role. The same joiner always gets the same result, even after the token has expired, so
    an interrupted join can resume. The command is rejected if the token is unknown, expired or used up, or if the ID is
    in use.
    """

    name: JoinTokenName
    secret: Digest
    joiner: Digest
    peer: PeerName
