"""How a peer comes into a cluster of which it knows an address and a token.

Laws: the token goes to nobody but a peer of the cluster that made it: its certificate authorities must have the
fingerprint in the token. Nothing is asked before the newcomer's own secret is on disk, and the cluster file is written
last; so whatever interrupts it, the same command goes on, as the same peer.
"""

import http.client
import json
import os
import secrets
import socket
import ssl
import time
from collections.abc import Callable, Mapping
from contextlib import closing
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

import msgspec

from quorate.node.admin.join_bundle import CERTIFICATES, TOKENS, JoinBundle
from quorate.node.config.certificate import UntrustedCertificateError
from quorate.node.security import certs
from quorate.node.security.tls import is_peer_certificate

CLUSTER_FILE: Final = "cluster.yaml"
JOIN_STATE_FILE: Final = "newcomer.json"
RAFT_PORT: Final = 7101
HTTP_PORT: Final = 8101
PORTS_TRIED: Final = 100
REQUEST_TIMEOUT_S: Final = 15.0
RETRY_INTERVAL_S: Final = 0.5
MAX_RESPONSE_BYTES: Final = 4 * 1024 * 1024
WRONG_PORT_HINT: Final = (
    "name the address under `http` in the cluster file; peers talk to each other at the one under `raft`"
)


class JoinError(Exception):
    """The message says why, and `to_do` what to do; the same command may be repeated."""

    def __init__(self, why: str, to_do: str = "") -> None:
        super().__init__(why)
        self.hint = to_do


class JoinOptions(msgspec.Struct, frozen=True):
    """`at`: `host:port` or URL of a peer's HTTP. `id`, `raft`, `http`: "" for what is found."""

    endpoint: str
    token: str
    directory: Path
    id: str = ""
    raft: str = ""
    http: str = ""


class JoinState(msgspec.Struct, frozen=True):
    """What this peer says in every try. `id`: "" until it is known."""

    secret: str
    raft: str
    http: str
    id: str = ""


class _JoinResponse(msgspec.Struct):
    id: str
    role: str
    given: JoinBundle


class _RetryableError(Exception):
    """Asking again may help."""


def join(wish: JoinOptions, within_s: float, waits: Callable[[str], None]) -> tuple[Path, str]:
    """(cluster file, id). At once if this folder has joined before. `waits`: told each new reason for asking again.
    Raises CannotJoin.
    """
    file = wish.directory / CLUSTER_FILE
    if file.exists():
        return file, _existing_peer_id(wish.directory)
    known = _prepare_state(wish)
    joined = _join_with_retries(wish, known, time.monotonic() + within_s, waits)
    _save_bundle(wish.directory, known, joined)
    return file, joined.id


def _join_with_retries(
    wish: JoinOptions, known: JoinState, until: float, waits: Callable[[str], None]
) -> _JoinResponse:
    told = ""
    while True:
        try:
            return _request_join(wish, known)
        except _RetryableError as why:
            if time.monotonic() >= until:
                to_do = "Look whether that peer is up and has a majority, then repeat the command."
                raise JoinError(f"{wish.endpoint} cannot let this peer in: {why}", to_do) from why
            if str(why) != told:
                told = str(why)
                waits(f"{wish.endpoint} cannot let this peer in yet: {told}")
            time.sleep(RETRY_INTERVAL_S)


def _existing_peer_id(folder: Path) -> str:
    """The id. Raises CannotJoin."""
    if not (folder / JOIN_STATE_FILE).exists():
        raise JoinError(f"{folder / CLUSTER_FILE} is there already, and not from joining", "Name another --folder.")
    return _read_state(folder / JOIN_STATE_FILE).id


def _read_state(path: Path) -> JoinState:
    """Raises CannotJoin."""
    try:
        return msgspec.json.decode(path.read_bytes(), type=JoinState)
    except (msgspec.DecodeError, UnicodeDecodeError) as bad:
        raise JoinError(f"{path} is damaged", "Remove the folder, and join with another invitation.") from bad


