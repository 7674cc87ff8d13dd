"""The `quorate netsim check` command."""

from __future__ import annotations

from typing import TYPE_CHECKING, BinaryIO

import click

from quorate.cli.common.errors import CommandError, ExitCode
from quorate.cli.common.help import examples
from quorate.cli.common.options import OUTPUT, resolve_output
from quorate.cli.common.output import Output, format_value

if TYPE_CHECKING:
    from collections.abc import Sequence

    from quorate.netsim.linearizability.check import LinearizabilityVerdict
    from quorate.netsim.linearizability.model import HistoryOperation

BUDGET_S = 60.0
MODEL_NAMES = ("register", "cas-register", "submissions")
_CODES = {"linearizable": ExitCode.SUCCESS, "not linearizable": ExitCode.FAILED, "unknown": ExitCode.UNKNOWN}


@click.command(epilog=examples("netsim check history.ndjson --model register"))
@click.argument("file", type=click.File("rb"))
@click.option(
    "--model", required=True, type=click.Choice(MODEL_NAMES), help="Type of object that the history describes."
)
@click.option(
    "--seconds",
    type=click.FloatRange(min=0.0, min_open=True),
    default=BUDGET_S,
    show_default=True,
    metavar="SECONDS",
    help=("Time limit for the check. If the check fails, minimizing the counterexample may take this long again."),
)
@OUTPUT
def check(file: BinaryIO, model: str, seconds: float, output: str | None) -> int:
    """Check a recorded history for linearizability.

    FILE contains one JSON event per line, in the order observed. Use - for standard input.

    \b
    {"process": "p1", "type": "invoke", "f": "write", "value": 5, "key": "x"}
    {"process": "p2", "type": "invoke", "f": "read", "key": "x"}
    {"process": "p1", "type": "ok", "f": "write", "key": "x"}
    {"process": "p2", "type": "ok", "f": "read", "value": 5, "key": "x"}

    Each `process` has at most one operation in progress. An operation starts with the type `invoke`. It ends with `ok`
    (it succeeded and returned `value`), `fail` (it had no effect) or `info` (its outcome is unknown, as it is without
    an end event). `key` identifies the object, and `time` is any non-decreasing number. Both are optional.

    \b
    MODEL         f (value at invoke -> value at ok)
    register      read (-> value; initially null), write (value)
    cas-register  the same, and cas ([old, new]); fails on a mismatch
    submissions   submit (-> task id), get (-> null: no such task, or
                  [id, state, fence]), cancel, retry; key is the idempotency key

    Exit codes: 0 linearizable, 7 not linearizable, 6 unknown (the time limit was reached), 1 invalid input.
    """  # noqa: D301  # Click uses a backspace character to mark preformatted text.
    from quorate.netsim.linearizability import MODELS, SearchBudget, check
    from quorate.netsim.linearizability.history import MalformedHistoryError, read_history

    name = getattr(file, "name", "standard input")
    try:
        operations = read_history(file, MODELS[model])
    except MalformedHistoryError as error:
        raise CommandError(
            f"{name}, line {error.position}, {error.field}: {error.text}.",
            "Run `quorate netsim check --help` to see the history format.",
        ) from error
    if not operations:
        raise CommandError(f"{name} contains no operations.", "Nothing was checked.")
    verdict = check(operations, MODELS[model], SearchBudget(seconds=seconds))
    _print(verdict, operations, resolve_output(output))
    return _CODES[verdict.result]


def _print(verdict: LinearizabilityVerdict, operations: Sequence[HistoryOperation], output: Output) -> None:
    from quorate.netsim.linearizability.report import format_verdict, verdict_to_json

    returns = {operation.call: operation.ret for operation in operations}
    if output.is_json:
        output.document(verdict_to_json(verdict, returns))
        return
    for line in format_verdict(verdict, returns):
        click.echo(format_value(line))
