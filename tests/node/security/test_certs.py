"""Certificate creation, rotation and identity parsing."""

from pathlib import Path

import pytest
from cryptography import x509
from msgspec import structs

from quorate.connections.tls_errors import UntrustedCertificateError
from quorate.node.config import Address, ConfigError, certificate
from quorate.node.config.certificate import CertificateIdentity, identity_uri, parse_identity
from quorate.node.security import certs
from tests.node.security.certificates import cluster, files_of, with_certificates


def names(path: Path) -> x509.SubjectAlternativeName:
    leaf = x509.load_pem_x509_certificate(path.read_bytes())
    return leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value


def contents(directory: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in sorted(directory.iterdir())}


def test_create_issues_valid_peer_and_admin_certificates(tmp_path: Path) -> None:
    directory = tmp_path / "certs"
    config = cluster(directory)
    created = certs.create(config, directory)
    expected = {f"{name}.{kind}" for name in ("ca", "a", "b", "c", "admin") for kind in ("pem", "key")}
    assert {path.name for path in created} == expected == set(contents(directory))
    now = certificate.now_utc()
    for role, name in (("peer", "a"), ("peer", "b"), ("peer", "c"), ("client", "admin")):
        files = files_of(config, name)
        bundle = certificate.load_bundle(files, "shop", CertificateIdentity(role, name))
        assert (bundle.expiry_times()["peer"] - now).days in (certs.LEAF_DAYS - 1, certs.LEAF_DAYS)


def test_certificate_contains_identity_and_hosts(tmp_path: Path) -> None:
    config = cluster(tmp_path)
    first = structs.replace(config.peers[0], raft=Address("node-a", 7101), http=Address("10.0.0.1", 8101))
    config = structs.replace(config, peers=(first, *config.peers[1:]))
    certs.create(config, tmp_path)
    alt_names = names(tmp_path / "a.pem")
    assert alt_names.get_values_for_type(x509.UniformResourceIdentifier) == ["quorate://shop/peer/a"]
    assert alt_names.get_values_for_type(x509.DNSName) == ["node-a"]
    assert [str(address) for address in alt_names.get_values_for_type(x509.IPAddress)] == ["10.0.0.1"]
    assert "127.0.0.1" in [str(address) for address in names(tmp_path / "b.pem").get_values_for_type(x509.IPAddress)]
    admin = names(tmp_path / "admin.pem")
    assert admin.get_values_for_type(x509.UniformResourceIdentifier) == ["quorate://shop/client/admin"]


def test_private_keys_have_mode_0600(tmp_path: Path) -> None:
    directory = tmp_path / "certs"
    certs.create(cluster(directory), directory)
    certs.rotate(cluster(directory), directory)
    assert {path.stat().st_mode & 0o777 for path in directory.glob("*.key")} == {0o600}
    assert directory.stat().st_mode & 0o077 == 0


def test_create_never_overwrites_files(tmp_path: Path) -> None:
    (tmp_path / "b.key").write_text("precious")
    with pytest.raises(certs.CertsError, match=r"already contains b\.key.*certs rotate"):
        certs.create(cluster(tmp_path), tmp_path)
    assert contents(tmp_path) == {"b.key": b"precious"}


def test_add_issues_certificates_only_for_new_peers(tmp_path: Path) -> None:
    with_certificates(tmp_path)
    (tmp_path / "a.key").unlink()  # An operator may keep a private key only on the host that uses it.
    before = contents(tmp_path)
    grown = cluster(tmp_path, ids=("a", "b", "c", "d"))
    assert {path.name for path in certs.add(grown, tmp_path)} == {"d.pem", "d.key"}
    assert before.items() < contents(tmp_path).items()
    files = files_of(grown, "d")
    certificate.load_bundle(files, "shop", CertificateIdentity("peer", "d"))
    assert certs.add(grown, tmp_path) == []


def test_rotate_replaces_everything_except_ca(tmp_path: Path) -> None:
    config = with_certificates(tmp_path)
    before = contents(tmp_path)
    certs.rotate(config, tmp_path)
    after = contents(tmp_path)
    assert set(after) == set(before)
    assert {name for name in after if after[name] == before[name]} == {"ca.pem", "ca.key"}


