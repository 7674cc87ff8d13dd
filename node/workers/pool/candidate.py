"""Start the first workers of a new generation, while those of the current generation keep serving.

Invariant: the supervisor learns nothing of these processes unless all of them become ready. Broken code therefore
cannot affect the peer's readiness, its handlers or the replacement of its workers.
"""

from collections.abc import Iterable

from quorate.node.workers.pool.generation import Generation
from quorate.node.workers.pool.processes import ProcessWorker
from quorate.node.workers.pool.worker import Worker
from quorate.node.workers.protocol.messages import (
    ForkServerReady,
    ForkUnsafe,
    FromWorker,
    WorkerFailed,
    WorkerReady,
    WorkerStarting,
)


class Candidate:
    """A generation that is being tried. It implements `WorkerListener` until the supervisor adopts its processes.

    `kinds` has one element for each worker to start, which says whether that worker is isolated.
    """

    def __init__(self, generation: Generation, kinds: Iterable[bool]) -> None:
        self.generation = generation
        self.started: dict[Worker, WorkerReady] = {}
        """The workers that have run their start hooks, with their reports."""
        self.problem = ""
        """Why the generation cannot serve, or "" if nothing has failed so far."""
        self.step = "starting its process"
        """What a worker has last begun to do. It continues the sentence "the worker is"."""
        self._unlaunched = list(kinds)
        self._launch()

    @property
    def is_ready(self) -> bool:
        return not self.problem and not self._unlaunched and len(self.started) == len(self.generation.processes)

    def abort(self, problem: str) -> None:
        """Kill all processes. If the candidate has already failed, the first problem stays."""
        self.problem = self.problem or problem
        for process in self.generation.list_all_processes():
            process.kill("the reload has failed")

    def _launch(self) -> None:
        # While an interpreter may yet become the fork server, its forks will be ready sooner than a second one.
        while self._unlaunched and not self.generation.is_server_starting and not self.problem:
            try:
                self.generation.launch(self, isolated=self._unlaunched.pop())
            except OSError as error:
                self.abort(f"cannot start a worker process: {error}")

    def on_messages(self, worker: Worker, messages: list[FromWorker]) -> None:
        for message in messages:
            if self.generation.server is not None and self.generation.is_server(worker):
                self.generation.server.on_message(message)
            elif not self.problem:
                self._on_startup_message(worker, message)

    def _on_startup_message(self, worker: Worker, message: FromWorker) -> None:
        match message:
            case WorkerStarting(pid, step):
                worker.pid = pid
                self.step = step
            case ForkServerReady() if isinstance(worker, ProcessWorker):
                self.generation.on_server_ready(worker)
                self._unlaunched.append(worker.isolated)
                self._launch()
            case ForkUnsafe():
                self.generation.on_fork_unsafe(message)
                self._launch()
            case WorkerReady():
                self.started[worker] = message
            case WorkerFailed(problem):
                self.abort(problem)

    def on_exit(self, worker: Worker, description: str) -> None:
        self.generation.on_exit(worker, description)
        self.abort(f"the worker process {description} while it was {self.step}")

    def on_installation_verified(self) -> None:
        """Do nothing, because the current generation may import Quorate from another place."""

    def on_installation_faulty(self, _worker: Worker, problem: str) -> None:
        self.abort(problem)
