"""Parse certificate identities and validate a peer's TLS files.

An identity is a single URI in the certificate: `quorate://<cluster>/peer/<id>` or `quorate://<cluster>/client/<name>`.

Invariant: a signature from the cluster's CA is not sufficient. Role, ID and cluster must also match, so a client
certificate can never be used on the Raft port.
"""

import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any, NamedTuple

import msgspec
from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from cryptography.x509.oid import ExtendedKeyUsageOID

from quorate.connections.tls_errors import UntrustedCertificateError, format_time
from quorate.node.config.model import TlsConfig
from quorate.node.config.source import Finding

MAX_PEM_BYTES = 256 * 1024
PEER_USAGES = (ExtendedKeyUsageOID.CLIENT_AUTH, ExtendedKeyUsageOID.SERVER_AUTH)
URI_FORM = "of the form quorate://cluster/peer/id or quorate://cluster/client/name"


class CertificateIdentity(NamedTuple):
    role: str
    """Either "peer" or "client"."""
    id: str


def identity_uri(cluster: str, identity: CertificateIdentity) -> str:
    return f"quorate://{cluster}/{identity.role}/{identity.id}"


def parse_identity(uris: Sequence[str], cluster: str | None) -> CertificateIdentity:
    """Return the identity among a certificate's URI names. `cluster` is None for a peer that has not joined yet.

    Raises:
        UntrustedCertificateError: There is not exactly one identity, or it belongs to another cluster.
    """
    matches = [name for name in uris if name.startswith("quorate://")]
    if len(matches) != 1:
        raise UntrustedCertificateError(f"the certificate has {len(matches)} URIs, expected exactly one {URI_FORM}")
    match = re.fullmatch(r"quorate://([a-z0-9-]+)/(peer|client)/([a-z0-9-]+)", matches[0])
    if match is None:
        raise UntrustedCertificateError(f"invalid certificate URI {matches[0][:120]!r}, expected one {URI_FORM}")
    if cluster not in (None, match[1]):
        raise UntrustedCertificateError(f"the certificate belongs to cluster {match[1]!r}, expected {cluster!r}")
    return CertificateIdentity(match[2], match[3])


class InvalidTlsFilesError(UntrustedCertificateError):
    """A peer's TLS files are unusable."""

    def __init__(self, findings: list[Finding]) -> None:
        super().__init__("; ".join(f"{key}: {message}" for key, message, _ in findings))
        self.findings = findings


class CertificateBundle(msgspec.Struct, frozen=True):
    """A peer's parsed CA certificates, certificate chain and private key."""

    ca: list[x509.Certificate]
    chain: list[x509.Certificate]
    """The certificate chain, leaf first."""
    key: PrivateKeyTypes

    @property
    def roots(self) -> list[x509.Certificate]:
        """The CAs on which the chain depends. While a CA is replaced, the file also contains another one."""
        return [ca for ca in self.ca if any(_is_issuer(ca, issued) for issued in self.chain)]

    def expiry_times(self) -> dict[str, datetime]:
        """Return when the `peer` certificate of a valid bundle expires, and when its chain to a `ca` does."""
        last_root = max(ca.not_valid_after_utc for ca in self.roots or self.ca)
        leaf, *intermediates = [each.not_valid_after_utc for each in self.chain]
        return {"peer": leaf, "ca": min([last_root, *intermediates])}


REISSUE_HINT = "run `quorate certs create FILE` (or `certs rotate` if a CA exists) and copy the files to this peer"
CLOCK_OR_RENEW_HINT = (
    "correct the clock if it is wrong; otherwise run `quorate certs rotate FILE` and copy the new files"
)


