"""Where tasks run: `quorate placement`, and what `quorate submit` takes about it.

Law: constraints are words like `region=eu-west`, `capability=disk`, `zone!=c`, `disk_gb>=100`; `|` stands between
alternatives, and a name that is none of region, peer, capability is a label's.
"""

from typing import Any

import click

from quorate.cli.common.connection import CliConnection, with_connection
from quorate.scheduling.placement.constraints import InvalidConstraintError, parse_constraints, parse_expressions

COLUMNS = ("peer", "score", "capability", "performance", "availability", "free_places", "region", "obstacle", "missing")
SUMMARY = ("id", "state", "reason", "strategy", "requires", "where", "prefer", "tasks_ahead")


def parse_amounts(_ctx: click.Context, _param: click.Parameter, given: tuple[str, ...]) -> dict[str, str]:
    asked: dict[str, str] = {}
    for word in given:
        name, equals, amount = word.partition("=")
        if not equals or not amount:
            raise click.BadParameter(f"got {word!r}, expected NAME=AMOUNT, e.g. cpu=2")
        if name in asked:
            raise click.BadParameter(f"{name} stands twice")
        asked[name] = amount
    return asked


def parse_constraint_options(_ctx: click.Context, _param: click.Parameter, given: tuple[str, ...]) -> dict[str, Any]:
    try:
        form = parse_expressions(given)
        parse_constraints(form)
    except InvalidConstraintError as wrong:
        raise click.BadParameter(str(wrong)) from None
    return form


@click.command()
@click.argument("task", metavar="ID")
@with_connection
def placement(connection: CliConnection, task: str) -> None:
    """Say which peers should run a task, best first, or what each of them lacks.

    SCORE, and its parts: from 0 to 1. OBSTACLE: what keeps a peer from taking it now.
    """
    with connection.client() as client:
        told = client.placement(task)
    if connection.output.is_json:
        connection.output.record(told)
        return
    connection.output.record({name: told[name] for name in (*SUMMARY, "expected_start", "expected_run_s")})
    suitable = [one | one["parts"] for one in told["recommended"]]
    lacking = [one | {"obstacle": "unsuitable"} for one in told["unsuitable"]]
    connection.output.rows(COLUMNS, [one | {"missing": "; ".join(one["missing"])} for one in [*suitable, *lacking]])


COMMANDS = {"placement": placement}
