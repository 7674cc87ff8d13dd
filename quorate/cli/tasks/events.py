"""The `quorate events` command."""

from collections.abc import Iterator
from datetime import datetime
from typing import TYPE_CHECKING, Any

import click

from quorate.cli.common.connection import CliConnection, with_connection
from quorate.cli.common.filters import STREAM_FILTERS
from quorate.cli.common.help import examples
from quorate.cli.common.options import with_options
from quorate.cli.common.output import format_value, to_dict
from quorate.client.protocol.sse import LAST_EVENT_OF_ENTRY
from quorate.scheduling.model.task import TERMINAL_STATES

if TYPE_CHECKING:
    from quorate.client.sync import Client


@click.command(epilog=examples("events 01JD2X5Q8ZK4M7N9P3R6T1V0WB", "events --follow --state failed"))
@click.argument("task", metavar="[ID]", required=False)
@click.option("-f", "--follow", is_flag=True, help="Keep printing new events. With ID, stop when the task finishes.")
@click.option("--after", default="", metavar="INDEX.N", help="Resume the stream after this event ID.")
@with_options(STREAM_FILTERS)
@with_connection
def events(connection: CliConnection, task: str | None, follow: bool, after: str, **filters: Any) -> None:
    """Show a task's timeline, or stream all cluster events.

    In a sharded cluster, a stream covers one shard. Select it with --namespace or --shard.
    """
    if task is None and not follow:
        raise click.UsageError("Specify a task ID, or use --follow to stream all events.")
    if task is not None and (after or any(filters.values())):
        raise click.UsageError("--after and filters cannot be used with a task ID.")
    with connection.client() as client:
        if task is None:
            for event in client.events(after, **filters):
                _print(connection, {"id": event.id, "event": event.kind, **event.data})
        else:
            for entry in _task_events(connection, client, task, follow=follow):
                _print(connection, entry)


def _task_events(connection: CliConnection, client: "Client", task: str, *, follow: bool) -> Iterator[dict[str, Any]]:
    if not follow:
        yield from _read_events(client, task, None)
        return
    status = client.cluster()
    shard_map = client.shards().to_map() if status.shard else None
    if shard_map is None:
        yield from _read_events(client, task, status.commit_index)
        return
    with connection.client(shard=shard_map.shard_of_id(task)) as selected:  # Each shard has its own log and events.
        yield from _read_events(selected, task, selected.cluster().commit_index)


def _read_events(client: "Client", task: str, index: int | None) -> Iterator[dict[str, Any]]:
    """Yield a task's timeline and then, unless `index` is None, its events after that log index."""
    seen = set()
    for entry in client.timeline(task):
        seen.add((entry.kind, entry.at, entry.attempt))
        yield to_dict(entry) | {"at": entry.at.isoformat(timespec="milliseconds").replace("+00:00", "Z")}
    if index is None or client.task(task).info().has_ended:
        return
    # The stream starts before the timeline was read, so skip the events that were already printed.
    for event in client.events(f"{index}.{LAST_EVENT_OF_ENTRY}"):
        data = event.data
        if (
            data.get("task") == task
            and (data["kind"], datetime.fromisoformat(data["at"]), data.get("attempt")) not in seen
        ):
            yield {name: data.get(name) for name in ("kind", "at", "attempt", "peer", "detail")}
            if data["state"] in TERMINAL_STATES:
                return


def _print(connection: CliConnection, event: dict[str, Any]) -> None:
    if connection.output.is_json:
        connection.output.line(event)
        return
    first = (event.get("at"), event.get("kind") or event.get("event"))
    rest = (
        f"{name}={format_value(value)}"
        for name, value in event.items()
        if name not in ("at", "kind") and format_value(value)
    )
    click.echo("  ".join([f"{format_value(first[0]):<24}", f"{format_value(first[1]):<12}", *rest]).rstrip())
