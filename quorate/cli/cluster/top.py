"""The `quorate top` command.

It reads the local state of one peer per shard, so it works without a quorum. After the first
successful sample, connection errors are displayed and retried.
"""

from __future__ import annotations

import sys
import time
import warnings
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime
from itertools import count, islice
from typing import TYPE_CHECKING

import click
import msgspec

from quorate.api.cluster import ClusterInfo
from quorate.cli.common.connection import CliConnection, with_connection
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

    from quorate.cli.cluster.top_view import render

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
