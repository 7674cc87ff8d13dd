"""Startup failures produce a clear error and a non-zero exit code, and leave the data unchanged."""

import json
import re
import shutil
import signal
import socket
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.live.processes import LiveCluster
from tests.polling import eventually

TIMEOUT_S = 30.0


@pytest.fixture
def alone(tmp_path: Path) -> Iterator[LiveCluster]:
    """Provide a single-peer cluster that has not been started."""
    cluster = LiveCluster(tmp_path, "a")
    yield cluster
    cluster.stop()


@pytest.fixture(scope="module")
def used_folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Provide the data directory of a killed peer that has entries in its log."""
    cluster = LiveCluster(tmp_path_factory.mktemp("used"), "a")
    cluster.start()
    try:
        cluster.wait_until_ready()
        for number in range(20):
            cluster.submit("a", "builtin.echo", args={"n": number})
    finally:
        cluster.stop()
    return cluster.directory / "data" / "a"


@pytest.fixture
def used(alone: LiveCluster, used_folder: Path) -> LiveCluster:
    shutil.copytree(used_folder, alone.directory / "data" / "a")
    return alone


def startup_error(cluster: LiveCluster) -> str:
    """Run a peer that must fail to start without changing its data, and return its output."""
    before = contents(cluster)
    result = cluster.run("a")
    output = result.stdout + result.stderr
    assert result.returncode == 1, output
    assert result.stderr.startswith("Error: "), output
    assert "Traceback" not in output
    assert "nobody foresaw" not in output
    assert contents(cluster) == before
    return output


def contents(cluster: LiveCluster) -> dict[str, bytes]:
    """Read the data files, except the lock file and the history database, which change whenever they are opened."""
    files = (cluster.directory / "data" / "a").glob("*")
    return {path.name: path.read_bytes() for path in files if not path.name.startswith(("lock", "history"))}


def test_second_process_cannot_use_locked_data_directory(alone: LiveCluster) -> None:
    alone.start()
    alone.wait_until_ready()
    result = alone.run("a")
    assert result.returncode == 1
    assert "data/a is in use by process" in result.stderr
    assert "Traceback" not in result.stderr
    assert alone.is_ready("a")
    assert alone.wait_for_task("a", alone.submit("a", "builtin.noop"))["state"] == "succeeded"


@pytest.mark.parametrize("port", ["raft", "http"])
def test_port_in_use_is_reported(alone: LiveCluster, port: str) -> None:
    number = (alone.raft_port if port == "raft" else alone.http_port)["a"]
    with socket.create_server(("127.0.0.1", number)):
        result = alone.run("a")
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
def test_corrupt_data_prevents_startup_and_names_the_file(used: LiveCluster, damage: Callable[[Path], str]) -> None:
    file_name = damage(used.directory / "data" / "a")
    assert file_name in startup_error(used)


def test_data_directory_of_another_cluster_is_rejected(used: LiveCluster) -> None:
    used.write_file("", name="another")
    assert "data/a" in startup_error(used)


MODULES = {
    "import_error": ("import quorate\nimport no_such_thing\n", "no_such_thing", "my_handlers.py, line 2"),
    "reserved": (
        "import quorate\n@quorate.task('builtin.echo')\ndef mine(): ...\n",
        "Quorate's own",
        "my_handlers.py, line 2",
    ),
}


@pytest.mark.parametrize("kind", MODULES)
def test_handler_module_error_reports_file_and_line(alone: LiveCluster, kind: str) -> None:
    text, expected, location = MODULES[kind]
    (alone.directory / "my_handlers.py").write_text(text)
    alone.write_file("modules: [my_handlers]\n")
    output = startup_error(alone)
    assert "my_handlers" in output
    assert expected in output
    assert location in output


def test_duplicate_handler_names_prevent_startup(alone: LiveCluster) -> None:
    text = "import quorate\n@quorate.task('mine')\ndef first(): ...\n@quorate.task('mine')\ndef second(): ...\n"
    (alone.directory / "my_handlers.py").write_text(text)
    alone.write_file("modules: [my_handlers]\n")
    output = startup_error(alone)
    assert "two handlers are named 'mine'" in output
    assert "my_handlers.py:2" in output
    assert "my_handlers.py:4" in output


def test_config_error_reports_line_and_suggestion(alone: LiveCluster) -> None:
    alone.write_file("limits:\n  args_byte: 4096\n")
    assert re.search(r"cluster\.yaml:\d+: limits\.args_byte: .*did you mean `args_bytes`", startup_error(alone))


def test_uncreatable_data_directory_is_reported(alone: LiveCluster) -> None:
    (alone.directory / "data").write_text("a file stands in the way")
    assert "data/a" in startup_error(alone)


def test_modules_next_to_cluster_file_are_importable(alone: LiveCluster) -> None:
    text = (
        "import os, quorate\n"
        "@quorate.task('mine.here')\ndef here(): return os.getpid()\n"
        "@quorate.task('mine.there', isolation='process')\ndef there(): return os.getpid()\n"
    )
    (alone.directory / "my_handlers.py").write_text(text)
    alone.write_file("modules: [my_handlers]\n")
    alone.start()
    alone.wait_until_ready()
    threaded = alone.wait_for_task("a", alone.submit("a", "mine.here"))
    isolated = alone.wait_for_task("a", alone.submit("a", "mine.there"))
    assert threaded["result"] == alone.processes["a"].pid
    assert isinstance(isolated["result"], int)
    assert isolated["result"] != threaded["result"]


def test_sigterm_during_startup_exits_cleanly(alone: LiveCluster) -> None:
    flag = alone.directory / "importing"
    text = f"import pathlib, time, quorate\npathlib.Path({str(flag)!r}).touch()\ntime.sleep(1)\n"
    (alone.directory / "my_handlers.py").write_text(text + "@quorate.task('mine.a')\ndef a(): ...\n")
    alone.write_file("modules: [my_handlers]\n")
    alone.start()
    eventually(flag.exists, TIMEOUT_S, "the peer starts")
    alone.signal("a", signal.SIGTERM)
    assert alone.wait_for_exit("a") == 0, alone.log("a")
    assert "Traceback" not in alone.log("a")
    assert "started" not in alone.log("a")


def test_second_sigterm_terminates_immediately(alone: LiveCluster) -> None:
    alone.start()
    alone.wait_until_ready()
    task = alone.submit("a", "builtin.sleep", args={"seconds": 60})
    eventually(lambda: alone.task("a", task)["state"] == "running", TIMEOUT_S, "it runs")
    alone.signal("a", signal.SIGTERM)
    eventually(lambda: "stopping" in alone.log("a"), TIMEOUT_S, "it is stopping")
    with pytest.raises(subprocess.TimeoutExpired):
        alone.wait_for_exit("a", within_s=0.5)
    alone.signal("a", signal.SIGTERM)
    assert alone.wait_for_exit("a", within_s=3.0) == -signal.SIGTERM


def test_json_log_warns_about_insecure_at_every_start(alone: LiveCluster) -> None:
    alone.write_file("insecure: true\n")
    for start in (1, 2):
        alone.start(env={"QUORATE_PEER_LOG_FORMAT": "json"})
        alone.wait_until_ready()
        alone.signal("a", signal.SIGTERM)
        assert alone.wait_for_exit("a") == 0
        lines = [json.loads(line) for line in alone.log("a").splitlines()]
        warnings = [line for line in lines if line["level"] == "warning" and "insecure" in line.get("problem", "")]
        assert len(warnings) == start


def test_open_file_limit_is_raised_at_startup(alone: LiveCluster) -> None:
    alone.start()
    alone.wait_until_ready()
    limits = Path(f"/proc/{alone.processes['a'].pid}/limits").read_text()
    soft, hard = re.findall(r"Max open files\s+(\d+)\s+(\d+)", limits)[0]
    assert int(soft) >= min(4_000, int(hard))
