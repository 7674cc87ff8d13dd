"""The `quorate task` commands."""

import shutil
import sys
from typing import Any

import click

from quorate.api.explain import ProgressInfo
from quorate.api.selectors import trust_selector
from quorate.api.tasks import TaskInfo
from quorate.cli.common.connection import CliConnection, ClientCommand, ClientGroup
from quorate.cli.common.errors import CommandError, ExitCode
from quorate.cli.common.help import examples
from quorate.cli.common.options import CONSISTENCY, FILTERS, KEY, LIMIT, REASON, RETRY_FROM, with_options
from quorate.cli.common.output import format_field, format_result, format_value, limit_results, to_dict, warn
from quorate.cli.tasks.bulk import bulk
from quorate.cli.tasks.failures import failures
from quorate.cli.tasks.replay import replay
from quorate.cli.tasks.replies import JsonSignal, print_reply
from quorate.cli.tasks.wait import WAIT_TIMEOUT, to_task_row, wait
from quorate.client.protocol.tasks import new_key
from quorate.client.published import read_values
from quorate.scheduling.model.lifecycle import WAITING
from quorate.scheduling.model.retries import RetryFrom
from quorate.scheduling.model.task import State

CHECKPOINT_COLUMNS = ("checkpoint", "at", "attempt", "size_bytes", "valid", "rejected", "selected")


@click.group(cls=ClientGroup)
def checkpoint() -> None:
    """List and restore a task's checkpoints."""


@checkpoint.command("list", epilog=examples("task checkpoint list 01JD2X5Q8ZK4M7N9P3R6T1V0WB"))
@click.argument("task", metavar="ID", type=trust_selector)
def list_checkpoints(connection: CliConnection, task: str) -> None:
    """List a task's checkpoints, newest first."""
    connection.output.rows(CHECKPOINT_COLUMNS, connection.client().checkpoints.list(task))


@checkpoint.command(epilog=examples("task checkpoint restore 01JD2X5Q8ZK4M7N9P3R6T1V0WB 3"))
@click.argument("task", metavar="ID", type=trust_selector)
@click.argument("number", type=click.IntRange(1), metavar="N")
def restore(connection: CliConnection, task: str, number: int) -> None:
    """Make a task's next attempt resume from checkpoint N.

    If the task has failed, run `quorate task retry ID` afterwards.
    """
    connection.output.rows(CHECKPOINT_COLUMNS, connection.client().checkpoints.restore(task, number))


SCORE_COLUMNS = ("score", "capability", "performance", "availability")
PLACEMENT_COLUMNS = ("peer", *SCORE_COLUMNS, "free_slots", "region", "blocked_by", "missing")
PLACEMENT_SUMMARY = ("id", "state", "reason", "strategy", "requires", "where", "prefer", "tasks_ahead")


@click.command(cls=ClientCommand, epilog=examples("task placement 01JD2X5Q8ZK4M7N9P3R6T1V0WB"))
@click.argument("task", metavar="ID", type=trust_selector)
def placement(connection: CliConnection, task: str) -> None:
    """Rank the peers that could run a task.

    The score and its components range from 0 to 1. For a peer that cannot run the task now, the table shows the reason
    and what is missing.
    """
    report = to_dict(connection.client().diagnostics.placement(task))
    if connection.output.is_json:
        connection.output.record(report)
        return
    connection.output.record({name: report[name] for name in (*PLACEMENT_SUMMARY, "expected_start", "expected_run_s")})
    suitable = [peer | peer["score_components"] for peer in report["recommended"]]
    unsuitable = [peer | {"blocked_by": "unsuitable"} for peer in report["unsuitable"]]
    peers = [peer | {"missing": "; ".join(peer["missing"])} for peer in [*suitable, *unsuitable]]
    connection.output.rows(PLACEMENT_COLUMNS, peers)


COLUMNS = ("id", "state", "handler", "attempt", "peer", "submitted_at", "ended_at", "reason")
FULL_TABLE_WIDTH = 150
JOURNAL_ROWS = 100
DETAIL_CHARS = 100
WAITING_FOR_CHARS = 60
JOURNAL_DETAILS = ("error", "result", "due", "arguments", "problem", "reason", "rejection", "next_run")
OBSERVED_EVENTS = {
    "argument": "argument_read",
    "defaults": "defaults_read",
    "result": "result_read",
    "signal": "signal_read",
}
"""The label of an `observed` journal entry, by its kind."""


