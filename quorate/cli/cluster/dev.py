"""The `quorate dev` command, which runs a one-peer cluster and restarts it when source files change.

Invariants:
- This process never imports user code, so an error in that code cannot stop it.
- Every restart uses the same data directory, so tasks and results survive a reload.
- The peer does not outlive the command, and its data does so only with `--data`.
"""

import contextlib
import importlib.machinery
import importlib.util
import os
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from urllib.parse import urlsplit

import click

from quorate.cli.common.errors import CommandError
from quorate.cli.common.help import examples
from quorate.client.protocol.settings import DEFAULT_ENDPOINTS
from quorate.node.workers.process.import_log import IMPORT_LOG_VARIABLE, ImportLog
from quorate.platforms import require_posix
from quorate.platforms.launcher import ProcessLauncher
from quorate.platforms.streams import relay_standard_streams
from quorate.termination import interrupt_on_stop_signal

HOST = "127.0.0.1"
DEFAULT_PORT = urlsplit(DEFAULT_ENDPOINTS[0]).port
PEER = "dev"
KILL_AFTER_S = 10.0
"""Seconds to wait for the peer to stop before killing it."""
POLL_INTERVAL_MS = 200


class DevServer:
    """Runs the peer as a child process and replaces it when a file that the handlers import changes."""

    def __init__(
        self, modules: Sequence[str], import_path: Sequence[Path], port: int, data: Path, scratch: Path
    ) -> None:
        # With -P, a file such as `queue.py` in the project cannot replace a module that the peer itself imports.
        self._command = [sys.executable, "-P", "-m", "quorate.cli.cluster.dev_peer", str(data / PEER), str(port)]
        self._command += [*modules, *(f"--path={directory}" for directory in import_path)]
        self._port = port
        self._imports = ImportLog(scratch / "imports")
        self._processes = ProcessLauncher()
        self._forwarder: threading.Thread | None = None

    def run(self, watched: Sequence[Path]) -> None:
        """Watch the directories until a signal arrives."""
        interrupt_on_stop_signal()
        with self._processes:
            with contextlib.suppress(KeyboardInterrupt):
                self._supervise(_watch(watched))
            _report("Stopping. Press Ctrl-C again to kill the peer.")
            self._stop_peer()

    def _supervise(self, changes: Iterator[list[str]]) -> None:
        next(changes)  # Activate the watcher first, so that it sees the changes made while the peer starts.
        self._start_peer()
        for changed in changes:
            if self._forwarder is not None and (code := self._processes.exit_code(PEER)) is not None:
                self._stop_peer()
                _report(f"The peer exited with code {code}. It will start again when you save a Python file.")
            is_running = self._forwarder is not None
            if causes := self._imports.select_imported(changed) if changed and is_running else changed:
                _report(f"Reloading, because {', '.join(map(os.path.relpath, causes))} changed.")
                self._stop_peer()
            remove_bytecode(changed)
            if causes:
                self._start_peer()

    def _start_peer(self) -> None:
        # Clients give up quickly if connections are refused. The peer keeps this socket open while it imports the
        # handlers, so that a request sent during a reload waits and is then retried.
        try:
            placeholder = _listen(self._port)
        except CommandError as error:
            _report(f"Error: {error.message}. The peer will start again when you save a Python file.")
            return
        with placeholder:
            command = [*self._command, f"--placeholder={placeholder.fileno()}"]
            environment = {**os.environ, "PYTHONUNBUFFERED": "1", IMPORT_LOG_VARIABLE: str(self._imports.path)}
            self._imports.path.unlink(missing_ok=True)
            process = self._processes.start(PEER, command, env=environment, pass_fds=[placeholder.fileno()])
        self._forwarder = threading.Thread(target=_forward_output, args=(process,), daemon=True)
        self._forwarder.start()

    def _stop_peer(self) -> None:
        if not self._processes.terminate_all(KILL_AFTER_S):
            self._processes.kill(PEER)
        forwarder = self._forwarder
        self._forwarder = None
        if forwarder is not None:
            forwarder.join(1.0)  # A process that a handler started can keep the pipe open.


def _forward_output(process: subprocess.Popen[bytes]) -> None:
    assert process.stdout is not None
    with process.stdout:
        for line in process.stdout:
            with contextlib.suppress(OSError):  # The output may go to a full disk.
                click.echo(line, nl=False, err=True)


def _report(text: str) -> None:
    with contextlib.suppress(OSError):
        click.secho(text, err=True, bold=True)


