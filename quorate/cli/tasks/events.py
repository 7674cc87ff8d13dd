"""The `quorate events` and `quorate logs` commands."""

from collections.abc import Iterator
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

import click

from quorate.cli.common.connection import CliConnection, with_connection
from quorate.cli.common.help import examples
from quorate.cli.common.options import CONSISTENCY, STREAM_FILTERS, with_options
from quorate.cli.common.output import format_value, to_dict
from quorate.client.protocol.sse import LAST_EVENT_OF_ENTRY
from quorate.conversion.text import strip_control_characters
from quorate.scheduling.model.task import TERMINAL_STATES

if TYPE_CHECKING:
    from quorate.api.explain import AttemptLogInfo, LogLineInfo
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
    shard_map = client.operations.shards().to_map() if status.shard else None
    if shard_map is None:
        yield from _read_events(client, task, status.commit_index)
        return
    with connection.client(shard=shard_map.shard_of_id(task)) as selected:  # Each shard has its own log and events.
        yield from _read_events(selected, task, selected.cluster().commit_index)


def _read_events(client: "Client", task: str, index: int | None) -> Iterator[dict[str, Any]]:
    """Yield a task's timeline and then, unless `index` is None, its events after that log index."""
    seen = set()
    for entry in client.diagnostics.timeline(task):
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


@click.command(epilog=examples("logs 01JD2X5Q8ZK4M7N9P3R6T1V0WB", "logs 01JD2X5Q8ZK4M7N9P3R6T1V0WB --follow"))
@click.argument("task", metavar="TASK")
@click.option("-f", "--follow", is_flag=True, help="Keep printing new lines, across retries, until the task ends.")
@click.option("--attempt", type=click.IntRange(min=1), metavar="N", help="Show only this attempt.")
@CONSISTENCY
@with_connection
def logs(connection: CliConnection, task: str, follow: bool, attempt: int | None, consistency: Any) -> None:
    """Show what a task's handler printed or logged.

    The peer that ran an attempt keeps its log. If that peer is unreachable or the log has expired, the output says so
    and continues with the other attempts.
    """
    shown = 0
    with connection.client() as client:
        for part in client.logs(task, attempt=attempt, follow=follow, consistency=consistency):
            if connection.output.is_json:
                for record in _to_records(part):
                    connection.output.line(record)
                continue
            if part.attempt != shown:
                if (
                    not shown
                    and attempt is None
                    and part.attempt > 1
                    and not client.task(task).info(consistency).workflow
                ):
                    _echo("--- Earlier attempts are not in the task's timeline. Use --attempt to show one.")
                _echo(f"=== Attempt {part.attempt}{f' on peer {part.peer}' if part.peer else ''}")
                shown = part.attempt
            if part.status != "available":
                _echo(f"--- {part.detail}")
            for line in part.lines:
                _print_line(line)
    if not shown and not connection.output.is_json:
        click.echo("The task has logged nothing.", err=True)


def _to_records(part: "AttemptLogInfo") -> list[dict[str, Any]]:
    fields = {"attempt": part.attempt, "peer": part.peer, "status": part.status}
    return [fields | to_dict(line) for line in part.lines] or [fields | {"detail": part.detail}]


def _print_line(line: "LogLineInfo") -> None:
    if line.dropped_lines:
        _echo(f"--- {line.dropped_lines:,} lines ({line.dropped_bytes:,} bytes) were dropped.")
    at = line.at.astimezone(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
    suffix = f" [{line.truncated_bytes:,} bytes truncated]" if line.truncated_bytes else ""
    _echo(f"{at} {line.level.upper():<8} [{line.source}] {line.text}{suffix}")


def _echo(text: str) -> None:
    click.echo(strip_control_characters(text))
