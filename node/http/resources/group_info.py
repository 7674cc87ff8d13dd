"""Converts groups to responses: status, members and the dependency graph.

Invariants:
- Each response is rendered from one consistent view of the state.
- Finished members are read from the group's records, which outlive the tasks in the state machine.
- User-supplied text in Mermaid output is quoted and escaped, so it cannot inject diagram syntax.
"""

from collections.abc import Sequence
from typing import Final

from quorate.api.groups import (
    GraphEdgeInfo,
    GraphInfo,
    GraphNodeInfo,
    GroupInfo,
    GroupMemberInfo,
    GroupPeerInfo,
    InterventionInfo,
    SagaInfo,
    SagaStepInfo,
    WorkQueueInfo,
)
from quorate.consensus.fsm import StateMachine
from quorate.consensus.fsm.queries.groups import GroupQueries
from quorate.consensus.fsm.records.groups import GroupMember, GroupRecord
from quorate.consensus.protocol.rejections import expand_message
from quorate.node.http.serialization import WireTime, format_hlc, format_time
from quorate.node.security.authorization import Caller
from quorate.scheduling.model.group import GroupVerdict, verdict_of
from quorate.scheduling.model.task import State

MAX_LISTED_STEPS: Final = 100

MAX_GRAPH_NODES: Final = 2_000
_STYLES: Final = {
    "succeeded": "fill:#c8e6c9",
    "failed": "fill:#ffcdd2",
    "cancelled": "fill:#e0e0e0",
    "running": "fill:#bbdefb",
}


def render_group(group: GroupRecord, machine: StateMachine, now_ms: int, caller: Caller) -> GroupInfo:
    """Render a group. A caller that may change it but not read it gets none of its members' errors."""
    info = _render_group(group, machine, now_ms)
    if not caller.allows("read", group.namespace):
        info.cause = None
        if info.saga is not None:
            info.saga.intervention = None
        if group.principal != caller.principal:
            info.key, info.labels = None, {}
    return info


def _render_group(group: GroupRecord, machine: StateMachine, now_ms: int) -> GroupInfo:
    groups = machine.groups
    states = groups.live_counts(group.id)
    counts = {str(state): count for state, count in sorted(states.items())}
    finished = {"succeeded": group.succeeded, "failed": group.failed, "cancelled": group.cancelled}
    counts.update({name: count for name, count in finished.items() if count})
    saga = _render_saga(group, groups) if group.mode == "saga" else None
    return GroupInfo(
        id=group.id,
        name=group.name,
        mode=group.mode,
        namespace=group.namespace,
        health=health_of(group, groups),
        phase=group.phase,
        outcome=group.outcome or None,
        cause=expand_message(group.cause) or None,
        progress=_progress(group, saga),
        members=group.members,
        counts=counts,
        peers=_count_by_peer(group, groups),
        failovers=group.failovers,
        mean_run_s=_mean_run_ms(group) / 1000 if group.succeeded else None,
        estimated_end_at=_estimated_end(group, states.get(State.RUNNING, 0), now_ms),
        max_parallel=group.max_parallel or None,
        failure_tolerance=group.tolerance_percent,
        open=group.open,
        config=group.config or None,
        labels=group.labels or {},
        key=group.key or None,
        principal=group.principal,
        submitted_at=format_hlc(group.submitted_stamp),
        ended_at=format_hlc(group.ended_stamp) if group.ended_stamp else None,
        saga=saga,
        work_queue=WorkQueueInfo(group.items, group.items_done) if group.mode == "worker_pool" else None,
    )


def health_of(group: GroupRecord, groups: GroupQueries) -> GroupVerdict:
    incidents = group.failed + group.failovers + groups.live_counts(group.id).get(State.HELD, 0)
    return verdict_of(group.phase, group.outcome, incidents)


