"""A minimal certificate authority that issues certificates for a cluster's peers and one admin client.

Peers do not need the CA key to run. Store it on a peer only if that peer should issue certificates to joining peers.

Invariants:
- `create` and `add` never overwrite a file. `rotate` keeps the CA and replaces each other file atomically.
- No certificate outlives its CA.
- Private keys are created with mode 0600.
"""

import hashlib
import os
from base64 import urlsafe_b64encode
from collections.abc import Iterable
from contextlib import suppress
from datetime import datetime, timedelta
from ipaddress import ip_address
from pathlib import Path
from typing import NamedTuple

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from quorate.connections.tls_errors import UntrustedCertificateError, format_time
from quorate.node.config import ClusterConfig, ConfigError, PeerConfig, TlsConfig
from quorate.node.config.certificate import (
    PEER_USAGES,
    CertificateIdentity,
    describe_invalid_period,
    identity_uri,
    now_utc,
    parse_identity,
    uris_of,
)
from quorate.node.system.private_files import PRIVATE_MODE, PUBLIC_MODE, write_file

CA_DAYS = 7_300
LEAF_DAYS = 3_650
"""The default lifetimes are long, because an unattended site has nobody to renew a certificate. Revoke one instead."""
BACKDATED = timedelta(hours=1)
"""Certificates are backdated by this amount to tolerate clock skew."""

ADMIN = "admin"
"""Name of the client certificate that `create` issues."""


class CertsError(Exception):
    """Certificates could not be issued. No files were written."""


class Authority(NamedTuple):
    """A CA's certificate and private key."""

    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey


def certificate_directory(config: ClusterConfig) -> Path:
    """Return the directory of `tls.ca`, or `certs` next to the cluster file if TLS is not configured.

    Raises:
        ConfigError: The `tls` section does not use the file layout that `create` writes.
    """
    if config.tls is None:
        return Path(config.source.file).absolute().parent / "certs"
    directory = config.tls.ca.parent
    if config.tls != TlsConfig.in_directory(directory):
        message = f"unsupported file layout: ca {config.tls.ca}, cert {config.tls.cert}, key {config.tls.key}"
        fix = "write ca: DIR/ca.pem, cert: DIR/{id}.pem, key: DIR/{id}.key, or issue the certificates yourself"
        raise ConfigError([config.source.problem("tls", message, fix)])
    return directory


def create(config: ClusterConfig, directory: Path, days: int | None = None, ca_days: int | None = None) -> list[Path]:
    """Create a CA, and a certificate and key for every peer and for the client `admin`. Return the new files.

    `days` and `ca_days` are the lifetimes. The default of each is adjusted to fit the other.

    Raises:
        CertsError: One of the files already exists, or `days` exceeds `ca_days`.
    """
    ca = _create_ca(config.cluster, ca_days or max(CA_DAYS, days or 0))
    files = {directory / "ca.pem": ca.certificate.public_bytes(Encoding.PEM), directory / "ca.key": _key_pem(ca.key)}
    files |= _issue_all(config, directory, ca, _choose_expiry(ca, days, LEAF_DAYS))
    existing = [path.name for path in files if os.path.lexists(path)]
    if existing:
        raise CertsError(
            f"{directory} already contains {', '.join(existing)}; use `quorate certs rotate` to renew the "
            "certificates or `quorate certs add` to issue those of new peers, or choose a different directory"
        )
    return _write_files(files)


def rotate(config: ClusterConfig, directory: Path, days: int | None = None) -> list[Path]:
    """Reissue all certificates and keys with the existing CA, and return the files. Running peers reload them.

    The replaced certificates stay valid until they expire or are revoked. The new ones have the same lifetime, unless
    `days` is given.

    Raises:
        CertsError: The CA is missing, belongs to another cluster or expires before `days` have passed.
    """
    return _write_files(_reissue_all(config, directory, days))


def add(config: ClusterConfig, directory: Path, days: int | None = None) -> list[Path]:
    """Issue a certificate and key from the existing CA for each peer that has neither, and return the new files.

    The lifetime and the errors are those of `rotate`.
    """
    issued = _reissue_all(config, directory, days)
    existing = {path.stem for path in issued if os.path.lexists(path)}
    return _write_files({path: content for path, content in issued.items() if path.stem not in {*existing, ADMIN}})


def _reissue_all(config: ClusterConfig, directory: Path, days: int | None) -> dict[Path, bytes]:
    ca = _read_ca(directory)
    if ca.certificate.subject != _name(ca_common_name(config.cluster)):
        raise CertsError(
            f"the CA in {directory} ({ca.certificate.subject.rfc4514_string()}) does not belong to cluster "
            f"{config.cluster!r}; use the directory with this cluster's certificates"
        )
    return _issue_all(config, directory, ca, _choose_expiry(ca, days, _installed_days(directory)))


