"""The `quorate events` and `quorate logs` commands."""

from collections.abc import Generator
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

import click

from quorate.api.events import LAST_EVENT_OF_ENTRY
from quorate.cli.common.connection import CliConnection, ClientCommand
from quorate.cli.common.help import examples
from quorate.cli.common.options import CONSISTENCY, STREAM_FILTERS, with_options
from quorate.cli.common.output import format_value, to_dict, warn
from quorate.conversion.text import strip_control_characters
from quorate.scheduling.model.task import TERMINAL_STATES

if TYPE_CHECKING:
    from quorate.api.explain import LogLineInfo
    from quorate.client.sync import Client


@click.command(
    cls=ClientCommand, epilog=examples("events 01JD2X5Q8ZK4M7N9P3R6T1V0WB", "events --follow --state failed")
)
@click.argument("task", metavar="[ID]", required=False)
@click.option("-f", "--follow", is_flag=True, help="Keep printing new events. With ID, stop when the task finishes.")
@click.option("--after", default="", metavar="INDEX.N", help="Resume the stream after this event ID.")
@with_options(STREAM_FILTERS)
def events(connection: CliConnection, task: str | None, follow: bool, after: str, **filters: Any) -> None:
    """Show a task's timeline, or stream all cluster events.

    In a sharded cluster, a stream covers one shard. Select it with --namespace or --shard.
    """
    if task is None and not follow:
        raise click.UsageError("Specify a task ID, or use --follow to stream all events.")
    if task is not None and (after or any(filters.values())):
        raise click.UsageError("--after and filters cannot be used with a task ID.")
    client = connection.client()
    if task is None:
        entries = ({"id": event.id, "event": event.kind, **event.data} for event in client.events(after, **filters))
    else:
        task = connection.resolve_task(task)
        if follow and (shard_map := client.operations.shards().to_map()):  # Each shard has its own log and events.
            client = connection.client(shard=shard_map.shard_of_id(task))
        entries = _read_events(client, task, client.cluster().commit_index if follow else None)
        if not connection.output.is_json and client.task(task).info().workflow:
            entries = (entry | {"attempt": None} for entry in entries)
    for entry in entries:
        _print(connection, entry)


def _read_events(client: "Client", task: str, index: int | None) -> Generator[dict[str, Any], None, None]:
    """Yield a task's timeline and then, unless `index` is None, its events after that log index."""
    seen = set()
    for entry in client.diagnostics.timeline(task):
        seen.add((entry.kind, entry.at, entry.attempt))
        yield to_dict(entry) | {"at": _format_time(entry.at)}
    if index is None or client.task(task).info().has_ended:
        return
    # The stream starts before the timeline was read, so skip the events that were already printed.
    for event in client.events(f"{index}.{LAST_EVENT_OF_ENTRY}"):
        data = event.data
        if event.kind != "task" or data.get("task") != task:
            continue
        if (data["kind"], datetime.fromisoformat(data["at"]), data.get("attempt")) not in seen:
            yield {name: data.get(name) for name in ("kind", "at", "attempt", "peer", "detail")}
            if data["state"] in TERMINAL_STATES:
                return


def _print(connection: CliConnection, event: dict[str, Any]) -> None:
    if connection.output.is_json:
        connection.output.line(event)
        return
    fields = {name: text for name, value in event.items() if (text := format_value(value))}
    at = fields.pop("at", "")
    kind = fields.pop("kind", fields.get("event", ""))
    click.echo("  ".join([f"{at:<24}", f"{kind:<12}", *(f"{name}={text}" for name, text in fields.items())]).rstrip())


@click.command(
    cls=ClientCommand, epilog=examples("logs 01JD2X5Q8ZK4M7N9P3R6T1V0WB", "logs 01JD2X5Q8ZK4M7N9P3R6T1V0WB --follow")
)
@click.argument("task", metavar="TASK")
@click.option("-f", "--follow", is_flag=True, help="Keep printing new lines, across retries, until the task ends.")
@click.option("--attempt", type=click.IntRange(min=1), metavar="N", help="Show only this attempt.")
@CONSISTENCY
def logs(connection: CliConnection, task: str, follow: bool, attempt: int | None, consistency: Any) -> None:
    """Show what a task's handler printed or logged.

    The peer that ran an attempt keeps its log. If that peer is unreachable or the log has expired, the output says so
    and continues with the other attempts.
    """
    task = connection.resolve_task(task, consistency)
    client = connection.client()
    shown = 0
    is_joined = attempt is None and client.task(task).info(consistency).workflow is not None
    for part in client.logs(task, attempt=attempt, follow=follow, consistency=consistency):
        if connection.output.is_json:
            fields = {"attempt": part.attempt, "peer": part.peer, "status": part.status}
            for record in list(map(to_dict, part.lines)) or [{"detail": part.detail}]:
                connection.output.line(fields | record)
            continue
        if not shown and attempt is None and part.attempt > 1 and not is_joined:
            _echo("--- Earlier attempts are not in the task's timeline. Use --attempt to show one.")
        if part.attempt != shown and not is_joined:  # A workflow begins an attempt after each wait.
            _echo(f"=== Attempt {part.attempt}{f' on peer {part.peer}' if part.peer else ''}")
        shown = part.attempt
        if part.status != "available":
            _echo(f"--- {part.detail}")
        for line in part.lines:
            _print_line(line)
    if not shown and not connection.output.is_json:
        warn("The task has logged nothing.")


def _format_time(at: datetime) -> str:
    return at.astimezone(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")


def _print_line(line: "LogLineInfo") -> None:
    if line.dropped_lines:
        _echo(f"--- {line.dropped_lines:,} lines ({line.dropped_bytes:,} bytes) were dropped.")
    suffix = f" [{line.truncated_bytes:,} bytes truncated]" if line.truncated_bytes else ""
    _echo(f"{_format_time(line.at)} {line.level.upper():<8} [{line.source}] {line.text}{suffix}")


def _echo(text: str) -> None:
    click.echo(strip_control_characters(text))
