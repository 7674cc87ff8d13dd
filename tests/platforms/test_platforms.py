"""Quorate on simulated macOS and Windows."""

import json
import os
import shutil
import signal
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest
from packaging.requirements import Requirement

import quorate
from quorate.netsim.live.network.ports import free_ports
from quorate.platforms.launcher import QUORATE_COMMAND, ProcessLauncher, list_descendants
from tests.live.processes import ROOT, START_TIMEOUT_S, LiveCluster
from tests.platforms.missing_names import missing_names
from tests.polling import eventually

slow = pytest.mark.slow
on_macos = pytest.mark.parametrize("host", ["darwin"], indirect=True)
on_windows = pytest.mark.parametrize("host", ["win32"], indirect=True)

IMPORT_EVERYTHING = """
import importlib, pkgutil
import django.conf, quorate
from quorate import *
from quorate.cli import main
from quorate.cli.app import quorate as root

django.conf.settings.configure()
for found in pkgutil.walk_packages(quorate.__path__, "quorate."):
    is_optional = ".tooz" in found.name
    if not found.name.endswith(("__main__", "django.discovery", "django.models")) and not is_optional:
        importlib.import_module(found.name)

def show_help(command, path):
    assert main([*path, "--help"]) == 0, path
    for name in command.list_commands(None) if hasattr(command, "list_commands") else ():
        show_help(command.get_command(None, name), [*path, name])

show_help(root, [])
"""

USE_CLIENTS = """
import asyncio, quorate

with quorate.Client() as client:
    assert client.run("builtin.echo", n=1) == {"n": 1}
    assert quorate.gather([client.submit("builtin.noop"), client.submit("builtin.noop")]) == [None, None]
    with client.lock("printer") as grant:
        assert grant.fence and not grant.has_ended

async def main():
    async with quorate.AsyncClient() as client:
        assert await client.run("builtin.echo", n=2) == {"n": 2}
        async with client.lock("printer") as grant:
            assert grant.fence

asyncio.run(main())
"""

USE_DJANGO = """
import django, django.conf
django.conf.settings.configure(TASKS={"default": {"BACKEND": "quorate.contrib.django.QuorateBackend"}})
django.setup()
import shop_tasks
assert shop_tasks.add.enqueue(1, 2).id
"""

DJANGO_TASKS = """
try:
    from django.tasks import task
except ImportError:
    from django_tasks import task

@task
def add(a, b):
    return a + b
"""

MORE_FIXTURE_TESTS = """
import asyncio, pytest, quorate

@quorate.task("shop.wait")
async def wait() -> int:
    await asyncio.sleep(60)
    print("waited")
    return quorate.current().attempt

@quorate.task("shop.hang", timeout=1, retry=quorate.Retry(max=0))
def hang() -> None:
    quorate.current().sleep(600)

def test_timeout(cluster):
    cluster.register(hang)
    with pytest.raises(quorate.TaskFailedError):
        cluster.submit(hang).result(timeout=300)

def test_async_handler(cluster):
    cluster.register(wait)
    assert cluster.submit(wait).result(timeout=600) == 1
    cluster.kill(cluster.leader)
    assert cluster.submit(wait).result(timeout=600) == 1
"""

HANDLERS = """
import os, pathlib, subprocess, time
import quorate

@quorate.task("app.version")
def version() -> int:
    return {version}

@quorate.task("app.hang", isolation="process")
def hang() -> None:
    child = subprocess.Popen(["sleep", "600"])
    pathlib.Path("pids.new").write_text(f"{{os.getpid()}} {{child.pid}}")
    os.rename("pids.new", "pids")
    sum(range(10**15))  # Holds the GIL, so that only a signal can end the worker.
"""


class Host:
    """Runs commands in an empty project directory on a simulated system."""

    def __init__(self, directory: Path, platform: str) -> None:
        self.site, self.project = directory / "site", directory / "project"
        self.site.mkdir()
        self.project.mkdir()
        shutil.copy(Path(__file__).with_name("simulation.py"), self.site / "sitecustomize.py")
        settings = {"platform": platform, "missing": missing_names(platform), "package": f"{ROOT}/quorate/"}
        (self.site / "simulation.json").write_text(json.dumps(settings))
        self.environment = {**os.environ, "PYTHONPATH": f"{ROOT}{os.pathsep}{self.site}", "TMPDIR": str(directory)}
        if platform == "win32":
            self.environment |= {"PYTHONIOENCODING": "cp1252", "PYTHONWARNDEFAULTENCODING": "1"}

    def run(self, *command: str, code: int = 0) -> str:
        ran = subprocess.run(command, cwd=self.project, env=self.environment, capture_output=True, check=False)
        output = (ran.stdout + ran.stderr).decode(errors="replace")
        assert ran.returncode == code, output
        assert "sitecustomize" not in output or code, output
        return output

    def python(self, program: str, code: int = 0) -> str:
        return self.run(sys.executable, "-c", program, code=code)

    def cli(self, line: str, code: int = 0) -> str:
        return self.run(*QUORATE_COMMAND, *line.split(), code=code)


@pytest.fixture(params=["darwin", "win32"])
def host(request: pytest.FixtureRequest, tmp_path: Path) -> Host:
    return Host(tmp_path, request.param)