def _print_task(connection: CliConnection, info: TaskInfo, progress: ProgressInfo | None = None) -> None:
    """Print a task. Unless the output is JSON, omit the fields that have their default value."""
    fields = to_dict(info) | ({} if progress is None else {"progress": to_dict(progress)})
    if not connection.output.is_json:
        defaults = to_dict(TaskInfo(id="", state=info.state)) | {"state": None}
        fields = {name: value for name, value in fields.items() if value != defaults.get(name)}
        fields = to_task_row(fields)
        if info.workflow:  # Its timeout limits each step, but not the waits between them.
            fields = {"step_timeout" if name == "timeout" else name: value for name, value in fields.items()}
        fields.pop("has_recorded_arguments", None)  # It is true for every child of a workflow.
        fields.pop("warnings", None)
        fields["dropped_signals"] = fields.get("dropped_signals") or None
    connection.output.record(fields)
    for warning in info.warnings:
        warn(f"Warning: {format_value(warning)}.")


def _name_state(connection: CliConnection, task_id: str, state: str) -> str:
    """Return the word that lists use for a state, given a response that does not say whether a workflow is waiting."""
    if state not in (State.SCHEDULED, State.BLOCKED):
        return state
    workflow = connection.client().task(task_id).info().workflow
    return WAITING if workflow is not None and workflow.is_waiting else state


def _print_journal(connection: CliConnection, entries: list[dict[str, Any]]) -> None:
    names = {entry["call"]: entry.get("name") for entry in entries if entry["event"] == "called"}
    names |= {str(entry["number"]): entry["name"] for entry in entries if entry["event"] == "signalled"}
    shown = [entry for entry in entries if not _is_bookkeeping(entry)]
    rows = [_describe_entry(entry, names) for entry in shown[-JOURNAL_ROWS:]]
    click.echo("" if len(rows) == len(shown) else f"\nThese are the last {len(rows)} entries. `-o json` shows all.")
    connection.output.rows(("number", "at", "event", "name", "call", "detail"), rows)


def _is_bookkeeping(entry: dict[str, Any]) -> bool:
    """Return whether an entry serves only the replay, and shows no value that differs from the other entries."""
    return entry["event"] == "observed" and not (entry["kind"] in OBSERVED_EVENTS and entry.get("has_value"))


def _describe_entry(entry: dict[str, Any], names: dict[str, Any]) -> dict[str, Any]:
    """Return the row of a journal entry. `names` has the names of the calls by ID, and of the signals by number."""
    row = entry | {"result": entry.get("value"), "name": entry.get("name") or names.get(entry.get("call", ""))}
    row["event"] = "compensation" if "undoes" in row else row.get("outcome") or row.get("kind", row["event"])
    if entry["event"] == "observed":
        row["event"] = OBSERVED_EVENTS[entry["kind"]]
        if entry["kind"] in ("signal", "result"):
            row["name"] = names.get(entry["name"])
    elif entry["event"] in ("signal_skipped", "replied"):
        row["name"] = names.get(str(entry["position"]))
        row["event"] = "rejected" if "rejection" in entry else entry["event"]
    elif "update" in entry:
        row["event"] = "update"
    elif row["event"] == "signal":
        row["event"] = "signal_wait"
    elif row["event"] == "task" and entry.get("is_workflow"):
        row["event"] = "workflow"
    elif "accept" in entry:
        row["name"] = entry["accept"]
        row["reason"] = "other arguments were accepted"
    detail = " ".join(format_field(name, row.get(name)) for name in JOURNAL_DETAILS).strip()
    row["detail"] = _shorten(detail, DETAIL_CHARS)
    return row


def _to_list_row(info: dict[str, Any]) -> dict[str, Any]:
    row = to_task_row(info)
    row["waiting_for"] = _shorten(format_value(row.get("waiting_for")), WAITING_FOR_CHARS)
    return row


def _shorten(text: str, limit: int) -> str:
    return text if len(text) <= limit else text[:limit] + "..."


@click.group(cls=ClientGroup, commands=[wait, placement, checkpoint, bulk, failures, replay])
def task() -> None:
    """Inspect and control tasks.

    An ID argument can also be an address: `key=KEY` or `handler=NAME,unique_key=KEY`. For a task outside the default
    namespace, begin it with `namespace=NAME,`.
    """


