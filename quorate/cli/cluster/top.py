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
from itertools import count, islice
from typing import TYPE_CHECKING

import click
import msgspec
from rich.console import Group, RenderableType
from rich.table import Table
from rich.text import Text

from quorate.api.cluster import ClusterInfo, MemberInfo
from quorate.cli.common.connection import CliConnection, with_connection
from quorate.cli.common.output import format_value
from quorate.errors import IncompleteListWarning, QuorateError

if TYPE_CHECKING:
    from quorate.api.tasks import TaskInfo
    from quorate.client.sync import Client

MAX_RUNNING_TASKS = 200
"""Maximum number of running tasks to fetch, which is more than fit on a screen."""
_LATEST = datetime.max.replace(tzinfo=UTC)


class ClusterSample(msgspec.Struct, frozen=True):
    """The cluster data shown in one refresh of `quorate top`.

    `running` lists the running tasks by start time. The task rates are None at first, because they need two samples.
    """

    cluster: ClusterInfo
    running: list[TaskInfo]
    accepted_per_s: float | None = None
    ended_per_s: float | None = None


class ClusterSampler:
    """Polls a cluster and computes rates between consecutive samples."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._previous: tuple[float, ClusterInfo] | None = None

    def sample(self) -> ClusterSample:
        cluster, at = self._client.cluster(all_shards=True), time.monotonic()
        with warnings.catch_warnings(action="ignore", category=IncompleteListWarning):  # The sample has the shards.
            found = list(islice(self._client.tasks(state="running", consistency="stale"), MAX_RUNNING_TASKS))
        running = sorted(found, key=lambda task: (task.started_at or _LATEST, task.id))
        before, self._previous = self._previous, (at, cluster)
        if before is None or before[1].shard != cluster.shard:
            return ClusterSample(cluster, running)
        previous, elapsed_s = before[1], at - before[0]
        accepted = (cluster.accepted - previous.accepted) / elapsed_s
        ended = (cluster.ended - previous.ended) / elapsed_s
        # Clamp rates at zero, because this peer may lag behind the one that served the previous sample.
        return ClusterSample(cluster, running, round(max(0.0, accepted), 1), round(max(0.0, ended), 1))


@click.command()
@click.option(
    "--interval",
    type=click.FloatRange(0.1, 3600),
    default=2.0,
    show_default=True,
    metavar="SECONDS",
    help="Time between refreshes.",
)
@click.option(
    "--iterations",
    type=click.IntRange(1),
    metavar="N",
    help="Exit after N refreshes (default: unlimited on a terminal, otherwise 1).",
)
@with_connection
def top(connection: CliConnection, interval: float, iterations: int | None) -> None:
    """Show a live view of peers and running tasks.

    With -o json, each refresh prints one line. In a sharded cluster, the running tasks are those of all shards, and the
    peers and totals are those of the responding peer's shard.
    """
    if iterations is None and not sys.stdout.isatty():
        iterations = 1
    with connection.client() as client:
        ticks = _ticks(interval, iterations)
        if connection.output.is_json:
            sampler = ClusterSampler(client)
            for _ in ticks:
                connection.output.line(sampler.sample())
        else:
            _watch(ClusterSampler(client), ticks)


def _ticks(interval_s: float, iterations: int | None) -> Iterator[int]:
    for number in count() if iterations is None else range(iterations):
        if number:
            time.sleep(interval_s)
        yield number


def _watch(sampler: ClusterSampler, ticks: Iterator[int]) -> None:
    """Keep refreshing the cluster view. On a terminal, use the full screen and treat Ctrl-C as a normal exit."""
    from rich.console import Console
    from rich.live import Live

    console = Console()
    if not console.is_terminal:
        for _ in ticks:
            console.print(render(sampler.sample(), None))
        return
    next(ticks)
    sample = sampler.sample()  # A connection error in the first sample ends the command.
    with suppress(KeyboardInterrupt), Live(console=console, screen=True, auto_refresh=False) as screen:
        screen.update(render(sample, console.height), refresh=True)
        for _ in ticks:
            last_error = ""
            try:
                sample = sampler.sample()
            except QuorateError as error:
                last_error = str(error)
            screen.update(render(sample, console.height, last_error), refresh=True)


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
