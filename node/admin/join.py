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
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

import msgspec
from urllib3.exceptions import InsecureRequestWarning

from quorate.api.credentials import JoinInfo
from quorate.connections.tls_errors import UntrustedCertificateError, explain_validity_error
from quorate.node.admin.http_client import send_request
from quorate.node.admin.join_bundle import CERTIFICATES, TOKENS
from quorate.node.config import Address
from quorate.node.security import certs
from quorate.node.system.private_files import PUBLIC_MODE, write_file

CLUSTER_FILE: Final = "cluster.yaml"
JOIN_STATE_FILE: Final = "join.json"
RAFT_PORT: Final = 7101
HTTP_PORT: Final = 8101
PORTS_TRIED: Final = 100
REQUEST_TIMEOUT_S: Final = 15.0
RETRY_INTERVAL_S: Final = 0.5
WRONG_PORT_HINT: Final = "check that this is the peer's `http` address, not its `raft` address"


class JoinError(Exception):
    """The peer could not join the cluster. `hint` suggests a fix, and it is safe to try joining again."""

    def __init__(self, reason: str, hint: str = "") -> None:
        super().__init__(reason)
        self.hint = hint


class JoinOptions(msgspec.Struct, frozen=True):
    """Arguments of a join.

    `endpoint` is a member's HTTP address. Empty `id`, `raft` and `http` are chosen automatically.
    """

    endpoint: str
    token: str
    directory: Path
    id: str = ""
    raft: str = ""
    http: str = ""

    def __repr__(self) -> str:
        return f"<join through {self.endpoint}>"  # The token is a secret.


class JoinState(msgspec.Struct, frozen=True):
    """The identity that the joining peer reuses across retries. `id` is empty until it has been assigned."""

    secret: str
    raft: str
    http: str
    id: str = ""

    def __repr__(self) -> str:
        return f"<join state of peer {self.id!r}>"  # `secret` identifies the peer.


class _RetryableError(Exception):
    """The join request failed but may succeed if it is retried."""


def join(options: JoinOptions, timeout_s: float, on_retry: Callable[[str], None]) -> tuple[Path, str]:
    """Join the cluster and return the new cluster file and peer ID.

    If the directory has already joined, no request is sent. `on_retry` is called with each new reason for retrying.

    Raises:
        JoinError: The cluster rejected the request, or the timeout expired.
    """
    file = options.directory / CLUSTER_FILE
    if file.exists():
        return file, _existing_peer_id(options.directory)
    state = _prepare_state(options)
    joined = _join_with_retries(options, state, time.monotonic() + timeout_s, on_retry)
    _save_bundle(options.directory, state, joined)
    return file, joined.id


def _join_with_retries(
    options: JoinOptions, state: JoinState, deadline: float, on_retry: Callable[[str], None]
) -> JoinInfo:
    last_error = ""
    while True:
        try:
            return _request_join(options, state)
        except _RetryableError as error:
            if time.monotonic() >= deadline:
                hint = "Check that the peer is running and has a quorum, then retry."
                raise JoinError(f"timed out joining through {options.endpoint}: {error}", hint) from error
            if str(error) != last_error:
                last_error = str(error)
                on_retry(f"cannot join through {options.endpoint} yet, retrying: {last_error}")
            time.sleep(RETRY_INTERVAL_S)


def _existing_peer_id(directory: Path) -> str:
    if not (directory / JOIN_STATE_FILE).exists():
        raise JoinError(
            f"{directory / CLUSTER_FILE} already exists and was not created by `quorate peer --join`",
            "Choose a different --dir.",
        )
    return _read_state(directory / JOIN_STATE_FILE).id


def _read_state(path: Path) -> JoinState:
    try:
        return msgspec.json.decode(path.read_bytes(), type=JoinState)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise JoinError(
            f"the saved progress of an earlier join in {path} is corrupt",
            "Delete the directory and join with a new token.",
        ) from error


def _prepare_state(options: JoinOptions) -> JoinState:
    """Load or create the joining peer's `JoinState`, update it with the options that the user gave, and save it."""
    path = options.directory / JOIN_STATE_FILE
    if path.exists():
        state = _read_state(path)
    else:
        host = _local_address(options.endpoint)
        raft, http = _free_port(host, RAFT_PORT), _free_port(host, HTTP_PORT)
        state = JoinState(secrets.token_urlsafe(32), str(Address(host, raft)), str(Address(host, http)))
    state = JoinState(state.secret, options.raft or state.raft, options.http or state.http, options.id or state.id)
    write_file(path, msgspec.json.encode(state))
    return state


def _request_join(options: JoinOptions, state: JoinState) -> JoinInfo:
    tls = _establish_trust(options)
    request = {
        "token": options.token,
        "peer_secret": state.secret,
        "id": state.id,
        "raft": state.raft,
        "http": state.http,
        "csr": _create_signing_request(options.directory, state) if tls is not None else "",
    }
    return msgspec.json.decode(_call_peer(options.endpoint, tls, "POST", "/v1/cluster/join", request), type=JoinInfo)