def _progress(group: GroupRecord, saga: SagaInfo | None) -> float:
    """Return the percentage of the group's tasks and compensations that have finished.

    A running `worker_pool` counts work items instead.
    """
    if group.mode == "worker_pool" and group.phase != "ended" and group.items:
        return round(100 * group.items_done / group.items, 1)
    ended = group.succeeded + group.failed + group.cancelled
    undone, pending = (0, 0) if saga is None else (saga.compensated + saga.resolved, saga.pending)
    return round(100 * (ended + undone) / (group.members + undone + pending), 1)


def _count_by_peer(group: GroupRecord, groups: GroupQueries) -> dict[str, GroupPeerInfo]:
    counts = {peer: GroupPeerInfo(0, succeeded, failed) for peer, (succeeded, failed) in sorted(group.by_peer.items())}
    if group.phase != "ended":
        for peer, running in groups.running_by_peer(group.id).items():
            counts.setdefault(peer, GroupPeerInfo()).running = running
    return counts


def _mean_run_ms(group: GroupRecord) -> float:
    return group.ran_ms / group.succeeded


def _estimated_end(group: GroupRecord, running: int, now_ms: int) -> WireTime:
    """Estimate the completion time from the mean run time and the current concurrency."""
    remaining = group.members - group.succeeded - group.failed - group.cancelled
    if group.phase != "running" or not group.succeeded or not remaining:
        return None
    waves = -(-remaining // max(1, running))
    return format_time(now_ms + round(waves * _mean_run_ms(group)))


def _render_saga(group: GroupRecord, groups: GroupQueries) -> SagaInfo:
    pending = groups.pending_compensations(group.id) if group.phase in ("compensating", "parked") else []
    return SagaInfo(group.compensated, group.resolved, len(pending), _render_intervention(group, groups, pending))


def _render_intervention(
    group: GroupRecord, groups: GroupQueries, pending: list[GroupMember]
) -> InterventionInfo | None:
    compensation = groups.member(group.compensation_task) if group.phase == "parked" else None
    if compensation is None or not pending:
        return None
    stuck, *remaining = [SagaStepInfo(step.ref, step.task) for step in pending[: MAX_LISTED_STEPS + 1]]
    return InterventionInfo(stuck, compensation.task, expand_message(compensation.error), remaining)


def render_member(member: GroupMember, machine: StateMachine) -> GroupMemberInfo:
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
        error=expand_message(member.error) or None,
        compensation_state=member.compensation_state or None,
        compensates=member.compensates or None,
    )


def render_graph(
    group: str, members: Sequence[GroupMember], infos: Sequence[GroupMemberInfo], omitted: int
) -> GraphInfo:
    nodes = [GraphNodeInfo(member.id, member.ref, member.stage, member.handler, member.state) for member in infos]
    edges = [
        GraphEdgeInfo(before, member.task, "after")
        for member in members
        if not member.compensates
        for before in member.after
    ]
    edges += [GraphEdgeInfo(member.compensates, member.task, "compensates") for member in members if member.compensates]
    return GraphInfo(group, nodes, edges, omitted)


def render_mermaid(graph: GraphInfo) -> str:
    """Render the graph as a Mermaid flowchart, with each node styled by its state."""
    node_ids = {node.id: f"n{n}" for n, node in enumerate(graph.nodes)}
    lines = ["flowchart TD"]
    lines += [
        f'    {node_ids[node.id]}["{_escape(node.ref)}<br/>{_escape(node.handler)}"]:::{node.state}'
        for node in graph.nodes
    ]
    for edge in graph.edges:
        before = node_ids.get(edge.before)
        if before is None:
            continue  # The dependency is outside the group.
        arrow = "-->" if edge.kind == "after" else "-. compensated by .->"
        lines.append(f"    {before} {arrow} {node_ids[edge.after]}")
    if graph.omitted:
        lines.append(f'    more["{graph.omitted} more"]')
    lines += [f"    classDef {state} {style}" for state, style in _STYLES.items()]
    return "\n".join(lines) + "\n"


def _escape(text: str) -> str:
    return text.replace("&", "&amp;").replace('"', "&quot;").replace("<", "&lt;").replace(">", "&gt;")
