"""Schemas and endpoints for join tokens, and for the revocation of bearer tokens and certificates."""

from collections.abc import Sequence
from datetime import datetime
from typing import Annotated, Final, Literal

import msgspec
from msgspec import Meta

from quorate.api.cluster import ADDRESS, PEER_ID_PATTERN
from quorate.api.endpoint import IDEMPOTENT, Endpoint, delete, post, read, read_local
from quorate.api.parameters import Query
from quorate.api.types import PATTERN_END, integer_range, matching

_Token = Annotated[str, matching("([a-z0-9][a-z0-9-]{0,30}|[0-9a-f]{64})", "a token name or a SHA-256 hash in hex")]
_Certificate = Annotated[str, Meta(min_length=1, max_length=16_384, description="a PEM certificate or a serial number")]
_Text = Annotated[str, Meta(max_length=80)]
_Time = Annotated[int, Meta(ge=0, le=253_402_300_799_000)]

JOIN_TOKEN_HEADER: Final = "Quorate-Join-Token"
MAX_EXCHANGED: Final = 128
"""The maximum number of entries that a peer sends to another shard in one request."""


class JoinTokenRequest(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """Options for a new join token.

    Attributes:
        uses: Number of peers that may join with the token. The default is 1.
        ttl: Lifetime of the token, in seconds. The default is one hour.
        role: Role of the joining peers. A voter starts as a learner. A token for the role `worker` has neither a
            number of uses nor a lifetime, and is valid until it is revoked.
    """

    uses: Annotated[int, integer_range(1, 64)] | None = None
    ttl: Annotated[float, Meta(ge=1, le=2592000, description="seconds from 1 to 2,592,000")] | None = None
    role: Literal["voter", "nonvoter", "worker"] = "nonvoter"


class JoinRequest(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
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
        expires_at: When the token expires. It is null for a token that admits workers.
        role: Role of the joining peer.
        uses: Number of peers that can join with the token in total. It is null for a token that admits workers.
        issues_certificates: Whether the peer at that URL can issue certificates.
    """

    id: str
    token: str
    url: str
    expires_at: datetime | None
    role: str
    uses: int | None
    issues_certificates: bool

    def __repr__(self) -> str:
        """Omit the secret, so that it does not end up in logs."""
        return f"<join token {self.id}, expires {self.expires_at or 'never'}>"


class JoinTokenInfo(msgspec.Struct):
    """A join token, without its secret.

    Attributes:
        role: Role of the joining peer.
        uses: Number of peers that can join with the token in total. It is null for a token that admits workers.
        joined: IDs of the peers that have joined with it. Workers are not listed.
        expires_at: When the token expires. It is null for a token that admits workers.
        principal: Principal that created it.
    """

    id: str
    role: str
    uses: int | None
    joined: Sequence[str]
    expires_at: datetime | None
    principal: str


class JoinTokenListInfo(msgspec.Struct):
    """All join tokens, sorted by expiry time."""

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


class WorkerJoinRequest(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """A worker's request for the settings of the cluster.

    Attributes:
        token: A join token for workers.
    """

    token: Annotated[str, Meta(max_length=200)]


class WorkerJoinInfo(msgspec.Struct):
    """What a worker needs to start.

    Attributes:
        file: The settings that all peers share, in the notation of a cluster file.
        shard: The shard that the worker joins. Empty if the cluster has no shards.
        peers: The URL of each permanent member, by its ID. It is empty if it is unknown.
        build: The version of Quorate on the responding peer, with a digest of its code.
    """

    file: str
    shard: str
    peers: dict[str, str]
    build: str


class WorkerLinkQuery(Query, kw_only=True):
    """Names the other end of a worker's connection.

    Attributes:
        peer: ID of the peer that the worker means to reach.
    """

    peer: Annotated[str, Meta(max_length=31)] = ""


class RevocationRequest(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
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


class RevocationEntry(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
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


class RevocationExchangeRequest(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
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


CREATE_JOIN_TOKEN: Final = post(
    "/v1/cluster/join-tokens",
    "join_token_create",
    "Create a join token",
    "admin",
    JoinTokenRequest,
    NewJoinTokenInfo,
    status=201,
)
LIST_JOIN_TOKENS: Final = read(
    "/v1/cluster/join-tokens",
    "join_tokens",
    "List join tokens and the peers that used them",
    JoinTokenListInfo,
    permission="admin",
)
REVOKE_JOIN_TOKEN: Final = delete("/v1/cluster/join-tokens/{id}", "join_token_revoke", "Revoke a join token", "admin")
AUTHORITIES: Final = read_local(
    "/v1/cluster/authorities",
    "authorities",
    "Get the cluster's CA certificates (PEM)",
    bytes,
    permission=None,
    content_type="application/x-pem-file",
    public=True,
)
JOIN: Final = Endpoint(
    "POST",
    "/v1/cluster/join",
    "join",
    "Exchange a join token for a peer ID, a cluster file and a certificate",
    JoinInfo,
    permission=None,
    retry=IDEMPOTENT,
    requests=(JoinRequest,),
    public=True,
)
JOIN_WORKER: Final = Endpoint(
    "POST",
    "/v1/cluster/join-worker",
    "join_worker",
    "Exchange a join token for the settings with which a worker starts",
    WorkerJoinInfo,
    permission=None,
    retry=IDEMPOTENT,
    requests=(WorkerJoinRequest,),
    public=True,
)
WORKER_LINK: Final = read(
    "/v1/cluster/worker-link",
    "worker_link",
    "Open a WebSocket for the private protocol between a worker and this peer",
    bytes,
    WorkerLinkQuery,
    permission=None,
    public=True,
    status=101,
    headers=(JOIN_TOKEN_HEADER,),
    response_headers=("Upgrade", "Sec-WebSocket-Accept"),
)
REVOKE_CREDENTIALS: Final = post(
    "/v1/cluster/revocations",
    "revoke",
    "Revoke bearer tokens or certificates on all peers",
    "admin",
    RevocationRequest,
    RevocationResultInfo,
    retry=IDEMPOTENT,
    body_required=True,
)
LIST_REVOCATIONS: Final = read(
    "/v1/cluster/revocations",
    "revocations",
    "List revoked tokens, certificates and peer identities",
    RevocationListInfo,
    permission="admin",
)
DELETE_REVOCATION: Final = delete(
    "/v1/cluster/revocations/{id}",
    "revocation_delete",
    "Delete a revocation, which makes the credential valid again",
    "admin",
)
EXCHANGE_REVOCATIONS: Final = post(
    "/v1/shards/revocations",
    "revocation_exchange",
    "Exchange revocations with a peer of another shard (internal)",
    "admin",
    RevocationExchangeRequest,
    RevocationExchangeInfo,
    retry=IDEMPOTENT,
)
