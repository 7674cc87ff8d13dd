"""Probe another peer's reachability, identity and clock for `quorate doctor`, `recover` and `up`.

Invariant: each probe uses one connection with a timeout and a response size limit. With TLS, the remote side is
untrusted until its certificate is verified.
"""

import os
import socket
import ssl
import time
from email.utils import parsedate_to_datetime
from typing import TypeVar

import msgspec

from quorate.api.endpoint import Endpoint
from quorate.connections.tls_errors import REMOTE_CLOCK_HINT, UntrustedCertificateError, explain_validity_error
from quorate.errors import QuorateError
from quorate.node.admin.http_client import HttpReply, send_request
from quorate.node.config import Address, ClusterConfig, PeerConfig
from quorate.node.config.certificate import CLOCK_OR_RENEW_HINT, CertificateIdentity
from quorate.node.security import certs
from quorate.node.security.tls import ReloadableTls, verify_peer

T = TypeVar("T")

TIMEOUT_S = 2.0
FETCH_TIMEOUT_S = 5.0
"""Longer than the time that a peer waits for an unreachable shard."""
NO_CREDENTIALS_FIX = "fix this host's certificate or clock; if it has no certificate, run `quorate certs create FILE`"


class ProbeError(Exception):
    """A probe found a fault. `fix` suggests what to do."""

    def __init__(self, message: str, fix: str) -> None:
        super().__init__(message)
        self.fix = fix


class ProbeSkippedError(ProbeError):
    """A probe could not examine the peer, which may or may not be healthy."""


class UnreachableError(ProbeSkippedError):
    """The peer did not accept a connection or did not respond in time."""

    def __init__(self, message: str) -> None:
        super().__init__(message, "start the peer, or check its address and firewall")


class ProbeCredentials(msgspec.Struct, frozen=True):
    """TLS client contexts for probes. Both are None if TLS is disabled or `error` is set."""

    raft: ssl.SSLContext | None = None
    http: ssl.SSLContext | None = None
    error: str = ""


class ClockOffset(msgspec.Struct, frozen=True):
    ahead_ms: float
    """The remote wall clock minus the local one."""
    uncertainty_ms: float


class HttpProbe(msgspec.Struct, frozen=True):
    """A response to `GET /readyz`, which needs no token."""

    status: int
    peer: str
    """The ID with which the server identified itself, or "" if it is not a peer."""
    failed_checks: tuple[str, ...]
    clock: ClockOffset | None
    """None if the response has no timestamp."""

    @property
    def is_superseded(self) -> bool:
        return any(check.startswith("member") and "superseded" in check for check in self.failed_checks)


def is_local(address: Address) -> bool:
    """Return whether an address belongs to this host."""
    try:
        family, kind, _, _, resolved = socket.getaddrinfo(address.host, 0, type=socket.SOCK_STREAM)[0]
        with socket.socket(family, kind) as probe:
            probe.bind(resolved)
    except OSError:
        return address.is_loopback
    return True


def load_credentials(config: ClusterConfig, peer_id: str | None) -> ProbeCredentials:
    """Load the certificate of `peer_id` or, by default, of the first peer whose files are on this host."""
    if config.tls is None:
        return ProbeCredentials()
    problem = "no peer certificate found on this host"
    for candidate in [peer_id] if peer_id is not None else [peer.id for peer in config.peers]:
        try:
            tls = ReloadableTls(config, candidate)
        except (OSError, UntrustedCertificateError) as failure:
            problem = f"the certificate of peer {candidate} cannot be used ({failure})"
            continue
        return ProbeCredentials(tls.raft_client(), tls.http_client())
    return ProbeCredentials(error=problem)


def probe_raft(config: ClusterConfig, peer: PeerConfig, credentials: ProbeCredentials) -> str:
    """Connect to a peer's Raft port and describe the result. Raises ProbeError."""
    with _connect(peer.raft) as connection:
        if config.tls is None:
            return "accepts TCP connections"
        if credentials.raft is None:
            raise ProbeSkippedError(
                f"the peer is reachable, but its certificate was not checked: {credentials.error}",
                NO_CREDENTIALS_FIX,
            )
        try:
            with credentials.raft.wrap_socket(connection) as secured:
                identity = verify_peer(secured, config.cluster)
        except TimeoutError as failure:
            raise UnreachableError(f"no TLS handshake within {TIMEOUT_S:g} s") from failure
        except (OSError, UntrustedCertificateError) as failure:
            fix = "use certificates from the same CA on both peers"
            raise _to_probe_error("the TLS handshake failed", failure, peer.raft, fix) from failure
    if identity != CertificateIdentity("peer", peer.id):
        message = f"the server at this address identifies as {identity.role} {identity.id!r}, expected peer {peer.id!r}"
        raise ProbeError(message, "check that peer's certificate and its address in the cluster file")
    return "reachable; certificate verified"


