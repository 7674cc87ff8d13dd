"""Schemas and endpoints for revoking bearer tokens and certificates in the whole cluster."""

from collections.abc import Sequence
from datetime import datetime
from typing import Annotated, Final, Literal

import msgspec
from msgspec import Meta

from quorate.api.endpoint import Endpoint, RetrySafety
from quorate.api.parameters import ReadQuery
from quorate.api.types import PATTERN_END

_Token = Annotated[
    str,
    Meta(
        pattern="^([a-z0-9][a-z0-9-]{0,30}|[0-9a-f]{64})" + PATTERN_END,
        description="a token name or a SHA-256 hash in hex",
    ),
]
_Certificate = Annotated[str, Meta(min_length=1, max_length=16_384, description="a PEM certificate or a serial number")]
_Text = Annotated[str, Meta(max_length=80)]
_Time = Annotated[int, Meta(ge=0, le=253_402_300_799_000)]

MAX_EXCHANGED: Final = 128
"""The maximum number of entries that a peer sends to another shard in one request."""


class RevocationRequest(msgspec.Struct, forbid_unknown_fields=True):
    """The credentials to revoke. At least one is required.

    Attributes:
        tokens: Bearer tokens, each given by its name or by its SHA-256 hash in the token file.
        certificates: Client or peer certificates, each given in PEM format or by its serial number in hex.
    """

    tokens: Annotated[list[_Token], Meta(max_length=128)] = []
    certificates: Annotated[list[_Certificate], Meta(max_length=128)] = []


class RevocationInfo(msgspec.Struct, omit_defaults=True):
    """A revoked credential.

    Attributes:
        id: `token:` and the token's hash, `certificate:` and the serial number, or `peer:` and the peer ID.
        kind: `token`, `certificate`, or `peer` for all certificates that a peer had when it was removed.
        principal: Principal that the credential belonged to. Empty if it is unknown.
        revoked_at: When the credential was revoked.
        pending_shards: Shards that have not confirmed the revocation to the responding peer yet.
    """

    id: str
    kind: str
    principal: str
    revoked_at: datetime
    pending_shards: Sequence[str] = ()


class RevocationResultInfo(msgspec.Struct, omit_defaults=True):
    """The result of a committed revocation.

    Attributes:
        revoked: The revoked credentials.
        pending: Members that have not stored the revocation yet. They apply it when they reach the leader.
        pending_shards: Shards that have not been reached yet. They receive the revocation when they become reachable.
    """

    revoked: Sequence[RevocationInfo]
    pending: Sequence[str]
    pending_shards: Sequence[str] = ()


class RevocationListInfo(msgspec.Struct):
    """All revocations, oldest first.

    Attributes:
        revocations: The revoked tokens, certificates and peer identities.
    """

    revocations: Sequence[RevocationInfo]


class RevocationEntry(msgspec.Struct, forbid_unknown_fields=True):
    """A revocation or its deletion, as shards exchange it.

    Attributes:
        kind: The kind of credential.
        subject: The token's hash, the certificate's serial number or the peer's ID.
        principal: Principal that the credential belonged to. Empty if it is unknown.
        revoked_ms: Unix time of the revocation.
        deleted_ms: Unix time at which the revocation was deleted, or 0.
    """

    kind: Literal["token", "certificate", "peer"]
    subject: _Text
    principal: _Text
    revoked_ms: _Time
    deleted_ms: _Time


class RevocationExchangeRequest(msgspec.Struct, forbid_unknown_fields=True):
    """Entries that the receiving shard may lack.

    Attributes:
        entries: Entries that the sending shard has committed.
    """

    entries: Annotated[list[RevocationEntry], Meta(max_length=MAX_EXCHANGED)]


class RevocationExchangeInfo(msgspec.Struct):
    """A shard's revocation list after an exchange.

    Attributes:
        entries: All entries that the shard has committed.
        pending: Members of the shard that have not stored them yet.
    """

    entries: Sequence[RevocationEntry]
    pending: Sequence[str]


REVOKE: Final = Endpoint(
    "POST",
    "/v1/cluster/revocations",
    "revoke",
    "Revoke bearer tokens or certificates on all peers",
    RevocationResultInfo,
    permission="admin",
    retry=RetrySafety.IDEMPOTENT,
    requests=(RevocationRequest,),
    body_required=True,
)
LIST: Final = Endpoint(
    "GET",
    "/v1/cluster/revocations",
    "revocations",
    "List revoked tokens, certificates and peer identities",
    RevocationListInfo,
    permission="admin",
    query=ReadQuery,
)
DELETE: Final = Endpoint(
    "DELETE",
    "/v1/cluster/revocations/{id}",
    "revocation_delete",
    "Delete a revocation, which makes the credential valid again",
    bytes,
    permission="admin",
    retry=RetrySafety.NOT_IDEMPOTENT,
)
EXCHANGE: Final = Endpoint(
    "POST",
    "/v1/shards/revocations",
    "revocation_exchange",
    "Exchange revocations with a peer of another shard (internal)",
    RevocationExchangeInfo,
    permission="admin",
    retry=RetrySafety.IDEMPOTENT,
    requests=(RevocationExchangeRequest,),
)
