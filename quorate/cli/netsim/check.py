"""The `quorate netsim check` command."""

from __future__ import annotations  # the checker is imported when it is asked for, so that `--help` costs nothing

from typing import TYPE_CHECKING, BinaryIO

import click

from quorate.cli.common.errors import CommandError, ExitCode
from quorate.cli.common.output import Output
from quorate.cli.netsim.options import OUTPUT, resolve_output

if TYPE_CHECKING:
    from collections.abc import Sequence

    from quorate.netsim.linearizability import HistoryOperation, LinearizabilityVerdict

BUDGET_S = 60.0
MODEL_NAMES = ("register", "lock", "cas-register", "queue", "submissions")
_CODES = {"linearizable": ExitCode.SUCCESS, "not linearizable": ExitCode.FAILED, "unknown": ExitCode.UNKNOWN}


@click.command()
@click.argument("file", type=click.File("rb"))
@click.option("--model", required=True, type=click.Choice(MODEL_NAMES), help="What it is a history of.")
@click.option(
    "--budget-s",
    type=click.FloatRange(min=0.0, min_open=True),
    default=BUDGET_S,
    show_default=True,
    metavar="S",
    help="Seconds for the verdict; at most as much again to find the shortest part that shows it.",
)
@OUTPUT
def check(file: BinaryIO, model: str, budget_s: float, output: str | None) -> int:
    """Check the history in FILE (`-`: standard input) for linearizability.

    A history says who asked what, and what he was told: one JSON object a line, in the order in which things were seen.

    \b
    {"process": "p1", "type": "invoke", "f": "write", "value": 5, "key": "x"}
    {"process": "p2", "type": "invoke", "f": "read", "key": "x"}
    {"process": "p1", "type": "ok", "f": "write", "key": "x"}
    {"process": "p2", "type": "ok", "f": "read", "value": 5, "key": "x"}

    process (a number or text) does one thing at a time. type: invoke; then ok: done, and `value` is what was told; or
    fail: it surely did not happen; or info, or nothing at all: it may have happened, at any time since. key: of which
    object; without, all speak of one. time: any number that never goes back; may be left out, as may value.

    \b
    MODEL         f (value at invoke -> value at ok)
    register      read (-> value; null at first), write (value)
    cas-register  the same, and cas ([old, new]); fail: it was not old
    lock          acquire (-> its fence, or null: got it, fence not known),
                  release. Who did not get the lock: fail.
    queue         enqueue (value), dequeue (-> value, or null: it was empty)
    submissions   submit (-> task id), look (-> null: no such task, or
                  [id, state, fence]), cancel, retry; key: that of the submission

    Exit codes: 0 linearizable, 7 not linearizable, 6 unknown (the budget ran out), 1 not such a history.
    """
    from quorate.netsim.linearizability import MODELS, MalformedHistoryError, SearchBudget, check
    from quorate.netsim.linearizability.parser import read_history

    try:
        operations = read_history(file, MODELS[model])
    except MalformedHistoryError as error:
        raise CommandError(
            f"{getattr(file, 'name', 'standard input')}, line {error.position}, {error.field}: {error.text}.",
            "Nothing was checked; `quorate netsim check --help` shows what a history looks like.",
            ExitCode.REJECTED,
        ) from error
    if not operations:
        name = getattr(file, "name", "standard input")
        raise CommandError(f"{name}: there is no operation in it.", "Nothing was checked.", ExitCode.REJECTED)
    verdict = check(operations, MODELS[model], SearchBudget(seconds=budget_s))
    _print(verdict, operations, resolve_output(output))
    return _CODES[verdict.result]


def _print(verdict: LinearizabilityVerdict, operations: Sequence[HistoryOperation], output: Output) -> None:
    from quorate.netsim.linearizability.report import format_verdict, verdict_to_json

    returns = {operation.call: operation.ret for operation in operations}
    if output.is_json:
        output.document(verdict_to_json(verdict, returns))
        return
    for line in format_verdict(verdict, returns):
        click.echo("".join(char if char.isprintable() else " " for char in line))
