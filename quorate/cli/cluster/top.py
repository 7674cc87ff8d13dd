"""The `quorate top` command.

It reads the local state of one peer per shard, so it works without a quorum. After the first
successful sample, connection errors are displayed and retried.
"""

from __future__ import annotations

import sys
import time
import warnings
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING

import click
import msgspec
from rich.console import Console, Group, RenderableType
from rich.live import Live
from rich.table import Column, Table
from rich.text import Text

from quorate.api.cluster import ClusterInfo, MemberInfo
from quorate.cli.common.connection import CliConnection, ClientCommand
from quorate.cli.common.options import Seconds
from quorate.cli.common.output import format_value
from quorate.errors import IncompleteListWarning, QuorateError

if TYPE_CHECKING:
    from quorate.api.tasks import TaskInfo
    from quorate.client.sync import Client

MAX_RUNNING_TASKS = 200
"""Maximum number of running tasks to fetch, which is more than fit on a screen."""
_LATEST = datetime.max.replace(tzinfo=UTC)


class ClusterSample(msgspec.Struct):
    """The cluster data shown in one refresh of `quorate top`.

    `running` lists the running tasks by start time. The task rates are None at first, because they need two samples.
    """

    cluster: ClusterInfo
    running: list[TaskInfo]
    accepted_per_s: float | None = None
    ended_per_s: float | None = None


def sample_cluster(client: Client, interval_s: float, may_fail: bool) -> Iterator[tuple[ClusterSample, str]]:
    """Yield a sample after each interval. With `may_fail`, an error after the first sample repeats the previous one."""
    sample = _take_sample(client)
    sampled_at = time.monotonic()
    last_error = ""
    while True:
        yield sample, last_error
        time.sleep(interval_s)
        try:
            previous = sample.cluster
            sample = _take_sample(client)
            last_error = ""
        except QuorateError as error:
            if not may_fail:
                raise
            last_error = str(error)
            continue
        elapsed_s = time.monotonic() - sampled_at
        sampled_at = time.monotonic()
        if previous.shard == sample.cluster.shard:
            # Clamp rates at zero, because this peer may lag behind the one that served the previous sample.
            sample.accepted_per_s = round(max(0, sample.cluster.accepted - previous.accepted) / elapsed_s, 1)
            sample.ended_per_s = round(max(0, sample.cluster.ended - previous.ended) / elapsed_s, 1)


def _take_sample(client: Client) -> ClusterSample:
    cluster = client.cluster(all_shards=True)
    with warnings.catch_warnings(action="ignore", category=IncompleteListWarning):  # The sample has the shards.
        found = list(islice(client.tasks(state="running", consistency="stale"), MAX_RUNNING_TASKS))
    return ClusterSample(cluster, sorted(found, key=lambda task: (task.started_at or _LATEST, task.id)))


@click.command(cls=ClientCommand)
@click.option("--interval", type=Seconds(0.1, 3600), default=2.0, help="Time between refreshes.")
@click.option("--iterations", type=click.IntRange(1), help="Number of refreshes (default: 1 unless on a terminal).")
def top(connection: CliConnection, interval: float, iterations: int | None) -> None:
    """Show a live view of peers and running tasks.

    With -o json, each refresh prints one line. In a sharded cluster, the running tasks are those of all shards, and the
    peers and totals are those of the responding peer's shard.
    """
    console = Console()
    is_json = connection.output.is_json
    is_live = console.is_terminal and not is_json
    limit = iterations or (None if sys.stdout.isatty() else 1)
    samples = islice(sample_cluster(connection.client(), interval, may_fail=is_live), limit)
    if is_live:
        with suppress(KeyboardInterrupt), Live(console=console, screen=True, auto_refresh=False) as screen:
            for sample, last_error in samples:
                screen.update(render(sample, console.height, last_error), refresh=True)
        return
    for sample, _ in samples:
        if is_json:
            connection.output.line(sample)
        else:
            console.print(render(sample, None))


_one_line = partial(Text, no_wrap=True, overflow="ellipsis")

ALERT_STYLE = "bold red"
HEADER_LINES = 7
"""The number of screen lines used by headings and summaries, which are unavailable for listing peers and tasks."""


def render(sample: ClusterSample, height: int | None, last_error: str = "") -> RenderableType:
    """Render the cluster's status in at most `height` lines, with a count of the tasks that do not fit.

    `last_error` is set if the latest refresh failed and the sample is stale.
    """
    peers = sorted(sample.cluster.peers, key=lambda peer: peer.role == "worker")
    max_rows = len(sample.running) if height is None else max(0, height - HEADER_LINES - len(peers))
    hidden = len(sample.running) - max_rows
    parts: list[RenderableType] = [_status_line(sample.cluster, last_error), _task_summary(sample), ""]
    parts.append(_table(("peer", "state", "region", "running", "lag", "version"), map(_peer_row, peers)))
    tasks = map(_task_row, sample.running[:max_rows])
    parts += ["", _table(("task", "handler", "namespace", "peer", "attempt", "elapsed"), tasks)]
    if len(sample.running) >= MAX_RUNNING_TASKS:
        omitted = f"at least {hidden:,}" if hidden > 0 else "possibly"
        parts.append(Text(f"and {omitted} more", style="dim"))
    elif hidden > 0:
        parts.append(Text(f"and {hidden:,} more", style="dim"))
    return Group(*parts)


def _status_line(cluster: ClusterInfo, last_error: str) -> Text:
    line = _one_line().append(format_value(cluster.cluster), "bold").append(f" (via {cluster.peer}): ")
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
    return line


def _task_summary(sample: ClusterSample) -> Text:
    by_state = ", ".join(f"{count:,} {state}" for state, count in sorted(sample.cluster.tasks.items()))
    summary = f"{sample.cluster.live_tasks:,} unfinished tasks" + (f": {by_state}" if by_state else "")
    if sample.accepted_per_s is not None:
        summary += f"; {sample.accepted_per_s:,g}/s accepted, {sample.ended_per_s:,g}/s ended"
    return _one_line(summary)


def _peer_row(peer: MemberInfo) -> Sequence[str | Text]:
    state = peer.state if peer.connected or peer.role == "worker" else Text("unreachable", style=ALERT_STYLE)
    lag = "" if peer.lag is None else f"{peer.lag:,}"
    running = f"{peer.running} of {peer.slots}"
    return peer.id, state, format_value(peer.region), running, lag, format_value(peer.version)


def _task_row(task: TaskInfo) -> Sequence[str | Text]:
    ran_s = 0.0 if task.started_at is None else max(0.0, (datetime.now(UTC) - task.started_at).total_seconds())
    attempt = Text(f"{task.attempt} (retry)", style="yellow") if task.attempt > 1 else str(task.attempt)
    handler = format_value(task.handler)
    namespace = format_value(task.namespace)
    return task.id, handler, namespace, task.peer or "", "" if task.workflow else attempt, _format_duration(ran_s)


def _format_duration(seconds: float) -> str:
    minutes, rest = divmod(int(seconds), 60)
    hours, minutes = divmod(minutes, 60)
    return f"{hours}:{minutes:02}:{rest:02}" if hours else f"{minutes}:{rest:02}" if minutes else f"{seconds:.1f} s"


def _table(columns: Iterable[str], rows: Iterable[Sequence[str | Text]]) -> Table:
    """Build a table whose rows never wrap."""
    headings = (Column(name.upper(), no_wrap=True) for name in columns)
    table = Table(*headings, box=None, pad_edge=False, header_style="bold")
    for row in rows:
        table.add_row(*map(Text.assemble, row))
    return table
