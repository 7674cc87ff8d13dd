"""The `quorate submit` command."""

from typing import Any, BinaryIO

import click
import msgspec

from quorate.cli.common import arguments
from quorate.cli.common.connection import CliConnection, with_connection
from quorate.cli.common.errors import CommandError, ExitCode
from quorate.cli.common.help import examples
from quorate.cli.common.options import KEY, parse_labels, with_options
from quorate.cli.common.output import to_dict
from quorate.cli.common.task_options import (
    DELAY,
    PARTITION,
    TASK_OPTIONS,
    UNIQUE_OPTIONS,
    parse_amounts,
    parse_constraint_options,
    parse_handler_call,
    parse_time_or_seconds,
)
from quorate.cli.tasks.wait import WAIT_TIMEOUT, print_results, wait_for_tasks
from quorate.client.protocol.tasks import new_key
from quorate.conversion.plain import decode_exact
from quorate.errors import OutcomeUnknownError


def _parse_throttle(_ctx: click.Context, _param: click.Parameter, given: str | None) -> dict[str, Any] | None:
    if given is None:
        return None
    key, _, running = given.rpartition("=")
    if not key or not running.isdecimal():
        raise click.BadParameter(f"got {given!r}, expected key=number, e.g. gateway=5")
    return {"key": key, "running": int(running)}


