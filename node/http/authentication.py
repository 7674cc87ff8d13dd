"""Authenticates each request and checks its origin before the body is read.

After a start, authenticated requests are delayed until the peer has the cluster's current revocations.

Invariants:
- A request without credentials is `anonymous` only if the cluster does not require authentication. On the Unix socket,
  which file permissions protect, it is `unix/socket`.
- A browser can send requests only from pages that this peer served.
- Revocations are checked on every request. They apply as soon as they are in this peer's log.
- A peer that has not been a member before serves no authenticated request until it has caught up with a leader.
- A restarted member waits for at most `WAIT_S`. Without a quorum, it then relies on the revocations in its own log.
"""

import asyncio
import re
from contextlib import suppress
from dataclasses import dataclass, field
from ipaddress import ip_address
from typing import Final

from multidict import CIMultiDictProxy

from quorate.api.cluster import CLUSTER_HEADER
from quorate.api.shards import PRINCIPAL_HEADER
from quorate.consensus.peer import Peer
from quorate.consensus.protocol.revocations import Certificate, is_certificate_revoked, revocation_id
from quorate.node.admission.errors import ProblemError, bad_request
from quorate.node.http.connection import HttpConnection
from quorate.node.http.gateway import PeerGateway
from quorate.node.http.settings import HttpSettings, IdentifyCertificate
from quorate.node.http.shards.credentials import parse_assertion, untrusted_peer
from quorate.node.http.shards.sharding import Sharding
from quorate.node.security.authorization import UNRESTRICTED, Caller, identify
from quorate.node.security.tokens import hash_token
from quorate.node.system.sockets import UNIX_CLIENT

ANONYMOUS: Final = "anonymous"
SOCKET_PRINCIPAL: Final = "unix/socket"
_HOST: Final = re.compile(r"(\[(?P<literal>[^\]]+)\]|(?P<name>[A-Za-z0-9._-]+))(:[0-9]*)?")
_MAX_CACHED_HOSTS: Final = 256
_CROSS_ORIGIN: Final = "cross-origin browser requests are not allowed; use an API client or a page served by this peer"


