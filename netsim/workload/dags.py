"""Generate task graphs (flows) and convert them to submissions.

Invariant: the same flow and key always produce the same submission, apart from task IDs, so a retry is an identical
request.
"""

import hashlib
from collections.abc import Callable, Iterator

import msgspec
from msgspec.structs import replace

from quorate.netsim.scenario.scenario import Flow, ParallelFlow, SequentialFlow, TaskFlow
from quorate.netsim.world.clock import WALL_START_MS, SeededEntropy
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
    return _random_subflow(rng, run_s, namespace, 0 if rng.with_probability(0.2) else MAX_DEPTH)


def _random_subflow(rng: SeededEntropy, run_s: tuple[float, float], namespace: str, depth: int) -> Flow:
    if depth >= MAX_DEPTH or (depth and rng.with_probability(0.6)):
        failures = rng.below(6) if rng.with_probability(0.25) else 0
        needs_success = rng.with_probability(0.4)
        duration_s = round(rng.between(*run_s), 4)
        return TaskFlow(
            run_s=duration_s,
            failures=failures,
            needs_success=needs_success,
            namespace=namespace,
            priority=10 * rng.below(3),
        )
    parts = tuple(_random_subflow(rng, run_s, namespace, depth + 1) for _ in range(1 + rng.below(3)))
    return SequentialFlow(parts=parts) if rng.with_probability(0.6) else ParallelFlow(parts=parts)


def leaves(flow: Flow) -> Iterator[TaskFlow]:
    """Yield the tasks of a task graph in submission order."""
    if isinstance(flow, TaskFlow):
        yield flow
        return
    for part in flow.parts:
        yield from leaves(part)


def build_tasks(flow: Flow, key: str, new_id: Callable[[], TaskId], at: float = 0.0) -> list[NewTask]:
    """Build the tasks of a task graph.

    The first task uses `key` as its idempotency key, and the others use `key/<position>`. Deadlines are relative to
    `at`, the time at which the client first sent the submission, so resending it does not change them.
    """
    tasks: list[NewTask] = []
    _add(flow, key, new_id, (), tasks)
    if not any(leaf.options is not None for leaf in leaves(flow)):
        return tasks
    return [_apply_options(task, leaf, at) for task, leaf in zip(tasks, leaves(flow), strict=True)]


def _apply_options(task: NewTask, leaf: TaskFlow, at: float) -> NewTask:
    spec = leaf.options
    if spec is None:
        return task
    options = TaskOptions(
        total_timeout_ms=round(spec.total_timeout_s * 1000),
        expires_in_ms=round(spec.expires_s * 1000),
        expires_at_ms=WALL_START_MS + round((at + spec.expires_at_s) * 1000) if spec.expires_at_s else 0,
        at_deadline=spec.at_deadline,
        requires=spec.requires,
        where=(Constraint("region", "in", spec.regions),) if spec.regions else (),
        throttle=Throttle(spec.throttle, spec.concurrency, spec.per_second, 1000) if spec.throttle else None,
        on_failure=HandlerCall(HANDLER, _ENCODER.encode(HandlerBehavior(0.01, spec.failure_handler_failures)))
        if spec.failure_handler
        else None,
    )
    deadline_ms = WALL_START_MS + round((at + spec.deadline_s) * 1000) if spec.deadline_s else 0
    return replace(task, queue=spec.queue, deadline_ms=deadline_ms, options=options)


def _add(
    flow: Flow, key: str, new_id: Callable[[], TaskId], after: tuple[TaskId, ...], tasks: list[NewTask]
) -> tuple[TaskId, ...]:
    """Append the tasks of a task graph to `tasks`, and return the IDs that a subsequent task must depend on."""
    if isinstance(flow, TaskFlow):
        tasks.append(_task(flow, f"{key}/{len(tasks)}" if tasks else key, new_id(), after, len(tasks)))
        return (tasks[-1].id,)
    if isinstance(flow, SequentialFlow):
        for part in flow.parts:
            after = _add(part, key, new_id, after, tasks)
        return after
    return tuple(task for part in flow.parts for task in _add(part, key, new_id, after, tasks))


def behavior_of(leaf: TaskFlow) -> HandlerBehavior:
    script = leaf.script
    if script is None:
        return HandlerBehavior(leaf.run_s, leaf.failures)
    return HandlerBehavior(
        leaf.run_s,
        leaf.failures,
        script.snoozes,
        script.checkpoints,
        script.staged_tasks,
        script.stage_invalid,
        loses_worker=script.loses_worker,
        generations=script.generations,
    )


def _task(leaf: TaskFlow, key: str, task_id: TaskId, after: tuple[TaskId, ...], position: int) -> NewTask:
    args = _ENCODER.encode(behavior_of(leaf))
    content = args + b"%d %d %d" % (leaf.priority, position, leaf.needs_success)
    return NewTask(
        id=task_id,
        handler=HANDLER,
        args=args,
        namespace=leaf.namespace,
        key=key,
        digest=hashlib.blake2b(content, digest_size=16).digest(),
        priority=leaf.priority,
        after=after,
        run_after_failure=not leaf.needs_success,
        timeout_ms=TIMEOUT_MS,
        retry=RETRY,
    )


_ENCODER = msgspec.json.Encoder()
