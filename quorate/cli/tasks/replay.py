"""The `quorate task replay` command, which checks unfinished workflows against local code."""

import contextlib
import os
import sys
import warnings
from dataclasses import replace
from datetime import datetime
from typing import TYPE_CHECKING, Any, TypeVar, get_args

import click
import msgspec

from quorate.api import tasks as tasks_api
from quorate.api import workflows as workflows_api
from quorate.api.endpoint import Endpoint
from quorate.api.tasks import TaskInfo
from quorate.api.types import MAX_PAGE_SIZE
from quorate.api.workflows import JournalEntryInfo
from quorate.cli.common.connection import CliConnection, ClientCommand
from quorate.cli.common.errors import CommandError, ExitCode
from quorate.cli.common.help import examples
from quorate.cli.common.output import warn
from quorate.client.blobs import load_value
from quorate.client.sync import Client
from quorate.conversion.blobs import find_blobs
from quorate.conversion.plain import decode_exact, encode_json, parse_exact_number
from quorate.errors import IncompleteListWarning, NotFoundError
from quorate.scheduling.model.journal import JournalEntry, JournalEvent
from quorate.scheduling.model.task import TERMINAL_STATES, Attempt, State, TaskError, TaskId

if TYPE_CHECKING:
    from quorate.node.handlers.registry import HandlerRegistry

T = TypeVar("T")

_EVENTS = {kind.__struct_config__.tag: kind for kind in get_args(JournalEvent)}
_UNFINISHED = [state for state in State if state not in TERMINAL_STATES]


@click.command(cls=ClientCommand, epilog=examples("task replay shop.workflows"))
@click.argument("modules", metavar="MODULE...", nargs=-1, required=True)
@click.option("--namespace", help="Check only this namespace.")
def replay(connection: CliConnection, modules: tuple[str, ...], namespace: str | None) -> None:
    """Check unfinished workflows against local code.

    Run this before a deploy. It replays the workflows that MODULE declares, but runs no step and writes nothing. Exits
    with code 7 if a workflow would diverge, or if MODULE no longer has that workflow or the version that it runs on.
    """
    from quorate.node.handlers.registry import HandlerRegistry
    from quorate.node.workers.output import capture_log_records, copy_printed_lines

    sys.path.insert(0, os.getcwd())
    capture_log_records()
    registry = HandlerRegistry()
    # What the application prints must not corrupt the command's output.
    with connection.client() as client, contextlib.redirect_stdout(sys.stderr):
        copy_printed_lines()
        for module in modules:
            registry.load(module)
        names = sorted({handler.name for handler in registry if handler.is_workflow})
        if not names:
            raise click.BadParameter("it declares no workflow", param_hint="MODULE")
        # A workflow that was renamed or removed is only known to the cluster, by a name with a familiar prefix.
        prefixes = {*modules, *(name.rpartition(".")[0] for name in names)} - {""}
        filters = [{"handler": name} for name in names if "." not in name] + [{"search": f"{p}."} for p in prefixes]
        found, unchecked = [], set()
        for task, name in _list_unfinished(client, filters, namespace).items():
            prefix = name.rpartition(".")[0]
            if registry.get(name) or prefix in modules:
                found.append(task)
            elif prefix in prefixes:
                unchecked.add(name)
        for name in sorted(unchecked):
            warn(f"Warning: {name} was not checked, because MODULE does not declare it. Was it renamed or removed?")
        rows = [row for task in found if (row := _check(client, registry, task))]
    problems = [row for row in rows if row["problem"]]
    if connection.output.is_json or problems:
        connection.output.rows(("id", "handler", "version", "problem"), problems)
    if problems:
        hint = "Guard the change with `quorate.patched`, or keep the old code and declare the new as another version."
        raise CommandError(f"{len(problems)} of {len(rows)} workflows cannot be replayed.", hint, ExitCode.FAILED)
    click.echo(f"Replayed {len(rows)} unfinished workflows, and none diverged.", err=connection.output.is_json)


def _list_unfinished(client: Client, filters: list[dict[str, Any]], namespace: str | None) -> dict[str, str]:
    """Return the handlers of unfinished workflows by ID. Fail if a shard is unavailable, because it may hold some."""
    scope: dict[str, Any] = {"namespace": namespace}
    # A workflow that changes its state between two listings is found by the second pass.
    listings = [client.tasks(state=state, **match, **scope) for match in filters for state in _UNFINISHED * 2]
    try:
        with warnings.catch_warnings(action="error", category=IncompleteListWarning):
            return {info.id: info.handler for listing in listings for info in listing if info.workflow}
    except IncompleteListWarning as incomplete:
        message = f"cannot check the workflows of these unavailable shards: {', '.join(incomplete.shards)}"
        hint = "Try again later, or select a shard with --shard."
        raise CommandError(message, hint, ExitCode.CANNOT_CONNECT) from None