def test_rotate_rejects_ca_of_another_cluster(tmp_path: Path) -> None:
    with_certificates(tmp_path, name="mall")
    before = contents(tmp_path)
    with pytest.raises(certs.CertsError, match="does not belong to cluster 'shop'"):
        certs.rotate(cluster(tmp_path), tmp_path)
    assert contents(tmp_path) == before


@pytest.mark.parametrize(
    ("name", "content", "message"),
    [
        ("ca.key", None, r"ca\.key cannot be read: No such file"),
        ("ca.key", b"nonsense", "corrupt"),
        ("ca.pem", b"nonsense", "corrupt"),
    ],
)
def test_rotate_rejects_missing_or_corrupt_ca(tmp_path: Path, name: str, content: bytes | None, message: str) -> None:
    config = with_certificates(tmp_path)
    (tmp_path / name).unlink()
    if content is not None:
        (tmp_path / name).write_bytes(content)
    before = contents(tmp_path)
    with pytest.raises(certs.CertsError, match=message):
        certs.rotate(config, tmp_path)
    assert contents(tmp_path) == before


def test_rotate_rejects_mismatched_ca_key(tmp_path: Path) -> None:
    config = with_certificates(tmp_path / "one")
    with_certificates(tmp_path / "two")
    (tmp_path / "two" / "ca.key").replace(tmp_path / "one" / "ca.key")
    with pytest.raises(certs.CertsError, match="does not belong to"):
        certs.rotate(config, tmp_path / "one")


@pytest.mark.parametrize("taken", ["ca", "admin"])
def test_create_rejects_reserved_peer_ids(tmp_path: Path, taken: str) -> None:
    with pytest.raises(certs.CertsError, match=f"peer ID '{taken}'"):
        certs.create(cluster(tmp_path, ids=(taken,)), tmp_path)
    assert contents(tmp_path) == {}


def test_certificate_directory_is_derived_from_paths_in_tls_config(tmp_path: Path) -> None:
    config = cluster(tmp_path / "secrets")
    assert certs.certificate_directory(config) == tmp_path / "secrets"
    without_tls = structs.replace(
        config, tls=None, source=structs.replace(config.source, file=str(tmp_path / "c.yaml"))
    )
    assert certs.certificate_directory(without_tls) == tmp_path / "certs"
    assert config.tls is not None
    other = structs.replace(config, tls=structs.replace(config.tls, key=tmp_path / "else" / "{id}.key"))
    with pytest.raises(ConfigError, match=r"tls: unsupported file layout: ca .*Fix: write ca: DIR/ca\.pem"):
        certs.certificate_directory(other)


@pytest.mark.parametrize(
    "uris",
    [
        [],
        ["https://example.com/"],
        ["quorate://shop/peer/a", "quorate://shop/peer/b"],
        ["quorate://shop/leader/a"],
        ["quorate://shop/peer/a/b"],
        ["quorate://shop/peer/"],
        ["quorate://shop/peer/a\n"],
        ["quorate://mall/peer/a"],
        ["quorate://shop.mall/peer/a"],
        ["QUORATE://shop/peer/a"],
    ],
)
def test_parse_identity_requires_exactly_one_valid_uri(uris: list[str]) -> None:
    with pytest.raises(UntrustedCertificateError, match="expected"):
        parse_identity(uris, "shop")


def test_parse_identity_ignores_other_uri_schemes() -> None:
    peer = CertificateIdentity("peer", "a")
    assert parse_identity(["spiffe://x/y", identity_uri("shop", peer)], "shop") == peer


def test_host_names_are_in_every_peer_certificate(tmp_path: Path) -> None:
    config = structs.replace(cluster(tmp_path), host_names=("tasks.example.com",))
    certs.create(config, tmp_path)
    for peer in config.peers:
        assert "tasks.example.com" in names(tmp_path / f"{peer.id}.pem").get_values_for_type(x509.DNSName)
