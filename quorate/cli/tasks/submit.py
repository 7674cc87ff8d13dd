"""The `quorate submit` command."""

from typing import Any, BinaryIO

import click
import msgspec

from quorate.cli.common import arguments
from quorate.cli.common.connection import CliConnection, ClientCommand
from quorate.cli.common.errors import CommandError, ExitCode
from quorate.cli.common.help import examples
from quorate.cli.common.options import KEY
from quorate.cli.common.request_options import collect_fields, task_options
from quorate.cli.tasks.replies import JsonSignal, print_reply
from quorate.cli.tasks.wait import BINARY, WAIT_TIMEOUT, print_results
from quorate.client.protocol.tasks import new_key
from quorate.conversion.plain import decode_exact
from quorate.errors import OutcomeUnknownError


@click.command(
    cls=ClientCommand,
    epilog=examples(
        "submit builtin.echo hello=world --wait",
        "submit shop.charge order=o-1 cents=999 --key o-1 --retries 3",
        "submit scans.compress pdf=@scan.pdf --wait --binary > small.pdf",
        "submit shop.cart user=ada --unique-key ada --update add tea",
        "submit --file tasks.ndjson",
    ),
)
@click.argument("handler", required=False)
@click.argument("args", nargs=-1, metavar="[NAME=VALUE...]")
@click.option("--wait", is_flag=True, help="Print the result instead of the ID. Exit with code 7 on failure.")
@WAIT_TIMEOUT
@BINARY
@KEY
@task_options("signal", "update")
@click.option("--signal", nargs=2, metavar="NAME VALUE", help="Signal the workflow with --unique-key, or start it.")
@click.option("--update", nargs=2, metavar="NAME VALUE", help="Like --signal, but print the workflow's reply.")
@click.option("--outbox", is_flag=True, help="Without a quorum, store the task on the peer. Print the outbox entry.")
@click.option("--file", "source", type=click.File("rb"), help="Submit one JSON task request per line. Use - for stdin.")
def submit(connection: CliConnection, handler: str | None, args: tuple[str, ...], wait: bool, **options: Any) -> None:
    """Submit a task and print its ID.

    Pass the handler's arguments as NAME=VALUE pairs, or as one JSON object or array. A value is parsed as JSON if
    possible (cents=999) and is otherwise a string (order=o-1). A value of the form @PATH is the content of a file,
    which is parsed if its name ends in .json. Use --file to submit many tasks.

    Omitted options default to the handler's @quorate.task settings, then to those of the namespace and the cluster
    file.
    """
    timeout_s, binary, source, outbox = map(options.pop, ("wait_timeout", "binary", "source", "outbox"))
    signals = _take_signals(options, has_other_output=wait or outbox)
    given = collect_fields(options) | signals
    if binary and (source is not None or not wait):
        raise click.UsageError("--binary needs HANDLER and --wait.")
    if outbox and (wait or source is not None):
        raise click.UsageError("--outbox cannot be combined with --wait or --file.")
    if source is not None:
        if handler or given:
            raise click.UsageError("--file cannot be combined with HANDLER or task options.")
        _submit_file(connection, source, wait=wait, timeout_s=timeout_s)
        return
    if not handler:
        raise click.UsageError("Specify HANDLER or --file.")
    task = {"handler": handler, **given, "key": given.get("key") or new_key()}
    client = connection.client()
    try:
        if outbox:
            connection.output.record(arguments.submit_with_args(task, args, client.outbox.put))
            return
        handle = arguments.submit_with_args(task, args, client.submit)
    except OutcomeUnknownError as error:
        hint = f"Retry the command with --key {task['key']}: the task will be created at most once."
        raise CommandError(str(error), hint, ExitCode.UNKNOWN) from error
    if "update" in signals:
        update = JsonSignal(signals["update"]["name"])
        print_reply(connection, handle.key, lambda: handle._await_reply(update, timeout_s))
    elif wait:
        print_results(connection, [handle], timeout_s, is_binary=binary)
    elif connection.output.is_json:
        connection.output.record(handle.info())
    else:
        click.echo(handle.id)


def _take_signals(options: dict[str, Any], *, has_other_output: bool) -> dict[str, Any]:
    """Remove --signal and --update from the options, and return their fields of the request."""
    given = {field: options.pop(field) for field in ("signal", "update")}
    if given["update"] and has_other_output:
        raise click.UsageError("--update prints the reply, so it cannot be combined with --wait or --outbox.")
    return {
        field: {"name": words[0], "value": arguments.parse_argument(words[1])}
        for field, words in given.items()
        if words
    }


def _submit_file(connection: CliConnection, source: BinaryIO, *, wait: bool, timeout_s: float | None) -> None:
    tasks = [_parse_task(number, line) for number, line in enumerate(source, 1) if line.strip()]
    handles = connection.client()._submit(tasks, is_atomic=False)  # A file may have tasks for several shards.
    if wait and handles:
        print_results(connection, handles, timeout_s)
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
