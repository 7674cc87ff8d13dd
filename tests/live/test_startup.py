"""Startup failures produce a clear error and leave the data unchanged. Those of workers do not stop a member."""

import json
import re
import shutil
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

import quorate
from tests.live.processes import LiveCluster
from tests.polling import eventually

pytestmark = pytest.mark.slow

TIMEOUT_S = 30.0


@pytest.fixture
def single_peer(tmp_path: Path) -> Iterator[LiveCluster]:
    """Provide a single-peer cluster that has not been started."""
    cluster = LiveCluster(tmp_path, "a")
    yield cluster
    cluster.stop()


@pytest.fixture(scope="module")
def populated_directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Provide the data directory of a killed peer that has entries in its log."""
    cluster = LiveCluster(tmp_path_factory.mktemp("stopped_peer"), "a")
    cluster.start()
    try:
        cluster.wait_until_ready()
        for number in range(20):
            cluster.submit("a", "builtin.echo", args={"n": number})
    finally:
        cluster.stop()
    return cluster.directory / "data" / "a"


@pytest.fixture
def stopped_peer(single_peer: LiveCluster, populated_directory: Path) -> LiveCluster:
    shutil.copytree(populated_directory, single_peer.directory / "data" / "a")
    return single_peer


def startup_error(cluster: LiveCluster) -> str:
    """Run a peer that must fail to start without changing its data, and return its output."""
    before = contents(cluster)
    result = cluster.run("a")
    output = result.stdout + result.stderr
    assert result.returncode == 1, output
    assert result.stderr.startswith("Error: "), output
    assert "Traceback" not in output
    assert "Error: unexpected" not in output
    assert contents(cluster) == before
    return output


def contents(cluster: LiveCluster) -> dict[str, bytes]:
    """Return the contents of the files in the peer's data directory, by file name.

    The lock file and the history database are omitted, because merely opening them changes them.
    """
    files = (cluster.directory / "data" / "a").rglob("*")
    return {
        path.name: path.read_bytes()
        for path in files
        if path.is_file() and not path.name.startswith(("lock", "history"))
    }


def test_second_process_cannot_use_locked_data_directory(single_peer: LiveCluster) -> None:
    single_peer.start()
    single_peer.wait_until_ready()
    result = single_peer.run("a")
    assert result.returncode == 1
    assert "data/a is in use by process" in result.stderr
    assert "Traceback" not in result.stderr
    assert single_peer.is_ready("a")
    assert single_peer.wait_for_task("a", single_peer.submit("a", "builtin.noop"))["state"] == "succeeded"


@pytest.mark.parametrize("port", ["raft", "http"])
def test_port_in_use_is_reported(single_peer: LiveCluster, port: str) -> None:
    number = (single_peer.raft_port if port == "raft" else single_peer.http_port)["a"]
    with socket.create_server(("127.0.0.1", number)):
        result = single_peer.run("a")
    assert result.returncode == 1
    assert f"127.0.0.1:{number}" in result.stderr
    assert "Address already in use" in result.stderr
    assert "Traceback" not in result.stderr


def flip_bit(path: Path, offset: int) -> None:
    data = bytearray(path.read_bytes())
    data[offset] ^= 0x01
    path.write_bytes(data)


def corrupt_wal(directory: Path) -> str:
    segment = min(directory.glob("wal-*"))
    flip_bit(segment, segment.read_bytes().index(b"builtin.echo"))
    return segment.name


def corrupt_history(directory: Path) -> str:
    for path in directory.glob("history.sqlite*"):
        path.write_bytes(b"not a database, but long enough to be taken for one" * 100)
    return "history.sqlite"


def corrupt_identity(directory: Path) -> str:
    flip_bit(directory / "identity", 20)
    return "identity"


def delete_wal(directory: Path) -> str:
    for path in directory.glob("wal-*"):
        path.unlink()
    return "wal-"


@pytest.mark.parametrize("damage", [corrupt_wal, corrupt_history, corrupt_identity, delete_wal])
def test_corrupt_data_prevents_startup_and_names_the_file(
    stopped_peer: LiveCluster, damage: Callable[[Path], str]
) -> None:
    file_name = damage(stopped_peer.directory / "data" / "a")
    assert file_name in startup_error(stopped_peer)


def test_data_directory_of_another_cluster_is_rejected(stopped_peer: LiveCluster) -> None:
    stopped_peer.write_file("", name="another")
    assert "data/a" in startup_error(stopped_peer)


MODULES = {
    "import_error": ("import quorate\nimport no_such_thing\n", "no_such_thing", "my_handlers.py, line 2"),
    "reserved": (
        "import quorate\n@quorate.task('builtin.echo')\ndef mine(): ...\n",
        "is reserved",
        "my_handlers.py, line 2",
    ),
}


@pytest.mark.parametrize("kind", MODULES)
def test_handler_module_error_reports_file_and_line(single_peer: LiveCluster, kind: str) -> None:
    text, expected, location = MODULES[kind]
    (single_peer.directory / "my_handlers.py").write_text(text)
    single_peer.write_file("modules: [my_handlers]\n")
    output = startup_error(single_peer)
    assert "my_handlers" in output
    assert expected in output
    assert location in output


def test_duplicate_handler_names_prevent_startup(single_peer: LiveCluster) -> None:
    text = "import quorate\n@quorate.task('mine')\ndef first(): ...\n@quorate.task('mine')\ndef second(): ...\n"
    (single_peer.directory / "my_handlers.py").write_text(text)
    single_peer.write_file("modules: [my_handlers]\n")
    output = startup_error(single_peer)
    assert "two handlers are named 'mine'" in output
    assert "my_handlers.py:2" in output
    assert "my_handlers.py:4" in output


def test_config_error_reports_line_and_suggestion(single_peer: LiveCluster) -> None:
    single_peer.write_file("limits:\n  args_byte: 4096\n")
    assert re.search(r"cluster\.yaml:\d+: limits\.args_byte: .*did you mean `args_bytes`", startup_error(single_peer))


def test_uncreatable_data_directory_is_reported(single_peer: LiveCluster) -> None:
    (single_peer.directory / "data").write_text("not a directory")
    assert "data/a" in startup_error(single_peer)


def test_modules_next_to_cluster_file_are_importable(single_peer: LiveCluster) -> None:
    text = (
        "import os, quorate\n"
        "@quorate.task('mine.here')\ndef here(): return os.getpid()\n"
        "@quorate.task('mine.there', isolation='process')\ndef there(): return os.getpid()\n"
    )
    (single_peer.directory / "my_handlers.py").write_text(text)
    single_peer.write_file("modules: [my_handlers]\n")
    single_peer.start()
    single_peer.wait_until_ready()
    threaded = single_peer.wait_for_task("a", single_peer.submit("a", "mine.here"))
    isolated = single_peer.wait_for_task("a", single_peer.submit("a", "mine.there"))
    assert threaded["result"] != single_peer.processes["a"].pid
    assert isinstance(isolated["result"], int)
    assert isolated["result"] != threaded["result"]


def test_sigterm_during_startup_exits_cleanly(single_peer: LiveCluster) -> None:
    flag = single_peer.directory / "importing"
    text = f"import pathlib, time, quorate\npathlib.Path({str(flag)!r}).touch()\ntime.sleep(1)\n"
    (single_peer.directory / "my_handlers.py").write_text(text + "@quorate.task('mine.a')\ndef a(): ...\n")
    single_peer.write_file("modules: [my_handlers]\n")
    single_peer.start()
    eventually(flag.exists, TIMEOUT_S, "the peer starts")
    single_peer.signal("a", signal.SIGTERM)
    assert single_peer.wait_for_exit("a") == 0, single_peer.log("a")
    assert "Traceback" not in single_peer.log("a")
    assert "started" not in single_peer.log("a")


def test_only_sigint_cuts_a_shutdown_short(single_peer: LiveCluster) -> None:
    flag = single_peer.directory / "started"
    single_peer.write_file("modules: [tests.live.ordinary_handlers]\ntimeouts: {shutdown_s: 600}\n")
    single_peer.start()
    single_peer.wait_until_ready()
    single_peer.submit("a", "o.slow", args={"path": str(flag), "seconds": 600})
    eventually(flag.exists, TIMEOUT_S, "the handler is running")
    single_peer.signal("a", signal.SIGTERM)
    eventually(lambda: "stopping" in single_peer.log("a"), TIMEOUT_S, "the peer is stopping")
    single_peer.signal("a", signal.SIGTERM)
    single_peer.signal("a", signal.SIGHUP)
    with pytest.raises(subprocess.TimeoutExpired):
        single_peer.wait_for_exit("a", within_s=0.5)
    single_peer.signal("a", signal.SIGINT)
    assert single_peer.wait_for_exit("a") == 128 + signal.SIGINT


def test_json_log_warns_about_insecure_mode_at_every_start(single_peer: LiveCluster) -> None:
    single_peer.write_file("insecure: true\n")
    for start in (1, 2):
        single_peer.start(env={"QUORATE_PEER_LOG_FORMAT": "json"})
        single_peer.wait_until_ready()
        single_peer.signal("a", signal.SIGTERM)
        assert single_peer.wait_for_exit("a") == 0
        lines = [json.loads(line) for line in single_peer.log("a").splitlines()]
        warnings = [line for line in lines if line["level"] == "warning" and "insecure" in line.get("problem", "")]
        assert len(warnings) == start


def test_open_file_limit_is_raised_at_startup(single_peer: LiveCluster) -> None:
    single_peer.start()
    single_peer.wait_until_ready()
    limits = Path(f"/proc/{single_peer.processes['a'].pid}/limits").read_text()
    soft, hard = re.findall(r"Max open files\s+(\d+)\s+(\d+)", limits)[0]
    assert int(soft) >= min(4_000, int(hard))


NEEDS_DATABASE = """
import pathlib, time, quorate

