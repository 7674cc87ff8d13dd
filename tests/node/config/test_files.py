"""Validation of the certificate, key, token file and data directory before startup."""

import os
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from quorate.consensus.protocol.ports import Write
from quorate.consensus.raft.core.identity import NAME, DiskIdentity, write_identity
from quorate.node.config import ClusterConfig, ConfigError, load
from quorate.node.config.certificate import now_utc
from quorate.node.config.source import ConfigProblem
from quorate.node.security import certs
from quorate.node.security.tokens import create
from tests.node.security.certificates import rotate_at

FILE = """\
cluster: shop
peers:
  - {id: a, raft: '127.0.0.1:7101', http: '127.0.0.1:8101', data: data/a}
  - {id: b, raft: '127.0.0.1:7102', http: '127.0.0.1:8102', data: data/b}
  - {id: c, raft: '127.0.0.1:7103', http: '127.0.0.1:8103', data: data/c}
tls:
  ca: certs/ca.pem
  cert: certs/{id}.pem
  key: certs/{id}.key
tokens:
  file: tokens.yaml
"""
CA_LINE, CERT_LINE, KEY_LINE, TOKENS_LINE = 7, 8, 9, 11


@pytest.fixture
def file(tmp_path: Path) -> Path:
    """Create a cluster file with valid certificates and tokens."""
    path = tmp_path / "cluster.yaml"
    path.write_text(FILE)
    certs.create(load(path), tmp_path / "certs")
    create(tmp_path / "tokens.yaml", "ci")
    return path


def config_of(file: Path) -> ClusterConfig:
    return load(file)


def problem_of(file: Path, peer_id: str = "a") -> ConfigProblem:
    with pytest.raises(ConfigError) as raised:
        load(file, peer_id)
    (problem,) = raised.value.problems
    assert problem.file == str(file)
    assert problem.fix
    return problem


def test_generated_files_load_without_warnings(file: Path) -> None:
    for peer_id in ("a", "b", "c"):
        assert load(file, peer_id).warnings == ()


def test_certificate_files_are_not_checked_when_config_is_loaded_without_peer_id(tmp_path: Path) -> None:
    """`quorate certs create` must be able to load the file before the certificates exist."""
    path = tmp_path / "cluster.yaml"
    path.write_text(FILE)
    assert load(path).tls is not None


def test_all_unusable_files_are_reported_together(tmp_path: Path) -> None:
    (tmp_path / "tokens.yaml").write_text("ci: nonsense\n")
    path = tmp_path / "cluster.yaml"
    path.write_text(FILE)
    with pytest.raises(ConfigError) as raised:
        load(path, "a")
    reported = [(problem.line, problem.key) for problem in raised.value.problems]
    assert reported == [
        (CA_LINE, "tls.ca"),
        (CERT_LINE, "tls.cert"),
        (KEY_LINE, "tls.key"),
        (TOKENS_LINE, "tokens.file"),
    ]
    for problem in raised.value.problems[:3]:
        assert "does not exist" in problem.message
        assert "quorate certs create FILE" in problem.fix
    assert "quorate tokens create CLUSTER_FILE NAME" in raised.value.problems[3].fix


@pytest.mark.parametrize(
    ("name", "line", "key", "got"),
    [
        ("ca.pem", CA_LINE, "tls.ca", "contains no PEM certificate"),
        ("a.pem", CERT_LINE, "tls.cert", "contains no PEM certificate"),
        ("a.key", KEY_LINE, "tls.key", "contains no PEM private key"),
    ],
)
@pytest.mark.parametrize(
    "content", [b"", b"nonsense", b"-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"]
)
def test_corrupt_pem_file_is_reported(file: Path, name: str, line: int, key: str, got: str, content: bytes) -> None:
    (file.parent / "certs" / name).write_bytes(content)
    problem = problem_of(file)
    assert (problem.line, problem.key) == (line, key)
    assert got in problem.message


@pytest.mark.parametrize(
    ("name", "line", "key"),
    [("ca.pem", CA_LINE, "tls.ca"), ("a.pem", CERT_LINE, "tls.cert"), ("a.key", KEY_LINE, "tls.key")],
)
def test_unreadable_pem_file_is_reported(file: Path, name: str, line: int, key: str) -> None:
    """The test replaces the PEM file with a directory, so that reading it fails even for the root user."""
    path = file.parent / "certs" / name
    path.unlink()
    path.mkdir(mode=0o700)
    problem = problem_of(file)
    assert (problem.line, problem.key) == (line, key)
    assert "cannot be read: Is a directory" in problem.message
    assert "readable for the user" in problem.fix


def copy_certificates(file: Path, *pairs: tuple[str, str]) -> None:
    directory = file.parent / "certs"
    for source, target in pairs:
        (directory / target).write_bytes((directory / source).read_bytes())