def _prepare_state(wish: JoinOptions) -> JoinState:
    """As it was in the last try, as far as it is not told otherwise now."""
    path = wish.directory / JOIN_STATE_FILE
    if path.exists():
        known = _read_state(path)
    else:
        host = _local_address(wish.endpoint)
        raft, http = _free_port(host, RAFT_PORT), _free_port(host, HTTP_PORT)
        known = JoinState(secrets.token_urlsafe(32), _format_address(host, raft), _format_address(host, http))
    known = JoinState(known.secret, wish.raft or known.raft, wish.http or known.http, wish.id or known.id)
    wish.directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    _write_atomically(path, msgspec.json.encode(known), 0o600)
    return known


def _request_join(wish: JoinOptions, known: JoinState) -> _JoinResponse:
    """Raises _Later or CannotJoin."""
    secure = _establish_trust(wish)
    asked = {
        "token": wish.token,
        "newcomer": known.secret,
        "id": known.id,
        "raft": known.raft,
        "http": known.http,
        "request": _create_signing_request(wish.directory, known) if secure is not None else "",
    }
    return msgspec.json.decode(_call_peer(wish.endpoint, secure, "POST", "/v1/cluster/join", asked), type=_JoinResponse)


def _establish_trust(wish: JoinOptions) -> ssl.SSLContext | None:
    """For connections to peers of the cluster that made the token; None: it has no TLS."""
    fingerprint = wish.token.rpartition(".")[2] if wish.token.count(".") == 2 else ""
    if not fingerprint:
        return None
    anybody = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    anybody.check_hostname = False
    anybody.verify_mode = ssl.CERT_NONE  # what comes is looked at below, before anything is said
    found = _call_peer(wish.endpoint, anybody, "GET", "/v1/cluster/authorities", None)
    try:
        is_meant = secrets.compare_digest(certs.fingerprint(found), fingerprint)
    except ValueError:
        is_meant = False
    if not is_meant:
        raise JoinError(
            f"{wish.endpoint} is no peer of the cluster that made this token: its certificate authority is another",
            "Look at the address, and at who else may answer there. The token was not sent.",
        )
    _write_atomically(wish.directory / CERTIFICATES.ca, found, 0o644)
    secure = ssl.create_default_context(cadata=found.decode("ascii"))
    secure.minimum_version = ssl.TLSVersion.TLSv1_3
    secure.check_hostname = False  # who it is stands in its certificate, and `_connected` looks
    return secure


def _create_signing_request(folder: Path, known: JoinState) -> str:
    """For a certificate, by the key that is kept here; "" if there is a certificate for this id already."""
    if known.id and (folder / CERTIFICATES.for_peer(known.id).cert).exists():
        return ""
    key, request = certs.create_signing_request()
    _write_atomically(folder / CERTIFICATES.ca.with_name("newcomer.key"), key, 0o600)
    return request.decode("ascii")


def _save_bundle(folder: Path, known: JoinState, joined: _JoinResponse) -> None:
    """What makes this folder a peer's; the cluster file last."""
    if joined.given.certificate:
        mine = CERTIFICATES.for_peer(joined.id)
        (folder / CERTIFICATES.ca.with_name("newcomer.key")).replace(folder / mine.key)
        _write_atomically(folder / mine.cert, joined.given.certificate.encode(), 0o644)
    if joined.given.tokens:
        lines = "".join(f"{name}: '{digest}'\n" for digest, name in joined.given.tokens.items())
        _write_atomically(folder / TOKENS.file, lines.encode(), 0o600)
    _write_atomically(
        folder / JOIN_STATE_FILE, msgspec.json.encode(JoinState(known.secret, known.raft, known.http, joined.id)), 0o600
    )
    _write_atomically(folder / CLUSTER_FILE, joined.given.file.encode(), 0o644)


# --- the wire and the disk --------------------------------------------------------------------------------------------