@click.command(
    epilog=examples(
        "submit builtin.echo hello=world --wait",
        "submit shop.charge order=o-1 cents=999 --key o-1 --retries 3",
        "submit --file tasks.ndjson",
    )
)
@click.argument("handler", required=False)
@click.argument("args", nargs=-1, metavar="[NAME=VALUE...]")
@click.option("--wait", is_flag=True, help="Print the result instead of the ID. Exit with code 7 on failure.")
@WAIT_TIMEOUT
@KEY
@with_options(UNIQUE_OPTIONS)
@with_options(TASK_OPTIONS)
@click.option("--after", multiple=True, metavar="ID", help="Start only after this task has finished. Repeatable.")
@click.option(
    "--on-dependency-failure",
    type=click.Choice(["fail", "run"]),
    help="Whether the task fails or runs if a dependency fails.",
)
@click.option("--not-before", metavar="TIME", help="Earliest start time, such as 2026-11-20T18:00:00Z.")
@DELAY
@click.option(
    "--deadline", metavar="SECONDS|TIME", callback=parse_time_or_seconds, help="When the task should have finished."
)
@click.option("--retry-preset", type=click.Choice(["online", "on-premises"]), help="Use a predefined retry schedule.")
@click.option("--retry-on", metavar="ERRORS", help="Retry only these errors, such as 'GatewayDown:503;Timeout'.")
@click.option(
    "--on-failure",
    metavar="HANDLER[=JSON]",
    callback=parse_handler_call,
    help="Handler and arguments to run after the last attempt has failed.",
)
@click.option("--held", is_flag=True, default=None, help="Hold the task until you run `quorate task ready ID`.")
@click.option("--config", metavar="NAME", help="Task config that provides defaults for omitted options.")
@click.option("--namespace", help="Namespace to submit to.")
@click.option(
    "--label",
    "labels",
    multiple=True,
    metavar="NAME=VALUE",
    callback=parse_labels,
    help="Label to attach to the task. Repeatable.",
)
@click.option(
    "--requires",
    multiple=True,
    metavar="NAME=AMOUNT",
    callback=parse_amounts,
    help="Resource to reserve, such as cpu=2 or memory=4GiB. Repeatable.",
)
@click.option(
    "--where",
    multiple=True,
    metavar="NAME=VALUE",
    callback=parse_constraint_options,
    help="Run only on matching peers, such as region=eu-west or 'zone!=c'. Repeatable.",
)
@click.option(
    "--prefer",
    multiple=True,
    metavar="NAME=VALUE",
    callback=parse_constraint_options,
    help="Prefer matching peers. Uses the syntax of --where.",
)
@click.option(
    "--throttle",
    metavar="KEY=N",
    callback=_parse_throttle,
    help="Run at most N tasks at a time among all tasks that are submitted with the same KEY.",
)
@click.option(
    "--strategy", help="Placement strategy: spread, round-robin, load, capability, geographic, cost or a plugin."
)
@PARTITION
@click.option(
    "--outbox",
    is_flag=True,
    help="If there is no quorum, store the task on the peer, which delivers it later. Print the outbox entry.",
)
@click.option(
    "--file",
    "source",
    type=click.File("rb"),
    metavar="NDJSON",
    help="Submit the tasks in this file, which has one JSON task request per line. Use - for standard input.",
)
@with_connection
def submit(
    connection: CliConnection,
    handler: str | None,
    args: tuple[str, ...],
    wait: bool,
    wait_timeout: float | None,
    source: BinaryIO | None,
    timeout_: float | None,
    outbox: bool,
    **fields: Any,
) -> None:
    """Submit a task and print its ID.

    Pass the handler's arguments as NAME=VALUE pairs, or as one JSON object or array. A value is parsed as JSON if
    possible (cents=999) and is otherwise a string (order=o-1). Use --file to submit many tasks.

    Omitted options default to the handler's @quorate.task settings, then to those of the namespace and the cluster
    file.
    """
    rule = {"max": fields.pop("retries"), "preset": fields.pop("retry_preset"), "on": fields.pop("retry_on")}
    fields |= {"timeout": timeout_, "retry": {name: value for name, value in rule.items() if value is not None}}
    given = {name: value for name, value in fields.items() if value is not None and value not in ((), {})}
    if outbox and (wait or source is not None):
        raise click.UsageError("--outbox cannot be combined with --wait or --file.")
    if source is not None:
        if handler or given:
            raise click.UsageError("--file cannot be combined with HANDLER or task options.")
        _submit_file(connection, source, wait=wait, timeout_s=wait_timeout)
        return
    if not handler:
        raise click.UsageError("Specify HANDLER or --file.")
    given["key"] = given.get("key") or new_key()
    with connection.client() as client:
        try:
            if outbox:
                put = client.outbox.put
                entry = arguments.submit_with_args(
                    args, lambda parsed: put({"handler": handler, "args": parsed, **given})
                )
                connection.output.record(entry)
                return
            handle = arguments.submit_with_args(
                args, lambda parsed: client.submit({"handler": handler, "args": parsed, **given})
            )
        except OutcomeUnknownError as error:
            hint = f"Retry the command with --key {given['key']}: the task will be created at most once."
            raise CommandError(str(error), hint, ExitCode.UNKNOWN) from error
        if wait:
            print_results(connection, wait_for_tasks([handle], wait_timeout))
        elif connection.output.is_json:
            connection.output.record(to_dict(handle.info()))
        else:
            click.echo(handle.id)


def _submit_file(connection: CliConnection, source: BinaryIO, *, wait: bool, timeout_s: float | None) -> None:
    tasks = [_parse_task(number, line) for number, line in enumerate(source, 1) if line.strip()]
    if not tasks:
        return
    with connection.client() as client:
        handles = client._submit(tasks, is_atomic=False)  # A file may have tasks for several shards.
        if wait:
            print_results(connection, wait_for_tasks(handles, timeout_s))
            return
    for handle in handles:
        if connection.output.is_json:
            connection.output.line({"id": handle.id, "key": handle.key})
        else:
            click.echo(handle.id)


def _parse_task(number: int, line: bytes) -> dict[str, Any]:
    try:
        task = decode_exact(line)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise click.BadParameter(f"line {number} is not JSON: {error}", param_hint="--file") from None
    if not isinstance(task, dict):
        raise click.BadParameter(f"line {number} is not a task object", param_hint="--file")
    return task
