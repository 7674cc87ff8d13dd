"""Parse certificate identities and validate a peer's TLS files.

An identity is a single URI in the certificate: `quorate://<cluster>/peer/<id>` or `quorate://<cluster>/client/<name>`.

Invariant: a signature from the cluster's CA is not sufficient. Role, ID and cluster must also match, so a client
certificate can never be used on the Raft port.
"""

import re
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

import msgspec
from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes
from cryptography.x509.oid import ExtendedKeyUsageOID

from quorate.connections.tls_errors import UntrustedCertificateError, format_time

MAX_PEM_BYTES = 256 * 1024


class CertificateIdentity(NamedTuple):
    role: str
    """Either "peer" or "client"."""
    id: str


def identity_uri(cluster: str, identity: CertificateIdentity) -> str:
    return f"quorate://{cluster}/{identity.role}/{identity.id}"


def parse_identity(uris: Sequence[str], cluster: str) -> CertificateIdentity:
    """Return the identity among a certificate's URI names.

    Raises:
        UntrustedCertificateError: There is not exactly one identity, or it belongs to another cluster.
    """
    identity, actual_cluster = _parse_uris(uris)
    if actual_cluster != cluster:
        raise UntrustedCertificateError(f"the certificate belongs to cluster {actual_cluster!r}, expected {cluster!r}")
    return identity


def parse_role(uris: Sequence[str]) -> str:
    """Return the certificate's role without checking the cluster name, which a joining peer does not know yet."""
    return _parse_uris(uris)[0].role


def _parse_uris(uris: Sequence[str]) -> tuple[CertificateIdentity, str]:
    """Return the role and ID that a certificate's URI names contain, and the name of its cluster."""
    matches = [name for name in uris if name.startswith("quorate://")]
    if len(matches) != 1:
        raise UntrustedCertificateError(
            "the certificate must contain exactly one URI of the form quorate://cluster/role/id, but it "
            f"has {len(matches)}"
        )
    match = re.fullmatch(r"quorate://([a-z0-9-]+)/(peer|client)/([a-z0-9-]+)", matches[0])
    if match is None:
        raise UntrustedCertificateError(
            f"invalid certificate URI {matches[0][:120]!r}, expected quorate://cluster/peer/id or "
            "quorate://cluster/client/name"
        )
    return CertificateIdentity(match[2], match[3]), match[1]


class CertificateProblem(msgspec.Struct, frozen=True):
    """A reason why one of a peer's TLS files is unusable."""

    field: str
    """The key in the `tls` section: "ca", "cert" or "key"."""
    message: str
    fix: str


class CertificateBundle(msgspec.Struct, frozen=True):
    """A peer's parsed CA certificates, certificate chain and private key."""

    ca: list[x509.Certificate]
    chain: list[x509.Certificate]
    """The certificate chain, leaf first."""
    key: PrivateKeyTypes


REISSUE_HINT = "run `quorate certs create FILE` (or `certs rotate` if a CA exists) and copy the files to this peer"
CLOCK_OR_RENEW_HINT = (
    "correct the clock if it is wrong; otherwise run `quorate certs rotate FILE` and copy the new files"
)


def read_bundle(ca: Path, cert: Path, key: Path) -> CertificateBundle | list[CertificateProblem]:
    """Read a peer's TLS files. Return a list of problems instead if any file is unreadable."""
    problems: list[CertificateProblem] = []
    authorities = _read_certificates(ca, "ca", problems)
    chain = _read_certificates(cert, "cert", problems)
    private = _read_key(key, problems)
    if problems or private is None:
        return problems
    return CertificateBundle(authorities, chain, private)


def validate_bundle(
    bundle: CertificateBundle, cluster: str, expected: CertificateIdentity, now: datetime
) -> list[CertificateProblem]:
    """Check the key, issuer, validity period, identity and key usage, and return all problems."""
    problems: list[CertificateProblem] = []
    leaf = bundle.chain[0]
    if _public_bytes(leaf.public_key()) != _public_bytes(bundle.key.public_key()):
        problems.append(
            CertificateProblem(
                "key", "the private key does not match `cert`", "use the key that was issued with the certificate"
            )
        )
    if not any(_is_issuer(issuer, leaf) for issuer in [*bundle.ca, *bundle.chain[1:]]):
        problems.append(CertificateProblem("cert", "the certificate was not issued by `ca`", REISSUE_HINT))
    issuers = [ca for ca in bundle.ca if any(_is_issuer(ca, issued) for issued in bundle.chain)]
    if message := describe_invalid_period(leaf, now):
        problems.append(CertificateProblem("cert", f"the certificate {message}", CLOCK_OR_RENEW_HINT))
    elif issuers and all(describe_invalid_period(ca, now) for ca in issuers):
        message = f"the CA certificate {describe_invalid_period(issuers[0], now)}"
        problems.append(CertificateProblem("ca", message, "correct the clock if it is wrong; otherwise replace the CA"))
    problems += _check_identity(leaf, cluster, expected)
    if expected.role == "peer" and not _allows_server_and_client_auth(leaf):
        message = "the certificate's extended key usage lacks server or client authentication; a peer needs both"
        problems.append(CertificateProblem("cert", message, REISSUE_HINT))
    return problems