def _watch(directories: Sequence[Path]) -> Iterator[list[str]]:
    """Yield the paths of the changed Python files, or an empty list after each poll interval without a change."""
    import watchfiles

    environment = Path(sys.prefix)
    nested = any(directory in environment.parents for directory in directories)
    for changes in watchfiles.watch(
        *directories,
        watch_filter=watchfiles.PythonFilter(ignore_paths=[f"{environment}{os.sep}"] if nested else []),
        rust_timeout=POLL_INTERVAL_MS,
        yield_on_timeout=True,
        ignore_permission_denied=True,
    ):
        yield sorted({path for _, path in changes})


def remove_bytecode(sources: Iterable[str]) -> None:
    """Delete cached bytecode, which Python would reuse after an edit that keeps the size within the same second."""
    for source in sources:
        with contextlib.suppress(OSError):
            os.unlink(importlib.util.cache_from_source(source))


def resolve_module(argument: str) -> tuple[str, Path]:
    """Convert a module name or a path to a module name and the directory from which to import it."""
    module = argument
    root = Path.cwd()
    if argument.endswith(".py") or os.sep in argument:
        path = Path(os.path.abspath(argument))
        if not path.exists():
            raise click.BadParameter(f"{argument} does not exist", param_hint="MODULE")
        path = path.parent if path.name == "__init__.py" else path.with_suffix("")
        root = next(parent for parent in path.parents if not (parent / "__init__.py").exists())
        module = ".".join(path.relative_to(root).parts)
    if not all(part.isidentifier() for part in module.split(".")):
        raise click.BadParameter(
            f"{module!r} is not a valid module name; use a name such as shop.tasks or a file such as shop.py",
            param_hint="MODULE",
        )
    return module, root


def watched_directories(modules: Iterable[str], import_path: Sequence[Path]) -> list[Path]:
    """Return the project directories and the directories of modules that are installed elsewhere.

    Raises:
        CommandError: The top-level package of a module does not exist.
    """
    directories = set(import_path)
    for package in {module.partition(".")[0] for module in modules} - {"quorate"}:
        spec = importlib.machinery.PathFinder.find_spec(package, [str(directory) for directory in import_path])
        spec = spec or importlib.util.find_spec(package)
        if spec is None:
            hint = "Run the command in the directory that contains the module, or create a project with `quorate init`."
            raise CommandError(f"cannot find module {package!r} in {Path.cwd()}", hint)
        directories.update(map(Path, spec.submodule_search_locations or ()))
        if spec.has_location and spec.origin:
            directories.add(Path(spec.origin).parent)
    return sorted(path for path in directories if path.is_dir() and directories.isdisjoint(path.parents))


def _listen(port: int) -> socket.socket:
    try:
        return socket.create_server((HOST, port))
    except OSError as error:
        hint = "Stop the program that uses the port, such as another `quorate dev`, or choose another one with --port."
        reason = os.strerror(error.errno) if error.errno else str(error)
        raise CommandError(f"cannot listen on {HOST}:{port}: {reason}", hint) from error


def _create_data_directory(data: Path) -> None:
    if data.exists():
        return
    try:
        data.mkdir(parents=True)
        (data / ".gitignore").write_text("*\n", "utf-8")  # The directory usually lies in the project.
    except OSError as error:
        raise click.BadParameter(f"cannot create {data}: {error.strerror}", param_hint="--data") from error


@click.command(epilog=examples("dev shop", "dev shop.py", "dev shop.tasks billing.tasks", "dev shop --data .quorate"))
@click.argument("modules", metavar="MODULE...", nargs=-1, required=True)
@click.option("--port", type=click.IntRange(1, 65535), default=DEFAULT_PORT, show_default=True, help="HTTP port.")
@click.option(
    "--data",
    type=click.Path(file_okay=False, writable=True, resolve_path=True, path_type=Path),
    help="Keep the cluster's data in this directory, so that tasks and waiting workflows outlive the command.",
)
def dev(modules: tuple[str, ...], port: int, data: Path | None) -> None:
    """Run a development cluster that reloads on changes.

    MODULE is the name or the file of a Python module that defines handlers. The cluster has one peer and needs no
    cluster file. It restarts when a file that the handlers import changes. Tasks and results survive these restarts.
    Without --data, they are deleted when the command exits. A workflow is replayed after every wait, which reveals one
    that is not deterministic.
    """
    require_posix()
    names, roots = zip(*map(resolve_module, modules), strict=True)
    import_path = list(dict.fromkeys([*roots, Path.cwd()]))
    watched = watched_directories(names, import_path)
    _listen(port).close()
    if data is not None:
        _create_data_directory(data)
    relay_standard_streams(may_wait=True)
    _report("The data is deleted on exit; use --data to keep it." if data is None else f"The data is kept in {data}.")
    with tempfile.TemporaryDirectory(prefix="quorate-dev-", ignore_cleanup_errors=True) as scratch:
        DevServer(names, import_path, port, data or Path(scratch), Path(scratch)).run(watched)
