"""Schemas and endpoints for join tokens, which let a new peer join without being listed in the cluster file."""

from collections.abc import Sequence
from datetime import datetime
from typing import Annotated, Final, Literal

import msgspec
from msgspec import Meta

from quorate.api.cluster import ADDRESS, PEER_ID_PATTERN
from quorate.api.endpoint import Endpoint, RetrySafety
from quorate.api.parameters import ReadQuery
from quorate.api.types import PATTERN_END


class JoinTokenRequest(msgspec.Struct, forbid_unknown_fields=True):
    """Options for a new join token.

    Attributes:
        uses: Number of peers that may join with the token.
        ttl: Lifetime of the token, in seconds.
        role: Role of the joining peers. A voter starts as a learner.
    """

    uses: Annotated[int, Meta(ge=1, le=64, description="an integer from 1 to 64")] = 1
    ttl: Annotated[float, Meta(ge=1, le=2592000, description="seconds from 1 to 2,592,000")] = 3600.0
    role: Literal["voter", "nonvoter"] = "nonvoter"


class JoinRequest(msgspec.Struct, forbid_unknown_fields=True):
    """A new peer's request to join the cluster.

    Attributes:
        token: The join token.
        peer_secret: Random secret that identifies the joining peer. It must be the same on every retry.
        raft: Address for peer traffic.
        http: Address for clients.
        id: Requested peer ID. Generated if empty.
        csr: Certificate signing request (PEM). Empty if the peer has a certificate or the cluster does not use TLS.
    """

    token: Annotated[str, Meta(max_length=200)]
    peer_secret: Annotated[str, Meta(min_length=43, max_length=128, description="43 to 128 characters")]
    raft: Annotated[str, Meta(pattern=ADDRESS, min_length=3, max_length=260, description="host:port")]
    http: Annotated[str, Meta(pattern=ADDRESS, min_length=3, max_length=260, description="host:port")]
    id: Annotated[str, Meta(pattern=f"{PEER_ID_PATTERN}|^{PATTERN_END}", description="1 to 31 of a-z, 0-9 and `-`")] = (
        ""
    )
    csr: Annotated[str, Meta(max_length=4096)] = ""


class NewJoinTokenInfo(msgspec.Struct):
    """A newly created join token.

    Attributes:
        id: Token ID, used to revoke it.
        token: The secret token. It cannot be retrieved again.
        url: URL that joining peers contact.
        expires_at: When the token expires.
        role: Role of the joining peer.
        uses: Number of peers that can join with the token in total.
        issues_certificates: Whether the peer at that URL can issue certificates.
    """

    id: str
    token: str
    url: str
    expires_at: datetime
    role: str
    uses: int
    issues_certificates: bool

    def __repr__(self) -> str:
        """Omit the secret, so that it does not end up in logs."""
        return f"<join token {self.id}, expires {self.expires_at}>"


class JoinTokenInfo(msgspec.Struct):
    """A join token, without its secret.

    Attributes:
        id: Token ID.
        role: Role of the joining peer.
        uses: Number of peers that can join with the token in total.
        joined: IDs of the peers that have joined with it.
        expires_at: When the token expires.
        principal: Principal that created it.
    """

    id: str
    role: str
    uses: int
    joined: Sequence[str]
    expires_at: datetime
    principal: str


class JoinTokenListInfo(msgspec.Struct):
    """All join tokens, sorted by expiry time.

    Attributes:
        tokens: The join tokens.
    """

    tokens: Sequence[JoinTokenInfo]


class JoinBundleInfo(msgspec.Struct, frozen=True):
    """The configuration and credentials that a joining peer needs to start.

    Attributes:
        file: Contents of the cluster file. Paths in it are relative to its directory.
        certificate: The peer's certificate (PEM). Empty if none was requested.
        tokens: Principal names, keyed by the SHA-256 hash of their bearer token.
    """

    file: str
    certificate: str = ""
    tokens: dict[str, str] = {}


class JoinInfo(msgspec.Struct):
    """The ID, role and configuration assigned to a peer that has joined.

    Attributes:
        id: Peer ID.
        role: Membership role, such as `voter` or `nonvoter`.
        bundle: The configuration that the peer needs to start.
    """

    id: str
    role: str
    bundle: JoinBundleInfo


CREATE: Final = Endpoint(
    "POST",
    "/v1/cluster/join-tokens",
    "join_token_create",
    "Create a join token",
    NewJoinTokenInfo,
    permission="admin",
    retry=RetrySafety.NOT_IDEMPOTENT,
    requests=(JoinTokenRequest,),
    status=201,
)
LIST: Final = Endpoint(
    "GET",
    "/v1/cluster/join-tokens",
    "join_tokens",
    "List join tokens and the peers that used them",
    JoinTokenListInfo,
    permission="admin",
    query=ReadQuery,
)
REVOKE: Final = Endpoint(
    "DELETE",
    "/v1/cluster/join-tokens/{id}",
    "join_token_revoke",
    "Revoke a join token",
    bytes,
    permission="admin",
    retry=RetrySafety.NOT_IDEMPOTENT,
)
AUTHORITIES: Final = Endpoint(
    "GET",
    "/v1/cluster/authorities",
    "authorities",
    "Get the cluster's CA certificates (PEM)",
    bytes,
    permission=None,
    content_type="application/x-pem-file",
    headers=(),
    public=True,
)
JOIN: Final = Endpoint(
    "POST",
    "/v1/cluster/join",
    "join",
    "Exchange a join token for a peer ID, a cluster file and a certificate",
    JoinInfo,
    permission=None,
    retry=RetrySafety.IDEMPOTENT,
    requests=(JoinRequest,),
    public=True,
)
