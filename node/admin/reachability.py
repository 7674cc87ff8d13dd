"""Probe another peer's reachability, identity and clock for `quorate doctor`, `recover` and `up`.

Invariant: each probe uses one connection with a timeout and a response size limit. With TLS, the remote side is
untrusted until its certificate is verified.
"""

import os
import socket
import ssl
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from email.utils import parsedate_to_datetime
from pathlib import Path
from typing import Literal, TypeVar

import msgspec

from quorate.api.endpoint import Endpoint
from quorate.connections import unix
from quorate.connections.tls_errors import REMOTE_CLOCK_HINT, UntrustedCertificateError, explain_validity_error
from quorate.errors import QuorateError
from quorate.node.admin.http_client import send_request
from quorate.node.config import Address, ClusterConfig, PeerConfig
from quorate.node.config.certificate import CLOCK_OR_RENEW_HINT
from quorate.node.security import certs
from quorate.node.security.tls import ReloadableTls, verify_peer

T = TypeVar("T")

TIMEOUT_S = 2.0
FETCH_TIMEOUT_S = 5.0
"""Longer than the time that a peer waits for an unreachable shard."""
NO_CREDENTIALS_FIX = "fix this host's certificate or clock; if it has no certificate, run `quorate certs create FILE`"


Severity = Literal["ok", "warning", "failed", "skipped"]


class ProbeError(Exception):
    """A check found a fault or, at the level "skipped", could not be run. `fix` suggests what to do."""

    def __init__(self, message: str, fix: str, level: Severity = "failed") -> None:
        super().__init__(message)
        self.fix = fix
        self.level = level


class UnreachableError(ProbeError):
    """The peer did not accept a connection or did not respond in time."""

    def __init__(self, message: str) -> None:
        super().__init__(message, "start the peer, or check its address and firewall", "skipped")


class HttpProbe(msgspec.Struct, frozen=True):
    """A response to `GET /readyz`, which needs no token."""

    status: int
    peer: str
    """The ID with which the server identified itself, or "" if it is not a peer."""
    failed_checks: tuple[str, ...]
    ahead_ms: float | None
    """The remote wall clock minus the local one, or None if the response has no timestamp."""
    uncertainty_ms: float
    warnings: tuple[tuple[str, str], ...] = ()
    """The kind and the title of each of the peer's problems with retention or voters."""

    @property
    def is_superseded(self) -> bool:
        return any(check.startswith("member") and "superseded" in check for check in self.failed_checks)

    @property
    def has_quorum(self) -> bool:
        """Whether the server is a peer whose cluster can commit writes."""
        is_report = bool(self.peer) and (self.status == 200 or bool(self.failed_checks))
        lacks_quorum = any(check.startswith("quorum") for check in self.failed_checks)
        return is_report and not lacks_quorum and not self.is_superseded


def is_local(address: Address | None) -> bool:
    """Return whether a peer's Raft address belongs to this host. A lone peer, which has none, is always local."""
    if address is None:
        return True
    try:
        family, kind, _, _, resolved = socket.getaddrinfo(address.host, 0, type=socket.SOCK_STREAM)[0]
        with socket.socket(family, kind) as probe:
            probe.bind(resolved)
    except OSError:
        return address.is_loopback
    return True


