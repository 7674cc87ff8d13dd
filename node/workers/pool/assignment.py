"""The decisions by which the pool assigns its queued attempts to workers.

For each attempt in `order_queue`, the pool selects the candidate workers, asks `choose_start_mode` how the attempt may
start, chooses a worker for that mode, and calls `use_capacity`.

Invariants:
- These functions change nothing, and read no clock.
- An attempt that waits for a thread is not overtaken by one that is prefetched.
"""

import enum
from collections.abc import Iterable
from typing import NamedTuple

from quorate.node.workers.pool.worker import Worker, WorkerJob
from quorate.node.workers.protocol.messages import NAMESPACE_WORKERS


class StartMode(enum.Enum):
    """What an attempt gets in its worker."""

    ASYNC = enum.auto()
    """A place on the event loop."""
    THREAD = enum.auto()
    """One of the peer's `max_threads` threads."""
    PREFETCH = enum.auto()
    """A place in the worker's queue, from which it starts as soon as one of that worker's threads is free."""
    WAIT = enum.auto()
    """Nothing. The attempt stays in the pool's queue."""


class Capacity(NamedTuple):
    """What is left for the rest of the queue during one pass over it."""

    free_threads: int
    free_async: int
    may_prefetch: bool = True
    waiting_for_isolated: int = 0
    """The number of attempts that have a thread, but need an isolated worker to be started."""


class Candidates(NamedTuple):
    """The shared workers that may take an attempt."""

    workers: list[Worker]
    is_pinned: bool = False
    """Whether only these workers will do, because one has cached the workflow or because the attempt is a suspect."""


def order_queue(jobs: Iterable[WorkerJob]) -> list[WorkerJob]:
    """Put the attempts with a positive priority first, highest first. All others keep their order of arrival."""
    return sorted(jobs, key=lambda job: -max(0, job.attempt.priority))


# --- Capacity ---


def choose_start_mode(job: WorkerJob, capacity: Capacity) -> StartMode:
    """Decide whether an attempt starts now, is prefetched into a worker's queue, or waits in the pool's queue."""
    if not job.needs_thread:
        return StartMode.ASYNC if capacity.free_async > 0 else StartMode.WAIT
    if capacity.free_threads > 0:
        return StartMode.THREAD
    return StartMode.PREFETCH if capacity.may_prefetch else StartMode.WAIT


def use_capacity(capacity: Capacity, job: WorkerJob, mode: StartMode, *, has_worker: bool) -> Capacity:
    """Return the capacity that is left after the pool has looked for a worker for one attempt.

    The pool calls this for each attempt during a pass over its queue. `has_worker` says whether it has found a worker.
    An async attempt uses its place on the event loop in either case.
    """
    if mode is StartMode.ASYNC:
        return capacity._replace(free_async=capacity.free_async - 1)
    if mode is StartMode.THREAD and has_worker:
        return capacity._replace(free_threads=capacity.free_threads - 1)
    if mode is StartMode.THREAD and job.isolated:
        # The attempt keeps its thread while its worker starts, so that a stream of other attempts cannot starve it.
        waiting = capacity.waiting_for_isolated + 1
        return capacity._replace(free_threads=capacity.free_threads - 1, waiting_for_isolated=waiting)
    if mode is StartMode.PREFETCH and (not has_worker or capacity.waiting_for_isolated):
        # This attempt or an earlier isolated attempt stays in the pool's queue. Later attempts must not be prefetched,
        # because prefetched attempts get free threads first, and would overtake it.
        return capacity._replace(may_prefetch=False)
    return capacity


# --- Candidates ---


def select_for_namespace(job: WorkerJob, serving: list[Worker]) -> list[Worker]:
    """Return the workers in which the attempt would not put an async handler beside another namespace."""
    return [worker for worker in serving if worker.affinity.suits(job)]


