"""A lone peer serves an application from a data directory, and only through its socket unless a caller has a token."""

import asyncio
import json
import os
import shutil
import signal
import stat
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import quorate
from quorate.api.events import LAST_EVENT_OF_ENTRY
from quorate.connections.unix import locate_peer
from quorate.netsim.live.network.ports import free_ports
from quorate.platforms.launcher import ProcessLauncher
from tests.live import gated_handlers
from tests.live.processes import ROOT, START_TIMEOUT_S, LiveCluster
from tests.polling import eventually

pytestmark = pytest.mark.slow

HANDLERS = """
import quorate

@quorate.workflow("shop.track")
def track():
    while True:
        quorate.Published("stage", str).set(quorate.Signal("go", str).get())

@quorate.task("shop.double")
def double(value):
    return 2 * value

@quorate.task("shop.look_up")
def look_up(key):
    with quorate.Client() as client:
        return client.kv.get(key).principal
"""
DJANGO_SETTINGS = """
SECRET_KEY = "test"
TASKS = {"default": {"BACKEND": "quorate.contrib.django.QuorateBackend"}}
INSTALLED_APPS = ["mail"]
"""
DJANGO_TASKS = """
import quorate
from quorate.contrib.django import get_client

@quorate.task("mail.send")
def send():
    return get_client().cluster().peer
"""


