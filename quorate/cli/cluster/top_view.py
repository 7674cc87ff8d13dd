"""Render the screen of `quorate top`. User-supplied names are stripped of control characters."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from typing import TYPE_CHECKING

from rich.console import Group, RenderableType
from rich.table import Table
from rich.text import Text

from quorate.api.cluster import ClusterInfo, MemberInfo
from quorate.cli.common.output import format_value

if TYPE_CHECKING:
    from quorate.api.tasks import TaskInfo
    from quorate.cli.cluster.top import ClusterSample

ALERT_STYLE = "bold red"
HEADER_LINES = 7
"""The number of screen lines used by headings and summaries, which are unavailable for listing peers and tasks."""


def render(sample: ClusterSample, height: int | None, last_error: str = "") -> RenderableType:
    """Render the cluster's status in at most `height` lines, with a count of the tasks that do not fit.

    `last_error` is set if the latest refresh failed and the sample is stale.
    """
    peers = sample.cluster.peers
    max_rows = len(sample.running) if height is None else max(0, height - HEADER_LINES - len(peers))
    hidden = len(sample.running) - max_rows
    parts: list[RenderableType] = [_status_line(sample.cluster, last_error), _task_summary(sample), ""]
    parts.append(_table(("peer", "state", "region", "running", "lag", "version"), map(_peer_row, peers)))
    tasks = map(_task_row, sample.running[:max_rows])
    parts += ["", _table(("task", "handler", "namespace", "peer", "attempt", "elapsed"), tasks)]
    if hidden > 0:
        parts.append(Text(f"and {hidden:,} more", style="dim"))
    return Group(*parts)


def _status_line(cluster: ClusterInfo, last_error: str) -> Text:
    line = Text.assemble((format_value(cluster.cluster), "bold"), f" (via {cluster.peer}): ")
    if cluster.shard:
        line.append(f"shard {cluster.shard}, ")
    if cluster.leader:
        line.append(f"leader {cluster.leader}, term {cluster.term}")
    else:
        line.append("no leader", style=ALERT_STYLE)
    if cluster.unreachable:
        line.append(f"; cannot reach {', '.join(cluster.unreachable)}", style=ALERT_STYLE)
    for shard in cluster.shards:
        if shard.state != "ok":
            line.append(f"; shard {shard.name}: {shard.state.replace('_', ' ')}", style=ALERT_STYLE)
    if last_error:
        line.append(f"; refresh failed: {format_value(last_error)}", style=ALERT_STYLE)
    return _one_line(line)


def _task_summary(sample: ClusterSample) -> Text:
    by_state = ", ".join(f"{count:,} {state}" for state, count in sorted(sample.cluster.tasks.items()))
    summary = f"{sample.cluster.live_tasks:,} unfinished tasks" + (f": {by_state}" if by_state else "")
    if sample.accepted_per_s is not None:
        summary += f"; {sample.accepted_per_s:,g}/s accepted, {sample.ended_per_s:,g}/s ended"
    return _one_line(Text(summary))


def _one_line(text: Text) -> Text:
    text.no_wrap, text.overflow = True, "ellipsis"
    return text


def _peer_row(peer: MemberInfo) -> Sequence[str | Text]:
    state = peer.state if peer.connected else Text("unreachable", style=ALERT_STYLE)
    lag = "" if peer.lag is None else f"{peer.lag:,}"
    running = f"{peer.running} of {peer.slots}"
    return peer.id, state, format_value(peer.region), running, lag, format_value(peer.version)


def _task_row(task: TaskInfo) -> Sequence[str | Text]:
    ran_s = 0.0 if task.started_at is None else max(0.0, (datetime.now(UTC) - task.started_at).total_seconds())
    attempt = Text(f"{task.attempt} (retry)", style="yellow") if task.attempt > 1 else str(task.attempt)
    return (
        task.id,
        format_value(task.handler),
        format_value(task.namespace),
        task.peer or "",
        attempt,
        _format_duration(ran_s),
    )


def _format_duration(seconds: float) -> str:
    minutes, rest = divmod(int(seconds), 60)
    hours, minutes = divmod(minutes, 60)
    return f"{hours}:{minutes:02}:{rest:02}" if hours else f"{minutes}:{rest:02}" if minutes else f"{seconds:.1f} s"


def _table(columns: Iterable[str], rows: Iterable[Sequence[str | Text]]) -> Table:
    """Build a table whose rows never wrap."""
    table = Table(box=None, pad_edge=False, header_style="bold")
    for column in columns:
        table.add_column(column.upper(), no_wrap=True, overflow="ellipsis")
    for row in rows:
        table.add_row(*(cell if isinstance(cell, Text) else Text(cell) for cell in row))
    return table
