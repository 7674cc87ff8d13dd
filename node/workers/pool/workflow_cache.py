"""The peer's view of the workflows that its workers have cached. The limits apply to all workers together.

Invariant: a worker is told to evict each workflow that leaves this cache, unless it receives the next attempt.
"""

import time
from typing import NamedTuple

from quorate.node.workers.pool.worker import Worker, WorkerJob
from quorate.node.workers.protocol.messages import EvictWorkflow, WorkerSettings, WorkflowReport
from quorate.scheduling.model.task import TaskId
from quorate.scheduling.workflows.cache import WorkflowCache

MEMORY_PRESSURE = 0.9
"""The cache is given up while this fraction of the memory of the host or the container is in use."""


class Location(NamedTuple):
    """The worker that has a cached workflow, and the fencing token of the attempt that has left it there."""

    worker: Worker
    fence: int
    has_thread: bool


class CachedWorkflows:
    """Tracks which worker has each cached workflow, and counts the cache hits and replays."""

    def __init__(self, settings: WorkerSettings) -> None:
        self.cache = WorkflowCache(settings.cached_workflows, settings.cache_bytes, _send_eviction)
        self.hits = 0
        """The number of attempts that have continued a cached workflow."""
        self.replays = 0
        self.replay_s = 0.0
        """The total duration of the completed replays, which `replays` counts."""
        self._is_memory_low = False
        """Whether the latest memory sample has reached `MEMORY_PRESSURE`. No workflow stays cached while it is set."""

    def find_worker(self, job: WorkerJob) -> Worker | None:
        """Return the worker that can continue the workflow of an attempt now, if any."""
        location = self.cache.get(job.attempt.task)
        # `resumed_fence` identifies the earlier attempt that this one may continue. A workflow that any other attempt
        # has left in the cache is stale. An isolated attempt cannot use a shared worker's cache.
        if location is None or location.fence != job.attempt.resumed_fence or job.isolated:
            return None
        return location.worker if location.worker.serving and location.worker.has_room else None

    def on_assigned(self, job: WorkerJob, worker: Worker) -> None:
        """Remove a workflow from the cache, because its next attempt has been assigned to `worker`.

        The attempt continues the cached function if that is in the same worker, and was left by the attempt whose
        fencing token is `resumed_fence`. Otherwise, the worker that has the function is told to evict it.
        """
        task = job.attempt.task
        location = self.cache.get(task)
        if location is not None and location.worker is worker and location.fence == job.attempt.resumed_fence:
            self.cache.take(task)
        else:
            self.cache.evict(task, "stale")

    def on_finished(self, job: WorkerJob, worker: Worker, report: WorkflowReport) -> None:
        """Update the metrics after a workflow's attempt, and cache the workflow if the worker has kept it in memory."""
        self.hits += report.was_cached
        if report.replay_ms is not None:
            self.replays += 1
            self.replay_s += report.replay_ms / 1000
        if report.cached_bytes:
            task = job.attempt.task
            location = Location(worker, job.attempt.fence, report.has_thread)
            self.cache.add(task, location, report.cached_bytes, time.monotonic())
            # A workflow is added even if memory is low, because its eviction is what tells the worker to free it.
            if self._is_memory_low:
                self.cache.evict(task, "memory")

    def on_worker_lost(self, worker: Worker) -> None:
        self.cache.evict_all("worker", lambda location: location.worker is worker)

    def on_thread_refused(self, worker: Worker) -> None:
        """Free the threads of a worker's cached workflows, because running attempts need them."""
        self.cache.evict_all("threads", lambda location: location.worker is worker and location.has_thread)

    def on_memory_sampled(self, used_fraction: float) -> None:
        self._is_memory_low = used_fraction >= MEMORY_PRESSURE
        if self._is_memory_low:
            self.cache.evict_all("memory")


def _send_eviction(task: TaskId, location: Location) -> None:
    location.worker.send(EvictWorkflow(task, location.fence))
