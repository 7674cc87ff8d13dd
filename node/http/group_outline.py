"""Condenses a group of any size into a small acyclic graph, its outline.

Invariants:
- An outline has at most `MAX_STEP_NODES` nodes, plus one compensation node for each. Its edges span at most
  `MAX_EDGE_SPAN` levels in total, which bounds the cost of drawing it.
- The nodes and edges depend only on the members and their dependencies. Neither a change of state nor a new
  compensation changes the position of a node in the list.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Hashable, Iterator, Sequence
from typing import Final, NamedTuple

from quorate.api.groups import OutlineInfo, OutlineNodeInfo
from quorate.consensus.fsm import StateMachine
from quorate.consensus.fsm.records.groups import GroupMember, GroupRecord
from quorate.scheduling.model.task import TaskId

MAX_STEP_NODES: Final = 40
MAX_EDGE_SPAN: Final = 300
MAX_SIBLINGS: Final = 6
"""The most tasks with the same level, stage and handler that get a node each."""
MAX_LEVEL_WIDTH: Final = 12
LEVEL_RANGES: Final = 10
"""The number of nodes in the outline of a group that is too deep or irregular to show level by level."""
MEMBERS_PER_STEP: Final = 2_000
"""The number of members that are read before the event loop gets a turn."""
MAX_CACHED_OUTLINES: Final = 8


class _Node(NamedTuple):
    tasks: list[TaskId]
    first_ref: str
    last_ref: str
    stage: str | None
    handler: str | None
    compensates: int | None


class Shape(NamedTuple):
    """The nodes and edges of an outline, without the states of the tasks."""

    nodes: list[_Node]
    edges: list[tuple[int, int]]


class GroupOutlines:
    """Renders outlines, and caches the shapes of the most recently requested groups."""

    def __init__(self) -> None:
        self._shapes: dict[TaskId, tuple[int, Shape]] = {}
        self._lock = asyncio.Lock()

    async def render(
        self, group: GroupRecord, machine: StateMachine, pause: Callable[[], Awaitable[object]]
    ) -> OutlineInfo:
        """Render an outline. `pause` is awaited between chunks, so counts in a large group can differ in age."""
        shape = await self._find_shape(group, machine, pause)
        nodes = []
        for tasks, first_ref, last_ref, stage, handler, compensates in shape.nodes:
            counts = Counter[str]()
            for start in range(0, len(tasks), MEMBERS_PER_STEP):
                if start:
                    await pause()
                counts.update(_states(tasks[start : start + MEMBERS_PER_STEP], machine))
            task = tasks[0] if len(tasks) == 1 else None
            by_state = {str(state): count for state, count in sorted(counts.items())}
            nodes.append(OutlineNodeInfo(task, first_ref, last_ref, stage, handler, by_state, compensates))
        return OutlineInfo(group.id, nodes, shape.edges)

    async def _find_shape(
        self, group: GroupRecord, machine: StateMachine, pause: Callable[[], Awaitable[object]]
    ) -> Shape:
        async with self._lock:
            version = group.last
            cached = self._shapes.pop(group.id, None)
            if cached is None or cached[0] != version:
                members: list[GroupMember] = []
                for start in range(0, group.last, MEMBERS_PER_STEP):
                    if start:
                        await pause()
                    members += machine.groups.members(group.id, start, MEMBERS_PER_STEP)
                cached = version, await asyncio.to_thread(condense, members, group.mode == "pipelined")
            self._shapes[group.id] = cached
            if len(self._shapes) > MAX_CACHED_OUTLINES:
                del self._shapes[next(iter(self._shapes))]
            return cached[1]


def _states(task_ids: Sequence[TaskId], machine: StateMachine) -> Iterator[str]:
    """Yield the state of each member that has not been purged."""
    find_task, find_member = machine.tasks.get, machine.groups.member
    for task_id in task_ids:
        if (task := find_task(task_id)) is not None:
            yield task.state
        elif (member := find_member(task_id)) is not None:
            step = find_member(member.compensates) if member.compensates else None
            is_resolved = step is not None and step.compensation_state == "resolved"
            is_skipped = member.outcome == "failed" and not member.attempt
            yield "resolved" if is_resolved else "skipped" if is_skipped else member.outcome or "ready"


def condense(members: Sequence[GroupMember], is_pipeline: bool) -> Shape:
    """Compute the most detailed shape that fits the limits. Read only immutable fields, as this runs in a thread."""
    steps = [member for member in members if not member.compensates]
    if not steps:
        return Shape([], [])
    node_of, edges = _assign_nodes(steps, *_assign_levels(steps, is_pipeline))
    node_steps: list[list[GroupMember]] = [[] for _ in range(max(node_of) + 1)]
    for step, number in zip(steps, node_of, strict=True):
        node_steps[number].append(step)
    nodes = [_build_node(found, None) for found in node_steps]
    # A retried compensation is a new task, which replaces the earlier one in the outline.
    latest = {member.compensates: member for member in members if member.compensates}
    for number, found in enumerate(node_steps):
        if latest and (compensations := [latest[step.task] for step in found if step.task in latest]):
            nodes.append(_build_node(compensations, number))
    return Shape(nodes, edges)


def _assign_levels(steps: Sequence[GroupMember], is_pipeline: bool) -> tuple[list[int], list[list[int]]]:
    """Return the length of the longest path to each step, and the positions of the steps that it depends on."""
    positions: dict[TaskId, int] = {}
    levels: list[int] = []
    inputs: list[list[int]] = []
    for step in steps:
        found = [positions[task] for task in step.after if task in positions]
        if is_pipeline and step.stage == "stage":
            # Dependencies on other items only limit the buffers. They would hide the stages.
            item = step.ref.partition(".")[0]
            found = [position for position in found if steps[position].ref.partition(".")[0] == item]
        positions[step.task] = len(levels)
        levels.append(max(levels[position] for position in found) + 1 if found else 0)
        inputs.append(found)
    return levels, inputs


def _assign_nodes(
    steps: Sequence[GroupMember], levels: Sequence[int], inputs: Sequence[Sequence[int]]
) -> tuple[list[int], list[tuple[int, int]]]:
    """Return the index of each step's node, and the edges between the nodes."""
    for keys in _partitions(steps, levels):
        numbers = {key: number for number, key in enumerate(dict.fromkeys(keys))}
        node_levels = [level for level, _ in numbers]
        if len(numbers) > MAX_STEP_NODES or max(Counter(node_levels).values()) > MAX_LEVEL_WIDTH:
            continue
        node_of = [numbers[key] for key in keys]
        edges = {(node_of[before], node_of[after]) for after, found in enumerate(inputs) for before in found}
        if sum(node_levels[after] - node_levels[before] for before, after in edges) <= MAX_EDGE_SPAN:
            return node_of, sorted((before, after) for before, after in edges if before != after)
    raise AssertionError("the last partition always fits the limits")


def _partitions(steps: Sequence[GroupMember], levels: Sequence[int]) -> Iterator[list[tuple[int, Hashable]]]:
    """Yield ever coarser assignments of steps to nodes. A node is identified by its level and a key within the level.

    The last assignment always fits the limits.
    """
    kinds: list[tuple[int, Hashable]] = [
        (level, (step.stage, step.handler)) for step, level in zip(steps, levels, strict=True)
    ]
    sizes = Counter(kinds)
    yield [kind if sizes[kind] > MAX_SIBLINGS else (kind[0], position) for position, kind in enumerate(kinds)]
    yield kinds
    yield [(level, None) for level in levels]
    depth = max(levels) + 1
    yield [(level * LEVEL_RANGES // depth, None) for level in levels]


def _build_node(members: list[GroupMember], compensates: int | None) -> _Node:
    stages, handlers = {member.stage for member in members}, {member.handler for member in members}
    stage, handler = stages.pop() if len(stages) == 1 else None, handlers.pop() if len(handlers) == 1 else None
    return _Node([member.task for member in members], members[0].ref, members[-1].ref, stage, handler, compensates)
