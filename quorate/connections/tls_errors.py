"""Explain TLS failures that an expired certificate or a wrong clock causes. The errors are identical.

Invariant: a certificate that is fetched without verification is used only in the text of an error.
"""

import socket
import ssl
import time
from datetime import UTC, datetime

FETCH_TIMEOUT_S = 1.0
REMOTE_CLOCK_HINT = "a peer whose clock is wrong rejects valid certificates, so check its clock and its log"
_VALIDITY_CODES = (9, 10)
"""OpenSSL's X509_V_ERR_CERT_NOT_YET_VALID and X509_V_ERR_CERT_HAS_EXPIRED."""


def format_time(moment: datetime) -> str:
    return moment.strftime("%Y-%m-%d %H:%M UTC")


def describe_clock() -> str:
    return f"this host's time is {format_time(datetime.fromtimestamp(time.time(), UTC))}, and its clock may be wrong"


def describe_validity(pem: bytes) -> str:
    """Return "valid from ... until ..." for the first certificate in PEM data. Raises ValueError."""
    from cryptography import x509  # Clients need this large package only after an error.

    certificate = x509.load_pem_x509_certificate(pem)
    start = certificate.not_valid_before_utc
    end = certificate.not_valid_after_utc
    return f"valid from {format_time(start)} until {format_time(end)}"


def is_validity_error(error: BaseException) -> bool:
    return getattr(error, "verify_code", None) in _VALIDITY_CODES


def explain_validity_error(error: BaseException, server: tuple[str, int] | None = None) -> str:
    """Describe a handshake that failed because of a validity period, or return "" for any other error.

    OpenSSL discards the certificate that it rejects. With `server`, the function blocks briefly to fetch it again.
    """
    if not isinstance(error, ssl.SSLCertVerificationError) or not is_validity_error(error):
        return ""
    validity = "" if server is None else _fetch_validity(server)
    return f"the remote certificate or its CA was rejected: {error.verify_message}{validity}; {describe_clock()}"


async def explain_validity_error_async(error: BaseException, server: tuple[str, int]) -> str:
    """Like `explain_validity_error`, without blocking the event loop."""
    import asyncio

    return await asyncio.to_thread(explain_validity_error, error, server) if is_validity_error(error) else ""


def explain_rejected_client(certificate_file: str) -> str:
    """Describe why a peer may have closed a new connection. It sends no reason when it rejects a certificate."""
    try:
        with open(certificate_file, "rb") as file:
            validity = describe_validity(file.read())
    except (OSError, ValueError):
        validity = "unreadable"
    return (
        f"the peer may have rejected the client certificate, which is {validity}; {describe_clock()}; "
        f"{REMOTE_CLOCK_HINT}"
    )


def _fetch_validity(server: tuple[str, int]) -> str:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    try:
        with (
            socket.create_connection(server, FETCH_TIMEOUT_S) as plain,
            context.wrap_socket(plain, server_hostname=server[0]) as secured,
        ):
            pem = ssl.DER_cert_to_PEM_cert(secured.getpeercert(binary_form=True) or b"")
        return f" (the certificate is {describe_validity(pem.encode())})"
    except (OSError, ValueError):
        return ""


class UntrustedCertificateError(Exception):
    """A certificate does not belong to this cluster or has the wrong role. The message is safe to log."""