def select_for_mixed_namespaces(serving: list[Worker]) -> list[Worker]:
    """Return the workers in which an attempt may run although that puts an async handler beside another namespace.

    The pool uses this if `select_for_namespace` finds no worker and no further worker can be started. Mixing has a
    cost: task logs then omit the lines of the asyncio tasks that handlers start. A *reserved* worker has run async
    handlers and has seen only one namespace, so the other workers are preferred. If all workers are reserved, only the
    newest is returned, so that the others keep their namespaces apart.
    """
    return [worker for worker in serving if not worker.affinity.is_reserved] or serving[-1:]


def select_for_suspect(job: WorkerJob, suspect_workers: list[Worker]) -> list[Worker]:
    """Return the workers for suspects that have room for one more.

    A suspect's `group_size` is the most attempts that its worker may hold, including itself. The smallest one counts: a
    worker that holds a suspect with a `group_size` of 2 takes one more, even if the new one would allow 8.
    """
    return [
        worker
        for worker in suspect_workers
        if all(len(worker.jobs) < member.attempt.group_size for member in (job, *worker.jobs.values()))
    ]


# --- The choice of a worker ---


def choose_shared(workers: list[Worker]) -> Worker | None:
    """Choose the shared worker with the least CPU-bound work. Ties go to the oldest, so that the others can stop."""
    # An earlier assignment of the same pass may have retired a worker, by reaching `recycle_after_tasks`.
    usable = [worker for worker in workers if worker.has_room and not worker.retired]
    return min(usable, key=_measure_load, default=None)


def _measure_load(worker: Worker) -> tuple[int, int]:
    """Return a sort key. The number of attempts matters only in a worker that is limited by the GIL."""
    return worker.core_jobs, len(worker.jobs) if worker.cpu.is_saturated else 0


def choose_with_free_core(workers: list[Worker]) -> Worker | None:
    """Choose a worker that has no attempt that may be CPU-bound, or return None if no such worker is available.

    The pool calls this for an attempt that may itself be CPU-bound, as long as it can start another worker. The attempt
    waits for a new worker rather than share a core, because it cannot move once it has started.
    """
    return choose_shared([worker for worker in workers if not worker.core_jobs])


def choose_for_prefetch(job: WorkerJob, candidates: Candidates) -> Worker | None:
    """Choose a worker in which an attempt waits for a thread, or None if the attempt must wait in the pool."""
    if job.isolated or job.may_need_core:
        return None  # Its worker is chosen when a thread is free, because it should have a process or a core to itself.
    if candidates.is_pinned:
        # Only these workers will do, because one has cached the workflow or because they are reserved for suspects.
        # If the chosen one has no thread, the pool grants it one as soon as one is free.
        return choose_shared(candidates.workers)
    # A worker that has a thread can start the attempt when that thread is free, without a message from the peer.
    return choose_shared([worker for worker in candidates.workers if worker.thread_limit])


def choose_isolated(job: WorkerJob, serving: list[Worker], *, can_start_worker: bool) -> Worker | None:
    """Choose an idle isolated worker, or None if the attempt should wait for a new one.

    `serving` lists the isolated workers that may receive attempts. A synchronous handler takes any idle one.

    An async handler prefers a worker that has run no other namespace, because task logs otherwise omit the lines of
    the asyncio tasks that it starts. Such a task may also serve other attempts, so its lines could reveal the data of
    an earlier namespace (see `attempt_link`). If no such worker is idle, the attempt waits for a new one. It takes the
    newest idle worker instead if `NAMESPACE_WORKERS` workers are already idle, or if no further worker can be started.
    """
    idle = [worker for worker in serving if not worker.jobs and not worker.stopping]
    for worker in idle:
        if not job.is_async or worker.affinity.suits(job):
            return worker
    # The handler is async and every idle worker has seen another namespace, or no worker is idle.
    should_start_worker = can_start_worker and len(idle) < NAMESPACE_WORKERS
    if should_start_worker or not idle:
        return None
    return idle[-1]
