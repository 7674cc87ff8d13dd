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

from quorate.node import certs
from quorate.node.certificate import Untrusted
from quorate.node.tls import shows_peer
from quorate.node.welcome import CERTIFICATES, TOKENS, Given

FILE: Final = "cluster.yaml"
NEWCOMER: Final = "newcomer.json"
RAFT_PORT: Final = 7101
HTTP_PORT: Final = 8101
PORTS_TRIED: Final = 100
ANSWER_S: Final = 15.0
AGAIN_S: Final = 0.5
MAX_ANSWER_BYTES: Final = 4 * 1024 * 1024
NO_HTTP: Final = "name the address under `http` in the cluster file; peers talk to each other at the one under `raft`"


class CannotJoin(Exception):
    """The message says why, and `to_do` what to do; the same command may be repeated."""

    def __init__(self, why: str, to_do: str = "") -> None:
        super().__init__(why)
        self.to_do = to_do


class Wish(msgspec.Struct, frozen=True):
    """`at`: `host:port` or URL of a peer's HTTP. `id`, `raft`, `http`: "" for what is found."""

    at: str
    token: str
    folder: Path
    id: str = ""
    raft: str = ""
    http: str = ""


class Newcomer(msgspec.Struct, frozen=True):
    """What this peer says in every try. `id`: "" until it is known."""

    secret: str
    raft: str
    http: str
    id: str = ""


class _Joined(msgspec.Struct):
    id: str
    role: str
    given: Given


class _Later(Exception):
    """Asking again may help."""


def join(wish: Wish, within_s: float, waits: Callable[[str], None]) -> tuple[Path, str]:
    """(cluster file, id). At once if this folder has joined before. `waits`: told each new reason for asking again.
    Raises CannotJoin.
    """
    file = wish.folder / FILE
    if file.exists():
        return file, _joined_before(wish.folder)
    known = _newcomer(wish)
    joined = _until_let_in(wish, known, time.monotonic() + within_s, waits)
    _keep(wish.folder, known, joined)
    return file, joined.id


def _until_let_in(wish: Wish, known: Newcomer, until: float, waits: Callable[[str], None]) -> _Joined:
    told = ""
    while True:
        try:
            return _ask(wish, known)
        except _Later as why:
            if time.monotonic() >= until:
                to_do = "Look whether that peer is up and has a majority, then repeat the command."
                raise CannotJoin(f"{wish.at} cannot let this peer in: {why}", to_do) from why
            if str(why) != told:
                told = str(why)
                waits(f"{wish.at} cannot let this peer in yet: {told}")
            time.sleep(AGAIN_S)


def _joined_before(folder: Path) -> str:
    """The id. Raises CannotJoin."""
    if not (folder / NEWCOMER).exists():
        raise CannotJoin(f"{folder / FILE} is there already, and not from joining", "Name another --folder.")
    return _read(folder / NEWCOMER).id


def _read(path: Path) -> Newcomer:
    """Raises CannotJoin."""
    try:
        return msgspec.json.decode(path.read_bytes(), type=Newcomer)
    except (msgspec.DecodeError, UnicodeDecodeError) as bad:
        raise CannotJoin(f"{path} is damaged", "Remove the folder, and join with another invitation.") from bad


def _newcomer(wish: Wish) -> Newcomer:
    """As it was in the last try, as far as it is not told otherwise now."""
    path = wish.folder / NEWCOMER
    if path.exists():
        known = _read(path)
    else:
        host = _own_address(wish.at)
        raft, http = _free_port(host, RAFT_PORT), _free_port(host, HTTP_PORT)
        known = Newcomer(secrets.token_urlsafe(32), _told(host, raft), _told(host, http))
    known = Newcomer(known.secret, wish.raft or known.raft, wish.http or known.http, wish.id or known.id)
    wish.folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    _write(path, msgspec.json.encode(known), 0o600)
    return known


def _ask(wish: Wish, known: Newcomer) -> _Joined:
    """Raises _Later or CannotJoin."""
    secure = _trust(wish)
    asked = {
        "token": wish.token,
        "newcomer": known.secret,
        "id": known.id,
        "raft": known.raft,
        "http": known.http,
        "request": _request(wish.folder, known) if secure is not None else "",
    }
    return msgspec.json.decode(_exchange(wish.at, secure, "POST", "/v1/cluster/join", asked), type=_Joined)


def _trust(wish: Wish) -> ssl.SSLContext | None:
    """For connections to peers of the cluster that made the token; None: it has no TLS."""
    fingerprint = wish.token.rpartition(".")[2] if wish.token.count(".") == 2 else ""
    if not fingerprint:
        return None
    anybody = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    anybody.check_hostname = False
    anybody.verify_mode = ssl.CERT_NONE  # what comes is looked at below, before anything is said
    found = _exchange(wish.at, anybody, "GET", "/v1/cluster/authorities", None)
    try:
        is_meant = secrets.compare_digest(certs.fingerprint(found), fingerprint)
    except ValueError:
        is_meant = False
    if not is_meant:
        raise CannotJoin(
            f"{wish.at} is no peer of the cluster that made this token: its certificate authority is another",
            "Look at the address, and at who else may answer there. The token was not sent.",
        )
    _write(wish.folder / CERTIFICATES.ca, found, 0o644)
    secure = ssl.create_default_context(cadata=found.decode("ascii"))
    secure.minimum_version = ssl.TLSVersion.TLSv1_3
    secure.check_hostname = False  # who it is stands in its certificate, and `_connected` looks
    return secure


