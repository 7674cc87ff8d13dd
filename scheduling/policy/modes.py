"""Expand each mode of a task group, such as `sequential` or `map_reduce`, into tasks and dependencies.

Invariant: the peer that receives the submission expands a group once, using only ordinary task dependencies. Tasks are
identified by their position in the resulting list, and each depends only on earlier tasks.
"""

import msgspec

MEMBERS_PER_REQUEST_MAX = 10_000
"""Maximum number of group members that one request can create. It equals the limit on tasks per request."""


class PlannedTask(msgspec.Struct, frozen=True, gc=False):
    """One task to create for a group.

    `handler_index` is a position in the group's list of handlers. `item` is a position in its list of input items, or
    -1 if the task has no input item.
    """

    ref: str
    stage: str
    handler_index: int
    item: int = -1
    needs: tuple[int, ...] = ()
    """Indexes of the members that must succeed first."""
    follows: tuple[int, ...] = ()
    """Indexes of the members that must finish first, with any outcome."""


def sequential(steps: int, stage: str = "step") -> list[PlannedTask]:
    """Plan the tasks of a sequential group or a saga, in which each step depends on the previous one."""
    return [PlannedTask(f"{stage}-{n + 1}", stage, handler_index=n, needs=(n - 1,) if n else ()) for n in range(steps)]


def parallel(tasks: int) -> list[PlannedTask]:
    """Plan independent tasks."""
    return [PlannedTask(f"task-{n + 1}", "task", handler_index=n) for n in range(tasks)]


def pipelined(items: int, stages: int, buffer: int) -> list[PlannedTask]:
    """Plan a pipeline in which every item passes through every stage.

    At most `buffer` items wait between two stages: item i starts stage s only after item i - buffer has finished stage
    s + 1.
    """

    def index(item: int, stage: int) -> int:
        return item * stages + stage

    planned = []
    for item in range(items):
        for stage in range(stages):
            needs = (index(item, stage - 1),) if stage else ()
            is_held_back = stage + 1 < stages and item >= buffer
            follows = (index(item - buffer, stage + 1),) if is_held_back else ()
            ref = f"item-{item + 1}.stage-{stage + 1}"
            planned.append(PlannedTask(ref, "stage", handler_index=stage, item=item, needs=needs, follows=follows))
    return planned


MAP, COMBINE, REDUCE = range(3)
"""The positions of the map, combine and reduce handlers in the handler list of a map-reduce group."""


def map_reduce(items: int, chunk: int) -> list[PlannedTask]:
    """Plan one map task per item, one combine task per `chunk` map tasks (if `chunk` > 0), and one reduce task.

    Combine and reduce tasks start when all their inputs have finished, and they receive the successful results.
    """
    planned = [PlannedTask(f"map-{n + 1}", "map", handler_index=MAP, item=n) for n in range(items)]
    inputs = tuple(range(items))
    if chunk:
        for start in range(0, items, chunk):
            part = inputs[start : start + chunk]
            planned.append(PlannedTask(f"combine-{start // chunk + 1}", "combine", handler_index=COMBINE, follows=part))
        inputs = tuple(range(items, len(planned)))
    planned.append(PlannedTask("reduce", "reduce", handler_index=REDUCE, follows=inputs))
    return planned


def worker_pool(workers: int) -> list[PlannedTask]:
    """Plan workers that consume the group's shared work queue."""
    return [PlannedTask(f"worker-{n + 1}", "worker", handler_index=0) for n in range(workers)]
