"""Join an existing cluster with a peer's address and a join token.

Invariants:
- With TLS, the token is sent only to a peer whose CA matches the fingerprint in the token.
- The joining peer's secret is on disk before the first request, and the cluster file is written last. An interrupted
  join can therefore be repeated and resumes as the same peer.
"""

import secrets
import socket
import ssl
import time
import warnings
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

import msgspec
from urllib3.exceptions import InsecureRequestWarning

from quorate.api.credentials import AUTHORITIES, JOIN, JOIN_WORKER, JoinRequest, WorkerJoinInfo, WorkerJoinRequest
from quorate.api.endpoint import Endpoint
from quorate.api.shards import SHARD_HEADER
from quorate.connections.tls_errors import UntrustedCertificateError, explain_validity_error
from quorate.connections.unix import find_socket_path, format_endpoint
from quorate.errors import QuorateError
from quorate.node.admin.http_client import send_request
from quorate.node.admin.join_bundle import CERTIFICATES, TOKENS
from quorate.node.config import Address
from quorate.node.security import certs
from quorate.node.security.tls import PeerOnlySSLObject
from quorate.node.system.private_files import PUBLIC_MODE, write_file
from quorate.node.transport.dialer import NO_TOKEN_HINT

CLUSTER_FILE: Final = "cluster.yaml"
JOIN_STATE_FILE: Final = "join.json"
RAFT_PORT: Final = 7101
HTTP_PORT: Final = 8101
PORTS_TRIED: Final = 100
REQUEST_TIMEOUT_S: Final = 15.0
WORKER_TIMEOUT_S: Final = 3.0
"""A worker has several endpoints, so it gives up on a frozen one sooner."""
RETRY_INTERVAL_S: Final = 0.5
WRONG_PORT_HINT: Final = "check that this is the peer's `http` address, not its `raft` address"


class JoinError(Exception):
    """The peer could not join the cluster. `hint` suggests a fix, and it is safe to try joining again."""

    def __init__(self, reason: str, hint: str = "", *, is_unreachable: bool = False) -> None:
        super().__init__(reason)
        self.hint = hint
        self.is_unreachable = is_unreachable


class _ShardRejectionError(JoinError):
    """A peer of a sharded cluster has rejected the request. The token may belong to another shard."""


@dataclass(frozen=True)
class JoinOptions:
    """Arguments of a join.

    `endpoint` is a member's HTTP address. Empty `id`, `raft` and `http` are chosen automatically.
    """

    endpoint: str
    token: str = field(repr=False)
    directory: Path
    id: str = ""
    raft: str = ""
    http: str = ""


@dataclass(frozen=True)
class JoinState:
    """The identity that the joining peer reuses across retries. `id` is empty until it has been assigned."""

    secret: str = field(repr=False)
    raft: str
    http: str
    id: str = ""


class NotAdmittedError(Exception):
    """The join request failed but may succeed if it is retried. `has_answer` says whether a peer has responded."""

    def __init__(self, reason: str, *, has_answer: bool) -> None:
        super().__init__(reason)
        self.has_answer = has_answer


@dataclass(frozen=True)
class Admission:
    """What a worker has learned from a peer that accepts its token. `ca` and `tls` are None without TLS."""

    info: WorkerJoinInfo
    endpoints: tuple[str, ...]
    """The worker's own list of addresses, as URLs."""
    token: str = field(repr=False)
    ca: Path | None
    tls: ssl.SSLContext | None


def join(options: JoinOptions, timeout_s: float, on_retry: Callable[[str], None]) -> tuple[Path, str]:
    """Join the cluster and return the new cluster file and peer ID.

    If the directory has already joined, no request is sent. `on_retry` is called with each new reason for retrying.

    Raises:
        JoinError: The cluster rejected the request, or the timeout expired.
    """
    file = options.directory / CLUSTER_FILE
    state_file = options.directory / JOIN_STATE_FILE
    if file.exists() and not state_file.exists():
        raise JoinError(f"{file} already exists and was not created by `quorate peer --join`", "Use another --dir.")
    if file.exists():
        return file, _read_state(state_file).id
    state = _prepare_state(options)
    deadline = time.monotonic() + timeout_s
    last_error = ""
    while True:
        try:
            return file, _join_once(options, state)
        except NotAdmittedError as error:
            if time.monotonic() >= deadline:
                hint = "Check that the peer is running and has a quorum, then retry."
                raise JoinError(f"timed out joining through {options.endpoint}: {error}", hint) from error
            if str(error) != last_error:
                last_error = str(error)
                on_retry(f"cannot join through {options.endpoint} yet, retrying: {last_error}")
            time.sleep(RETRY_INTERVAL_S)


