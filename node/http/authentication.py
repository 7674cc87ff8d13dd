"""Authenticates each request and checks its origin before the body is read.

Invariants:
- A request without credentials is `anonymous` only if the cluster does not require authentication.
- A browser can send requests only from pages that this peer served.
"""

from ipaddress import ip_address
from typing import Any, Final, Protocol

from multidict import CIMultiDictProxy

from quorate.node.admission.errors import ProblemError
from quorate.node.http.ports import CertificatePrincipal
from quorate.node.http.settings import HttpSettings
from quorate.node.security.tokens import hash_token

ANONYMOUS: Final = "anonymous"
_MAX_CACHED_HOSTS: Final = 256


class CertificateSource(Protocol):
    def certificate(self) -> dict[str, Any] | None: ...


class Authenticator:
    def __init__(self, settings: HttpSettings, certificate_principal: CertificatePrincipal) -> None:
        self._settings = settings
        self._certificate_principal = certificate_principal
        self._verified_hosts: set[str] = set()

    def check_origin(self, headers: CIMultiDictProxy[str]) -> None:
        """Reject unknown host names (DNS rebinding) and cross-origin requests."""
        host = headers.get("Host", "")
        if host not in self._verified_hosts:
            self._check_host(host)
        origin = headers.get("Origin")
        if origin is not None and origin.partition("://")[2].lower() != host.lower():
            raise ProblemError(
                403,
                "cross_origin",
                "cross-origin browser requests are not allowed; use an API client or a page served by this peer",
                field="Origin",
            )
        if headers.get("Sec-Fetch-Site", "none") not in ("none", "same-origin"):
            raise ProblemError(
                403,
                "cross_origin",
                "cross-origin browser requests are not allowed; use an API client or a page served by this peer",
                field="Sec-Fetch-Site",
            )

    def _check_host(self, host: str) -> None:
        name = parse_host(host)
        if name is None:
            raise ProblemError(
                400,
                "bad_request",
                f"invalid Host header {host[:100]!r}; expected a host name or IP address with an optional port",
                field="Host",
            )
        if not (_is_address(name) or name == "localhost" or name in self._settings.host_names):
            detail = f"unknown host name {name[:100]!r}; use an IP address or a name from the cluster file"
            raise ProblemError(421, "wrong_host", detail, field="Host")
        if len(self._verified_hosts) < _MAX_CACHED_HOSTS:
            self._verified_hosts.add(host)

    def authenticate(self, headers: CIMultiDictProxy[str], connection: CertificateSource) -> str:
        """Return the caller's principal, or raise `ProblemError` (401) if authentication fails."""
        authorization = headers.get("Authorization")
        if authorization is not None:
            return self._verify_token(authorization)
        certificate = connection.certificate()
        if certificate:
            principal = self._certificate_principal(certificate)
            if principal is not None:
                return principal
            if self._settings.requires_auth:
                raise _unauthenticated(
                    "the client certificate is not accepted: it belongs to another cluster, to a removed "
                    "peer or to a role without API access"
                )
        if self._settings.requires_auth:
            raise _unauthenticated(
                "authentication required; use a client certificate of this cluster or `Authorization: Bearer <token>`"
            )
        return ANONYMOUS

    def _verify_token(self, authorization: str) -> str:
        scheme, _, token = authorization.partition(" ")
        # Looking up the hash keeps the response time from revealing anything about valid tokens.
        digest = hash_token(token.strip())
        name = self._settings.tokens.get(digest) if scheme.lower() == "bearer" else None
        if name is None:
            raise _unauthenticated("invalid token; send a token of this cluster as `Authorization: Bearer <token>`")
        return name


def parse_host(host: str) -> str | None:
    """Return the lowercase name in a `Host` header without port or brackets, or None if it is malformed."""
    if host.startswith("["):
        name, bracket, port = host[1:].partition("]")
        port = port.removeprefix(":") if port.startswith(":") or not port else "x"
        ok = bool(bracket)
    else:
        name, _, port = host.partition(":")
        ok = all(char.isalnum() or char in ".-_" for char in name) and name.isascii()
    if not ok or not name or (port and not (port.isascii() and port.isdigit())):
        return None
    return name.lower().rstrip(".")


def _is_address(name: str) -> bool:
    try:
        ip_address(name)
    except ValueError:
        return False
    return True


def _unauthenticated(detail: str) -> ProblemError:
    return ProblemError(
        401, "unauthenticated", detail, field="Authorization", headers={"WWW-Authenticate": 'Bearer realm="quorate"'}
    )
