"""A generation of workers, which share one version of the application. Each reload begins a new one."""

import sys
from dataclasses import dataclass
from functools import partial

import structlog

from quorate.node.handlers.registry import HandlerSources
from quorate.node.system.fork_safety import FORK_ADVICE, FORK_PROBLEM, supports_forks
from quorate.node.system.import_path import CodeLocation, pin_import_entry
from quorate.node.workers.pool.processes import ForkServer, ProcessWorker, spawn_interpreter
from quorate.node.workers.pool.worker import Worker, WorkerListener
from quorate.node.workers.protocol.messages import ForkUnsafe, InitWorker, WorkerSettings

log = structlog.get_logger("quorate.workers")


@dataclass(eq=False, repr=False)
class Generation:
    """Starts worker processes from one location, and has their fork server."""

    _sources: HandlerSources
    _settings: WorkerSettings
    _location: CodeLocation | None = None
    """None in the first generation, which has the import path and the working directory of the peer."""

    def __post_init__(self) -> None:
        self.server: ForkServer | None = None
        """While it is set, all new processes are its forks."""
        self.processes: list[ProcessWorker] = []
        """The processes that have not exited, other than `server`."""
        self._may_fork = self._settings.start_method == "fork" and supports_forks()

    @property
    def is_server_starting(self) -> bool:
        """Whether a new interpreter is importing the application, and may become the fork server."""
        return self._may_fork and self.server is None and any(not each.ready for each in self.processes)

    def is_server(self, worker: Worker) -> bool:
        return self.server is not None and worker is self.server.process

    def launch(self, listener: WorkerListener, *, isolated: bool) -> ProcessWorker:
        """Fork a worker from the server if there is one, and otherwise start an interpreter. Raises OSError."""
        import_path, directory = self._location or ([pin_import_entry(str(entry)) for entry in sys.path], None)
        init = InitWorker(import_path, self._sources, self._settings, isolated, self._may_fork)
        start = partial(spawn_interpreter, directory) if self.server is None else self.server.fork
        self.processes.append(ProcessWorker(init, start, listener))
        return self.processes[-1]

    def on_server_ready(self, process: ProcessWorker) -> None:
        """Make a starting worker the fork server. The caller forks the worker for which it was started."""
        log.info("fork_server_started", pid=process.pid)
        self.processes.remove(process)
        process.ready = True
        self.server = ForkServer(process)

    def on_fork_unsafe(self, message: ForkUnsafe) -> None:
        self._may_fork = False
        log.warning("fork_unsafe", cause=FORK_PROBLEM.format(message.obstacle), hint=FORK_ADVICE)

    def stop_unused_server(self, deadline: float) -> ProcessWorker | None:
        """Ask the fork server to exit if it has no workers, and then return its process, which joins `processes`."""
        if self.server is None or self.processes:
            return None
        process = self.server.process
        self.server = None
        self.processes.append(process)
        process.stop(deadline)
        return process

    def on_exit(self, process: Worker, description: str) -> None:
        """Forget a process. If it is the fork server, its reaper has ended all workers, so mark them as killed.

        `has_lost_fork_server` keeps their attempts from being blamed. `description` says how the process has ended.
        """
        if self.server is None or process is not self.server.process:
            self.processes = [each for each in self.processes if each is not process]
            return
        self.server.on_exit()
        self.server = None
        for worker in self.processes:
            worker.has_lost_fork_server = True
            worker.kill(f"the fork server {description}")

    def list_all_processes(self) -> list[ProcessWorker]:
        return self.processes if self.server is None else [*self.processes, self.server.process]
