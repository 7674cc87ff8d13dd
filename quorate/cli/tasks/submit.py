"""The `quorate submit` command."""

from typing import Any, BinaryIO

import click
import msgspec

from quorate.cli.common import arguments
from quorate.cli.common.connection import CliConnection, with_connection
from quorate.cli.common.errors import CommandError, ExitCode
from quorate.cli.common.task_options import parse_handler_call, partition_options
from quorate.cli.tasks.placement import parse_amounts, parse_constraint_options
from quorate.cli.tasks.task import told
from quorate.cli.tasks.wait import WAIT_TIMEOUT, print_results, wait_for_tasks
from quorate.client.protocol.tasks import KeyGenerator
from quorate.errors import OutcomeUnknownError


def _parse_labels(_ctx: click.Context, _param: click.Parameter, given: tuple[str, ...]) -> dict[str, str]:
    labels = {}
    for word in given:
        name, equals, text = word.partition("=")
        if not equals:
            raise click.BadParameter(f"got {word!r}, expected name=value")
        labels[name] = text
    return labels


def _parse_throttle(_ctx: click.Context, _param: click.Parameter, given: str | None) -> dict[str, Any] | None:
    if given is None:
        return None
    key, _, running = given.rpartition("=")
    if not key or not running.isdecimal():
        raise click.BadParameter(f"got {given!r}, expected key=number, e.g. gateway=5")
    return {"key": key, "running": int(running)}


@click.command()
@click.argument("handler", required=False)
@click.argument("args", nargs=-1, metavar="[NAME=VALUE...]")
@click.option("--wait", is_flag=True, help="Wait for the end; exit code 7 if it did not succeed.")
@WAIT_TIMEOUT
@click.option("--key", help="Idempotency key: repeated with the same key, it is the same task.")
@click.option("--priority", type=click.IntRange(-100, 100), help="Higher goes first.")
@click.option("--after", multiple=True, metavar="ID", help="Only after this task has ended; may be given again.")
@click.option("--on-dependency-failure", type=click.Choice(["fail", "run"]), help="What a failed --after does to it.")
@click.option("--not-before", metavar="TIME", help="Earliest time, e.g. 2026-11-20T18:00:00Z.")
@click.option("--deadline", metavar="TIME", help="When it must have ended.")
@click.option(
    "--at-deadline",
    type=click.Choice(["nothing", "cancel", "raise"]),
    help="What the deadline does; raise: the highest priority.",
)
@click.option(
    "--total-timeout", type=click.FloatRange(min=0), metavar="S", help="From acceptance to the end; then it fails."
)
@click.option("--attempt-timeout", "timeout_", type=click.FloatRange(min=0), metavar="S", help="Per attempt; 0: none.")
@click.option("--retries", type=click.IntRange(0, 1_000), help="How often it is tried again after a handler's error.")
@click.option("--retry-preset", type=click.Choice(["online", "on-premises"]), help="A ready-made table of retries.")
@click.option("--retry-on", metavar="ERRORS", help="Only these are retried: 'GatewayDown:503;Timeout'.")
@click.option(
    "--on-failure",
    metavar="HANDLER[=JSON]",
    callback=parse_handler_call,
    help="Runs when the task has failed for good, with these arguments.",
)
@click.option("--held", is_flag=True, default=None, help="Only when `quorate ready ID` lets it go.")
@click.option("--config", metavar="NAME", help="A named configuration; what is given here goes before it.")
@click.option("--namespace")
@click.option("--queue")
@click.option(
    "--label", "labels", multiple=True, metavar="NAME=VALUE", callback=_parse_labels, help="May be given again."
)
@click.option(
    "--requires", multiple=True, metavar="NAME=AMOUNT", callback=parse_amounts, help="E.g. cpu=2, memory=4GiB."
)
@click.option(
    "--where", multiple=True, metavar="NAME=VALUE", callback=parse_constraint_options, help="Only on such peers."
)
@click.option(
    "--prefer", multiple=True, metavar="NAME=VALUE", callback=parse_constraint_options, help="Rather on such peers."
)
@click.option(
    "--throttle", metavar="KEY=N", callback=_parse_throttle, help="Of all tasks with this key at most N at once."
)
@click.option("--strategy", help="How peers are ranked: spread, round-robin, load, capability, geographic, cost ...")
@click.option("--allow-unknown-handler", is_flag=True, default=None, help="Also for a handler no peer ever had.")
@partition_options
@click.option("--file", "source", type=click.File("rb"), metavar="NDJSON", help="One task object a line; `-`: stdin.")
@with_connection
def submit(
    connection: CliConnection,
    handler: str | None,
    args: tuple[str, ...],
    wait: bool,
    within: float | None,
    source: BinaryIO | None,
    timeout_: float | None,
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
    if source is not None:
        if handler or given:
            raise click.UsageError("With --file the lines say everything; leave out HANDLER and options of the task.")
        _submit_file(connection, source, wait=wait, timeout_s=within)
        return
    if not handler:
        raise click.UsageError("Name a HANDLER, or give tasks with --file.")
    given["key"] = given.get("key") or KeyGenerator()()
    task = {"handler": handler, "args": arguments.parse_args(args), **given}
    with connection.client() as client:
        try:
            handle = client.submit_task(task)
        except OutcomeUnknownError as error:
            hint = f"Repeat the command with --key {given['key']}: it is done at most once."
            raise CommandError(str(error), hint, ExitCode.UNKNOWN) from error
        if wait:
            print_results(connection, wait_for_tasks([handle], within))
        elif connection.output.is_json:
            connection.output.record(told(handle.info()))
        else:
            click.echo(handle.id)


def _submit_file(connection: CliConnection, source: BinaryIO, *, wait: bool, timeout_s: float | None) -> None:
    tasks = [_parse_task(number, line) for number, line in enumerate(source, 1) if line.strip()]
    if not tasks:
        return
    with connection.client() as client:
        handles = client.submit_stream(tasks)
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
        task = msgspec.json.decode(line)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise click.BadParameter(f"line {number} is not JSON: {error}", param_hint="--file") from None
    if not isinstance(task, dict):
        raise click.BadParameter(f"line {number} is not a task object", param_hint="--file")
    return task


COMMANDS = {"submit": submit}
