"""Schemas and endpoints for revoking bearer tokens and certificates in the whole cluster."""

from collections.abc import Sequence
from datetime import datetime
from typing import Annotated, Final

import msgspec
from msgspec import Meta

from quorate.api.endpoint import Endpoint, RetrySafety
from quorate.api.types import PATTERN_END

_Token = Annotated[
    str,
    Meta(
        pattern="^([a-z0-9][a-z0-9-]{0,30}|[0-9a-f]{64})" + PATTERN_END,
        description="a token name or a SHA-256 hash in hex",
    ),
]
_Certificate = Annotated[str, Meta(min_length=1, max_length=16_384, description="a PEM certificate or a serial number")]


class RevocationRequest(msgspec.Struct, forbid_unknown_fields=True):
    """The credentials to revoke. At least one is required.

    Attributes:
        tokens: Bearer tokens, each given by its name or by its SHA-256 hash in the token file.
        certificates: Client or peer certificates, each given in PEM format or by its serial number in hex.
    """

    tokens: Annotated[list[_Token], Meta(max_length=128)] = []
    certificates: Annotated[list[_Certificate], Meta(max_length=128)] = []


class RevocationInfo(msgspec.Struct):
    """A revoked credential.

    Attributes:
        id: `token:` and the token's hash, `certificate:` and the serial number, or `peer:` and the peer ID.
        kind: `token`, `certificate`, or `peer` for all certificates that a peer had when it was removed.
        principal: Principal that the credential belonged to. Empty if it is unknown.
        revoked_at: When the credential was revoked.
    """

    id: str
    kind: str
    principal: str
    revoked_at: datetime


class RevocationResultInfo(msgspec.Struct):
    """The result of a committed revocation.

    Attributes:
        revoked: The revoked credentials.
        pending: Members that have not stored the revocation yet. They apply it when they reach the leader.
    """

    revoked: Sequence[RevocationInfo]
    pending: Sequence[str]


class RevocationListInfo(msgspec.Struct):
    """All revocations, oldest first.

    Attributes:
        revocations: The revoked tokens, certificates and peer identities.
    """

    revocations: Sequence[RevocationInfo]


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
    retry=RetrySafety.READ_ONLY,
    query=("consistency",),
)
DELETE: Final = Endpoint(
    "DELETE",
    "/v1/cluster/revocations/{id}",
    "revocation_delete",
    "Delete a revocation, which makes the credential valid again",
    bytes,
    permission="admin",
    retry=RetrySafety.NOT_IDEMPOTENT,
    status=204,
)