def describe_invalid_period(certificate: x509.Certificate, now: datetime) -> str:
    """Return the predicate of a sentence that says why a certificate is not valid at `now`, or "" if it is valid."""
    start, end = certificate.not_valid_before_utc, certificate.not_valid_after_utc
    if start <= now < end:
        return ""
    return (
        f"{'is not yet valid' if now < start else 'has expired'}: it is valid from {format_time(start)} until "
        f"{format_time(end)}, but this host's time is {format_time(now)}, and its clock may be wrong"
    )


def expiry_times(bundle: CertificateBundle) -> dict[str, datetime]:
    """Return when the `peer` certificate of a valid bundle expires, and when its chain to a `ca` does."""
    # While a CA is replaced, the file also contains one on which this certificate does not depend.
    roots = [ca.not_valid_after_utc for ca in bundle.ca if any(_is_issuer(ca, issued) for issued in bundle.chain)]
    last_root = max(roots or [ca.not_valid_after_utc for ca in bundle.ca])
    intermediates = [issuer.not_valid_after_utc for issuer in bundle.chain[1:]]
    return {"peer": bundle.chain[0].not_valid_after_utc, "ca": min([last_root, *intermediates])}


def days_left(certificate: x509.Certificate, now: datetime) -> int:
    return (certificate.not_valid_after_utc - now).days


def now_utc() -> datetime:
    return datetime.now(UTC)


def _check_identity(leaf: x509.Certificate, cluster: str, expected: CertificateIdentity) -> list[CertificateProblem]:
    try:
        found = parse_identity(uris_of(leaf), cluster)
    except UntrustedCertificateError as error:
        return [CertificateProblem("cert", str(error), REISSUE_HINT)]
    if found != expected:
        message = f"got the certificate of {found.role} {found.id!r}, expected {expected.role} {expected.id!r}"
        return [
            CertificateProblem(
                "cert", message, "give this peer its own certificate; `{id}` in the path is replaced by the peer ID"
            )
        ]
    return []


def _read_certificates(path: Path, field: str, problems: list[CertificateProblem]) -> list[x509.Certificate]:
    raw = _read_file(path, field, problems)
    if raw is None:
        return []
    try:
        return x509.load_pem_x509_certificates(raw)
    except ValueError:
        problems.append(CertificateProblem(field, f"{path} contains no PEM certificate", REISSUE_HINT))
        return []


def _read_key(path: Path, problems: list[CertificateProblem]) -> PrivateKeyTypes | None:
    raw = _read_file(path, "key", problems)
    if raw is None:
        return None
    try:
        return serialization.load_pem_private_key(raw, password=None)
    except TypeError:
        message = f"{path} is encrypted, and passphrases are not supported"
        problems.append(CertificateProblem("key", message, "store the key unencrypted with mode 0600"))
    except ValueError:
        problems.append(CertificateProblem("key", f"{path} contains no PEM private key", REISSUE_HINT))
    return None


def _read_file(path: Path, field: str, problems: list[CertificateProblem]) -> bytes | None:
    try:
        with path.open("rb") as stream:
            return stream.read(MAX_PEM_BYTES)
    except FileNotFoundError:
        problems.append(CertificateProblem(field, f"{path} does not exist", REISSUE_HINT))
    except OSError as failure:
        fix = "make it readable for the user that runs the peer"
        problems.append(CertificateProblem(field, f"{path} cannot be read: {failure.strerror}", fix))
    return None


def uris_of(certificate: x509.Certificate) -> list[str]:
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except (x509.ExtensionNotFound, ValueError):
        return []
    return names.get_values_for_type(x509.UniformResourceIdentifier)


def _allows_server_and_client_auth(certificate: x509.Certificate) -> bool:
    try:
        usage = certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    except x509.ExtensionNotFound:
        return True  # Without the extension, all usages are allowed (RFC 5280, 4.2.1.12).
    return {ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH} <= set(usage)


def _is_issuer(issuer: x509.Certificate, leaf: x509.Certificate) -> bool:
    try:
        leaf.verify_directly_issued_by(issuer)
    except (ValueError, TypeError, InvalidSignature):
        return False
    return True


def _public_bytes(key: object) -> bytes:
    encoded: bytes = key.public_bytes(  # type: ignore[attr-defined]  # All public key types have it.
        serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    )
    return encoded
