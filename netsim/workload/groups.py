"""Build the submission of a task group from the group's description in a scenario.

Invariant: the same parameters and key always produce the same group, apart from IDs.
"""

import hashlib
from collections.abc import Callable

import msgspec

from quorate.consensus.protocol.commands import AddItems, CancelGroup, CloseGroup, Command, ResumeSaga
from quorate.netsim.scenario.operations import GroupParams, GroupStepParams
from quorate.netsim.workload.dags import RETRY, TIMEOUT_MS
from quorate.netsim.world.workers import HANDLER, HandlerBehavior
from quorate.scheduling.model.group import NewGroup
from quorate.scheduling.model.options import Compensation
from quorate.scheduling.model.task import NewTask, Retry, TaskId, TaskOptions
from quorate.scheduling.policy import modes

COMPENSATION_RETRIES = 2
STEP_RETRY = Retry(max=1, schedule=(0.1,))
_encode = msgspec.json.Encoder().encode


def build_group(
    params: GroupParams, key: str, new_id: Callable[[], TaskId]
) -> tuple[NewGroup, list[NewTask], tuple[bytes, ...]]:
    """Return the group, its initial tasks and the items of its work queue."""
    group = new_id()
    planned = _plan(params)
    ids = [new_id() for _ in planned]
    tasks = [_task(params, member, group, ids, n) for n, member in enumerate(planned)]
    digest = hashlib.blake2b(_encode(params), digest_size=16).digest()
    new = NewGroup(
        group,
        params.mode,
        name=key,
        key=key,
        digest=digest,
        max_parallel=params.concurrency,
        tolerance_percent=params.tolerance_percent,
        open=params.open,
    )
    items = tuple([b"%d" % n for n in range(params.items)]) if params.mode == "worker_pool" else ()
    return new, tasks, items


def group_command(group: TaskId, do: str) -> Command:
    """Build the Raft command for a scenario operation on an existing task group, such as cancelling it."""
    match do:
        case "add_items":
            return AddItems(group, (b"1", b"2"))
        case "close_group":
            return CloseGroup(group)
        case "resume_saga" | "resolve_saga":
            return ResumeSaga(group, do == "resolve_saga")
        case _:
            return CancelGroup(group)


def _plan(params: GroupParams) -> list[modes.PlannedTask]:
    steps = len(params.steps)
    match params.mode:
        case "parallel":
            return modes.parallel(steps)
        case "pipelined":
            return modes.pipelined(max(1, params.items), steps, 2)
        case "map_reduce":
            return modes.map_reduce(max(1, params.items), 2 if steps > 1 else 0)
        case "worker_pool":
            return modes.worker_pool(steps)
        case _:
            return modes.sequential(steps)


def _task(params: GroupParams, planned: modes.PlannedTask, group: TaskId, ids: list[TaskId], position: int) -> NewTask:
    step = params.steps[planned.handler_index % len(params.steps)]
    follows = tuple([ids[at] for at in planned.follows])
    needs = tuple([ids[at] for at in planned.needs])
    return NewTask(
        ids[position],
        HANDLER,
        _encode(HandlerBehavior(step.run_s, step.failures, stages=step.children, worker=params.mode == "worker_pool")),
        after=tuple(dict.fromkeys((*needs, *follows))),
        timeout_ms=TIMEOUT_MS if params.mode != "worker_pool" else 0,
        retry=STEP_RETRY if params.mode == "saga" else RETRY,
        options=TaskOptions(
            group=group,
            stage=planned.stage,
            ref=planned.ref,
            after_any=follows,
            compensate=_compensation(step, ids[position]) if params.mode == "saga" else None,
        ),
    )


def _compensation(step: GroupStepParams, task: TaskId) -> Compensation | None:
    if step.compensation_failures < 0:
        return None
    return Compensation(
        HANDLER,
        _encode(HandlerBehavior(step.run_s, step.compensation_failures)),
        (task,),
        COMPENSATION_RETRIES,
        TIMEOUT_MS,
    )