def _check(client: Client, registry: "HandlerRegistry", task: str) -> dict[str, str] | None:
    """Replay one workflow. Return None if it has not started or no longer needs its code."""
    from quorate.node.workers.workflows.check import check_replay

    try:
        entries = _read_journal(client, task)
        info = _fetch(client, tasks_api.GET, task)
    except NotFoundError:
        return None
    starts = [entry for entry in entries if entry.event == "started"]
    if info.has_ended or not starts:
        return None
    if _fetch(client, workflows_api.JOURNAL, task, cursor=starts[0].number, limit=1).entries != starts[:1]:
        return _check(client, registry, task)  # It has restarted, so the journal may not belong to the arguments.
    handler = registry.get(info.handler, info.version)
    if not any(each.name == info.handler and each.is_workflow for each in registry):
        problem = f"the local code has no workflow named {info.handler}"
    elif handler is None or not handler.is_workflow:
        problem = f"the workflow runs on version {info.version}, which the local code does not have"
    else:
        try:
            problem = check_replay(handler, _build_attempt(client, info), list(map(parse_entry, entries)))
        except NotFoundError as error:
            problem = f"the result of a dependency cannot be read: {error}"
        hidden = [entry.namespace for entry in entries if _is_hidden(entry)]
        if problem and hidden:
            problem = f"replaying a call needs the `read` permission in the namespace {hidden[0]}"
    return {"id": task, "handler": info.handler, "version": info.version, "problem": problem}


def _is_hidden(entry: JournalEntryInfo) -> bool:
    """Return whether the cluster has withheld the outcome of a child in another namespace."""
    return bool(entry.namespace) and entry.outcome != "cancelled" and not (entry.peer or entry.error)


def _fetch(client: Client, endpoint: Endpoint[T], task: str, **query: str | int | None) -> T:
    """Read a resource without rounding its numbers, which would change the arguments of the replayed calls."""
    untyped: Endpoint[Any] = replace(endpoint, response=bytes)  # type: ignore[arg-type]
    body = client._runner.run(lambda core: core.transport.call(untyped, task, query=query))
    if find_blobs(body):
        value = client._runner.run(lambda core: load_value(core.transport, decode_exact(body), decode_exact))
        body = encode_json(value)
    return msgspec.json.Decoder(endpoint.response, float_hook=parse_exact_number).decode(body)


def _read_journal(client: Client, task: str) -> list[JournalEntryInfo]:
    entries: list[JournalEntryInfo] = []
    while True:
        page = _fetch(client, workflows_api.JOURNAL, task, cursor=len(entries), limit=MAX_PAGE_SIZE)
        entries += page.entries
        if page.cursor is None:
            return entries


def _build_attempt(client: Client, info: TaskInfo) -> Attempt:
    after = [_fetch(client, tasks_api.GET, task) for task in info.after]
    succeeded = {TaskId(task.id): task for task in after if task.state is State.SUCCEEDED}
    return Attempt(
        task=TaskId(info.id),
        handler=info.handler,
        args=encode_json(info.args),
        attempt=info.attempt,
        fence=info.fence,
        timeout_ms=0,
        deadline_ms=_to_ms(info.deadline),
        results={task: encode_json(found.result) for task, found in succeeded.items()},
        namespace=info.namespace,
        queue=info.queue,
        principal=info.principal,
        labels=dict(info.labels),
        trace="",
        schedule=info.schedule or "",
        occurrence_ms=_to_ms(info.occurrence),
        version=info.version,
        rollouts=info.workflow.rollouts if info.workflow else (),
        producers={task: (found.handler, found.version) for task, found in succeeded.items()},
    )


def parse_entry(info: JournalEntryInfo) -> JournalEntry:
    """Convert an entry of the HTTP API back to the stored form."""
    fields = msgspec.structs.asdict(info) | {
        "due_ms": _to_ms(info.due),
        "value": encode_json(info.value) if info.has_value or info.event != "observed" else None,
        "result": encode_json(info.value) if info.outcome == "succeeded" else None,
        "error": info.error and TaskError.from_fields(msgspec.to_builtins(info.error)),
        "retry_ms": None if info.retry_s is None else round(info.retry_s * 1000),
    }
    kind = _EVENTS[info.event]
    return JournalEntry(_to_ms(info.at), kind(*[fields[name] for name in kind.__struct_fields__]))


def _to_ms(at: datetime | None) -> int:
    return 0 if at is None else round(at.timestamp() * 1000)
