"""What is told of groups.

Law: rendered from one look at the state; what is told of a member that has ended comes from its group, which keeps it
longer than the state keeps the task.

A group as a graph: who waits for whom, as it stands now.

Law: text of users stands in Mermaid only between quotes and without any, so that a name cannot draw.
"""

from collections.abc import Mapping, Sequence
from typing import Final

import msgspec

from quorate.consensus.fsm.queries.groups import GroupQueries
from quorate.consensus.fsm.records.groups import GroupMember, GroupRecord
from quorate.node.http.ports import MachineView
from quorate.node.http.tasks.task_info import format_hlc, format_time
from quorate.scheduling.model.group import verdict_of
from quorate.scheduling.model.hlc import wall_ms_of
from quorate.scheduling.model.task import State

MAX_LISTED_STEPS: Final = 100
"""Steps of a parked saga that are named."""


class GroupPeerInfo(msgspec.Struct):
    running: int = 0
    succeeded: int = 0
    failed: int = 0


class SagaStepInfo(msgspec.Struct):
    ref: str
    task: str


class InterventionInfo(msgspec.Struct):
    """What a person has to decide: the step that could not be undone, and those still to be undone after it."""

    step: SagaStepInfo
    compensation: str
    error: str
    left: list[SagaStepInfo]


class SagaInfo(msgspec.Struct):
    undone: int
    resolved: int
    to_undo: int
    parked: InterventionInfo | None


class WorkQueueInfo(msgspec.Struct):
    """Items of a worker pool."""

    items: int
    done: int


class GroupInfo(msgspec.Struct):
    """A group. Times are RFC 3339; `progress` in percent of the members that have ended."""

    id: str
    name: str
    mode: str
    namespace: str
    verdict: str
    phase: str
    outcome: str | None
    cause: str | None
    progress: float
    members: int
    counts: Mapping[str, int]
    peers: Mapping[str, GroupPeerInfo]
    failovers: int
    mean_run_s: float | None
    estimated_end_at: str | None
    max_parallel: int | None
    failure_tolerance: int
    open: bool
    config: str | None
    labels: Mapping[str, str]
    key: str | None
    principal: str
    submitted_at: str
    ended_at: str | None
    saga: SagaInfo | None
    bag: WorkQueueInfo | None


class GroupListInfo(msgspec.Struct):
    """Newest first. `cursor`: ask with it for what comes next; null at the end."""

    groups: list[GroupInfo]
    cursor: str | None


class GroupMemberInfo(msgspec.Struct):
    """A member. `state`: of its task. `undo`: of a step of a saga, `owed`, `undone` or `resolved`."""

    id: str
    number: int
    ref: str
    stage: str
    handler: str
    state: str
    attempt: int
    peer: str | None
    error: str | None
    undo: str | None
    undoes: str | None


class GroupMemberListInfo(msgspec.Struct):
    """In the order of acceptance. `cursor`: ask with it for what comes next; null at the end."""

    tasks: list[GroupMemberInfo]
    cursor: str | None


def render_group(group: GroupRecord, machine: MachineView) -> GroupInfo:
    groups = machine.groups
    states = groups.live_counts(group.id)
    counts = {str(state): count for state, count in sorted(states.items())}
    ends = {"succeeded": group.succeeded, "failed": group.failed, "cancelled": group.cancelled}
    counts.update({name: count for name, count in ends.items() if count})
    troubles = group.failed + group.failovers + states.get(State.HELD, 0)
    return GroupInfo(
        id=group.id,
        name=group.name,
        mode=group.mode,
        namespace=group.namespace,
        verdict=verdict_of(group.phase, group.outcome, troubles),
        phase=group.phase,
        outcome=group.outcome or None,
        cause=group.cause or None,
        progress=_progress(group),
        members=group.members,
        counts=counts,
        peers=_count_by_peer(group, groups),
        failovers=group.failovers,
        mean_run_s=_mean_run_ms(group) / 1000 if group.succeeded else None,
        estimated_end_at=_estimated_end(group, states.get(State.RUNNING, 0), machine),
        max_parallel=group.max_parallel or None,
        failure_tolerance=group.tolerance_percent,
        open=group.open,
        config=group.config or None,
        labels=group.labels or {},
        key=group.key or None,
        principal=group.principal,
        submitted_at=format_hlc(group.submitted_stamp),
        ended_at=format_hlc(group.ended_stamp) if group.ended_stamp else None,
        saga=_render_saga(group, groups) if group.mode == "saga" else None,
        bag=WorkQueueInfo(group.items, group.items_done) if group.mode == "worker_pool" else None,
    )


def _progress(group: GroupRecord) -> float:
    """Of a worker pool: of its items; otherwise of its members."""
    if group.mode == "worker_pool" and group.phase != "ended" and group.items:
        return round(100 * group.items_done / group.items, 1)
    ended = group.succeeded + group.failed + group.cancelled
    return round(100 * ended / group.members, 1)


