"""Secrets, backups and peer data are private to their owner, whatever the umask and whatever was there before."""

import os
import stat
from collections.abc import Iterator
from pathlib import Path

import pytest

from quorate.cli import main
from tests.live.processes import LiveCluster

PUBLIC_SUFFIXES = (".pem",)


@pytest.fixture(autouse=True)
def permissive_umask() -> Iterator[None]:
    previous = os.umask(0)
    yield
    os.umask(previous)


@pytest.fixture
def single(tmp_path: Path) -> Iterator[LiveCluster]:
    cluster = LiveCluster(tmp_path, "a")
    yield cluster
    cluster.stop()


def start(cluster: LiveCluster) -> None:
    cluster.start_patched("a", "import os; os.umask(0)")
    cluster.wait_until_ready()


def exposed(root: Path) -> dict[str, str]:
    """Return the modes of `root` and everything below it that are not 0600 or 0700, except for certificates."""
    modes = {path: stat.S_IMODE(path.lstat().st_mode) for path in (root, *root.rglob("*"))}
    return {
        str(path.relative_to(root.parent)): oct(mode)
        for path, mode in modes.items()
        if mode != (0o700 if path.is_dir() else 0o644 if path.suffix in PUBLIC_SUFFIXES else 0o600)
    }


@pytest.mark.slow
def test_data_directory_and_backup_stay_private_through_recover_and_restore(
    single: LiveCluster, tmp_path: Path
) -> None:
    data, backup, bystander = tmp_path / "data", tmp_path / "backup", tmp_path / "bystander"
    start(single)
    single.wait_for_task("a", single.submit("a", "builtin.echo", args=["secret"]))
    found = {"running": exposed(data)}

    bystander.write_text("unrelated")
    backup.symlink_to(bystander)
    (tmp_path / "backup.part").symlink_to(bystander)
    assert main(["--endpoints", single.url("a"), "snapshot", "save", str(backup)]) == 0
    found["save over a link"] = exposed(backup)
    found["link target"] = {} if bystander.read_bytes() == b"unrelated" else {"bystander": "overwritten"}
    backup.chmod(0o666)
    assert main(["--endpoints", single.url("a"), "snapshot", "save", str(backup)]) == 0
    found["save over a file"] = exposed(backup)

    single.kill("a")
    for path in (data / "a", *data.glob("a/history.sqlite*")):
        path.chmod(0o777)
    start(single)
    found["restart"] = exposed(data)

    single.kill("a")
    single.file.write_text(single.file.read_text() + '  - {id: b, raft: "127.0.0.1:1", http: "127.0.0.1:2", data: b}\n')
    assert main(["recover", str(single.file), "a", "--yes"]) == 0
    found["recover"] = exposed(data)

    data.rename(tmp_path / "old")
    assert main(["snapshot", "restore", str(backup), str(single.file), "a"]) == 0
    found["restore"] = exposed(data)
    assert {step: modes for step, modes in found.items() if modes} == {}


@pytest.mark.parametrize("umask", [0o000, 0o277])
def test_keys_and_tokens_are_private(single: LiveCluster, tmp_path: Path, umask: int) -> None:
    single.write_file(
        "tls: {ca: secrets/tls/ca.pem, cert: 'secrets/tls/{id}.pem', key: 'secrets/tls/{id}.key'}\n"
        "tokens: {file: secrets/http/tokens.yaml}\n"
    )
    os.umask(umask)
    assert main(["certs", "create", str(single.file)]) == 0
    assert main(["tokens", "create", str(single.file), "ci"]) == 0
    assert exposed(tmp_path / "secrets") == {}

    for name in ("tls/a.key", "http/tokens.yaml"):
        (tmp_path / "secrets" / name).chmod(0o666)
    assert main(["certs", "rotate", str(single.file)]) == 0
    assert main(["tokens", "create", str(single.file), "deploy"]) == 0
    assert exposed(tmp_path / "secrets") == {}
