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

import structlog

from quorate.connections.tls_errors import UntrustedCertificateError
from quorate.consensus.protocol.revocations import Certificate
from quorate.node.config import ClusterConfig, TlsConfig, certificate
from quorate.node.config.certificate import CertificateIdentity, parse_identity, parse_role
from quorate.node.security.certs import BACKDATED, ca_common_name

RELOAD_INTERVAL_S = 1.0
"""Minimum interval between checks for changed files. Only new connections and `expiry_times` cause a check."""

log = structlog.get_logger(__name__)

FileVersions = tuple[tuple[int, int, int], ...]


def verify_peer(connection: ssl.SSLObject | ssl.SSLSocket, cluster: str) -> CertificateIdentity:
    """Return the remote identity after a handshake.

    Raises UntrustedCertificateError if it is not from this cluster.
    """
    return _certificate_identity(connection.getpeercert() or {}, cluster)


def identify_certificate(certificate: Mapping[str, Any], cluster: str) -> Certificate | None:
    """Parse a `getpeercert()` result. Return None if it names no peer or client of this cluster."""
    try:
        identity = _certificate_identity(certificate, cluster)
    except UntrustedCertificateError:
        return None
    issued_s = ssl.cert_time_to_seconds(certificate["notBefore"])
    if (("commonName", ca_common_name(cluster)),) in certificate["issuer"]:
        issued_s += int(BACKDATED.total_seconds())
    return Certificate(identity.role, identity.id, f"{int(certificate['serialNumber'], 16):x}", issued_s * 1_000)


def is_peer_certificate(certificate: Mapping[str, Any]) -> bool:
    """Return whether a `getpeercert()` result has the peer role, without checking the cluster name."""
    try:
        return parse_role(_uris(certificate)) == "peer"
    except UntrustedCertificateError:
        return False


def _certificate_identity(certificate: Mapping[str, Any], cluster: str) -> CertificateIdentity:
    if not certificate:
        raise UntrustedCertificateError("the remote side presented no certificate")
    return parse_identity(_uris(certificate), cluster)


def _uris(certificate: Mapping[str, Any]) -> list[str]:
    return [value for kind, value in certificate.get("subjectAltName", ()) if kind == "URI"]


class _Contexts(NamedTuple):
    raft_server: ssl.SSLContext
    raft_client: ssl.SSLContext
    http_server: ssl.SSLContext
    http_client: ssl.SSLContext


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
        self._client_certificate = ssl.CERT_OPTIONAL if _is_client_certificate_optional(config) else ssl.CERT_REQUIRED
        self._monotonic = monotonic
        self._checked_at = monotonic()
        self._file_versions = self._failed_versions = _stat_files(self._files)
        self._expiry_times = certificate.expiry_times(self._read_valid_bundle())
        self._current = self._load()
        listeners = self._load()
        listeners.raft_server.sni_callback = self._use_current_raft_context
        listeners.http_server.sni_callback = self._use_current_http_context
        self.raft_server = listeners.raft_server
        self.http_server = listeners.http_server

    def allow_join_requests(self, allowed: bool) -> None:
        """Set whether HTTPS connections may omit the client certificate, which a joining peer does not have yet.

        Requests on such connections are still subject to authentication, for example by a join token.
        """
        self.http_server.verify_mode = ssl.CERT_OPTIONAL if allowed else self._client_certificate

    def raft_client(self) -> ssl.SSLContext:
        """Return the context for outbound Raft connections. The caller must check the identity with `verify_peer`."""
        self._reload_if_changed()
        return self._current.raft_client

    def peer_of(self, connection: ssl.SSLObject) -> Certificate | None:
        """Return the remote certificate after a handshake, or None if it does not belong to a peer of this cluster."""
        found = self.identify(connection.getpeercert() or {})
        return found if found is not None and found.role == "peer" else None

    def identify(self, presented: Mapping[str, Any]) -> Certificate | None:
        """Parse a `getpeercert()` result. Return None if it does not belong to this cluster."""
        return identify_certificate(presented, self._cluster)

    def http_client(self) -> ssl.SSLContext:
        """Return the context for outbound HTTPS connections, which verifies the host name."""
        self._reload_if_changed()
        return self._current.http_client

    def expiry_times(self) -> Mapping[str, datetime]:
        """Return when the `peer` certificate that is in use expires, and when its `ca` does."""
        self._reload_if_changed()
        return self._expiry_times

    def _use_current_raft_context(self, connection: ssl.SSLObject, _name: str | None, _context: ssl.SSLContext) -> None:
        self._reload_if_changed()
        connection.context = self._current.raft_server

    def _use_current_http_context(self, connection: ssl.SSLObject, _name: str | None, _context: ssl.SSLContext) -> None:
        self._reload_if_changed()
        connection.context = self._current.http_server

    def _reload_if_changed(self) -> None:
        now = self._monotonic()
        if now - self._checked_at < RELOAD_INTERVAL_S:
            return
        self._checked_at = now
        versions = _stat_files(self._files)
        if versions == self._file_versions:
            return
        try:
            expiry_times = certificate.expiry_times(self._read_valid_bundle())
            self._current = self._load()
        except (OSError, UntrustedCertificateError) as failure:  # Includes ssl.SSLError.
            # The next check tries again, because the cause may be temporary, such as a lack of file descriptors.
            if versions != self._failed_versions:
                log.warning("tls.reload_failed", cert=str(self._files.cert), reason=str(failure))
            self._failed_versions = versions
        else:
            self._file_versions, self._expiry_times = versions, expiry_times
            log.info("tls.reloaded", cert=str(self._files.cert))

    def _read_valid_bundle(self) -> certificate.CertificateBundle:
        bundle = certificate.read_bundle(self._files.ca, self._files.cert, self._files.key)
        if isinstance(bundle, certificate.CertificateBundle):
            problems = certificate.validate_bundle(bundle, self._cluster, self._me, certificate.now_utc())
            if not problems:
                return bundle
        else:
            problems = bundle
        raise UntrustedCertificateError("; ".join(f"{problem.field}: {problem.message}" for problem in problems))

    def _load(self) -> _Contexts:
        raft_client = self._create_context(ssl.PROTOCOL_TLS_CLIENT)
        raft_client.check_hostname = False
        http_server = self._create_context(ssl.PROTOCOL_TLS_SERVER)
        http_server.verify_mode = self._client_certificate
        return _Contexts(
            raft_server=self._create_context(ssl.PROTOCOL_TLS_SERVER),
            raft_client=raft_client,
            http_server=http_server,
            http_client=self._create_context(ssl.PROTOCOL_TLS_CLIENT),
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


def _is_client_certificate_optional(config: ClusterConfig) -> bool:
    return config.tokens is not None or config.insecure


def _stat_files(files: TlsConfig) -> FileVersions:
    """Return the inode, modification time and size of each file, or zeros if it is missing."""
    versions = []
    for path in (files.ca, files.cert, files.key):
        try:
            state = path.stat()
        except OSError:
            versions.append((0, 0, 0))
        else:
            versions.append((state.st_ino, state.st_mtime_ns, state.st_size))
    return tuple(versions)