class Prober:
    """Probes peers with the certificate of `peer_id` or, by default, of the first peer whose files are on this host.

    All methods raise ProbeError.
    """

    def __init__(self, config: ClusterConfig, peer_id: str | None) -> None:
        self.config = config
        self.raft_tls: ssl.SSLContext | None = None
        self.http_tls: ssl.SSLContext | None = None
        self._missing_tls = ""
        """Why there are no contexts although the cluster uses TLS."""
        for candidate in [peer.id for peer in config.peers if config.tls and peer_id in (None, peer.id)]:
            try:
                tls = ReloadableTls(config, candidate)
            except (OSError, UntrustedCertificateError) as failure:
                self._missing_tls = f"the certificate of peer {candidate} cannot be used ({failure})"
            else:
                self.raft_tls, self.http_tls, self._missing_tls = tls.raft_client(), tls.http_client(), ""
                break

    def probe_raft(self, peer: PeerConfig) -> str:
        """Connect to a peer's Raft port and describe the result."""
        fix = "use certificates from the same CA on both peers"
        assert peer.raft is not None
        with self._connect(peer.raft, "the TLS handshake", fix) as connection:
            if self.raft_tls is None:
                return "accepts TCP connections"
            with self.raft_tls.wrap_socket(connection) as secured:
                role, name = verify_peer(secured, self.config.cluster)
        if (role, name) != ("peer", peer.id):
            message = f"the server at this address identifies as {role} {name!r}, expected peer {peer.id!r}"
            raise ProbeError(message, "check that peer's certificate and its address in the cluster file")
        return "reachable; certificate verified"

    def probe_http(self, peer: PeerConfig) -> HttpProbe:
        """Ask a peer whether it is ready, and estimate its clock offset from the response."""
        fix = "check the peer's `http` address and the TLS settings of both peers"
        fix += f"; {REMOTE_CLOCK_HINT}" if self.config.tls is not None else ""
        with self._connect(peer.api_address, "the HTTP request", fix) as connection:
            connection.close()
            sent_at_ms = time.time() * 1000
            response = send_request(peer.api_address, self.http_tls, "GET", "/readyz", timeout_s=TIMEOUT_S)
        # The Date header is truncated to whole seconds, so add half a second.
        half_rtt_ms = (time.time() * 1000 - sent_at_ms) / 2
        ahead_ms = None
        with suppress(ValueError, TypeError):
            remote_ms = parsedate_to_datetime(response.headers.get("Date", "")).timestamp() * 1000 + 500
            ahead_ms = remote_ms - sent_at_ms - half_rtt_ms
        lines = response.body.decode(errors="replace").splitlines()
        failed = tuple(line.removeprefix("[-]") for line in lines if line.startswith("[-]"))
        warnings = tuple(line.removeprefix("[!]").partition(": ")[::2] for line in lines if line.startswith("[!]"))
        server = response.headers.get("Quorate-Peer", "")
        return HttpProbe(response.status, server, failed, ahead_ms, half_rtt_ms + 500, warnings)

    def fetch(self, peer: PeerConfig, endpoint: Endpoint[T]) -> T:
        """Read an endpoint with `QUORATE_TOKEN` and, if it is on this host, the admin certificate."""
        token = os.environ.get("QUORATE_TOKEN")
        context = self.http_tls
        files = self.config.tls
        headers = {"Authorization": f"Bearer {token}"} if token else {}
        try:
            if files is not None and (context is None or os.access(files.for_peer(certs.ADMIN).key, os.R_OK)):
                admin = files.for_peer(certs.ADMIN)
                context = ssl.create_default_context(cafile=files.ca)
                context.load_cert_chain(admin.cert, admin.key)
            address = peer.api_address
            reply = send_request(address, context, "GET", endpoint.path, timeout_s=FETCH_TIMEOUT_S, headers=headers)
            if reply.status == 200:
                return endpoint.decode(reply.body)
        except (OSError, ValueError, UntrustedCertificateError, QuorateError) as failure:
            raise UnreachableError(f"the request for {endpoint.path} failed: {failure}") from failure
        fix = "set QUORATE_TOKEN to an administrator's token" if reply.status in (401, 403) else "see that peer's log"
        raise ProbeError(f"the request for {endpoint.path} got status {reply.status}", fix, "skipped")

    @contextmanager
    def _connect(self, address: Address | Path, step: str, fix: str) -> Iterator[socket.socket]:
        """Open a connection, and explain the errors of the `step` that the block performs."""
        try:
            if isinstance(address, Path):
                connection = unix.connect(str(address))
            else:
                connection = socket.create_connection((address.host, address.port), timeout=TIMEOUT_S)
        except OSError as failure:
            raise UnreachableError(f"cannot connect: {failure.strerror or failure}") from failure
        try:
            with connection:
                if self._missing_tls:
                    message = f"the peer is reachable, but {step} was not attempted: {self._missing_tls}"
                    raise ProbeError(message, NO_CREDENTIALS_FIX, "skipped")
                yield connection
        except TimeoutError as failure:
            raise UnreachableError(f"no response to {step} within {TIMEOUT_S:g} s") from failure
        except (OSError, UntrustedCertificateError) as failure:
            reason = isinstance(address, Address) and explain_validity_error(failure, (address.host, address.port))
            raise ProbeError(f"{step} failed: {reason or failure}", CLOCK_OR_RENEW_HINT if reason else fix) from failure