def test_certificate_of_another_peer_is_rejected(file: Path) -> None:
    copy_certificates(file, ("b.pem", "a.pem"), ("b.key", "a.key"))
    problem = problem_of(file)
    assert (problem.line, problem.key) == (CERT_LINE, "tls.cert")
    assert "certificate of peer 'b', expected peer 'a'" in problem.message
    assert "its own certificate" in problem.fix


def test_client_certificate_cannot_be_used_as_peer_certificate(file: Path) -> None:
    copy_certificates(file, ("admin.pem", "a.pem"), ("admin.key", "a.key"))
    with pytest.raises(
        ConfigError, match=r"certificate of client 'admin', expected peer 'a'.*\n.*lacks server or client"
    ):
        load(file, "a")


def test_certificate_of_another_cluster_is_rejected(file: Path) -> None:
    file.write_text(FILE.replace("cluster: shop", "cluster: mall"))
    problem = problem_of(file)
    assert (problem.line, problem.key) == (CERT_LINE, "tls.cert")
    assert "belongs to cluster 'shop', expected 'mall'" in problem.message


def test_certificate_from_another_ca_is_rejected(file: Path, tmp_path: Path) -> None:
    certs.create(config_of(file), tmp_path / "others")
    (tmp_path / "others" / "ca.pem").replace(file.parent / "certs" / "ca.pem")
    problem = problem_of(file)
    assert (problem.line, problem.key) == (CERT_LINE, "tls.cert")
    assert "not issued by `ca`" in problem.message
    assert "certs create" in problem.fix


def test_mismatched_private_key_is_rejected(file: Path) -> None:
    copy_certificates(file, ("b.key", "a.key"))
    problem = problem_of(file)
    assert (problem.line, problem.key) == (KEY_LINE, "tls.key")
    assert "does not match `cert`" in problem.message