def _request(folder: Path, known: Newcomer) -> str:
    """For a certificate, by the key that is kept here; "" if there is a certificate for this id already."""
    if known.id and (folder / CERTIFICATES.of(known.id).cert).exists():
        return ""
    key, request = certs.request()
    _write(folder / CERTIFICATES.ca.with_name("newcomer.key"), key, 0o600)
    return request.decode("ascii")


def _keep(folder: Path, known: Newcomer, joined: _Joined) -> None:
    """What makes this folder a peer's; the cluster file last."""
    if joined.given.certificate:
        mine = CERTIFICATES.of(joined.id)
        (folder / CERTIFICATES.ca.with_name("newcomer.key")).replace(folder / mine.key)
        _write(folder / mine.cert, joined.given.certificate.encode(), 0o644)
    if joined.given.tokens:
        lines = "".join(f"{name}: '{digest}'\n" for digest, name in joined.given.tokens.items())
        _write(folder / TOKENS.file, lines.encode(), 0o600)
    _write(folder / NEWCOMER, msgspec.json.encode(Newcomer(known.secret, known.raft, known.http, joined.id)), 0o600)
    _write(folder / FILE, joined.given.file.encode(), 0o644)


# --- the wire and the disk --------------------------------------------------------------------------------------------


def _exchange(at: str, secure: ssl.SSLContext | None, method: str, path: str, body: Mapping[str, Any] | None) -> bytes:
    """Raises _Later or CannotJoin."""
    host, port = _place(at)
    try:
        with closing(_connected(host, port, secure)) as connection:
            headers = {"Content-Type": "application/json", "Quorate-Timeout": "10"} if body is not None else {}
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            answer = connection.getresponse()
            told = answer.read(MAX_ANSWER_BYTES)
    except Untrusted as stranger:
        raise CannotJoin(f"{at}: {stranger}", "Look at the address. The token was not sent.") from stranger
    except (http.client.HTTPException, ssl.SSLError, ConnectionResetError, BrokenPipeError) as failure:
        # Who hangs up before it has read all of a request resets the connection; afterwards it only closes it.
        raise _Later(f"{str(failure) or type(failure).__name__} ({NO_HTTP})") from failure
    except OSError as failure:
        raise _Later(str(failure) or type(failure).__name__) from failure
    if answer.status == 200:
        return told
    why = _problem(told) or f"it answers {answer.status}"
    if answer.status in (429, 503, 504):
        raise _Later(why)
    raise CannotJoin(f"{at} does not let this peer in: {why}")


def _connected(host: str, port: int, secure: ssl.SSLContext | None) -> http.client.HTTPConnection:
    """To a peer, if anything about that is to be checked. Raises Untrusted."""
    if secure is None:
        return http.client.HTTPConnection(host, port, timeout=ANSWER_S)
    connection = http.client.HTTPSConnection(host, port, timeout=ANSWER_S, context=secure)
    connection.connect()
    is_peer = secure.verify_mode is ssl.CERT_NONE or shows_peer(connection.sock.getpeercert() or {})
    if not is_peer:
        connection.close()
        raise Untrusted("got a certificate that is not a peer's")
    return connection


def _problem(told: bytes) -> str:
    try:
        return str(msgspec.json.decode(told, type=dict[str, Any]).get("detail", ""))
    except (msgspec.DecodeError, UnicodeDecodeError):
        return ""


def _place(at: str) -> tuple[str, int]:
    """Raises CannotJoin."""
    try:
        parts = urlsplit(at if "://" in at else f"//{at}")
        host, port = parts.hostname, parts.port
    except ValueError:
        host = port = None
    if not host or not port:
        raise CannotJoin(f"got {at!r}, expected the HTTP address of a peer", "For example: --join 10.0.0.1:8101")
    return host, port


def _own_address(at: str) -> str:
    """By which this machine reaches that peer, and is reached itself. Raises CannotJoin."""
    host, port = _place(at)
    try:
        family, kind, _, _, place = socket.getaddrinfo(host, port, type=socket.SOCK_DGRAM)[0]
        with socket.socket(family, kind) as probe:  # sends nothing
            probe.connect(place)
            return str(probe.getsockname()[0])
    except OSError as failure:
        raise CannotJoin(f"{at} cannot be reached: {failure.strerror or failure}", "Look at the address.") from failure


def _free_port(host: str, first: int) -> int:
    for port in range(first, first + PORTS_TRIED):
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind((host, port))
            except OSError:
                continue
            return port
    raise CannotJoin(f"no port from {first} to {first + PORTS_TRIED - 1} is free", "Name them: --raft, --http")


def _told(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def _write(path: Path, content: bytes, mode: int) -> None:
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