def probe_http(config: ClusterConfig, peer: PeerConfig, credentials: ProbeCredentials) -> HttpProbe:
    """Ask a peer whether it is ready, and estimate its clock offset from the response. Raises ProbeError."""
    _connect(peer.http).close()
    if config.tls is not None and credentials.http is None:
        raise ProbeSkippedError(
            f"the peer is reachable, but no request was sent: {credentials.error}", NO_CREDENTIALS_FIX
        )
    sent_at_ms = time.time() * 1000
    try:
        response = send_request(peer.http, credentials.http, "GET", "/readyz", timeout_s=TIMEOUT_S)
    except TimeoutError as failure:
        raise UnreachableError(f"no response within {TIMEOUT_S:g} s") from failure
    except (OSError, UntrustedCertificateError) as failure:
        fix = "check the peer's `http` address and the TLS settings of both peers"
        fix += f"; {REMOTE_CLOCK_HINT}" if config.tls is not None else ""
        raise _to_probe_error("the HTTP request failed", failure, peer.http, fix) from failure
    half_rtt_ms = (time.time() * 1000 - sent_at_ms) / 2
    lines = response.body.decode(errors="replace").splitlines()
    return HttpProbe(
        response.status,
        response.headers.get("Quorate-Peer", ""),
        tuple(line.removeprefix("[-]") for line in lines if line.startswith("[-]")),
        _parse_offset(response, sent_at_ms + half_rtt_ms, half_rtt_ms),
    )


def fetch(config: ClusterConfig, peer: PeerConfig, credentials: ProbeCredentials, endpoint: Endpoint[T]) -> T:
    """Read an endpoint with `QUORATE_TOKEN` and, if it is on this host, the admin certificate.

    Raises:
        ProbeSkippedError: The request failed or was rejected.
    """
    token, context = os.environ.get("QUORATE_TOKEN"), credentials.http
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    try:
        if config.tls is not None and (context is None or os.access(config.tls.for_peer(certs.ADMIN).key, os.R_OK)):
            admin, context = config.tls.for_peer(certs.ADMIN), ssl.create_default_context(cafile=config.tls.ca)
            context.load_cert_chain(admin.cert, admin.key)
        response = send_request(peer.http, context, "GET", endpoint.path, timeout_s=FETCH_TIMEOUT_S, headers=headers)
        if response.status == 200:
            return endpoint.decode(response.body)
    except (OSError, ValueError, UntrustedCertificateError, QuorateError) as failure:
        raise UnreachableError(f"the request for {endpoint.path} failed: {failure}") from failure
    is_denied = response.status in (401, 403)
    fix = "set QUORATE_TOKEN to an administrator's token" if is_denied else "see that peer's log"
    raise ProbeSkippedError(f"the request for {endpoint.path} got status {response.status}", fix)


def _to_probe_error(subject: str, failure: Exception, address: Address, fix: str) -> ProbeError:
    if explanation := explain_validity_error(failure, (address.host, address.port)):
        return ProbeError(f"{subject}: {explanation}", CLOCK_OR_RENEW_HINT)
    return ProbeError(f"{subject}: {failure}", fix)


def _parse_offset(response: HttpReply, local_ms: float, half_rtt_ms: float) -> ClockOffset | None:
    try:
        remote = parsedate_to_datetime(response.headers.get("Date", ""))
    except (ValueError, TypeError):
        return None
    # The header is truncated to whole seconds, so add half a second.
    return ClockOffset(remote.timestamp() * 1000 + 500 - local_ms, half_rtt_ms + 500)


def _connect(address: Address) -> socket.socket:
    try:
        return socket.create_connection((address.host, address.port), timeout=TIMEOUT_S)
    except OSError as failure:
        raise UnreachableError(f"cannot connect: {failure.strerror or failure}") from failure
