"""`quorate top`: the cluster at work, looked at again and again.

Laws:
- It looks at what one peer knows by itself, so it works without a majority too, and costs the others nothing.
- Once it shows something it goes on through whatever happens to peers: who cannot be reached is asked again.
"""

from __future__ import annotations  # the client is imported when a command connects

import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime
from itertools import count, islice
from typing import TYPE_CHECKING

import click
import msgspec

from quorate.cli.common.connection import CliConnection, with_connection
from quorate.errors import QuorateError

if TYPE_CHECKING:
    from quorate.client.protocol.responses import TaskInfo
    from quorate.client.sync import Client

MAX_RUNNING_TASKS = 200
"""Running tasks that are looked at, the newest: more than a screen shows."""
_LATEST = datetime.max.replace(tzinfo=UTC)


class MemberSummary(msgspec.Struct, frozen=True):
    id: str
    connected: bool = True
    duty: str = ""
    region: str | None = None
    running: int = 0
    slots: int = 0
    behind: int | None = None
    version: str | None = None


class ClusterSummary(msgspec.Struct, frozen=True):
    """Of what `GET /v1/cluster` tells; what an older peer leaves out is empty."""

    leader: str | None = None
    cluster: str = ""
    peer: str = ""
    term: int = 0
    peers: list[MemberSummary] = []
    partitions: list[str] = []
    live_tasks: int = 0
    accepted: int = 0
    ended: int = 0
    tasks: dict[str, int] = {}


class ClusterSample(msgspec.Struct, frozen=True):
    """`running`: what has run longest comes first. Rates are per second since the look before, None at the first."""

    cluster: ClusterSummary
    running: list[TaskInfo]
    accepted_per_s: float | None = None
    ended_per_s: float | None = None


class ClusterSampler:
    """At one cluster."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._previous: tuple[float, ClusterSummary] | None = None

    def sample(self) -> ClusterSample:
        """Raises QuorateError."""
        cluster, at = msgspec.convert(self._client.cluster(), ClusterSummary), time.monotonic()
        found = islice(self._client.tasks(state="running", consistency="stale"), MAX_RUNNING_TASKS)
        running = sorted(found, key=lambda task: (task.started_at or _LATEST, task.id))
        before, self._previous = self._previous, (at, cluster)
        if before is None:
            return ClusterSample(cluster, running)
        then, passed_s = before[1], at - before[0]
        accepted = (cluster.accepted - then.accepted) / passed_s
        ended = (cluster.ended - then.ended) / passed_s
        # Not below zero: the peer that answers now may lag behind the one that did before.
        return ClusterSample(cluster, running, round(max(0.0, accepted), 1), round(max(0.0, ended), 1))


@click.command()
@click.option(
    "--every",
    type=click.FloatRange(0.1, 3600),
    default=2.0,
    show_default=True,
    metavar="S",
    help="Seconds between looks.",
)
@click.option(
    "--looks",
    type=click.IntRange(1),
    metavar="N",
    help="End after so many (default: on a terminal go on until Ctrl-C, else one).",
)
@with_connection
def top(connection: CliConnection, every: float, looks: int | None) -> None:
    """Watch the cluster at work: who leads, what waits, what runs where and for how long.

    With -o json each look is one line.
    """
    if looks is None and not sys.stdout.isatty():
        looks = 1
    with connection.client() as client:
        turns = _ticks(every, looks)
        if connection.output.is_json:
            looking = ClusterSampler(client)
            for _ in turns:
                connection.output.line(looking.sample())
        else:
            _watch(ClusterSampler(client), turns)


def _ticks(every_s: float, looks: int | None) -> Iterator[int]:
    for number in count() if looks is None else range(looks):
        if number:
            time.sleep(every_s)
        yield number


def _watch(looking: ClusterSampler, turns: Iterator[int]) -> None:
    """On a terminal it has the screen for itself until Ctrl-C, which is its normal end."""
    from rich.console import Console
    from rich.live import Live

    from quorate.cli.cluster.top_view import render

    console = Console()
    if not console.is_terminal:
        for _ in turns:
            console.print(render(looking.sample(), None))
        return
    next(turns)
    seen = looking.sample()  # who cannot be reached from the start is told of as by any other command
    with suppress(KeyboardInterrupt), Live(console=console, screen=True, auto_refresh=False) as screen:
        screen.update(render(seen, console.height), refresh=True)
        for _ in turns:
            trouble = ""
            try:
                seen = looking.sample()
            except QuorateError as error:
                trouble = str(error)
            screen.update(render(seen, console.height, trouble), refresh=True)


COMMANDS = {"top": top}
