"""`quorate dev` as a real process."""

import os
import re
import signal
import socket
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import quorate
from quorate.netsim.live.network.ports import free_ports
from quorate.platforms.launcher import QUORATE_COMMAND, ProcessLauncher
from tests.live.processes import ROOT, START_TIMEOUT_S
from tests.polling import eventually

pytestmark = pytest.mark.slow

HANDLERS = """
import logging, pathlib, time
import quorate

@quorate.task("app.version")
def version() -> int:
    print("printed by the handler")
    logging.getLogger("app").warning("logged by the handler")
    return {version}

@quorate.task("app.block")
def block() -> int:
    while {version} == 1:
        pathlib.Path("started").touch()
        time.sleep(0.05)
    return {version}
"""


class Project:
    def __init__(self, directory: Path, processes: ProcessLauncher) -> None:
        self.directory = directory / "project"
        self.temporary = directory / "temporary"
        self.directory.mkdir()
        self.temporary.mkdir()
        self.processes = processes
        (self.port,) = free_ports(1)
        self.client = quorate.Client(f"127.0.0.1:{self.port}")

    def write(self, name: str, text: str) -> None:
        path = self.directory / name
        path.parent.mkdir(exist_ok=True)
        path.write_text(text)
        os.utime(path, (1_000_000_000, 1_000_000_000))  # Like several saves within one second.

    def start(self, module: str, *options: str) -> None:
        environment = {**os.environ, "PYTHONPATH": str(ROOT), "TMPDIR": str(self.temporary)}
        environment.pop("PYTHONDONTWRITEBYTECODE", None)
        command = [*QUORATE_COMMAND, "dev", module, "--port", str(self.port), *options]
        self.processes.start("dev", command, cwd=self.directory, env=environment)

    def output(self) -> str:
        return self.processes.read_log("dev")

    def wait_for(self, text: str, count: int = 1) -> None:
        def printed() -> bool:
            assert self.output().count(text) >= count, self.output()
            return True

        eventually(printed, START_TIMEOUT_S, f"{text!r} is printed {count} times")


@pytest.fixture
def project(tmp_path: Path) -> Iterator[Project]:
    with ProcessLauncher(tmp_path) as processes:
        project = Project(tmp_path, processes)
        with project.client:
            yield project


@pytest.mark.fast
def test_reload_survives_a_syntax_error_and_keeps_tasks(project: Project) -> None:
    project.write("app.py", HANDLERS.format(version=1))
    project.start("app.py")
    project.wait_for("Ready at")
    project.wait_for("Dashboard: http://127.0.0.1:")
    finished = project.client.submit("app.version")
    assert finished.result(60) == 1
    project.wait_for("printed by the handler")
    project.wait_for("logged by the handler")
    queued = project.client.options(held=True).submit("app.version")

    project.write("app.py", HANDLERS.format(version=2))
    project.wait_for("Ready at", 2)
    assert project.client.run("app.version") == 2

    project.write("app.py", "def broken(:\n")
    project.wait_for("It will start again")
    assert "SyntaxError" in project.output()
    project.write("app.py", HANDLERS.format(version=3))
    project.wait_for("Ready at", 3)

    project.client.ready(queued.id)
    assert queued.result(60) == 3
    assert project.client.task(finished.id).info().result == 1


def test_waiting_workflow_survives_a_restart_with_a_data_directory(project: Project) -> None:
    step = "@quorate.step\ndef reserve():\n    with open('reserved', 'x'):\n        pass\n"
    workflow = "@quorate.workflow('app.flow')\ndef flow():\n    reserve()\n    return quorate.Signal('go', int).get()\n"
    project.write("app.py", f"import quorate\n{step}{workflow}")
    project.start("app", "--data", "state/kept")
    project.wait_for("Ready at")
    handle = project.client.submit("app.flow")
    eventually(lambda: handle.info().state == "blocked", START_TIMEOUT_S, "the workflow waits")
    assert project.processes.terminate_all(START_TIMEOUT_S)

    (project.port,) = free_ports(1)
    project.start("app", "--data", "state/kept")
    project.wait_for("Ready at", 2)
    with quorate.Client(f"127.0.0.1:{project.port}") as client:
        client.signal(handle.id, "go", 7)
        assert client.task(handle.id).result(60) == 7
    assert (project.directory / "state/kept/.gitignore").read_text() == "*\n"