def request_admission(endpoints: Sequence[str], token: str, directory: Path) -> Admission:
    """Ask one endpoint after another for the settings of a worker, and store the CA's certificate in `directory`.

    Raises:
        JoinError: No peer has accepted the token, and at least one has rejected it.
        NotAdmittedError: No peer could decide.
    """
    scheme = "https" if _find_fingerprint(token) else "http"
    addresses = [_parse_endpoint(endpoint) for endpoint in endpoints]
    urls = tuple(format_endpoint(each) if isinstance(each, Path) else f"{scheme}://{each}" for each in addresses)
    rejection = None
    failures: dict[str, NotAdmittedError] = {}
    for endpoint in endpoints:
        try:
            tls = _establish_trust(endpoint, token, directory, WORKER_TIMEOUT_S)
            body = _call_peer(endpoint, tls, JOIN_WORKER, WorkerJoinRequest(token), WORKER_TIMEOUT_S)
        except NotAdmittedError as error:
            failures[endpoint] = error
        except JoinError as error:  # In a sharded cluster, the token may belong to the shard of a later endpoint.
            rejection = rejection or error
        else:
            try:
                info = JOIN_WORKER.decode(body)
            except (msgspec.DecodeError, QuorateError):
                rejection = rejection or JoinError(f"{endpoint} is not a Quorate peer", "Check the address.")
            else:
                return Admission(info, urls, token, None if tls is None else directory / CERTIFICATES.ca, tls)
    reason = "; ".join(f"{endpoint}: {error}" for endpoint, error in failures.items())
    if failures and isinstance(rejection, _ShardRejectionError):  # The token's own shard may be down.
        raise NotAdmittedError(f"{reason}; {rejection}", has_answer=True)
    if rejection is not None:
        raise rejection
    raise NotAdmittedError(reason, has_answer=any(error.has_answer for error in failures.values()))


def _read_state(path: Path) -> JoinState:
    try:
        return msgspec.json.decode(path.read_bytes(), type=JoinState)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        hint = "Delete the directory and join with a new token."
        raise JoinError(f"the saved progress of an earlier join in {path} is corrupt", hint) from error


def _prepare_state(options: JoinOptions) -> JoinState:
    """Load or create the joining peer's `JoinState`, update it with the options that the user gave, and save it."""
    path = options.directory / JOIN_STATE_FILE
    if path.exists():
        state = _read_state(path)
    else:
        host = _local_address(options.endpoint)
        state = JoinState(secrets.token_urlsafe(32), _free_address(host, RAFT_PORT), _free_address(host, HTTP_PORT))
    state = JoinState(state.secret, options.raft or state.raft, options.http or state.http, options.id or state.id)
    write_file(path, msgspec.json.encode(state))
    return state


def _join_once(options: JoinOptions, state: JoinState) -> str:
    """Send the join request and return the peer's ID. Write the credentials, the join state and the cluster file."""
    directory = options.directory
    tls = _establish_trust(options.endpoint, options.token, directory)
    csr = b""
    new_key = directory / CERTIFICATES.ca.with_name("join.key")
    if tls is not None and not (state.id and (directory / CERTIFICATES.for_peer(state.id).cert).exists()):
        key, csr = certs.create_signing_request()
        write_file(new_key, key)
    request = JoinRequest(
        token=options.token, peer_secret=state.secret, id=state.id, raft=state.raft, http=state.http, csr=csr.decode()
    )
    joined = JOIN.decode(_call_peer(options.endpoint, tls, JOIN, request))
    if joined.bundle.certificate:
        paths = CERTIFICATES.for_peer(joined.id)
        new_key.replace(directory / paths.key)
        write_file(directory / paths.cert, joined.bundle.certificate.encode(), PUBLIC_MODE)
    if joined.bundle.tokens:
        lines = "".join(f"{name}: '{digest}'\n" for digest, name in joined.bundle.tokens.items())
        write_file(directory / TOKENS.file, lines.encode())
    write_file(directory / JOIN_STATE_FILE, msgspec.json.encode(replace(state, id=joined.id)))
    write_file(directory / CLUSTER_FILE, joined.bundle.file.encode(), PUBLIC_MODE)
    return joined.id


def _find_fingerprint(token: str) -> str:
    return token.rpartition(".")[2] if token.count(".") == 2 else ""