def _call_peer(at: str, secure: ssl.SSLContext | None, method: str, path: str, body: Mapping[str, Any] | None) -> bytes:
    """Raises _Later or CannotJoin."""
    host, port = _parse_endpoint(at)
    try:
        with closing(_connected(host, port, secure)) as connection:
            headers = {"Content-Type": "application/json", "Quorate-Timeout": "10"} if body is not None else {}
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            answer = connection.getresponse()
            told = answer.read(MAX_RESPONSE_BYTES)
    except UntrustedCertificateError as stranger:
        raise JoinError(f"{at}: {stranger}", "Look at the address. The token was not sent.") from stranger
    except (http.client.HTTPException, ssl.SSLError, ConnectionResetError, BrokenPipeError) as failure:
        # Who hangs up before it has read all of a request resets the connection; afterwards it only closes it.
        raise _RetryableError(f"{str(failure) or type(failure).__name__} ({WRONG_PORT_HINT})") from failure
    except OSError as failure:
        raise _RetryableError(str(failure) or type(failure).__name__) from failure
    if answer.status == 200:
        return told
    why = _problem_detail(told) or f"it answers {answer.status}"
    if answer.status in (429, 503, 504):
        raise _RetryableError(why)
    raise JoinError(f"{at} does not let this peer in: {why}")


def _connected(host: str, port: int, secure: ssl.SSLContext | None) -> http.client.HTTPConnection:
    """To a peer, if anything about that is to be checked. Raises Untrusted."""
    if secure is None:
        return http.client.HTTPConnection(host, port, timeout=REQUEST_TIMEOUT_S)
    connection = http.client.HTTPSConnection(host, port, timeout=REQUEST_TIMEOUT_S, context=secure)
    connection.connect()
    is_peer = secure.verify_mode is ssl.CERT_NONE or is_peer_certificate(connection.sock.getpeercert() or {})
    if not is_peer:
        connection.close()
        raise UntrustedCertificateError("got a certificate that is not a peer's")
    return connection


def _problem_detail(told: bytes) -> str:
    try:
        return str(msgspec.json.decode(told, type=dict[str, Any]).get("detail", ""))
    except (msgspec.DecodeError, UnicodeDecodeError):
        return ""


def _parse_endpoint(at: str) -> tuple[str, int]:
    """Raises CannotJoin."""
    try:
        parts = urlsplit(at if "://" in at else f"//{at}")
        host, port = parts.hostname, parts.port
    except ValueError:
        host = port = None
    if not host or not port:
        raise JoinError(f"got {at!r}, expected the HTTP address of a peer", "For example: --join 10.0.0.1:8101")
    return host, port


def _local_address(at: str) -> str:
    """By which this machine reaches that peer, and is reached itself. Raises CannotJoin."""
    host, port = _parse_endpoint(at)
    try:
        family, kind, _, _, place = socket.getaddrinfo(host, port, type=socket.SOCK_DGRAM)[0]
        with socket.socket(family, kind) as probe:  # sends nothing
            probe.connect(place)
            return str(probe.getsockname()[0])
    except OSError as failure:
        raise JoinError(f"{at} cannot be reached: {failure.strerror or failure}", "Look at the address.") from failure


def _free_port(host: str, first: int) -> int:
    for port in range(first, first + PORTS_TRIED):
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind((host, port))
            except OSError:
                continue
            return port
    raise JoinError(f"no port from {first} to {first + PORTS_TRIED - 1} is free", "Name them: --raft, --http")


def _format_address(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def _write_atomically(path: Path, content: bytes, mode: int) -> None:
    """Atomically, and for good."""
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    fresh = path.with_name(path.name + ".new")
    fresh.unlink(missing_ok=True)
    descriptor = os.open(fresh, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
    with os.fdopen(descriptor, "wb") as stream:
        stream.write(content)
        stream.flush()
        os.fsync(descriptor)
    fresh.replace(path)