def test_step_that_changes_its_argument_is_reported(project: Project) -> None:
    step = "@quorate.step\ndef pop(items):\n    return items.pop()\n"
    workflow = "@quorate.workflow('app.flow')\ndef flow():\n    return pop([1, 2])\n"
    project.write("app.py", f"import quorate\n{step}{workflow}")
    project.start("app")
    project.wait_for("Ready at")
    assert project.client.run("app.flow") == 2
    project.wait_for("RuntimeWarning: step pop changed its argument `items`")


def test_only_imported_files_cause_a_reload(project: Project) -> None:
    def save_atomically(name: str, text: str) -> None:
        project.write("saving.tmp", text)
        (project.directory / "saving.tmp").replace(project.directory / name)

    def reload_causes() -> list[str]:
        return re.findall("Reloading, because (.*) changed", project.output())

    handlers = "import quorate\n@quorate.task('app.value')\ndef value():\n    import lazy\n    return lazy.VALUE\n"
    project.write("app.py", handlers)
    project.write("lazy.py", "VALUE = 1")
    project.write("new.py", "VALUE = 3")
    project.start("app")
    project.wait_for("Ready at")
    assert project.client.run("app.value") == 1

    # Changes are seen in order, so a reload for `order.py` would be reported no later than the one for `lazy.py`.
    project.write("order.py", "import app")
    save_atomically("lazy.py", "from new import VALUE")
    project.wait_for("Ready at", 2)
    assert reload_causes() == ["lazy.py"]
    assert project.client.run("app.value") == 3

    save_atomically("order.py", "")
    project.write("new.py", "VALUE = 4")
    project.wait_for("Ready at", 3)
    assert reload_causes() == ["lazy.py", "new.py"]
    assert project.client.run("app.value") == 4


def test_running_task_starts_again_with_the_new_code(project: Project) -> None:
    project.write("pkg/__init__.py", "")
    project.write("pkg/tasks.py", HANDLERS.format(version=1))
    project.start("pkg.tasks")
    project.wait_for("Ready at")
    running = project.client.submit("app.block")
    eventually((project.directory / "started").exists, 60, "the handler has started")

    project.write("pkg/tasks.py", HANDLERS.format(version=2))
    project.wait_for("Ready at", 2)
    assert running.result(60) == 2


def test_submit_waits_while_the_handlers_are_imported(project: Project) -> None:
    slow_import = """
import pathlib, time
pathlib.Path("importing").touch()
while not pathlib.Path("proceed").exists():
    time.sleep(0.05)
"""
    project.write("app.py", slow_import + HANDLERS.format(version=1))
    project.start("app")
    eventually((project.directory / "importing").exists, 60, "the worker is importing the module")
    socket.create_connection(("127.0.0.1", project.port)).close()  # A refused connection would end `quorate submit`.
    with ThreadPoolExecutor(1) as executor:
        result = executor.submit(project.client.run, "app.version")
        (project.directory / "proceed").touch()
        assert result.result(60) == 1


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_first_start_recovers_from_an_import_error_and_stops_cleanly(project: Project, number: int) -> None:
    project.write("app.py", "import settings\n" + HANDLERS.format(version=1))
    project.start("app")
    project.wait_for("It will start again")
    project.write("settings.py", "")
    project.wait_for("Ready at")
    before = len(project.output())

    os.killpg(project.processes["dev"].pid, number)

    assert project.processes.wait("dev", 60) == 0
    assert "Traceback" not in project.output()[before:]
    assert list(project.temporary.iterdir()) == []
    assert {path.name for path in project.directory.iterdir()} <= {"app.py", "settings.py", "__pycache__"}
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(("127.0.0.1", project.port))


def test_port_in_use_is_reported(tmp_path: Path) -> None:
    (tmp_path / "app.py").write_text(HANDLERS.format(version=1))
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        command = [*QUORATE_COMMAND, "dev", "app", "--port", str(port)]
        ran = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False, timeout=60)
    assert ran.returncode == 1
    assert f"cannot listen on 127.0.0.1:{port}: Address already in use" in ran.stderr
    assert "--port" in ran.stderr