def _establish_trust(options: JoinOptions) -> ssl.SSLContext | None:
    """Fetch the cluster's CA certificate and verify it against the fingerprint in the join token.

    Return a TLS context that trusts this CA, or None if the cluster does not use TLS.
    """
    fingerprint = options.token.rpartition(".")[2] if options.token.count(".") == 2 else ""
    if not fingerprint and options.endpoint.lower().startswith("https:"):
        raise JoinError(
            f"{options.endpoint} uses TLS, but the join token has no CA fingerprint",
            "Check that the token is complete and belongs to this cluster. The token was not sent.",
        )
    if not fingerprint:
        return None
    unverified = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    unverified.check_hostname = False
    unverified.verify_mode = ssl.CERT_NONE  # The fingerprint is verified below, before any secret is sent.
    with warnings.catch_warnings(action="ignore", category=InsecureRequestWarning):
        ca_pem = _call_peer(options.endpoint, unverified, "GET", "/v1/cluster/authorities", None)
    try:
        matches = secrets.compare_digest(certs.fingerprint(ca_pem), fingerprint)
    except ValueError:
        matches = False
    if not matches:
        raise JoinError(
            f"the CA certificate of {options.endpoint} does not match the fingerprint in the join token",
            "Check that the address belongs to the cluster that issued the token. The token was not sent.",
        )
    write_file(options.directory / CERTIFICATES.ca, ca_pem, PUBLIC_MODE)
    tls = ssl.create_default_context(cadata=ca_pem.decode("ascii"))
    tls.minimum_version = ssl.TLSVersion.TLSv1_3
    tls.check_hostname = False  # The certificate's peer role is checked instead.
    return tls


def _create_signing_request(directory: Path, state: JoinState) -> str:
    """Save a new private key and return its signing request, or "" if this peer already has a certificate."""
    if state.id and (directory / CERTIFICATES.for_peer(state.id).cert).exists():
        return ""
    key, request = certs.create_signing_request()
    write_file(directory / CERTIFICATES.ca.with_name("join.key"), key)
    return request.decode("ascii")


def _save_bundle(directory: Path, state: JoinState, joined: JoinInfo) -> None:
    """Write the certificate, token hashes and join state, and finally the cluster file."""
    if joined.bundle.certificate:
        paths = CERTIFICATES.for_peer(joined.id)
        (directory / CERTIFICATES.ca.with_name("join.key")).replace(directory / paths.key)
        write_file(directory / paths.cert, joined.bundle.certificate.encode(), PUBLIC_MODE)
    if joined.bundle.tokens:
        lines = "".join(f"{name}: '{digest}'\n" for digest, name in joined.bundle.tokens.items())
        write_file(directory / TOKENS.file, lines.encode())
    write_file(
        directory / JOIN_STATE_FILE,
        msgspec.json.encode(JoinState(state.secret, state.raft, state.http, joined.id)),
    )
    write_file(directory / CLUSTER_FILE, joined.bundle.file.encode(), PUBLIC_MODE)


# --- Network helpers ---


def _call_peer(
    endpoint: str, tls: ssl.SSLContext | None, method: str, path: str, body: Mapping[str, Any] | None
) -> bytes:
    """Send a request and return the body of a 200 response. Raises _RetryableError or JoinError otherwise."""
    address = Address(*_parse_endpoint(endpoint))
    headers = {"Content-Type": "application/json", "Quorate-Timeout": "10"} if body is not None else {}
    try:
        response = send_request(address, tls, method, path, timeout_s=REQUEST_TIMEOUT_S, body=body, headers=headers)
    except UntrustedCertificateError as error:
        raise JoinError(f"{endpoint}: {error}", "Check the address. The token was not sent.") from error
    except ConnectionRefusedError as failure:
        raise _RetryableError(str(failure)) from failure
    except (ssl.SSLError, ConnectionError) as failure:
        if explanation := explain_validity_error(failure, (address.host, address.port)):
            raise _RetryableError(explanation) from failure
        # A Raft port closes or resets the connection, depending on how much of the request it has read.
        raise _RetryableError(f"{str(failure) or type(failure).__name__} ({WRONG_PORT_HINT})") from failure
    except OSError as failure:
        raise _RetryableError(str(failure) or type(failure).__name__) from failure
    if response.status == 200:
        return response.body
    reason = _problem_detail(response.body) or f"HTTP status {response.status}"
    if response.status in (429, 503, 504):
        raise _RetryableError(reason)
    raise JoinError(f"{endpoint} rejected the join request: {reason}")


def _problem_detail(content: bytes) -> str:
    try:
        return str(msgspec.json.decode(content, type=dict[str, Any]).get("detail", ""))
    except (msgspec.DecodeError, UnicodeDecodeError):
        return ""


def _parse_endpoint(endpoint: str) -> tuple[str, int]:
    try:
        parts = urlsplit(endpoint if "://" in endpoint else f"//{endpoint}")
        host, port = parts.hostname, parts.port
    except ValueError:
        host = port = None
    if not host or not port:
        raise JoinError(
            f"invalid peer address {endpoint!r}: expected host:port or a URL", "For example: --join 10.0.0.1:8101"
        )
    return host, port


def _local_address(endpoint: str) -> str:
    """Return the local IP address that routes to `endpoint`. Raises JoinError if there is no route."""
    host, port = _parse_endpoint(endpoint)
    try:
        family, kind, _, _, address = socket.getaddrinfo(host, port, type=socket.SOCK_DGRAM)[0]
        with socket.socket(family, kind) as probe:  # Connecting a UDP socket sends no packets.
            probe.connect(address)
            return str(probe.getsockname()[0])
    except OSError as failure:
        raise JoinError(
            f"{endpoint} cannot be reached: {failure.strerror or failure}", "Check the address."
        ) from failure


def _free_port(host: str, first: int) -> int:
    for port in range(first, first + PORTS_TRIED):
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind((host, port))
            except OSError:
                continue
            return port
    raise JoinError(
        f"cannot choose a port for the new peer: no port from {first} to {first + PORTS_TRIED - 1} is free",
        "Set the addresses with --raft and --http.",
    )