def _count_by_peer(group: GroupRecord, groups: GroupQueries) -> dict[str, GroupPeerInfo]:
    told = {peer: GroupPeerInfo(0, well, badly) for peer, (well, badly) in sorted(group.by_peer.items())}
    if group.phase != "ended":
        for peer, running in groups.running_by_peer(group.id).items():
            told.setdefault(peer, GroupPeerInfo()).running = running
    return told


def _mean_run_ms(group: GroupRecord) -> float:
    return group.ran_ms / group.succeeded


def _estimated_end(group: GroupRecord, running: int, machine: MachineView) -> str | None:
    """If what is left runs as long as what has succeeded, as many at once as now (one at least)."""
    left = group.members - group.succeeded - group.failed - group.cancelled
    if group.phase != "running" or not group.succeeded or not left:
        return None
    rounds = -(-left // max(1, running))
    return format_time(wall_ms_of(machine.stamp) + round(rounds * _mean_run_ms(group)))


def _render_saga(group: GroupRecord, groups: GroupQueries) -> SagaInfo:
    owed = groups.pending_compensations(group.id) if group.phase in ("undoing", "parked") else []
    return SagaInfo(group.compensated, group.resolved, len(owed), _render_intervention(group, groups, owed))


def _render_intervention(group: GroupRecord, groups: GroupQueries, owed: list[GroupMember]) -> InterventionInfo | None:
    compensation = groups.member(group.compensation_task) if group.phase == "parked" else None
    if compensation is None or not owed:
        return None
    stuck, *left = [SagaStepInfo(step.ref, step.task) for step in owed[: MAX_LISTED_STEPS + 1]]
    return InterventionInfo(stuck, compensation.task, compensation.error, left)


def render_member(member: GroupMember, machine: MachineView) -> GroupMemberInfo:
    live = machine.tasks.get(member.task)
    return GroupMemberInfo(
        id=member.task,
        number=member.number,
        ref=member.ref,
        stage=member.stage,
        handler=member.handler,
        state=member.outcome or (str(live.state) if live is not None else "ready"),
        attempt=member.attempt if live is None else live.attempt,
        peer=(member.peer if live is None else live.peer) or None,
        error=member.error or None,
        undo=member.compensation_state or None,
        undoes=member.compensates or None,
    )


MAX_GRAPH_NODES: Final = 2_000


class GraphNodeInfo(msgspec.Struct):
    id: str
    ref: str
    stage: str
    handler: str
    state: str


class GraphEdgeInfo(msgspec.Struct):
    """`after` begins when `before` has ended. kind: `after`, `undoes`."""

    before: str
    after: str
    kind: str


class GraphInfo(msgspec.Struct):
    group: str
    nodes: list[GraphNodeInfo]
    edges: list[GraphEdgeInfo]
    left_out: int
    """Members beyond the first 2,000."""


def render_graph(
    group: str, members: Sequence[GroupMember], told: Sequence[GroupMemberInfo], left_out: int
) -> GraphInfo:
    nodes = [GraphNodeInfo(one.id, one.ref, one.stage, one.handler, one.state) for one in told]
    edges = [GraphEdgeInfo(before, one.task, "after") for one in members if not one.compensates for before in one.after]
    edges += [GraphEdgeInfo(one.compensates, one.task, "undoes") for one in members if one.compensates]
    return GraphInfo(group, nodes, edges, left_out)


def render_mermaid(graph: GraphInfo) -> str:
    """A flowchart; the state is the class of a node."""
    places = {node.id: f"n{n}" for n, node in enumerate(graph.nodes)}
    lines = ["flowchart TD"]
    lines += [
        f'    {places[node.id]}["{_escape(node.ref)}<br/>{_escape(node.handler)}"]:::{node.state}'
        for node in graph.nodes
    ]
    for edge in graph.edges:
        before = places.get(edge.before)
        if before is None:
            continue  # a task outside the group
        arrow = "-->" if edge.kind == "after" else "-. undone by .->"
        lines.append(f"    {before} {arrow} {places[edge.after]}")
    if graph.left_out:
        lines.append(f'    more["{graph.left_out} more"]')
    lines += [f"    classDef {state} {style}" for state, style in _STYLES.items()]
    return "\n".join(lines) + "\n"


def _escape(text: str) -> str:
    return text.replace("&", "&amp;").replace('"', "&quot;").replace("<", "&lt;").replace(">", "&gt;")


_STYLES: Final = {
    "succeeded": "fill:#c8e6c9",
    "failed": "fill:#ffcdd2",
    "cancelled": "fill:#e0e0e0",
    "running": "fill:#bbdefb",
}