def connect():
    if pathlib.Path(__file__).with_name("down").exists():
        {fault}

{call}

class Orders:
    @staticmethod
    @quorate.task("mine.save", cron="0 0 1 1 *")
    def save(): return "saved"
"""


def test_members_without_workers_keep_the_quorum_and_their_schedules(tmp_path: Path) -> None:
    source = NEEDS_DATABASE.format(fault="raise OSError('no database')", call="quorate.on_worker_start(connect)")
    (tmp_path / "my_handlers.py").write_text(source)
    with LiveCluster(tmp_path, more="modules: [my_handlers]\n").running() as cluster:
        (tmp_path / "down").touch()
        cluster.kill(*cluster.ids)
        cluster.start()
        for peer in cluster.ids:
            request = (peer, "GET", "/v1/schedules")
            eventually(lambda request=request: cluster.request(*request)[0] == 200, TIMEOUT_S)  # type: ignore[misc]
        task = cluster.submit("b", "mine.save")
        eventually(lambda: b"no database" in cluster.request("a", "GET", "/readyz")[1], TIMEOUT_S)
        kinds = [problem["kind"] for problem in cluster.request("a", "GET", "/v1/health")[1]["problems"]]
        assert "workers_unavailable" in kinds
        assert "worker_start_failed" in cluster.log("a")
        assert "mine.save" in str(cluster.request("a", "GET", "/v1/schedules")[1])
        # The leader may first assign the task to a session from before the restart, which must give it up.
        eventually(lambda: cluster.task("a", task)["state"] == "ready", TIMEOUT_S)
        (tmp_path / "down").unlink()
        cluster.wait_until_ready()
        assert cluster.wait_for_task("a", task)["result"] == "saved"


def test_member_with_a_hanging_import_accepts_tasks_and_stops_cleanly(stopped_peer: LiveCluster) -> None:
    source = NEEDS_DATABASE.format(fault="time.sleep(3600)", call="connect()")
    (stopped_peer.directory / "my_handlers.py").write_text(source)
    (stopped_peer.directory / "down").touch()
    stopped_peer.write_file("modules: [my_handlers]\n")
    stopped_peer.start()
    reason = "still importing the module 'my_handlers'"
    eventually(lambda: reason in str(stopped_peer.request("a", "GET", "/readyz")[1]).replace("\\", ""), TIMEOUT_S)
    stopped_peer.submit("a", "builtin.noop")
    stopped_peer.signal("a", signal.SIGTERM)
    assert stopped_peer.wait_for_exit("a") == 0, stopped_peer.log("a")


def test_embedded_member_retries_its_import_and_waits_for_its_hook(
    stopped_peer: LiveCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "path", [*sys.path])
    source = NEEDS_DATABASE.format(fault="raise OSError('no database')", call="connect()")
    (stopped_peer.directory / "embedded_handlers.py").write_text(source)
    (stopped_peer.directory / "down").touch()
    stopped_peer.write_file("modules: [embedded_handlers]\n")
    entered, release = threading.Event(), threading.Event()

    @quorate.on_worker_start
    def hang() -> None:
        entered.set()
        release.wait(TIMEOUT_S)

    with quorate.Peer(stopped_peer.file, "a", [hang]):
        eventually(lambda: b"no database" in stopped_peer.request("a", "GET", "/readyz")[1], TIMEOUT_S)
        (stopped_peer.directory / "down").unlink()
        assert entered.wait(TIMEOUT_S)
        task = stopped_peer.submit("a", "builtin.noop")
        assert not stopped_peer.is_ready("a")
        release.set()
        assert stopped_peer.wait_for_task("a", task)["state"] == "succeeded"
    del sys.modules["embedded_handlers"]


def test_paused_peer_is_ready_as_soon_as_it_has_a_session(single_peer: LiveCluster) -> None:
    single_peer.start()
    single_peer.wait_until_ready()
    single_peer.signal("a", signal.SIGSTOP)
    with pytest.raises(subprocess.TimeoutExpired):
        single_peer.wait_for_exit("a", 2.5)
    single_peer.signal("a", signal.SIGCONT)
    single_peer.wait_for_task("a", single_peer.submit("a", "builtin.noop"))
    assert b"[+]loop ok" in single_peer.request("a", "GET", "/readyz?verbose")[1]
