"""Generate task graphs (flows) and convert them to submissions.

Invariant: the same flow and key always produce the same submission, apart from task IDs, so a retry is an identical
request.
"""

import hashlib
from collections.abc import Callable
from functools import reduce
from typing import Any

from msgspec.structs import replace

from quorate.netsim.scenario.operations import HandlerScript, TaskOptionsSpec
from quorate.netsim.scenario.scenario import Flow, ParallelFlow, SequentialFlow, TaskFlow
from quorate.netsim.world.clock import SeededEntropy
from quorate.netsim.world.workers import HANDLER, HandlerBehavior
from quorate.scheduling.model.options import Constraint, HandlerCall, Throttle
from quorate.scheduling.model.task import NewTask, Retry, TaskId, TaskOptions

RETRY = Retry(max=3, schedule=(0.1, 0.5))
TIMEOUT_MS = 2_000
NAMESPACES = ("default", "tenant-1", "tenant-2", "tenant-3")
MAX_DEPTH = 3


def random_flow(rng: SeededEntropy, run_s: tuple[float, float]) -> Flow:
    """Generate a random task graph. Most are a single task, and the rest are nested sequential and parallel parts."""
    namespace = rng.choice(NAMESPACES)

    def subflow(depth: int) -> Flow:
        if depth < MAX_DEPTH and not (depth and rng.with_probability(0.6)):
            parts = tuple(subflow(depth + 1) for _ in range(1 + rng.below(3)))
            return SequentialFlow(parts) if rng.with_probability(0.6) else ParallelFlow(parts)
        failures = rng.below(6) if rng.with_probability(0.25) else 0
        needs_success = rng.with_probability(0.4)
        return TaskFlow(rng.rounded(*run_s, 4), failures, needs_success, namespace, priority=10 * rng.below(3))

    return subflow(0 if rng.with_probability(0.2) else MAX_DEPTH)


def build_tasks(flow: Flow, key: str, new_id: Callable[[], TaskId], at_ms: float) -> list[NewTask]:
    """Build the tasks of a task graph.

    The first task uses `key` as its idempotency key, and the others use `key/<position>`. Deadlines are relative to
    `at_ms`, the Unix time at which the client first sent the submission, so resending it does not change them.
    """
    tasks: list[NewTask] = []

    def add(part: Flow, after: tuple[TaskId, ...]) -> tuple[TaskId, ...]:
        """Append the tasks of a part, and return the IDs that a subsequent task must depend on."""
        if isinstance(part, ParallelFlow):
            return tuple(task for branch in part.parts for task in add(branch, after))
        if isinstance(part, SequentialFlow):
            return reduce(lambda previous, step: add(step, previous), part.parts, after)
        task = _build_task(part, new_id(), f"{key}/{len(tasks)}" if tasks else key, after, len(tasks))
        tasks.append(task if part.options is None else _apply_options(task, part.options, at_ms))
        return (task.id,)

    add(flow, ())
    return tasks


def new_task(task_id: TaskId, behavior: HandlerBehavior, **fields: Any) -> NewTask:
    """Build a task of the simulated handler, with further `fields` of `NewTask`."""
    return NewTask(task_id, HANDLER, behavior.encode(), timeout_ms=TIMEOUT_MS, **fields)


def _build_task(leaf: TaskFlow, task_id: TaskId, key: str, after: tuple[TaskId, ...], position: int) -> NewTask:
    script = leaf.script or HandlerScript()
    effects = (script.snoozes, script.checkpoints, script.staged_tasks, script.stage_invalid, script.loses_worker)
    behavior = HandlerBehavior(
        leaf.run_s, leaf.failures, *effects, generations=script.generations, recalls=script.recalls
    )
    content = behavior.encode() + b"%d %d %d" % (leaf.priority, position, leaf.needs_success)
    return new_task(
        task_id,
        behavior,
        namespace=leaf.namespace,
        key=key,
        digest=hashlib.blake2b(content, digest_size=16).digest(),
        priority=leaf.priority,
        after=after,
        run_after_failure=not leaf.needs_success,
        retry=RETRY,
    )


def _apply_options(task: NewTask, spec: TaskOptionsSpec, at_ms: float) -> NewTask:
    on_failure = HandlerCall(HANDLER, HandlerBehavior(0.01, spec.failure_handler_failures).encode())
    options = TaskOptions(
        total_timeout_ms=round(spec.total_timeout_s * 1000),
        expires_in_ms=round(spec.expires_s * 1000),
        expires_at_ms=round(at_ms + spec.expires_at_s * 1000) if spec.expires_at_s else 0,
        at_deadline=spec.at_deadline,
        requires=spec.requires,
        where=(Constraint("region", "in", spec.regions),) if spec.regions else (),
        throttle=Throttle(spec.throttle, spec.concurrency, spec.per_second, 1000) if spec.throttle else None,
        on_failure=on_failure if spec.failure_handler else None,
    )
    deadline_ms = round(at_ms + spec.deadline_s * 1000) if spec.deadline_s else 0
    if spec.queue != task.queue:
        task = replace(task, queue=spec.queue, own_options=("queue",))
    return replace(task, deadline_ms=deadline_ms, options=options)