def _choose_expiry(ca: Authority, days: int | None, default_days: int) -> datetime:
    """Return the end of a new certificate's validity. Only a default lifetime is shortened to that of the CA."""
    now = now_utc()
    ca_end = ca.certificate.not_valid_after_utc
    if now >= ca_end:
        problem = describe_invalid_period(ca.certificate, now)
        raise CertsError(f"the CA certificate {problem}; correct the clock or create a new CA")
    if days is not None and now + timedelta(days=days) > ca_end + BACKDATED:
        raise CertsError(
            f"a certificate that is valid for {days:,} days would outlive its CA, which expires on "
            f"{format_time(ca_end)}; choose a shorter lifetime, or create a CA with a longer one"
        )
    return min(now + timedelta(days=days or default_days), ca_end)


def _installed_days(directory: Path) -> int:
    """Return the lifetime of the newest peer or client certificate in a directory, or the default if there is none."""
    periods = []
    for path in directory.glob("*.pem"):
        with suppress(OSError, ValueError):
            if uris_of(found := x509.load_pem_x509_certificate(path.read_bytes())):
                periods.append((found.not_valid_before_utc, found.not_valid_after_utc))
    return max(1, round((max(periods)[1] - max(periods)[0]) / timedelta(days=1))) if periods else LEAF_DAYS


def describe_lifetime(path: Path) -> str:
    """Return a sentence about the validity of a newly issued certificate, whose CA is in the same directory."""
    issued, ca = (x509.load_pem_x509_certificate(each.read_bytes()) for each in (path, path.with_name("ca.pem")))
    start = issued.not_valid_before_utc
    end = issued.not_valid_after_utc
    ca_end = ca.not_valid_after_utc
    limit = ", when their CA expires" if end == ca_end else f", and their CA until {format_time(ca_end)}"
    return f"The certificates are valid from {format_time(start)} until {format_time(end)}{limit}."


def issue(config: ClusterConfig, directory: Path, peer: PeerConfig, request: bytes) -> bytes:
    """Issue a peer certificate for a PEM signing request. Only the request's public key is used.

    It has the lifetime of the certificates in `directory`.

    Raises:
        CertsError: The request or the CA is invalid.
    """
    ca = _read_ca(directory)
    try:
        csr = x509.load_pem_x509_csr(request)
        is_signed = csr.is_signature_valid
        key = csr.public_key()
    except (ValueError, TypeError, UnsupportedAlgorithm) as error:
        raise CertsError("the certificate signing request is not valid PEM") from error
    if not is_signed or not isinstance(key, ec.EllipticCurvePublicKey) or not isinstance(key.curve, ec.SECP256R1):
        raise CertsError("the certificate signing request must be signed with a P-256 key")
    return _create_leaf(config, peer, key, ca, _choose_expiry(ca, None, _installed_days(directory)))


def installed_serials(config: ClusterConfig, directory: Path) -> dict[str, str]:
    """Return the hex serial number of each readable certificate that `rotate` would replace, by file name."""
    serials = {}
    for name in (*(peer.id for peer in config.peers), ADMIN):
        with suppress(OSError, ValueError):
            certificate = x509.load_pem_x509_certificate((directory / f"{name}.pem").read_bytes())
            serials[f"{name}.pem"] = f"{certificate.serial_number:x}"
    return serials


def describe(pem: bytes, cluster: str) -> tuple[str, str]:
    """Return the hex serial number and the principal of a PEM certificate.

    Raises:
        CertsError: The data is not the certificate of a peer or client of this cluster.
    """
    try:
        certificate = x509.load_pem_x509_certificate(pem)
        identity = parse_identity(uris_of(certificate), cluster)
    except ValueError as error:
        raise CertsError("expected a certificate in PEM format") from error
    except UntrustedCertificateError as error:
        raise CertsError(str(error)) from error
    return f"{certificate.serial_number:x}", f"{identity.role}/{identity.id}"


def create_signing_request() -> tuple[bytes, bytes]:
    """Generate a private key and a signing request for it, both PEM-encoded."""
    key = ec.generate_private_key(ec.SECP256R1())
    csr = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([])).sign(key, hashes.SHA256())
    return _key_pem(key), csr.public_bytes(Encoding.PEM)