@task.command(epilog=examples("task show 01JD2X5Q8ZK4M7N9P3R6T1V0WB"))
@click.argument("task_id", metavar="ID", type=trust_selector)
@CONSISTENCY
def show(connection: CliConnection, task_id: str, consistency: Any) -> None:
    """Show a task, with its progress or its journal.

    Fields that have their default value, and journal entries that only a replay needs, appear only in JSON output.
    So does the rest of long arguments or a long result.
    """
    client = connection.client()
    info = client.task(task_id).info(consistency)
    entries = list(map(to_dict, client.journal(info.id, consistency))) if info.workflow else []
    if entries and connection.output.is_json:
        connection.output.document(to_dict(info) | {"journal": entries})
        return
    is_running = info.state == "running" and not info.workflow
    progress = client.diagnostics.progress(info.id, consistency) if is_running else None
    _print_task(connection, info, progress if progress and progress.status != "not_reported" else None)
    if entries:
        _print_journal(connection, entries)


@task.command(
    "list",
    epilog=examples(
        "task list --state failed --ended-after 1h",
        "task list --workflows --awaiting approval",
        "task list --parent $TASK_ID",
    ),
)
@with_options(FILTERS)
@LIMIT
@CONSISTENCY
def list_tasks(connection: CliConnection, limit: int, state_reason: str | None, **filters: Any) -> None:
    """List unfinished and finished tasks, newest first."""
    filters["reason"] = state_reason
    with limit_results(connection.client().tasks(**filters), limit) as tasks:
        _print_list(connection, list(map(to_dict, tasks)))


@task.command(epilog=examples("task count --queue mail --state ready", "task count --state failed --ended-after 1h"))
@with_options(FILTERS)
@CONSISTENCY
def count(connection: CliConnection, state_reason: str | None, **filters: Any) -> None:
    """Count the tasks that match the filters."""
    filters["reason"] = state_reason
    click.echo(connection.client().count(**filters))


def _print_list(connection: CliConnection, found: list[dict[str, Any]]) -> None:
    terminal_width = shutil.get_terminal_size().columns if sys.stdout.isatty() else None
    connection.output.rows(choose_columns(list(map(to_task_row, found)), terminal_width), found, _to_list_row)


def choose_columns(tasks: list[dict[str, Any]], terminal_width: int | None) -> list[str]:
    """Choose the columns of a task list. A narrow terminal omits the details that `task show` prints."""
    if terminal_width is not None and terminal_width < FULL_TABLE_WIDTH:
        columns = ["id", "state", "handler"]
        optional = ["waiting_for", "reason", "error"]
    else:
        columns = list(COLUMNS)
        optional = ["waiting_for", "error"]
        if len({info.get("namespace", "default") for info in tasks}) > 1:
            columns.insert(columns.index("handler"), "namespace")
        if tasks and all(info.get("attempt", 0) is None for info in tasks):
            columns.remove("attempt")
    return columns + [name for name in optional if any(info.get(name) for info in tasks)]


@task.command(epilog=examples("task cancel 01JD2X5Q8ZK4M7N9P3R6T1V0WB --reason duplicate"))
@click.argument("task_id", metavar="ID", type=trust_selector)
@REASON
@click.option("--force", is_flag=True, help="End a workflow at once, without its cleanup.")
def cancel(connection: CliConnection, task_id: str, reason: str, force: bool) -> None:
    """Cancel a task.

    If the task is running, its handler receives a cancellation signal. A workflow that has started is only asked to
    cancel, and runs its cleanup first.
    """
    info = connection.client().cancel(task_id, reason, force=force)
    _print_task(connection, info)
    if not info.has_ended:
        warn(f"The workflow was asked to cancel. `quorate task wait {info.id}` waits for its cleanup.")


@task.command(epilog=examples("task signal 01JD2X5Q8ZK4M7N9P3R6T1V0WB approval true"))
@click.argument("task_id", metavar="ID", type=trust_selector)
@click.argument("name")
@click.argument("value", default="null")
@KEY
def signal(connection: CliConnection, task_id: str, name: str, value: str, key: str | None) -> None:
    """Send a signal to a workflow.

    VALUE is parsed as JSON if possible and is otherwise a string. @PATH sends a file. It defaults to null.
    A value of the wrong type is rejected, so write `true` and not `True`. An unknown NAME causes a warning.
    """
    _print_task(connection, connection.client().signal(task_id, JsonSignal(name), value, key=key or ""))


