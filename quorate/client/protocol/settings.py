"""Connection settings: endpoints, bearer token and TLS files.

The token never appears in a `repr` or an error message. Without TLS, it is sent only to the configured endpoints,
unless the caller opts in.
"""

import os
import re
import socket
import ssl
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import quote, urlsplit

from quorate.connections import unix
from quorate.connections.callers import EMBEDDED_PEERS

DEFAULT_ENDPOINTS = ("http://127.0.0.1:8101", "http://127.0.0.1:8102", "http://127.0.0.1:8103")
"""The peers of the cluster file that `quorate init` writes."""
CONFIGURATION_ADVICE = (
    "; these are the default addresses, so start a local peer with `quorate dev MODULE`, set QUORATE_DATA to the data "
    "directory of a lone peer, or give the addresses of your peers in QUORATE_ENDPOINTS, quorate.configure(...) or "
    "Django's TASKS setting"
)


@dataclass(frozen=True, slots=True)
class ConnectionSettings:
    """Endpoints in the order to try them, and credentials. `ca`, `cert` and `key` are PEM paths or empty."""

    endpoints: tuple[str, ...]
    token: str = field(default="", repr=False)
    ca: str = ""
    cert: str = ""
    key: str = ""
    insecure_discovery: bool = False
    shard: str = ""
    """The shard for requests that name no namespace, task or peer, or empty if the caller selected none."""

    def __post_init__(self) -> None:
        if not self.endpoints:
            raise ValueError("endpoints: got none, expected at least one such as http://127.0.0.1:8101")
        if not self.token.isascii() or not self.token.isprintable():
            raise ValueError("token: expected printable ASCII; check for a trailing newline")
        if not self.shard.isascii() or not self.shard.isprintable():
            raise ValueError(f"shard: got {self.shard!r:.100}, expected the name of a shard in the cluster file")
        if bool(self.cert) != bool(self.key):
            raise ValueError("cert and key: only one was given; pass both the certificate and its key, or neither")

    def learned_address_risk(self, url: str) -> str:
        """Return why the client must not contact an address that a peer announced, or "" if it may.

        Without TLS, any process can listen on the port of a stopped peer, and a member list can be forged.
        """
        if url in self.endpoints:
            return ""
        if unix.find_socket_path(url) and not any(map(unix.find_socket_path, self.endpoints)):
            return f"{url} is a socket on this machine, but the configured endpoints are not"
        uses_tls = [endpoint.startswith("https:") for endpoint in self.endpoints]
        if any(uses_tls) and not url.startswith("https:"):
            return f"{url} does not use TLS, but the configured endpoints do"
        # The client would send its token to whichever process listens there. `insecure_discovery` accepts that risk.
        if self.token and not all(uses_tls) and not self.insecure_discovery:
            return f"{url} is not a configured endpoint, and its identity cannot be verified without TLS"
        return ""

    def ssl_context(self) -> ssl.SSLContext | None:
        """Build the TLS context, or return None if no endpoint uses HTTPS. Raise `ValueError` for an unusable file."""
        if not any(endpoint.startswith("https:") for endpoint in self.endpoints):
            return None
        try:
            context = ssl.create_default_context(cafile=self.ca or None)
        except (OSError, ssl.SSLError) as error:
            raise ValueError(f"ca: {self.ca} is not a readable PEM certificate: {error}") from error
        if self.cert:
            try:
                context.load_cert_chain(self.cert, self.key)
            except (OSError, ssl.SSLError) as error:
                raise ValueError(f"cert, key: cannot load {self.cert} and {self.key} as a key pair: {error}") from error
        return context


def resolve_settings(
    endpoints: str | Iterable[str] | None = None, *, environment: Mapping[str, str] = os.environ, **given: Any
) -> ConnectionSettings:
    """Validate the fields of `ConnectionSettings`, taking those that are missing or None from `QUORATE_*` variables."""
    options = {name: value for name, value in given.items() if value is not None}
    for name in ("token", "ca", "cert", "key", "shard"):
        options.setdefault(name, environment.get(f"QUORATE_{name.upper()}", ""))
    if "insecure_discovery" not in options:
        options["insecure_discovery"] = _read_flag(environment, "QUORATE_INSECURE_DISCOVERY")
    if endpoints is None:
        endpoints, ca = find_default_endpoints(environment)
        options["ca"] = options["ca"] or ca
    names = map(str.strip, endpoints.split(",") if isinstance(endpoints, str) else endpoints)
    default_scheme = "https" if options["ca"] else "http"
    # The dictionary removes duplicates and keeps the order.
    urls = dict.fromkeys(parse_endpoint(name, default_scheme) for name in names if name)
    return ConnectionSettings(tuple(urls), **options)


def find_default_endpoints(environment: Mapping[str, str]) -> tuple[str | tuple[str, ...], str]:
    """Return the endpoints of a client that was given none, and the path of their CA certificate if it is known."""
    if endpoints := environment.get("QUORATE_ENDPOINTS"):
        return endpoints, ""
    if embedded_peers := EMBEDDED_PEERS.copy():  # Another thread may remove a peer in the meantime.
        newest = embedded_peers[-1]
        return newest.endpoints, newest.ca or ""
    if data := environment.get("QUORATE_DATA"):
        return (unix.locate_peer(data),), ""
    return DEFAULT_ENDPOINTS, ""


def _read_flag(environment: Mapping[str, str], name: str) -> bool:
    text = environment.get(name, "").lower()
    if text not in ("", "0", "false", "no", "off", "1", "true", "yes", "on"):
        raise ValueError(f"{name}: got {text!r}, expected 1 or 0")
    return text in ("1", "true", "yes", "on")


def parse_endpoint(name: str, scheme: str) -> str:
    """Normalize `host:port` or a base URL to `scheme://host:port[/prefix]`, and a socket to `unix:/absolute/path`.

    Raises:
        ValueError: The endpoint is invalid, or is a Unix socket on a system that has none.
    """
    if name.startswith((unix.SCHEME, "/")):
        return _parse_socket(name)
    url = name if "://" in name else f"{scheme}://{name}"
    with suppress(ValueError):  # A malformed URL gets the error below.
        parts = urlsplit(url)
        _ = parts.port  # An invalid port raises an error.
        has_extras = "@" in parts.netloc or parts.query or parts.fragment or len(url.split()) > 1
        if parts.scheme in ("http", "https") and parts.hostname and not has_extras:
            return f"{parts.scheme}://{parts.netloc}{quote(parts.path.rstrip('/'), safe='/%:@+=~')}"
    # The error must not reveal a token, so `user:secret@host?token=secret` is shown as `***@host?***`.
    shown = re.sub(r"(://|^)[^/]*@", r"\1***@", name)
    shown = re.sub(r"(?<=[?#]).*", "***", shown, flags=re.DOTALL)
    raise ValueError(f"endpoints: got {shown!r}, expected host:port or a URL such as http://127.0.0.1:8101")


def _parse_socket(name: str) -> str:
    """Normalize `/path`, `unix:/path` or `unix:///path`."""
    path = name.removeprefix(unix.SCHEME).removeprefix("//")
    if not path or "\0" in path:
        raise ValueError(f"endpoints: got {name!r}, expected a socket such as unix:/run/quorate/quorate.sock")
    if not hasattr(socket, "AF_UNIX"):
        raise ValueError(f"endpoints: got {name!r}, but this system has no Unix sockets; use the peer's TCP port")
    return unix.format_endpoint(path)
