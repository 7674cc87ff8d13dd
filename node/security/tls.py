"""A peer's TLS contexts, which reload when the certificate files change.

Invariants:
- TLS 1.3 is required. On the Raft port, both sides present a certificate from the cluster's CA and are identified by
  role, ID and cluster, never by host name.
- Changed files, including a removed CA, apply to new connections within a second. Existing connections stay open.
- Invalid files are logged and ignored, and the last valid ones remain in use.
"""

import ssl
import time
from collections.abc import Callable, Mapping
from datetime import datetime
from typing import Any, NamedTuple

from quorate.connections.tls_errors import UntrustedCertificateError
from quorate.consensus.protocol.revocations import Certificate
from quorate.node.config import ClusterConfig
from quorate.node.config.certificate import CertificateIdentity, load_bundle, parse_identity
from quorate.node.security.certs import BACKDATED, ca_common_name
from quorate.node.security.watched_files import WatchedFiles


def verify_peer(connection: ssl.SSLObject | ssl.SSLSocket, cluster: str) -> CertificateIdentity:
    """Return the remote identity after a handshake.

    Raises UntrustedCertificateError if it is not from this cluster.
    """
    return _parse_identity(connection.getpeercert() or {}, cluster)


def identify_certificate(certificate: Mapping[str, Any], cluster: str) -> Certificate | None:
    """Parse a `getpeercert()` result. Return None if it names no peer or client of this cluster."""
    try:
        identity = _parse_identity(certificate, cluster)
    except UntrustedCertificateError:
        return None
    issued_s = ssl.cert_time_to_seconds(certificate["notBefore"])
    if (("commonName", ca_common_name(cluster)),) in certificate["issuer"]:
        issued_s += int(BACKDATED.total_seconds())
    return Certificate(identity.role, identity.id, f"{int(certificate['serialNumber'], 16):x}", issued_s * 1_000)


def is_peer_certificate(certificate: Mapping[str, Any]) -> bool:
    """Return whether a `getpeercert()` result has the peer role, without checking the cluster name."""
    try:
        return _parse_identity(certificate, None).role == "peer"
    except UntrustedCertificateError:
        return False


class PeerOnlySSLObject(ssl.SSLObject):
    """Fails the handshake of an asyncio client unless the server has a peer certificate, before any data is sent."""

    def do_handshake(self) -> None:
        super().do_handshake()
        if not is_peer_certificate(self.getpeercert() or {}):
            raise ssl.SSLCertVerificationError("the server did not present a peer certificate")


def _parse_identity(certificate: Mapping[str, Any], cluster: str | None) -> CertificateIdentity:
    if not certificate:
        raise UntrustedCertificateError("the remote side presented no certificate")
    return parse_identity([value for kind, value in certificate.get("subjectAltName", ()) if kind == "URI"], cluster)


class _Contexts(NamedTuple):
    raft_server: ssl.SSLContext
    raft_client: ssl.SSLContext
    http_server: ssl.SSLContext
    http_client: ssl.SSLContext
    expiry_times: Mapping[str, datetime]


class ReloadableTls:
    """The TLS contexts of one peer. This class is not thread-safe.

    Listeners can keep `raft_server` and `http_server` because each handshake switches to the current context. Clients
    must call `raft_client()` or `http_client()` for each connection.
    """

    def __init__(self, config: ClusterConfig, me: str, monotonic: Callable[[], float] = time.monotonic) -> None:
        """Load the peer's TLS files.

        Raises:
            ValueError: The cluster has no `tls` section.
            UntrustedCertificateError: The files are missing or invalid.
            OSError: OpenSSL cannot load the files.
        """
        if config.tls is None:
            raise ValueError(f"the cluster {config.cluster!r} has no tls section")
        self._files = config.tls.for_peer(me)
        self._cluster = config.cluster
        self._me = CertificateIdentity("peer", me)
        is_optional = config.tokens is not None or config.insecure
        self._client_certificate = ssl.CERT_OPTIONAL if is_optional else ssl.CERT_REQUIRED
        paths = self._files.cert, self._files.key, self._files.ca
        self._current = WatchedFiles("tls", paths, self._load, monotonic).current
        self.raft_server, _, self.http_server, *_ = self._load()
        self.raft_server.sni_callback = self.http_server.sni_callback = self._use_current_context

    def allow_join_requests(self, allowed: bool) -> None:
        """Set whether HTTPS connections may omit the client certificate, which a joining peer does not have yet.

        Requests on such connections are still subject to authentication, for example by a join token.
        """
        self.http_server.verify_mode = ssl.CERT_OPTIONAL if allowed else self._client_certificate

    def raft_client(self) -> ssl.SSLContext:
        """Return the context for outbound Raft connections. The caller must check the identity with `verify_peer`."""
        return self._current().raft_client

    def identify(self, presented: Mapping[str, Any]) -> Certificate | None:
        """Parse a `getpeercert()` result. Return None if it does not belong to this cluster."""
        return identify_certificate(presented, self._cluster)

    def http_client(self) -> ssl.SSLContext:
        """Return the context for outbound HTTPS connections, which verifies the host name."""
        return self._current().http_client

    def expiry_times(self) -> Mapping[str, datetime]:
        """Return when the `peer` certificate that is in use expires, and when its `ca` does."""
        return self._current().expiry_times

    def _use_current_context(self, connection: ssl.SSLObject, _name: str | None, listener: ssl.SSLContext) -> None:
        current = self._current()
        connection.context = current.raft_server if listener is self.raft_server else current.http_server

    def _load(self) -> _Contexts:
        bundle = load_bundle(self._files, self._cluster, self._me)
        raft_client = self._create_context(ssl.PROTOCOL_TLS_CLIENT)
        raft_client.check_hostname = False
        http_server = self._create_context(ssl.PROTOCOL_TLS_SERVER)
        http_server.verify_mode = self._client_certificate
        return _Contexts(
            raft_server=self._create_context(ssl.PROTOCOL_TLS_SERVER),
            raft_client=raft_client,
            http_server=http_server,
            http_client=self._create_context(ssl.PROTOCOL_TLS_CLIENT),
            expiry_times=bundle.expiry_times(),
        )

    def _create_context(self, protocol: int) -> ssl.SSLContext:
        context = ssl.SSLContext(protocol)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.verify_mode = ssl.CERT_REQUIRED
        context.load_verify_locations(cafile=self._files.ca)
        context.load_cert_chain(self._files.cert, self._files.key)
        if protocol == ssl.PROTOCOL_TLS_SERVER:
            context.num_tickets = 0  # Session resumption would bypass certificate verification.
        return context
