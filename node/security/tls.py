"""TLS contexts of one peer, exchanged under way when the certificate files change.

Law: TLS 1.3 at least; on the Raft port both sides show a certificate of this cluster's CA, and after the handshake
`verify_peer` decides by role, id and cluster, never by host name. New files take effect for new connections within a
second, a CA taken away included; open connections go on. Files that do not fit together are not taken: the last good
ones stay in force, and it is logged.
"""

import ssl
import time
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

import structlog

from quorate.node.config import ClusterConfig, TlsConfig, certificate
from quorate.node.config.certificate import CertificateIdentity, UntrustedCertificateError, parse_identity, parse_role

RELOAD_INTERVAL_S = 1.0
"""How often the files are looked at, at most, and only when a connection is made."""

log = structlog.get_logger(__name__)

FileVersions = tuple[tuple[int, int, int], ...]


def verify_peer(connection: ssl.SSLObject | ssl.SSLSocket, cluster: str) -> CertificateIdentity:
    """Who is at the other end, after the handshake. Raises Untrusted at no certificate, or another cluster's."""
    return _certificate_identity(connection.getpeercert() or {}, cluster)


def principal_of(certificate: Mapping[str, Any], cluster: str) -> str | None:
    """Who asks over HTTP, as `client/admin` or `peer/a`, by what `getpeercert()` gave; None if it is a stranger's."""
    try:
        identity = _certificate_identity(certificate, cluster)
    except UntrustedCertificateError:
        return None
    return f"{identity.role}/{identity.id}"


def is_peer_certificate(certificate: Mapping[str, Any]) -> bool:
    """By what `getpeercert()` gave, for whoever trusts the authority and does not know the cluster's name yet."""
    try:
        return parse_role(_uris(certificate)) == "peer"
    except UntrustedCertificateError:
        return False


def _certificate_identity(certificate: Mapping[str, Any], cluster: str) -> CertificateIdentity:
    if not certificate:
        raise UntrustedCertificateError("got no certificate, expected one of this cluster")
    return parse_identity(_uris(certificate), cluster)


def _uris(certificate: Mapping[str, Any]) -> list[str]:
    return [value for kind, value in certificate.get("subjectAltName", ()) if kind == "URI"]


class _Contexts(NamedTuple):
    raft_server: ssl.SSLContext
    raft_client: ssl.SSLContext
    http_server: ssl.SSLContext
    http_client: ssl.SSLContext


class ReloadableTls:
    """The contexts of one peer. Used from one thread.

    `raft_server` and `http_server` may be given to a listener once and for all: each handshake is moved to the newest
    contexts. `raft_client()` and `http_client()` are asked anew for each connection.
    """

    def __init__(self, config: ClusterConfig, me: str, monotonic: Callable[[], float] = time.monotonic) -> None:
        """Raises ValueError if the cluster has no TLS, Untrusted or OSError if the files cannot be used."""
        if config.tls is None:
            raise ValueError(f"the cluster {config.cluster!r} has no tls section")
        self._files = config.tls.for_peer(me)
        self._cluster = config.cluster
        self._me = CertificateIdentity("peer", me)
        self._client_certificate = ssl.CERT_OPTIONAL if _is_client_certificate_optional(config) else ssl.CERT_REQUIRED
        self._monotonic = monotonic
        self._checked_at = monotonic()
        self._file_versions = _stat_files(self._files)
        self._validate_files()
        self._current = self._load()
        doors = self._load()
        doors.raft_server.sni_callback = self._use_current_raft_context
        doors.http_server.sni_callback = self._use_current_http_context
        self.raft_server = doors.raft_server
        self.http_server = doors.http_server

    def allow_join_requests(self, may: bool) -> None:
        """Over HTTP, from the next connection on: a newcomer has no certificate yet. It is decided there what for."""
        self.http_server.verify_mode = ssl.CERT_OPTIONAL if may else self._client_certificate

    def raft_client(self) -> ssl.SSLContext:
        """For dialling a peer; the dialler then asks `verify_peer` whether it is the one that was meant."""
        self._reload_if_changed()
        return self._current.raft_client

    def peer_of(self, connection: ssl.SSLObject) -> str | None:
        """After a handshake on the Raft port: the id of the peer at the other end; None for anybody else."""
        try:
            identity = verify_peer(connection, self._cluster)
        except UntrustedCertificateError:
            return None
        return identity.id if identity.role == "peer" else None

    def http_client(self) -> ssl.SSLContext:
        """For dialling a peer's HTTP; HTTP libraries leave no room for `verify_peer`, so the host name counts."""
        self._reload_if_changed()
        return self._current.http_client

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
        seen = _stat_files(self._files)
        if seen == self._file_versions:
            return
        self._file_versions = seen
        try:
            self._validate_files()
            self._current = self._load()
        except (OSError, UntrustedCertificateError) as failure:  # ssl.SSLError is an OSError
            log.warning("tls.new_files_refused", cert=str(self._files.cert), why=str(failure))
        else:
            log.info("tls.new_files_taken", cert=str(self._files.cert))

    def _validate_files(self) -> None:
        bundle = certificate.read_bundle(self._files.ca, self._files.cert, self._files.key)
        if isinstance(bundle, certificate.CertificateBundle):
            flaws = certificate.validate_bundle(bundle, self._cluster, self._me, certificate.now_utc())
        else:
            flaws = bundle
        if flaws:
            raise UntrustedCertificateError("; ".join(f"{flaw.field}: {flaw.message}" for flaw in flaws))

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
            context.num_tickets = 0  # a resumed session would skip the certificate, also one withdrawn since
        return context


def _is_client_certificate_optional(config: ClusterConfig) -> bool:
    """Where a token, or nothing, is asked of HTTP clients, the handshake lets them through without a certificate."""
    return config.tokens is not None or config.insecure


def _stat_files(files: TlsConfig) -> FileVersions:
    """What changes when a file is written or replaced; a missing one counts as such."""
    marks = []
    for path in (files.ca, files.cert, files.key):
        try:
            state = path.stat()
        except OSError:
            marks.append((0, 0, 0))
        else:
            marks.append((state.st_ino, state.st_mtime_ns, state.st_size))
    return tuple(marks)