@pytest.mark.parametrize(
    ("moment", "got", "fix"),
    [
        (
            datetime(2020, 1, 1, tzinfo=UTC),
            "has expired: it is valid from 2019-12-31 23:00 UTC until 2020-12-31",
            "certs rotate",
        ),
        (now_utc() + timedelta(days=2), "is not yet valid", "clock"),
    ],
)
def test_certificate_outside_validity_period_is_rejected(
    file: Path, moment: datetime, got: str, fix: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    rotate_at(config_of(file), file.parent / "certs", moment, monkeypatch)
    problem = problem_of(file)
    assert (problem.line, problem.key) == (CERT_LINE, "tls.cert")
    assert got in problem.message
    assert f"this host's time is {now_utc():%Y}" in problem.message
    assert fix in problem.fix


def test_expiring_certificate_causes_warning(file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    moment = now_utc() - timedelta(days=365 - 10, minutes=-5)
    rotate_at(config_of(file), file.parent / "certs", moment, monkeypatch)
    (warning,) = load(file, "a").warnings
    assert (warning.line, warning.key) == (CERT_LINE, "tls.cert")
    assert "expires in 10 days" in warning.message
    assert "certs rotate" in warning.fix


def test_secrets_readable_by_others_cause_warning(file: Path) -> None:
    (file.parent / "certs" / "a.key").chmod(0o640)
    (file.parent / "tokens.yaml").chmod(0o604)
    warnings = load(file, "a").warnings
    assert [(warning.line, warning.key) for warning in warnings] == [
        (KEY_LINE, "tls.key"),
        (TOKENS_LINE, "tokens.file"),
    ]
    for warning in warnings:
        assert "expected 0600" in warning.message
        assert "chmod 600" in warning.fix


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can create a file that belongs to root")
@pytest.mark.parametrize(("mode", "warnings"), [(0o440, 0), (0o640, 0), (0o660, 1), (0o644, 1)])
def test_root_may_share_a_key_with_a_group(file: Path, mode: int, warnings: int) -> None:
    key = file.parent / "certs" / "a.key"
    os.chown(key, 0, 10_001)
    key.chmod(mode)
    assert len(load(file, "a").warnings) == warnings


def test_invalid_token_file_is_reported(file: Path) -> None:
    (file.parent / "tokens.yaml").write_text("ci: not-a-hash\n")
    problem = problem_of(file)
    assert (problem.line, problem.key) == (TOKENS_LINE, "tokens.file")
    assert "not a SHA-256 hash" in problem.message


def test_data_path_must_be_a_directory(file: Path) -> None:
    (file.parent / "data").mkdir()
    (file.parent / "data" / "a").touch()
    problem = problem_of(file)
    assert (problem.line, problem.key) == (3, "peers[0].data")
    assert "is not a directory" in problem.message


def test_uncreatable_data_directory_is_reported(file: Path) -> None:
    (file.parent / "data").touch()
    problem = problem_of(file, "b")
    assert (problem.line, problem.key) == (4, "peers[1].data")
    assert "cannot be created" in problem.message


def create_data_directory(directory: Path, cluster: str, peer: str) -> Path:
    """Create a data directory with the identity of the given cluster and peer."""
    directory.mkdir(parents=True)
    identity = DiskIdentity(cluster, peer, "d1", 1, "f1", {peer: "d1"}, role="voter", config_index=0, flushed=0)
    (_, write, *_) = write_identity(identity)
    assert isinstance(write, Write)
    (directory / NAME).write_bytes(write.data)
    (directory / "lock").touch()
    (directory / "history.sqlite").touch()
    return directory


def test_own_data_directory_is_accepted(file: Path) -> None:
    create_data_directory(file.parent / "data" / "a", "shop", "a")
    assert load(file, "a").warnings == ()


@pytest.mark.parametrize(
    ("cluster", "peer", "got"),
    [
        ("mall", "a", "belongs to cluster 'mall'"),
        ("shop", "b", "belongs to peer 'b', but this peer is 'a'"),
    ],
)
def test_data_directory_of_another_peer_or_cluster_is_rejected(file: Path, cluster: str, peer: str, got: str) -> None:
    create_data_directory(file.parent / "data" / "a", cluster, peer)
    problem = problem_of(file)
    assert (problem.line, problem.key) == (3, "peers[0].data")
    assert got in problem.message


@pytest.mark.parametrize("content", [b"", b"nonsense", b"QRTIDNT1\x00\x00\x00\x00"])
def test_corrupt_identity_file_is_reported(file: Path, content: bytes) -> None:
    directory = create_data_directory(file.parent / "data" / "a", "shop", "a")
    (directory / NAME).write_bytes(content)
    problem = problem_of(file)
    assert problem.key == "peers[0].data"
    assert "identity" in problem.message


def test_wal_without_identity_file_is_reported(file: Path) -> None:
    directory = create_data_directory(file.parent / "data" / "a", "shop", "a")
    (directory / NAME).unlink()
    (directory / "wal-1").write_bytes(b"entries")
    problem = problem_of(file)
    assert problem.key == "peers[0].data"
    assert "wal-1" in problem.message


@pytest.mark.parametrize("data", ["x" * 300, "loop/x"])
def test_overlong_path_or_symlink_loop_does_not_crash_loader(file: Path, data: str) -> None:
    (file.parent / "loop").symlink_to("loop")
    file.write_text(FILE.replace("data: data/a", f"data: {data}"))
    try:
        load(file, "a")
    except ConfigError as raised:
        reported = [problem.key for problem in raised.problems]
    else:
        reported = []
    assert reported in ([], ["peers[0].data"])


@pytest.mark.skipif(os.geteuid() == 0, reason="the superuser may write everywhere")
def test_unwritable_data_directory_is_reported(file: Path) -> None:
    directory = file.parent / "data" / "a"
    directory.mkdir(parents=True, mode=0o500)
    problem = problem_of(file)
    assert problem.key == "peers[0].data"
    assert "cannot read and write" in problem.message


@pytest.fixture
def current(tmp_path: Path) -> Path:
    """Return a link to the second of two releases, whose cluster files have a relative data directory."""
    for number in (1, 2):
        (release := tmp_path / "releases" / str(number)).mkdir(parents=True)
        (release / "cluster.yaml").write_text("cluster: shop\npeers: [{id: a, data: data/a}]\n")
    (link := tmp_path / "current").symlink_to("releases/2")
    return link


@pytest.mark.parametrize("entered_by", [None, "shell", "systemd"])
def test_peer_does_not_start_empty_if_its_data_is_in_another_release(
    current: Path, monkeypatch: pytest.MonkeyPatch, entered_by: str | None
) -> None:
    earlier = create_data_directory(current.parent / "releases/1/data/a", "shop", "a")
    if entered_by == "shell":
        current = current.rename(current.with_name("live"))
        monkeypatch.setenv("PWD", str(current))
    if entered_by:
        monkeypatch.chdir(current)
    problem = problem_of((Path.cwd() if entered_by else current) / "cluster.yaml")
    assert problem.key == "peers[0].data"
    assert f"the link {current} no longer leads to this peer's data in {earlier}" in problem.message


def test_path_through_a_link_is_accepted_if_no_data_would_be_left_behind(current: Path) -> None:
    earlier = create_data_directory(current.parent / "releases/1/data/a", "other", "a")
    assert load(current / "cluster.yaml", "a").warnings == ()
    earlier.rename(earlier.with_name("other"))
    create_data_directory(earlier, "shop", "a")
    (current / "data").symlink_to(earlier.parent)
    assert load(current / "cluster.yaml", "a").warnings == ()