@dataclass
class Authenticator:
    settings: HttpSettings
    identify_certificate: IdentifyCertificate
    peer: Peer
    shards: Sharding
    _verified_hosts: set[str] = field(default_factory=set)

    def check_origin(self, headers: CIMultiDictProxy[str]) -> None:
        """Reject unknown host names (DNS rebinding) and cross-origin requests."""
        host = self.check_host(headers)
        origin = headers.get("Origin")
        if origin is not None and origin.partition("://")[2].lower() != host.lower():
            raise ProblemError(403, "cross_origin", _CROSS_ORIGIN, field="Origin")
        if headers.get("Sec-Fetch-Site", "none") not in ("none", "same-origin"):
            raise ProblemError(403, "cross_origin", _CROSS_ORIGIN, field="Sec-Fetch-Site")

    def check_host(self, headers: CIMultiDictProxy[str]) -> str:
        """Return the `Host` header. Reject an unknown host name, which could come from DNS rebinding."""
        host = headers.get("Host", "")
        if host in self._verified_hosts:
            return host
        name = parse_host(host)
        if name is None:
            raise bad_request(
                f"invalid Host header {host[:100]!r}; expected a host name or IP address with an optional port", "Host"
            )
        if not (_is_address(name) or name == "localhost" or name in self.settings.host_names):
            detail = (
                f"unknown host name {name[:100]!r}; use an IP address, or add it to `host_names` in the cluster file"
            )
            raise ProblemError(421, "wrong_host", detail, field="Host")
        if len(self._verified_hosts) < _MAX_CACHED_HOSTS:
            self._verified_hosts.add(host)
        return host

    def check_cluster(self, headers: CIMultiDictProxy[str]) -> None:
        """Reject a request for another cluster. The client then tries its other endpoints."""
        expected = headers.get(CLUSTER_HEADER)
        if expected and expected != self.peer.cluster:
            detail = f"this address does not belong to the cluster {expected[:64]!r}; use another peer"
            raise ProblemError(421, "wrong_cluster", detail, field=CLUSTER_HEADER)

    def authenticate(self, authorization: str | None, connection: HttpConnection) -> str:
        """Return the caller's principal, given its `Authorization` header. Raise `ProblemError` (401) on failure."""
        if authorization is not None:
            return self._verify_token(authorization, connection)
        if connection.slot.address == UNIX_CLIENT:
            return SOCKET_PRINCIPAL
        if connection.client_certificate is None and (presented := connection.certificate()):
            connection.client_certificate = self.identify_certificate(presented)
            if connection.client_certificate is None and self.settings.requires_auth:
                raise _unauthenticated(
                    "the client certificate is not accepted: it belongs to another cluster or to a role without "
                    "API access"
                )
        if connection.client_certificate is not None:
            if problem := self._check_certificate(connection.client_certificate):
                raise problem
            return connection.client_certificate.principal
        if self.settings.requires_auth:
            raise _unauthenticated(
                "authentication required; use a client certificate of this cluster or `Authorization: Bearer <token>`"
            )
        return ANONYMOUS

    async def authenticate_forwarded(self, headers: CIMultiDictProxy[str], connection: HttpConnection) -> Caller:
        """Return the caller for which a peer of another shard acts. Raise `ProblemError` (401) on failure."""
        peer = await self._authenticate_peer(headers, connection)
        assertion = parse_assertion(headers[PRINCIPAL_HEADER])
        if (authorization := headers.get("Authorization")) is not None:
            return identify(self.settings.principals, self._verify_token(authorization, connection))
        if assertion.principal is None:
            return Caller(f"peer/{peer}", UNRESTRICTED)
        if assertion.certificate is not None and (problem := self._check_certificate(assertion.certificate)):
            raise problem
        connection.forwarded_certificate = assertion.certificate
        return identify(self.settings.principals, assertion.principal)

    async def _authenticate_peer(self, headers: CIMultiDictProxy[str], connection: HttpConnection) -> str:
        if not self.shards.enabled:
            raise untrusted_peer("the cluster file of this peer has no shards")
        presented = connection.certificate()
        if not presented and self.settings.shards.tls is None:
            return await self.shards.client.keys.verify(headers)
        certificate = connection.client_certificate or (self.identify_certificate(presented) if presented else None)
        if certificate is None or certificate.role != "peer" or self._check_certificate(certificate):
            raise untrusted_peer("the sender has no valid peer certificate")
        connection.client_certificate = certificate
        return certificate.name

    def recheck(self, connection: HttpConnection) -> ProblemError | None:
        """Return the problem to end a connection with if its credential is no longer valid."""
        if connection.token_hash is not None and (problem := self._check_token(connection.token_hash)):
            return problem
        if connection.join_token and connection.join_token not in self.peer.machine.join_tokens:
            return _unauthenticated("the join token is revoked")
        for certificate in (connection.client_certificate, connection.forwarded_certificate):
            if certificate is not None and (problem := self._check_certificate(certificate)):
                return problem
        return None

    def _check_certificate(self, certificate: Certificate) -> ProblemError | None:
        config = self.peer.raft.config
        if is_certificate_revoked(config.revocations, certificate):
            return _unauthenticated(f"the client certificate with serial number {certificate.serial} is revoked")
        # A shard does not know the members of the others. It relies on the revocation that a removal causes.
        is_unknown_peer = certificate.role == "peer" and config.members and certificate.name not in config.members
        listed_here = self.settings.shards.peers.get(self.shards.local, ())
        if is_unknown_peer and (not self.shards.enabled or any(peer.id == certificate.name for peer in listed_here)):
            return _unauthenticated(f"the client certificate belongs to {certificate.name!r}, which is not a member")
        return None

    def _check_token(self, digest: str) -> ProblemError | None:
        if digest not in self.settings.tokens or revocation_id("token", digest) in self.peer.raft.config.revocations:
            return _unauthenticated("the token is revoked; ask an administrator for a new one")
        return None

    def _verify_token(self, authorization: str, connection: HttpConnection) -> str:
        scheme, _, token = authorization.partition(" ")
        # Looking up the hash keeps the response time from revealing anything about valid tokens.
        digest = hash_token(token.strip())
        name = self.settings.tokens.get(digest) if scheme.lower() == "bearer" else None
        if name is None:
            raise _unauthenticated("invalid token; send a token of this cluster as `Authorization: Bearer <token>`")
        if problem := self._check_token(digest):
            raise problem
        connection.token_hash = digest
        return name


def parse_host(host: str) -> str | None:
    """Return the lowercase name in a `Host` header without port or brackets, or None if it is malformed."""
    found = _HOST.fullmatch(host)
    return found and (found["literal"] or found["name"]).lower().rstrip(".")


def _is_address(name: str) -> bool:
    try:
        ip_address(name)
    except ValueError:
        return False
    return True


def _unauthenticated(detail: str) -> ProblemError:
    return ProblemError(
        401, "unauthenticated", detail, field="Authorization", headers={"WWW-Authenticate": 'Bearer realm="quorate"'}
    )


WAIT_S: Final = 3.0
RETRY_INTERVAL_S: Final = 0.05


@dataclass
class RevocationSync:
    gateway: PeerGateway
    is_pending: bool = False
    is_new_peer: bool = False
    _task: asyncio.Task[None] | None = None

    def start(self, *, is_new_peer: bool) -> None:
        self.is_pending = True
        self.is_new_peer = is_new_peer
        self._task = asyncio.create_task(self._catch_up(None if is_new_peer else WAIT_S), name="revocation sync")

    def stop(self) -> None:
        if self._task is not None:
            self._task.cancel()

    async def wait(self) -> None:
        """Wait until credentials can be checked, or raise `ProblemError` (503)."""
        if self._task is not None:
            await asyncio.wait([self._task], timeout=WAIT_S)
        if self.is_pending:
            detail = (
                "this peer cannot check credentials until it has joined the cluster and fetched the revocation list; "
                "see /readyz?verbose, retry shortly or use another peer"
            )
            raise ProblemError(503, "no_quorum", detail, retry_after_s=1)

    async def _catch_up(self, timeout_s: float | None) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while True:
                    with suppress(ProblemError):
                        await self.gateway.read_index(WAIT_S)
                        break
                    await asyncio.sleep(RETRY_INTERVAL_S)
        self.is_pending = False
