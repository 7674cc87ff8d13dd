"""Chooses the workers of suspects, so that they neither meet the innocent nor take their threads and cores.

Invariants:
- A worker never holds more attempts than the `group_size` of any of them.
- Bystanders share a worker only with each other.
- Suspects are spread over all workers that they may have, so that several culprits are found at once.
"""

import math
from collections.abc import Iterable
from functools import cached_property

from quorate.node.workers.containment import Containment
from quorate.node.workers.culprits import COMPUTING_CPU
from quorate.node.workers.ipc import WorkerSettings
from quorate.node.workers.supervisor import WorkerSupervisor
from quorate.node.workers.worker import Worker, WorkerJob


def may_isolate_suspect(jobs: Iterable[WorkerJob], settings: WorkerSettings) -> bool:
    """Return whether another suspect may be isolated beside these attempts. They get half of the threads and cores."""
    suspects = [job for job in jobs if job.is_isolated_suspect]
    computing = sum([job.worker is None or job.worker.cpu_share >= COMPUTING_CPU for job in suspects])
    return computing < max(2, settings.max_processes // 2) and len(suspects) < max(1, settings.max_threads // 2)


class SuspectPlacement:
    """Serves one pass over the pool's queue."""

    def __init__(
        self, supervisor: WorkerSupervisor, containment: Containment, settings: WorkerSettings, queue: list[WorkerJob]
    ) -> None:
        self._supervisor = supervisor
        self._containment = containment
        self._settings = settings
        self._queue = queue

    @cached_property
    def _limits(self) -> dict[Worker, float]:
        """The number of attempts that each worker may hold."""
        workers = self._supervisor.serving(isolated=False, for_suspects=True)
        total = sum(map(self._containment.is_suspect, self._queue)) + sum([len(worker.jobs) for worker in workers])
        share = math.ceil(total / self._settings.max_suspect_workers)
        return {
            each: min([share, *[job.attempt.group_size or share for job in each.jobs.values()]]) for each in workers
        }

    def select_shared(self, job: WorkerJob, holder: Worker | None) -> list[Worker]:
        """Return the worker for a suspect, if one has room. Prefer `holder`, which has cached the workflow."""
        size = job.attempt.group_size or math.inf
        fitting = [each for each, limit in self._limits.items() if len(each.jobs) < min(limit, size) and each.has_room]
        fitting = [each for each in fitting if self._is_of_same_kind(job, each)]
        if not fitting:
            return []
        worker = min(fitting, key=lambda each: (each is not holder, not each.suits(job), len(each.jobs)))
        self._limits[worker] = min(self._limits[worker], size)
        return [worker]

    def _is_of_same_kind(self, job: WorkerJob, worker: Worker) -> bool:
        first = next(iter(worker.jobs.values()), job)
        return self._containment.is_bystander(first) == self._containment.is_bystander(job)

    def has_isolated_worker(self, job: WorkerJob) -> bool:
        return self._supervisor.find_isolated(job) is not None and self._may_isolate()

    def request_workers(self, waiting: list[WorkerJob]) -> None:
        if not waiting:
            return
        needs_isolated = any(job.isolated for job in waiting) and self._may_isolate()
        self._supervisor.request_for_suspects(shared=not all(job.isolated for job in waiting), isolated=needs_isolated)

    def _may_isolate(self) -> bool:
        running = [job for worker in self._supervisor.workers if worker.isolated for job in worker.jobs.values()]
        return may_isolate_suspect(running, self._settings)