@task.command(epilog=examples("task update 01JD2X5Q8ZK4M7N9P3R6T1V0WB add tea --key click-17"))
@click.argument("task_id", metavar="ID", type=trust_selector)
@click.argument("name")
@click.argument("value", default="null")
@KEY
@WAIT_TIMEOUT
def update(connection: CliConnection, task_id: str, name: str, value: str, **options: Any) -> None:
    """Send an update to a workflow and print its reply.

    VALUE is parsed as for `quorate task signal`. Exits with code 7 if the workflow rejects the update, ends without
    replying, or has not replied within --wait-timeout.
    """
    handle = connection.client().task(task_id)
    key = options["key"] or new_key()
    print_reply(
        connection, key, lambda: handle.update(JsonSignal(name), value, key=key, timeout=options["wait_timeout"])
    )


@task.command(epilog=examples("task read 01JD2X5Q8ZK4M7N9P3R6T1V0WB", "task read $TASK_ID status --after 3"))
@click.argument("task_id", metavar="ID", type=trust_selector)
@click.argument("name", required=False)
@click.option("--after", type=click.IntRange(0), metavar="VERSION", help="Wait for a higher version than this one.")
@WAIT_TIMEOUT
def read(
    connection: CliConnection, task_id: str, name: str | None, after: int | None, wait_timeout: float | None
) -> None:
    """Show the values that a workflow has published.

    With NAME, show only that value, and exit with code 3 if the workflow has not set it. A wait also ends when the
    workflow does.
    """
    handle = connection.client().task(task_id)
    try:
        info = handle._call(lambda core, selector: read_values(core, selector, name, after, wait_timeout))
    except TimeoutError:
        problem = f"The workflow has published nothing new within {wait_timeout:g} s."
        raise CommandError(problem, "Try again, or increase --wait-timeout.", ExitCode.FAILED) from None
    if name is not None and not info.values:
        hint = f"Run `quorate task read {info.id}` to see its state and its other values."
        raise CommandError(f"The workflow has not published {name}.", hint, ExitCode.NOT_FOUND)
    if connection.output.is_json:
        connection.output.document(info)
        return
    connection.output.record({"id": info.id, "state": _name_state(connection, info.id, info.state)})
    rows = [
        {"name": key, "version": each.version, "value": format_result(each.value)} for key, each in info.values.items()
    ]
    connection.output.rows(("name", "version", "value"), rows)


@task.command(epilog=examples("task ready 01JD2X5Q8ZK4M7N9P3R6T1V0WB"))
@click.argument("task_id", metavar="ID", type=trust_selector)
@click.option("--not-before", metavar="TIME", help="New earliest start time, such as 2026-11-20T18:00:00Z.")
@click.option("--skip", is_flag=True, help="Omit a failed compensation, or forget a call that a retry has changed.")
@click.option("--accept", metavar="NAME", help="Let a diverged workflow pass other arguments to the step or task NAME.")
def ready(connection: CliConnection, task_id: str, not_before: str | None, skip: bool, accept: str | None) -> None:
    """Allow a held task to run."""
    _print_task(connection, connection.client().ready(task_id, not_before, skip=skip, accept=accept))


@task.command(epilog=examples("task retry 01JD2X5Q8ZK4M7N9P3R6T1V0WB"))
@click.argument("task_id", metavar="ID", type=trust_selector)
@RETRY_FROM
def retry(connection: CliConnection, task_id: str, from_: RetryFrom | None) -> None:
    """Retry a failed task, and reset its retry count.

    A workflow continues at the first call that has failed or that a saga has undone. If that is not certainly safe,
    the command says why, and needs --from.
    """
    _print_task(connection, connection.client().retry(task_id, from_=from_))


@task.command(epilog=examples("task why 01JD2X5Q8ZK4M7N9P3R6T1V0WB"))
@click.argument("task_id", metavar="ID", type=trust_selector)
def why(connection: CliConnection, task_id: str) -> None:
    """Explain why a task is in its current state."""
    explanation = to_dict(connection.client().why(task_id))
    if connection.output.is_json:
        connection.output.document(explanation)
        return
    reason = f" ({explanation['reason']})" if explanation.get("reason") else ""
    state = _name_state(connection, explanation["id"], explanation["state"])
    click.echo(f"{explanation['id']}  {state}{reason}")
    click.echo(format_value(explanation["explanation"]))
    if explanation.get("expected_start"):
        click.echo(f"Expected start: {explanation['expected_start']}")
    if explanation.get("waits_for"):
        connection.output.rows(
            ("id", "state", "reason", "handler", "attempt", "expected_s"), explanation["waits_for"], to_task_row
        )
    if explanation.get("held_descendants"):
        click.echo("Held descendants:")
        connection.output.rows(("id", "state", "reason", "handler"), explanation["held_descendants"])
    if explanation.get("peers"):
        connection.output.rows(("peer", "blocked_by", "missing"), explanation["peers"])
