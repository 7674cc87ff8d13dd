"""What each mode makes of a described group: its tasks, and which waits for which.

Law: a description is expanded once, by the peer that takes it in, into tasks that need nothing but the dependencies
every task has. Members are named by their place, and a member waits only for members that stand before it.
"""

import msgspec

DEPTH_MAX = 64
"""Of nested arguments."""
MEMBERS_PER_REQUEST_MAX = 10_000
"""As many as one request may submit."""


class PlannedTask(msgspec.Struct, frozen=True, gc=False):
    """A task to be. `work`: which of the described handlers it runs. `item`: which of the items it is for; -1: none."""

    ref: str
    stage: str
    handler_index: int
    item: int = -1
    needs: tuple[int, ...] = ()
    """Places of members that must have succeeded."""
    follows: tuple[int, ...] = ()
    """Places of members that must have ended, however."""


def sequential(steps: int, stage: str = "step") -> list[PlannedTask]:
    """One after the other; a saga too."""
    return [PlannedTask(f"{stage}-{n + 1}", stage, handler_index=n, needs=(n - 1,) if n else ()) for n in range(steps)]


def parallel(tasks: int) -> list[PlannedTask]:
    """All at once."""
    return [PlannedTask(f"task-{n + 1}", "task", handler_index=n) for n in range(tasks)]


def pipelined(items: int, stages: int, buffer: int) -> list[PlannedTask]:
    """Items stream through stages: an item enters a stage when it has left the one before, and when at most `buffer`
    items before it wait between this stage and the next.

    So item i comes out of stage s only after item i - buffer has left stage s + 1.
    """

    def place(item: int, stage: int) -> int:
        return item * stages + stage

    planned = []
    for item in range(items):
        for stage in range(stages):
            needs = (place(item, stage - 1),) if stage else ()
            is_held_back = stage + 1 < stages and item >= buffer
            follows = (place(item - buffer, stage + 1),) if is_held_back else ()
            ref = f"item-{item + 1}.stage-{stage + 1}"
            planned.append(PlannedTask(ref, "stage", handler_index=stage, item=item, needs=needs, follows=follows))
    return planned


MAP, COMBINE, REDUCE = range(3)
"""The works of a map-reduce."""


def map_reduce(items: int, chunk: int) -> list[PlannedTask]:
    """One map per item; with `chunk` > 0 one combine for so many maps; one reduce for all of it. Combine and reduce
    run when what they take in has ended, with the results of what has succeeded."""
    planned = [PlannedTask(f"map-{n + 1}", "map", handler_index=MAP, item=n) for n in range(items)]
    taken_in = tuple(range(items))
    if chunk:
        for start in range(0, items, chunk):
            part = taken_in[start : start + chunk]
            planned.append(PlannedTask(f"combine-{start // chunk + 1}", "combine", handler_index=COMBINE, follows=part))
        taken_in = tuple(range(items, len(planned)))
    planned.append(PlannedTask("reduce", "reduce", handler_index=REDUCE, follows=taken_in))
    return planned


def worker_pool(workers: int) -> list[PlannedTask]:
    """Workers that live as long as there may be items."""
    return [PlannedTask(f"worker-{n + 1}", "worker", handler_index=0) for n in range(workers)]
