"""The `quorate task placement` command, and parsers for the placement options of `quorate submit`."""

from typing import Any

import click

from quorate.cli.common.connection import CliConnection, with_connection
from quorate.cli.common.help import examples
from quorate.cli.common.output import to_dict
from quorate.scheduling.placement.constraints import InvalidConstraintError, parse_constraints, parse_expressions

COLUMNS = (
    "peer",
    "score",
    "capability",
    "performance",
    "availability",
    "free_slots",
    "region",
    "blocked_by",
    "missing",
)
SUMMARY = ("id", "state", "reason", "strategy", "requires", "where", "prefer", "tasks_ahead")


def parse_amounts(_ctx: click.Context, _param: click.Parameter, given: tuple[str, ...]) -> dict[str, str]:
    amounts: dict[str, str] = {}
    for word in given:
        name, equals, amount = word.partition("=")
        if not equals or not amount:
            raise click.BadParameter(f"got {word!r}, expected NAME=AMOUNT, e.g. cpu=2")
        if name in amounts:
            raise click.BadParameter(f"resource {name!r} is given more than once")
        amounts[name] = amount
    return amounts


def parse_constraint_options(_ctx: click.Context, _param: click.Parameter, given: tuple[str, ...]) -> dict[str, Any]:
    try:
        document = parse_expressions(given)
        parse_constraints(document)
    except InvalidConstraintError as error:
        raise click.BadParameter(str(error)) from None
    return document


@click.command(epilog=examples("task placement 01JD2X5Q8ZK4M7N9P3R6T1V0WB"))
@click.argument("task", metavar="ID")
@with_connection
def placement(connection: CliConnection, task: str) -> None:
    """Rank the peers that could run a task.

    The score and its components range from 0 to 1. For a peer that cannot run the task now, the table shows the reason
    and what is missing.
    """
    with connection.client() as client:
        report = to_dict(client.placement(task))
    if connection.output.is_json:
        connection.output.record(report)
        return
    connection.output.record({name: report[name] for name in (*SUMMARY, "expected_start", "expected_run_s")})
    suitable = [peer | peer["score_components"] for peer in report["recommended"]]
    unsuitable = [peer | {"blocked_by": "unsuitable"} for peer in report["unsuitable"]]
    connection.output.rows(
        COLUMNS, [peer | {"missing": "; ".join(peer["missing"])} for peer in [*suitable, *unsuitable]]
    )
