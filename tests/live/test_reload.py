"""Real peers load new code without a restart, and report to systemd."""

import os
import re
import shlex
import signal
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

import quorate
from quorate.cli import main
from quorate.cli.common.errors import ExitCode
from quorate.platforms.launcher import QUORATE_COMMAND, ProcessLauncher
from tests.deploy.files import read_service
from tests.live.processes import ROOT, START_TIMEOUT_S, LiveCluster
from tests.polling import eventually

pytestmark = pytest.mark.slow

APPLICATION = """
import logging, os, pathlib, time, quorate

@quorate.task("app.version")
def version(gate="/"):
    while not os.path.exists(gate):
        time.sleep(0.01)
    logging.warning("first line\\nsecond line")
    return [{number}, pathlib.Path.cwd().name]

@quorate.task("app.report{number}", cron=quorate.Cron("0 0 1 1 *"))
def report(): ...

@quorate.workflow("app.order")
def order():
    before = version()[0]
    quorate.Signal("go").get()
    return [before, {number}]
"""


@pytest.fixture
def systemd(tmp_path: Path) -> Iterator[socket.socket]:
    """The socket on which systemd receives notifications."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as receiver:
        receiver.bind(f"\0{tmp_path.name}-{os.getpid()}")
        receiver.settimeout(START_TIMEOUT_S)
        yield receiver


def name_socket(receiver: socket.socket) -> dict[str, str]:
    return {"NOTIFY_SOCKET": f"@{receiver.getsockname()[1:].decode()}"}


def switch_release(directory: Path, number: int, more: str = "") -> None:
    (release := directory / "releases" / str(number)).mkdir(parents=True)
    (release / "app.py").write_text(APPLICATION.format(number=number) + more)
    (directory / "staged").symlink_to(release)
    (directory / "staged").replace(directory / "current")


@pytest.mark.fast
def test_lone_peer_follows_its_release_link(
    tmp_path: Path, systemd: socket.socket, capsys: pytest.CaptureFixture[str]
) -> None:
    switch_release(tmp_path, 1)
    data = tmp_path / "data"
    with ProcessLauncher(tmp_path) as processes, quorate.Client(f"unix:{data}/quorate.sock") as client:
        processes.log_path("a").touch()
        journal = processes.log_path("a").stat()
        variables = {"PYTHONPATH": str(ROOT), "JOURNAL_STREAM": f"{journal.st_dev}:{journal.st_ino}"}
        command = [*QUORATE_COMMAND, "peer", "--data", str(data), "--module", "app"]
        environment = {**os.environ, **variables, **name_socket(systemd)}
        peer = processes.start("a", command, cwd=tmp_path / "current", env=environment)
        assert systemd.recv(100) == b"READY=1"
        assert (data / "quorate.sock").exists()
        exec_reload = read_service("quorate.service")["ExecReload"]
        reload_unit = shlex.split(exec_reload.replace("$MAINPID", str(peer.pid)))[1:]
        long_task = client.submit("app.version", gate=str(tmp_path / "gate"))
        workflow = client.submit("app.order")
        eventually(lambda: "signal go" in str(workflow.info().workflow), START_TIMEOUT_S, "the workflow waits")
        eventually(lambda: long_task.info().state == "running", START_TIMEOUT_S, "the task runs")

        switch_release(tmp_path, 2, "1 / 0")
        assert main(reload_unit) == ExitCode.REJECTED
        assert "ZeroDivisionError" in capsys.readouterr().err
        assert re.fullmatch(rb"STATUS=The last reload failed: .*ZeroDivisionError.*", systemd.recv(4096))
        assert client.run("app.version") == [1, "1"]

        switch_release(tmp_path, 3)
        assert main(["cluster", "reload", "--data", str(data)]) == ExitCode.SUCCESS
        assert [schedule.name for schedule in client.schedules.list()] == ["app.report3"]
        workflow.signal("go")
        assert workflow.result(START_TIMEOUT_S) == [1, 3]

        switch_release(tmp_path, 4)
        peer.send_signal(signal.SIGHUP)
        eventually(lambda: client.run("app.version") == [4, "4"], START_TIMEOUT_S, "the new code runs")
        (tmp_path / "gate").touch()
        assert (long_task.result(START_TIMEOUT_S), long_task.info().attempt) == ([1, "1"], 1)

        peer.terminate()
        assert [systemd.recv(100) for _ in range(3)] == [b"STATUS=", b"STATUS=", b"STOPPING=1"]
        assert processes.wait("a", START_TIMEOUT_S) == 0
        lines = processes.read_log("a").splitlines()
    for text, prefix in {"reload_failed": "<3>", "first line": "<4>", "second line": "<4>", " reloaded ": "20"}.items():
        assert {line.startswith(prefix) for line in lines if text in line} == {True}, text


def test_cluster_reloads_one_peer_at_a_time_and_stops_at_the_first_failure(
    tmp_path: Path, systemd: socket.socket, capsys: pytest.CaptureFixture[str]
) -> None:
    def install(number: int, more: str = "") -> None:
        (tmp_path / "app.py").write_text(APPLICATION.format(number=number) + more)

    def list_reloaded() -> list[str]:
        return [peer for peer in cluster.ids if " reloaded " in cluster.log(peer)]

    install(1)
    cluster = LiveCluster(tmp_path, more="modules: [app]\n")
    reload = ["cluster", "reload", "--cluster", str(cluster.file)]
    try:
        cluster.start("a", env=name_socket(systemd))
        assert systemd.recv(100) == b"READY=1", "the first peer must not wait for a quorum"
        cluster.start("b", env={"IS_BROKEN": "1"})
        cluster.start("c")
        cluster.wait_until_ready()
        status, problem = cluster.request("a", "POST", "/v1/peers/b/reload", {})
        assert (status, problem["field"]) == (409, "id")

        install(22, "assert 'IS_BROKEN' not in os.environ, 'no database'")
        assert main(reload) == ExitCode.REJECTED
        error = capsys.readouterr().err
        assert all(text in error for text in ("Peer b", "no database", "new code: a.", "not reloaded: c."))
        assert (list_reloaded(), "reload_started" in cluster.log("c")) == (["a"], False)

        install(22)
        assert main([*reload, "--only", "b,c"]) == ExitCode.SUCCESS
        assert list_reloaded() == ["a", "b", "c"]
        assert cluster.wait_for_task("c", cluster.submit("c", "app.version"))["result"][0] == 22
    finally:
        cluster.stop()
