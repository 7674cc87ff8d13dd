"""Probe another peer's reachability, identity and clock for `quorate doctor`.

Invariant: each probe uses one connection with a timeout and a response size limit. With TLS, the remote side is
untrusted until its certificate is verified.
"""

import http.client
import json
import socket
import ssl
import time
from email.utils import parsedate_to_datetime

import msgspec

from quorate.node.admin.http_client import HttpReply, send_request
from quorate.node.config import Address, ClusterConfig, PeerConfig
from quorate.node.config.certificate import CertificateIdentity, UntrustedCertificateError
from quorate.node.security.tls import ReloadableTls, verify_peer

TIMEOUT_S = 2.0


class ProbeError(Exception):
    """A probe failed. `fix` suggests what to do."""

    def __init__(self, message: str, fix: str) -> None:
        super().__init__(message)
        self.fix = fix


class ProbeCredentials(msgspec.Struct, frozen=True):
    """TLS client contexts for probes. Both are None if TLS is disabled or `error` is set."""

    raft: ssl.SSLContext | None = None
    http: ssl.SSLContext | None = None
    error: str = ""


class ClockOffset(msgspec.Struct, frozen=True):
    ahead_ms: float
    """The remote wall clock minus the local one."""
    uncertainty_ms: float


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
            return "reachable"
        if credentials.raft is None:
            raise ProbeError(
                f"the peer is reachable, but its certificate was not checked: {credentials.error}",
                "run `quorate certs create FILE`",
            )
        try:
            with credentials.raft.wrap_socket(connection) as secured:
                identity = verify_peer(secured, config.cluster)
        except (OSError, UntrustedCertificateError) as failure:
            raise ProbeError(
                f"the TLS handshake failed: {failure}", "use certificates from the same CA on both peers"
            ) from failure
    if identity != CertificateIdentity("peer", peer.id):
        message = f"the server at this address identifies as {identity.role} {identity.id!r}, expected peer {peer.id!r}"
        raise ProbeError(message, "check that peer's certificate and its address in the cluster file")
    return "reachable; certificate verified"


def probe_clock(config: ClusterConfig, peer: PeerConfig, credentials: ProbeCredentials) -> ClockOffset | None:
    """Estimate a peer's clock offset from `/v1/cluster` or the Date header. Return None if neither has a time.

    Raises:
        ProbeError: The peer is unreachable.
    """
    if config.tls is not None and credentials.http is None:
        raise ProbeError(
            f"the peer's HTTP port was not checked: {credentials.error}", "run `quorate certs create FILE`"
        )
    sent_at_ms = time.time() * 1000
    try:
        response = send_request(peer.http, credentials.http, "GET", "/v1/cluster", timeout_s=TIMEOUT_S)
    except (OSError, http.client.HTTPException, UntrustedCertificateError) as failure:
        raise ProbeError(
            f"the HTTP request failed: {failure}", "start the peer, or check its address and firewall"
        ) from failure
    half_rtt_ms = (time.time() * 1000 - sent_at_ms) / 2
    return _parse_offset(response, sent_at_ms + half_rtt_ms, half_rtt_ms)


def _parse_offset(response: HttpReply, local_ms: float, half_rtt_ms: float) -> ClockOffset | None:
    try:
        status = json.loads(response.body)
        remote_ms = float(status["wall_ms"])
    except (ValueError, TypeError, KeyError):
        pass
    else:
        return ClockOffset(remote_ms - local_ms, half_rtt_ms)
    try:
        remote = parsedate_to_datetime(response.headers["Date"] or "")
    except (ValueError, TypeError):
        return None
    # The header is truncated to whole seconds, so add half a second.
    return ClockOffset(remote.timestamp() * 1000 + 500 - local_ms, half_rtt_ms + 500)


def _connect(address: Address) -> socket.socket:
    try:
        return socket.create_connection((address.host, address.port), timeout=TIMEOUT_S)
    except OSError as failure:
        message = f"cannot connect: {failure.strerror or failure}"
        raise ProbeError(message, "start the peer, or check its address and firewall") from failure