class Machine:
    """A project directory in which commands run."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.data = directory / ("long-" * 25) / "data"  # Its path does not fit in the address of a socket.
        self.processes = ProcessLauncher(directory)
        self.environment = {**os.environ, "PYTHONPATH": str(ROOT), "QUORATE_DATA": str(self.data)}
        (directory / "shop.py").write_text(HANDLERS)

    def start(self, *options: str, wrapper: tuple[str, ...] = ()) -> None:
        command = [*wrapper, sys.executable, "-P", "-m", "quorate.cli", "peer", *options]
        starts = self.log().count(" serving ")
        self.processes.start("peer", command, cwd=self.directory, env=self.environment)

        def is_serving() -> bool:
            if self.processes.exit_code("peer") is not None:
                raise RuntimeError(self.log())
            return self.log().count(" serving ") > starts

        eventually(is_serving, START_TIMEOUT_S, "the peer is ready")

    def stop(self) -> None:
        self.processes["peer"].send_signal(signal.SIGTERM)
        assert self.processes.wait("peer", START_TIMEOUT_S) == 0

    def log(self) -> str:
        return self.processes.read_log("peer")

    def python(self, *arguments: str, code: int = 0) -> str:
        command = [sys.executable, *arguments]
        ran = subprocess.run(
            command, cwd=self.directory, env=self.environment, capture_output=True, text=True, check=False
        )
        assert ran.returncode == code, f"{ran.stdout}\n{ran.stderr}"
        return ran.stderr if code else ran.stdout

    def cli(self, *arguments: str, code: int = 0) -> str:
        return self.python("-P", "-m", "quorate.cli", *arguments, code=code)

    def client(self) -> quorate.Client:
        return quorate.Client([locate_peer(self.data)], timeout=START_TIMEOUT_S)


@pytest.fixture
def machine(tmp_path: Path) -> Iterator[Machine]:
    machine = Machine(tmp_path)
    with machine.processes:
        yield machine


def list_tcp_sockets(pid: int) -> set[str]:
    tables = [Path(f"/proc/{pid}/net/{name}") for name in ("tcp", "tcp6")]
    inodes = {line.split()[9] for table in tables if table.exists() for line in table.read_text().splitlines()}
    opened = {os.path.basename(os.path.realpath(link)) for link in Path(f"/proc/{pid}/fd").iterdir()}
    return {f"socket:[{inode}]" for inode in inodes} & opened


def fetch(url: str, **headers: str) -> tuple[int, str]:
    """Request a URL as an application does for its user, and return the status and the final URL."""
    try:
        with urllib.request.urlopen(urllib.request.Request(url, headers=headers), timeout=30) as response:
            return response.status, response.url
    except urllib.error.HTTPError as error:
        with error:
            return error.code, url


@pytest.mark.fast
def test_one_command_serves_modules_without_a_port_or_a_warning(machine: Machine) -> None:
    machine.start("--module", "shop", "--set", "workers.max=3", "--set", "limits.live_tasks=20000")
    assert not list_tcp_sockets(machine.processes["peer"].pid)
    assert stat.S_IMODE((machine.data / "quorate.sock").stat().st_mode) == 0o660
    assert machine.python("-c", "import shop; print(shop.double.submit(21).result())") == "42\n"

    async def use_async_client() -> Any:
        async with quorate.AsyncClient([locate_peer(machine.data)]) as client:
            await client.kv.put("colour", "red")
            return await (await client.submit({"handler": "shop.look_up", "args": {"key": "colour"}})).result()

    assert asyncio.run(use_async_client()) == "unix/socket"
    assert "workers:\n  max: 3" in (machine.data / "generated-cluster.yaml").read_text()
    doctor = [sys.executable, "-P", "-m", "quorate.cli", "doctor", "-o", "json"]
    findings = json.loads(subprocess.check_output(doctor, cwd=machine.directory, env=machine.environment))
    of_host = ("flush latency", "free space", "open-file limit")
    assert [each for each in findings if each["level"] != "ok" and not each["subject"].startswith(of_host)] == []
    assert "module shop" in [each["subject"] for each in findings]
    assert "a lone peer has no Raft port" in machine.cli("member", "join-token", "create", code=4)
    machine.stop()
    assert "warning" not in machine.log()
    assert not (machine.data / "quorate.sock").exists()


def test_peer_restarts_after_sigkill_under_another_host_name(machine: Machine) -> None:
    machine.start("--module", "shop")
    with machine.client() as client:
        waiting = client.submit({"handler": "shop.double", "args": {"value": 4}, "delay": 3600}).id
        assert "is in use by process" in machine.cli("peer", code=1)
        assert "- shop" in (machine.data / "generated-cluster.yaml").read_text()
        machine.processes.kill("peer")
        assert (machine.data / "quorate.sock").is_socket()
        rename = ("unshare", "--uts", "sh", "-c", 'hostname replaced && exec "$@"', "sh")
        can_rename = shutil.which("unshare") and subprocess.call([*rename, "true"], stderr=subprocess.DEVNULL) == 0
        machine.start("--module", "shop", wrapper=rename if can_rename else ())
        assert client.submit({"handler": "shop.double", "args": {"value": 1}}).result() == 2
        assert client.task(waiting).info().state == "scheduled"


def test_peer_does_not_start_from_an_interrupted_restore(machine: Machine) -> None:
    machine.start("--module", "shop")
    with machine.client() as client:
        for value in range(20):
            client.submit({"handler": "builtin.echo", "args": {"text": str(value) * 5_000}}).result()
    del machine.environment["QUORATE_DATA"]
    machine.cli("snapshot", "save", "monday.backup", "--data", str(machine.data))
    machine.stop()
    shutil.rmtree(machine.data)
    machine.data.mkdir()
    limit = "import resource; resource.setrlimit(resource.RLIMIT_FSIZE, (150_000, 150_000))"
    command = f"{limit}; import sys; from quorate.cli import main; sys.exit(main(sys.argv[1:]))"
    failure = machine.python("-c", command, "snapshot", "restore", "monday.backup", str(machine.data), code=1)
    assert "the restore is incomplete" in failure
    assert (machine.data / "history.sqlite").exists()
    with pytest.raises(RuntimeError, match="If a restore was interrupted"):
        machine.start("--data", str(machine.data), "--module", "shop")


def test_watchers_learn_that_a_backup_was_restored(machine: Machine) -> None:
    machine.start("--module", "shop")
    with machine.client() as client:
        handle = client.submit({"handler": "shop.track"})
        handle.signal("go", "packed")
        packed = handle.read("stage", after=0, timeout=30)
        machine.cli("snapshot", "save", "monday.backup")
        stream = client.events(f"{client.cluster().commit_index}.{LAST_EVENT_OF_ENTRY}")
        handle.signal("go", "shipped")
        shipped = handle.read("stage", after=packed.version, timeout=30)
        old_id = next(stream).id
        machine.stop()
        shutil.rmtree(machine.data)
        machine.data.mkdir()
        machine.cli("snapshot", "restore", "monday.backup", str(machine.data))
        machine.start("--module", "shop")
        assert handle.read("stage", after=shipped.version, timeout=30).value == "packed"

        start = f"{client.cluster().commit_index}.{LAST_EVENT_OF_ENTRY}"
        for value in range(20):  # The new log passes the position of the old event.
            client.submit({"handler": "shop.double", "args": {"value": value}}).result()
        assert client.cluster().commit_index > int(old_id.partition(".")[0])
        assert next(client.events(old_id)).kind == "gap"
        first = next(client.events(start))
        assert "gap" not in (first.kind, next(client.events(first.id)).kind)


def test_port_requires_a_token_while_the_socket_needs_none(machine: Machine) -> None:
    (port,) = free_ports(1)
    machine.start("--http", f"127.0.0.1:{port}", "--socket", "web.sock")
    url = f"http://127.0.0.1:{port}"
    for path in ("/v1/snapshot", "/v1/tasks", "/metrics"):
        assert fetch(url + path)[0] == 401
    assert "/ui/login" in fetch(f"{url}/ui/tasks")[1]
    token = machine.cli("tokens", "create", str(machine.data), "operator").strip()
    page = f"{url}/ui/tasks"
    eventually(lambda: fetch(page, Authorization=f"Bearer {token}") == (200, page), START_TIMEOUT_S)
    assert fetch(page, Authorization=f"Bearer {token}", Host="attacker.example")[0] == 421
    with machine.client() as by_directory, quorate.Client(f"unix:{machine.directory}/web.sock") as by_socket:
        assert by_directory.cluster().peer == by_socket.cluster().peer == "a"
    assert "Address already in use" in machine.cli("peer", "--data", "other", "--socket", "web.sock", code=1)
    assert "warning" not in machine.log()


@pytest.mark.fast
def test_django_project_needs_no_endpoint_in_its_settings(machine: Machine) -> None:
    pytest.importorskip("django")
    (machine.directory / "mail").mkdir()
    (machine.directory / "mail" / "__init__.py").touch()
    (machine.directory / "mail" / "tasks.py").write_text(DJANGO_TASKS)
    (machine.directory / "site_settings.py").write_text(DJANGO_SETTINGS)
    machine.environment["DJANGO_SETTINGS_MODULE"] = "site_settings"
    data = machine.environment.pop("QUORATE_DATA")
    machine.start("--data", data, "--module", "quorate.contrib.django")
    machine.environment["QUORATE_DATA"] = data
    view = "import django; django.setup(); from mail.tasks import send; print(send.submit().result())"
    assert machine.python("-c", view) == "a\n"


def test_embedded_lone_peer_listens_only_on_its_socket(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    (tmp_path / "cluster.yaml").write_text("cluster: web\npeers: [{id: a, data: data}]\n")
    before = list_tcp_sockets(os.getpid())
    with quorate.Peer(tmp_path / "cluster.yaml", "a") as peer, quorate.Client() as client:
        assert peer.url == f"unix:{tmp_path}/data/quorate.sock"
        assert client.submit({"handler": "builtin.echo", "args": {"x": 1}}).result() == {"x": 1}
        assert list_tcp_sockets(os.getpid()) <= before
    assert "config_warning" not in caplog.text


def test_data_directory_becomes_a_member_and_then_refuses_to_run_alone(machine: Machine) -> None:
    machine.data = machine.directory / "data" / "a"
    machine.environment["QUORATE_DATA"] = str(machine.data)
    machine.start()
    with machine.client() as client:
        client.kv.put("colour", "red")
    machine.stop()
    cluster = LiveCluster(machine.directory, "ab", name="local")
    with cluster.processes:
        cluster.start()
        cluster.wait_until_ready("a")
        machine.cli("--cluster", str(cluster.file), "member", "add", "b")
        eventually(lambda: [peer["role"] for peer in cluster.view("a")["peers"]] == ["voter"] * 2, START_TIMEOUT_S)
        with quorate.Client(cluster.url("b")) as client:
            assert client.kv.get("colour").value == "red"
    assert "a cluster with other voters (b)" in machine.cli("peer", code=1)


def test_lone_peer_accepts_writes_while_its_shutdown_waits_for_a_handler(machine: Machine) -> None:
    options = ("-m", "shop", "-m", gated_handlers.__name__, "--set", "timeouts.shutdown_s=600")
    starts = machine.directory / "starts"
    machine.start(*options)
    with machine.client() as client:
        running = client.submit(gated_handlers.blocking, str(starts))
        eventually(starts.exists, START_TIMEOUT_S, "the handler runs")
        machine.processes["peer"].send_signal(signal.SIGTERM)
        eventually(lambda: " stopping " in machine.log(), START_TIMEOUT_S, "the peer is stopping")
        submitted = client.submit("shop.double", value=21)
        assert (submitted.info().state, submitted.info().attempt) == ("ready", 0)
        assert running.cancel()
        assert machine.processes.wait("peer", START_TIMEOUT_S) == 0
        machine.start(*options)
        assert submitted.result(START_TIMEOUT_S) == 42
        assert running.info().state == "cancelled"