@pytest.fixture(scope="module")
def linux_peer(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    directory = tmp_path_factory.mktemp("linux")
    (directory / "server.py").write_text("import quorate\n@quorate.task('shop_tasks.add')\ndef add(*a, **k): pass")
    with LiveCluster(directory, "a", "modules: [server]\n").running() as cluster:
        yield cluster.url("a")


def is_gone(pid: int) -> bool:
    try:
        return bool(psutil.Process(pid).status() == psutil.STATUS_ZOMBIE)
    except psutil.NoSuchProcess:
        return True


def test_uvloop_is_required_everywhere_except_on_windows() -> None:
    dependencies = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    (marker,) = [each.marker for each in map(Requirement, dependencies) if each.name == "uvloop"]
    assert marker is not None
    assert [marker.evaluate({"sys_platform": name}) for name in ("linux", "darwin", "win32")] == [True, True, False]


@pytest.mark.exhaustive
def test_simulation_hides_linux_features_from_quorate(host: Host) -> None:
    host.python(
        "import os, quorate\n"
        'check = \'assert not hasattr(os, "fdatasync") and not os.path.exists("/proc/self")\'\n'
        "exec(compile(check, quorate.__file__, 'exec'))"
    )


@slow
def test_every_module_imports_and_every_command_shows_help(host: Host) -> None:
    assert "Usage: quorate netsim live" in host.python(IMPORT_EVERYTHING)


@slow
def test_clients_use_a_linux_peer(host: Host, linux_peer: str) -> None:
    host.environment["QUORATE_ENDPOINTS"] = linux_peer
    host.python(USE_CLIENTS)
    (host.project / "shop_tasks.py").write_text(DJANGO_TASKS)
    host.python(USE_DJANGO)


@slow
def test_client_commands_use_a_linux_peer(host: Host, linux_peer: str) -> None:
    host.environment["QUORATE_ENDPOINTS"] = linux_peer
    assert "Tokyo" in host.cli("submit builtin.echo city=東京Tokyo --wait")
    for line in ("status", "top", "task list", "snapshot save backup"):
        host.cli(line)
    assert (host.project / "backup").stat().st_size
    assert "requires Linux" in host.cli("lock printer -- touch ran", code=1)
    assert not (host.project / "ran").exists()


@slow
def test_generated_project_passes_its_tests(host: Host) -> None:
    host.cli("init")
    (host.project / "test_more.py").write_text(MORE_FIXTURE_TESTS)
    assert "3 passed" in host.run(sys.executable, "-m", "pytest", "-p", "no:schemathesis")


@slow
def test_offline_commands_work(host: Host) -> None:
    host.cli("init")
    host.cli("netsim run --profile single --seeds 2 --jobs 2")
    host.cli("netsim replay 0 --profile single --html run.html")
    host.cli("certs create cluster.yaml")
    with (host.project / "cluster.yaml").open("a") as file:
        file.write("tokens: {file: tokens.yaml}\n")
    host.cli("tokens create cluster.yaml shop")
    assert "requires Linux" in host.cli("netsim live", code=1)


@slow
@on_windows
def test_starting_a_peer_on_windows_explains_the_alternative(host: Host) -> None:
    host.cli("init")
    outputs = [host.cli(line, code=1) for line in ("peer cluster.yaml a", "up", "dev shop", "doctor")]
    assert not any("Traceback" in output or "bug" in output for output in outputs)
    outputs.append(host.python("import quorate; quorate.Peer('cluster.yaml', 'a')", code=1))
    assert all("requires Linux or macOS. On Windows, use WSL" in output for output in outputs)
    assert not (host.project / "data").exists()


@slow
@on_macos
def test_peers_replicate_on_macos(host: Host, tmp_path: Path) -> None:
    cluster = LiveCluster(host.project, "ab")
    assert "0 failed" in host.python("from quorate.cli import main; main(['doctor'])")
    with ProcessLauncher(tmp_path) as processes:
        processes.start("up", [*QUORATE_COMMAND, "up"], cwd=host.project, env=host.environment)
        eventually(lambda: cluster.is_ready("a"), START_TIMEOUT_S, "the cluster is ready")
        assert cluster.wait_for_task("b", cluster.submit("a", "builtin.noop"))["state"] == "succeeded"
        assert cluster.request("a", "GET", "/metrics")[0] == 200
        assert processes.terminate_all(60)
        assert "Traceback" not in processes.read_log("up")


@slow
@on_macos
def test_dev_reloads_and_leaves_no_process_on_macos(host: Host, tmp_path: Path) -> None:
    def start_hanging_task() -> list[int]:
        (host.project / "pids").unlink(missing_ok=True)
        handles.append(client.submit("app.hang"))
        eventually((host.project / "pids").exists, 60, "the handler has started")
        return list(map(int, (host.project / "pids").read_text().split()))

    (port,) = free_ports(1)
    handles: list[quorate.Handle[None]] = []
    (host.project / "app.py").write_text(HANDLERS.format(version=1))
    with ProcessLauncher(tmp_path) as processes, quorate.Client(f"127.0.0.1:{port}") as client:
        command = [*QUORATE_COMMAND, "dev", "app", "--port", str(port)]
        dev = processes.start("dev", command, cwd=host.project, env=host.environment)
        eventually(lambda: "Ready at" in processes.read_log("dev"), START_TIMEOUT_S, "the peer is ready")
        assert client.run("app.version") == 1
        assert (host.site / "full-flush").exists()

        (host.project / "app.py").write_text(HANDLERS.format(version=2))
        eventually(lambda: processes.read_log("dev").count("Ready at") == 2, START_TIMEOUT_S, "the peer has reloaded")
        assert client.run("app.version") == 2

        pids = start_hanging_task()
        handles[0].cancel()
        eventually(lambda: all(map(is_gone, pids)), 60, "the cancelled worker and its child are gone")

        start_hanging_task()
        pids = list(list_descendants(dev.pid))
        dev.send_signal(signal.SIGKILL)
        eventually(lambda: all(map(is_gone, pids)), 60, "all processes are gone")
        assert "Traceback" not in processes.read_log("dev")
