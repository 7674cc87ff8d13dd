"""A real peer whose log replays to another state exits, says why and changes no file."""

import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import quorate
from quorate.consensus.compatibility.startup import IncompatibleDataDirError
from quorate.consensus.fsm import dispatch
from quorate.consensus.protocol.commands import CloseSession
from quorate.node.admin.restore import recover, restore
from quorate.node.config import load
from quorate.node.system.build import BUILD
from tests.live.processes import LiveCluster

pytestmark = pytest.mark.slow

FAULTY_BUILD = """
from quorate.consensus.fsm import dispatch
from quorate.consensus.protocol.commands import Submit
from quorate.node import settings

def submit(store, command, original=dispatch.APPLY[Submit]):
    store.next_ticket()
    return original(store, command)

dispatch.APPLY[Submit] = submit
settings.BUILD = "0.1.0+faulty"
"""


@pytest.fixture
def site(tmp_path: Path) -> Iterator[LiveCluster]:
    cluster = LiveCluster(tmp_path, "a")
    yield cluster
    cluster.stop()


def read_files(site: LiveCluster) -> dict[Path, tuple[int, bytes]]:
    paths = (site.directory / "data").rglob("*")
    return {path: (path.stat().st_mtime_ns, path.read_bytes() if path.is_file() else b"") for path in paths}


def submit_tasks(site: LiveCluster) -> list[str]:
    site.wait_until_ready()
    return [site.submit("a", "builtin.noop", held=True) for _ in range(3)]


def test_faulty_build_exits_after_a_kill_and_can_be_rolled_back(site: LiveCluster) -> None:
    site.start()
    tasks = submit_tasks(site)
    site.kill("a")
    before = read_files(site)

    site.start_patched("a", FAULTY_BUILD)
    assert site.wait_for_exit("a") == 1
    assert "replays to a different state at log index" in site.log("a")
    assert f"written by Quorate {BUILD}" in site.log("a")
    assert "Traceback" not in site.log("a")
    assert read_files(site) == before

    site.start()
    site.wait_until_ready()
    assert [site.task("a", task)["state"] for task in tasks] == ["held"] * 3


async def test_embedded_peer_and_forced_recovery_verify_the_last_entry_before_a_shutdown(
    site: LiveCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    site.start()
    site.wait_until_ready()
    site.signal("a", signal.SIGTERM)
    assert site.wait_for_exit("a") == 0
    before = read_files(site)
    monkeypatch.setitem(dispatch.APPLY, CloseSession, lambda _store, _command: None)
    with pytest.raises(IncompatibleDataDirError):
        await quorate.Peer(site.file_of("a"), "a").start()
    with pytest.raises(IncompatibleDataDirError):
        recover(load(site.file_of("a"), "a"), "a")
    assert read_files(site) == before


def test_backup_carries_the_state_of_a_faulty_build_to_a_correct_one(site: LiveCluster) -> None:
    site.start_patched("a", FAULTY_BUILD)
    tasks, backup = submit_tasks(site), site.directory / "faulty.backup"
    save = [sys.executable, "-m", "quorate.cli", "snapshot", "save", str(backup)]
    site.kill("a")
    assert "written by Quorate 0.1.0+faulty" in site.run("a").stderr

    site.start_patched("a", FAULTY_BUILD)
    site.wait_until_ready()
    subprocess.run(save, env=site.environment({"QUORATE_CLUSTER": str(site.file_of("a"))}), check=True)
    site.kill("a")
    shutil.rmtree(site.directory / "data")
    restore(load(site.file_of("a"), "a"), "a", backup)
    site.start()
    site.wait_until_ready()
    assert [site.task("a", task)["state"] for task in tasks] == ["held"] * 3