def load_bundle(files: TlsConfig, cluster: str, expected: CertificateIdentity) -> CertificateBundle:
    """Read and validate a peer's TLS files. Raises InvalidTlsFilesError with all problems."""
    parsed: list[Any] = []
    findings: list[Finding] = []
    for key, path in (("tls.ca", files.ca), ("tls.cert", files.cert), ("tls.key", files.key)):
        is_key = key == "tls.key"
        try:
            with path.open("rb") as stream:
                pem = stream.read(MAX_PEM_BYTES)
            parsed.append(load_pem_private_key(pem, password=None) if is_key else x509.load_pem_x509_certificates(pem))
        except FileNotFoundError:
            findings.append((key, f"{path} does not exist", REISSUE_HINT))
        except OSError as error:
            fix = "make it readable for the user that runs the peer"
            findings.append((key, f"{path} cannot be read: {error.strerror}", fix))
        except TypeError:
            message = f"{path} is encrypted, and passphrases are not supported"
            findings.append((key, message, "store the key unencrypted with mode 0600"))
        except ValueError:
            findings.append((key, f"{path} contains no PEM {'private key' if is_key else 'certificate'}", REISSUE_HINT))
    if findings := findings or list(_check_bundle(CertificateBundle(*parsed), cluster, expected)):
        raise InvalidTlsFilesError(findings)
    return CertificateBundle(*parsed)


def _check_bundle(bundle: CertificateBundle, cluster: str, expected: CertificateIdentity) -> Iterator[Finding]:
    """Check the key, issuer, validity period, identity and key usage."""
    leaf = bundle.chain[0]
    roots = bundle.roots
    now = now_utc()
    if leaf.public_key() != bundle.key.public_key():
        yield "tls.key", "the private key does not match `cert`", "use the key that was issued with the certificate"
    if not any(_is_issuer(issuer, leaf) for issuer in [*bundle.ca, *bundle.chain[1:]]):
        yield "tls.cert", "the certificate was not issued by `ca`", REISSUE_HINT
    if message := describe_invalid_period(leaf, now):
        yield "tls.cert", f"the certificate {message}", CLOCK_OR_RENEW_HINT
    elif roots and all(describe_invalid_period(ca, now) for ca in roots):
        message = f"the CA certificate {describe_invalid_period(roots[0], now)}"
        yield "tls.ca", message, "correct the clock if it is wrong; otherwise replace the CA"
    try:
        if (found := parse_identity(uris_of(leaf), cluster)) != expected:
            message = f"got the certificate of {found.role} {found.id!r}, expected {expected.role} {expected.id!r}"
            yield "tls.cert", message, "give this peer its own certificate; `{id}` in the path stands for the peer ID"
    except UntrustedCertificateError as error:
        yield "tls.cert", str(error), REISSUE_HINT
    with suppress(x509.ExtensionNotFound):  # Without the extension, all usages are allowed (RFC 5280, 4.2.1.12).
        usages = leaf.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
        if expected.role == "peer" and not set(PEER_USAGES) <= set(usages):
            message = "the certificate's extended key usage lacks server or client authentication; a peer needs both"
            yield "tls.cert", message, REISSUE_HINT


def describe_invalid_period(certificate: x509.Certificate, now: datetime) -> str:
    """Return the predicate of a sentence that says why a certificate is not valid at `now`, or "" if it is valid."""
    start = certificate.not_valid_before_utc
    end = certificate.not_valid_after_utc
    if start <= now < end:
        return ""
    return (
        f"{'is not yet valid' if now < start else 'has expired'}: it is valid from {format_time(start)} until "
        f"{format_time(end)}, but this host's time is {format_time(now)}, and its clock may be wrong"
    )


def now_utc() -> datetime:
    return datetime.now(UTC)


def uris_of(certificate: x509.Certificate) -> list[str]:
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except (x509.ExtensionNotFound, ValueError):
        return []
    return names.get_values_for_type(x509.UniformResourceIdentifier)


def _is_issuer(issuer: x509.Certificate, leaf: x509.Certificate) -> bool:
    try:
        leaf.verify_directly_issued_by(issuer)
    except (ValueError, TypeError, InvalidSignature):
        return False
    return True