def _establish_trust(
    endpoint: str, token: str, directory: Path, timeout_s: float = REQUEST_TIMEOUT_S
) -> ssl.SSLContext | None:
    """Fetch the cluster's CA certificate and verify it against the fingerprint in the join token.

    Return a TLS context that trusts this CA, or None if the cluster does not use TLS.
    """
    fingerprint = _find_fingerprint(token)
    if not fingerprint and endpoint.lower().startswith("https:"):
        hint = "Check that the token is complete and belongs to this cluster. The token was not sent."
        raise JoinError(f"{endpoint} uses TLS, but the join token has no CA fingerprint", hint)
    if not fingerprint:
        return None
    unverified = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    unverified.check_hostname = False
    unverified.verify_mode = ssl.CERT_NONE  # The fingerprint is verified below, before any secret is sent.
    with warnings.catch_warnings(action="ignore", category=InsecureRequestWarning):
        ca_pem = _call_peer(endpoint, unverified, AUTHORITIES, timeout_s=timeout_s)
    try:
        matches = secrets.compare_digest(certs.fingerprint(ca_pem), fingerprint)
    except ValueError:
        matches = False
    if not matches:
        hint = "Check that the address belongs to the cluster that issued the token. The token was not sent."
        raise JoinError(f"the CA certificate of {endpoint} does not match the fingerprint in the token", hint)
    write_file(directory / CERTIFICATES.ca, ca_pem, PUBLIC_MODE)
    tls = ssl.create_default_context(cadata=ca_pem.decode("ascii"))
    tls.minimum_version = ssl.TLSVersion.TLSv1_3
    tls.check_hostname = False  # The certificate's peer role is checked instead.
    tls.sslobject_class = PeerOnlySSLObject
    return tls


# --- Network helpers ---


def _call_peer(
    endpoint: str,
    tls: ssl.SSLContext | None,
    operation: Endpoint[Any],
    body: object = None,
    timeout_s: float = REQUEST_TIMEOUT_S,
) -> bytes:
    """Send a request and return the body of a 200 response. Raises NotAdmittedError or JoinError otherwise."""
    address = _parse_endpoint(endpoint)
    tls = None if isinstance(address, Path) else tls  # A socket never uses TLS.
    method = operation.method
    path = operation.path
    headers = (
        {"Content-Type": "application/json", "Quorate-Timeout": f"{timeout_s * 2 / 3:g}"} if body is not None else {}
    )
    try:
        response = send_request(address, tls, method, path, timeout_s=timeout_s, body=body, headers=headers)
    except UntrustedCertificateError as error:
        raise JoinError(f"{endpoint}: {error}", "Check the address. The token was not sent.") from error
    except OSError as failure:
        reason = str(failure) or type(failure).__name__
        is_cut = isinstance(failure, ssl.SSLError | ConnectionError) and not isinstance(failure, ConnectionRefusedError)
        if is_cut and isinstance(address, Address):
            # A Raft port closes or resets the connection, depending on how much of the request it has read.
            hint = WRONG_PORT_HINT if tls is None else f"{WRONG_PORT_HINT}; {NO_TOKEN_HINT}"
            reason = explain_validity_error(failure, (address.host, address.port)) or f"{reason} ({hint})"
        raise NotAdmittedError(reason, has_answer=False) from failure
    if response.status == 200:
        return response.body
    reason = f"HTTP status {response.status}"
    with suppress(msgspec.DecodeError, UnicodeDecodeError):
        reason = msgspec.json.decode(response.body, type=dict[str, Any]).get("detail") or reason
    if response.status in (429, 503, 504):
        raise NotAdmittedError(reason, has_answer=True)
    error_type = _ShardRejectionError if SHARD_HEADER in response.headers else JoinError
    raise error_type(f"{endpoint} rejected the join request: {reason}")


def _parse_endpoint(endpoint: str) -> Address | Path:
    if path := find_socket_path(endpoint):
        return Path(path).absolute()
    with suppress(ValueError):
        parts = urlsplit(endpoint if "://" in endpoint else f"//{endpoint}")
        if parts.hostname and parts.port:
            return Address(parts.hostname, parts.port)
    raise JoinError(f"invalid peer address {endpoint!r}: expected host:port or a URL", "Example: 10.0.0.1:8101")


def _local_address(endpoint: str) -> str:
    """Return the local IP address that routes to `endpoint`. Raises JoinError if there is no route."""
    peer = _parse_endpoint(endpoint)
    if isinstance(peer, Path):
        return "127.0.0.1"
    try:
        family, kind, _, _, address = socket.getaddrinfo(peer.host, peer.port, type=socket.SOCK_DGRAM)[0]
        with socket.socket(family, kind) as probe:  # Connecting a UDP socket sends no packets.
            probe.connect(address)
            return str(probe.getsockname()[0])
    except OSError as error:
        raise JoinError(f"{endpoint} cannot be reached: {error.strerror or error}", "Check the address.") from error


def _free_address(host: str, first: int) -> str:
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    for port in range(first, first + PORTS_TRIED):
        with suppress(OSError), socket.create_server((host, port), family=family):
            return str(Address(host, port))
    reason = f"cannot choose a port for the new peer: no port from {first} to {first + PORTS_TRIED - 1} is free"
    raise JoinError(reason, "Set the addresses with --raft and --http.")
