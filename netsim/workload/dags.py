"""Graphs of tasks: drawn, measured, and made into the tasks of one submission.

Law: a flow and a key give the same submission whoever makes it, but for the ids: a repetition asks for the same.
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


def random_flow(draw: SeededEntropy, run_s: tuple[float, float]) -> Flow:
    """Mostly one task; sometimes a few, in turn or together, within each other."""
    namespace = NAMESPACES[draw.below(len(NAMESPACES))]
    return _random_subflow(draw, run_s, namespace, 0 if draw.with_probability(0.2) else MAX_DEPTH)


def _random_subflow(draw: SeededEntropy, run_s: tuple[float, float], namespace: str, depth: int) -> Flow:
    if depth >= MAX_DEPTH or (depth and draw.with_probability(0.6)):
        failures = draw.below(6) if draw.with_probability(0.25) else 0
        needs_success = draw.with_probability(0.4)
        took = round(draw.between(*run_s), 4)
        return TaskFlow(
            run_s=took,
            failures=failures,
            needs_success=needs_success,
            namespace=namespace,
            priority=10 * draw.below(3),
        )
    parts = tuple(_random_subflow(draw, run_s, namespace, depth + 1) for _ in range(1 + draw.below(3)))
    return SequentialFlow(parts=parts) if draw.with_probability(0.6) else ParallelFlow(parts=parts)


def leaves(flow: Flow) -> Iterator[TaskFlow]:
    """In the order of the submission."""
    if isinstance(flow, TaskFlow):
        yield flow
        return
    for part in flow.parts:
        yield from leaves(part)


def build_tasks(flow: Flow, key: str, new_id: Callable[[], TaskId], at: float = 0.0) -> list[NewTask]:
    """Its tasks; the first has the key itself, the others have it with their place. `at`: when it is asked for the
    first time, from which deadlines count.
    """
    made: list[NewTask] = []
    _add(flow, key, new_id, (), made)
    if not any(leaf.wants is not None for leaf in leaves(flow)):
        return made
    return [_apply_options(task, leaf, at) for task, leaf in zip(made, leaves(flow), strict=True)]


def _apply_options(task: NewTask, leaf: TaskFlow, at: float) -> NewTask:
    wants = leaf.wants
    if wants is None:
        return task
    terms = TaskOptions(
        total_timeout_ms=round(wants.total_s * 1000),
        at_deadline=wants.at_deadline,
        requires=wants.requires,
        where=(Constraint("region", "in", wants.regions),) if wants.regions else (),
        throttle=Throttle(wants.throttle, wants.at_once, wants.per_second, 1000) if wants.throttle else None,
        on_failure=HandlerCall(HANDLER, _ENCODER.encode(HandlerBehavior(0.01, wants.handling_fails)))
        if wants.handled
        else None,
    )
    deadline_ms = WALL_START_MS + round((at + wants.deadline_s) * 1000) if wants.deadline_s else 0
    return replace(task, queue=wants.queue, deadline_ms=deadline_ms, options=terms)


def _add(
    flow: Flow, key: str, new_id: Callable[[], TaskId], after: tuple[TaskId, ...], made: list[NewTask]
) -> tuple[TaskId, ...]:
    """Returns what waits for all of it has to wait for."""
    if isinstance(flow, TaskFlow):
        made.append(_task(flow, f"{key}/{len(made)}" if made else key, new_id(), after, len(made)))
        return (made[-1].id,)
    if isinstance(flow, SequentialFlow):
        for part in flow.parts:
            after = _add(part, key, new_id, after, made)
        return after
    return tuple(task for part in flow.parts for task in _add(part, key, new_id, after, made))


def behavior_of(leaf: TaskFlow) -> HandlerBehavior:
    """How the handler of this task behaves."""
    acts = leaf.acts
    if acts is None:
        return HandlerBehavior(leaf.run_s, leaf.failures)
    return HandlerBehavior(leaf.run_s, leaf.failures, acts.snoozes, acts.saves, acts.stages, acts.refused)


def _task(leaf: TaskFlow, key: str, task_id: TaskId, after: tuple[TaskId, ...], place: int) -> NewTask:
    args = _ENCODER.encode(behavior_of(leaf))
    said = args + b"%d %d %d" % (leaf.priority, place, leaf.needs_success)
    return NewTask(
        id=task_id,
        handler=HANDLER,
        args=args,
        namespace=leaf.namespace,
        key=key,
        digest=hashlib.blake2b(said, digest_size=16).digest(),
        priority=leaf.priority,
        after=after,
        run_after_failure=not leaf.needs_success,
        timeout_ms=TIMEOUT_MS,
        retry=RETRY,
    )


_ENCODER = msgspec.json.Encoder()
