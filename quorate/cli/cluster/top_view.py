"""What `quorate top` shows of one look.

Law: it fits the height it is given; what is left out is counted. Whatever users named is shown without control
characters.
"""

from __future__ import annotations  # looks are made by `top`, which draws with this

from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from typing import TYPE_CHECKING

from rich.console import Group, RenderableType
from rich.table import Table
from rich.text import Text

from quorate.cli.common.output import format_value

if TYPE_CHECKING:
    from quorate.cli.cluster.top import ClusterSample, ClusterSummary, MemberSummary
    from quorate.client.protocol.responses import TaskInfo

ALERT_STYLE = "bold red"
HEADER_LINES = 7
"""Lines that are neither a peer nor a task."""


def render(look: ClusterSample, height: int | None, trouble: str = "") -> RenderableType:
    """`height`: lines; None: all there is. `trouble`: why this is an old look."""
    peers = look.cluster.peers
    room = len(look.running) if height is None else max(0, height - HEADER_LINES - len(peers))
    left_out = len(look.running) - room
    parts: list[RenderableType] = [_status_line(look.cluster, trouble), _task_summary(look), ""]
    parts.append(_table(("peer", "standing", "region", "running", "behind", "version"), map(_peer_row, peers)))
    tasks = map(_task_row, look.running[:room])
    parts += ["", _table(("task", "handler", "namespace", "peer", "attempt", "for"), tasks)]
    if left_out > 0:
        parts.append(Text(f"and {left_out:,} more", style="dim"))
    return Group(*parts)


def _status_line(cluster: ClusterSummary, trouble: str) -> Text:
    """Who leads, and what is wrong."""
    line = Text.assemble((format_value(cluster.cluster), "bold"), f" as {cluster.peer} sees it: ")
    if cluster.leader:
        line.append(f"{cluster.leader} leads, term {cluster.term}")
    else:
        line.append("nobody leads", style=ALERT_STYLE)
    if cluster.partitions:
        line.append(f"; cannot reach {', '.join(cluster.partitions)}", style=ALERT_STYLE)
    if trouble:
        line.append(f"; seen before this: {format_value(trouble)}", style=ALERT_STYLE)
    return _one_line(line)


def _task_summary(look: ClusterSample) -> Text:
    by_state = ", ".join(f"{count:,} {state}" for state, count in sorted(look.cluster.tasks.items()))
    words = f"{look.cluster.live_tasks:,} live tasks" + (f": {by_state}" if by_state else "")
    if look.accepted_per_s is not None:
        words += f"; {look.accepted_per_s:,g}/s accepted, {look.ended_per_s:,g}/s ended"
    return _one_line(Text(words))


def _one_line(text: Text) -> Text:
    text.no_wrap, text.overflow = True, "ellipsis"
    return text


def _peer_row(peer: MemberSummary) -> Sequence[str | Text]:
    standing = peer.duty if peer.connected else Text("not reached", style=ALERT_STYLE)
    behind = "" if peer.behind is None else f"{peer.behind:,}"
    running = f"{peer.running} of {peer.slots}"
    return peer.id, standing, format_value(peer.region), running, behind, format_value(peer.version)


def _task_row(task: TaskInfo) -> Sequence[str | Text]:
    ran_s = 0.0 if task.started_at is None else max(0.0, (datetime.now(UTC) - task.started_at).total_seconds())
    again = Text(f"{task.attempt} (again)", style="yellow") if task.attempt > 1 else str(task.attempt)
    return (
        task.id,
        format_value(task.handler),
        format_value(task.namespace),
        task.peer or "",
        again,
        _format_duration(ran_s),
    )


def _format_duration(seconds: float) -> str:
    minutes, rest = divmod(int(seconds), 60)
    hours, minutes = divmod(minutes, 60)
    return f"{hours}:{minutes:02}:{rest:02}" if hours else f"{minutes}:{rest:02}" if minutes else f"{seconds:.1f} s"


def _table(columns: Iterable[str], rows: Iterable[Sequence[str | Text]]) -> Table:
    """A line for each row, however narrow the terminal."""
    table = Table(box=None, pad_edge=False, header_style="bold")
    for column in columns:
        table.add_column(column.upper(), no_wrap=True, overflow="ellipsis")
    for row in rows:
        table.add_row(*(cell if isinstance(cell, Text) else Text(cell) for cell in row))
    return table