def fingerprint(authorities: bytes) -> str:
    """Return the base64url SHA-256 digest (43 characters) of a PEM CA bundle. Raises ValueError if it is empty."""
    encoded = b"".join(each.public_bytes(Encoding.DER) for each in x509.load_pem_x509_certificates(authorities))
    return urlsafe_b64encode(hashlib.sha256(encoded).digest()).decode().rstrip("=")


def _issue_all(config: ClusterConfig, directory: Path, ca: Authority, expires_at: datetime) -> dict[Path, bytes]:
    files: dict[Path, bytes] = {}
    for peer in (*config.peers, None):
        name = peer.id if peer else ADMIN
        key = ec.generate_private_key(ec.SECP256R1())
        if peer and name in ("ca", ADMIN):
            fix = "rename the peer or issue the certificates yourself"
            raise CertsError(f"peer ID {name!r} conflicts with a generated file name; {fix}")
        files[directory / f"{name}.key"] = _key_pem(key)
        files[directory / f"{name}.pem"] = _create_leaf(config, peer, key.public_key(), ca, expires_at)
    return files


def _list_hosts(peer: PeerConfig, host_names: Iterable[str]) -> list[x509.GeneralName]:
    """Return the host names for a peer's certificate. A peer with a loopback address gets all loopback names."""
    addresses = [address for address in (peer.raft, peer.http) if address is not None]
    is_local = not addresses or any(address.is_loopback for address in addresses)
    loopback = ("localhost", "127.0.0.1", "::1") if is_local else ()
    hosts = [*(address.host for address in addresses), *host_names, *loopback]
    return [_to_alt_name(host) for host in dict.fromkeys(hosts)]


def _to_alt_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def ca_common_name(cluster: str) -> str:
    return f"quorate cluster {cluster} CA"


def _name(common_name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])


def _prepare(subject: x509.Name, key: ec.EllipticCurvePublicKey, expires_at: datetime) -> x509.CertificateBuilder:
    builder = x509.CertificateBuilder(subject_name=subject, public_key=key, serial_number=x509.random_serial_number())
    builder = builder.not_valid_before(now_utc() - BACKDATED).not_valid_after(expires_at)
    return builder.add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)


def _create_ca(cluster: str, days: int) -> Authority:
    name = _name(ca_common_name(cluster))
    key = ec.generate_private_key(ec.SECP256R1())
    usage = x509.KeyUsage(
        digital_signature=False,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=True,
        crl_sign=True,
        encipher_only=False,
        decipher_only=False,
    )
    builder = (
        _prepare(name, key.public_key(), now_utc() + timedelta(days=days))
        .issuer_name(name)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(usage, critical=True)
    )
    return Authority(builder.sign(key, hashes.SHA256()), key)


def _create_leaf(
    config: ClusterConfig, peer: PeerConfig | None, key: ec.EllipticCurvePublicKey, ca: Authority, expires_at: datetime
) -> bytes:
    """Return the PEM certificate of a peer or, if `peer` is None, of the admin client."""
    identity = CertificateIdentity("peer", peer.id) if peer else CertificateIdentity("client", ADMIN)
    hosts = _list_hosts(peer, config.host_names) if peer else []
    names = [x509.UniformResourceIdentifier(identity_uri(config.cluster, identity)), *hosts]
    usages = PEER_USAGES if peer else [ExtendedKeyUsageOID.CLIENT_AUTH]
    builder = (
        _prepare(_name(f"{identity.role} {identity.id}"), key, expires_at)
        .issuer_name(ca.certificate.subject)
        .add_extension(x509.SubjectAlternativeName(names), critical=False)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(ca.key.public_key()), critical=False)
    )
    return builder.sign(ca.key, hashes.SHA256()).public_bytes(Encoding.PEM)


def _read_ca(directory: Path) -> Authority:
    try:
        ca = x509.load_pem_x509_certificate((directory / "ca.pem").read_bytes())
        key = serialization.load_pem_private_key((directory / "ca.key").read_bytes(), password=None)
    except OSError as failure:
        fix = "use the directory that `certs create` wrote"
        raise CertsError(f"{failure.filename} cannot be read: {failure.strerror}; {fix}") from failure
    except (ValueError, TypeError) as error:
        raise CertsError(f"ca.pem or ca.key in {directory} is corrupt; restore both from a backup") from error
    if not isinstance(key, ec.EllipticCurvePrivateKey) or ca.public_key() != key.public_key():
        raise CertsError(f"ca.key in {directory} does not belong to ca.pem; restore both from a backup")
    return Authority(ca, key)


def _key_pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())


def _write_files(files: dict[Path, bytes]) -> list[Path]:
    for path, content in files.items():
        write_file(path, content, PUBLIC_MODE if path.suffix == ".pem" else PRIVATE_MODE)
    return list(files)
