"""Options and parameter types that several commands share."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import click

from quorate.cli.common.output import JSON, TABLE, Output

EXISTING_FILE = click.Path(exists=True, dir_okay=False, path_type=Path)
CLUSTER_FILE = click.argument("file", envvar="QUORATE_FILE", type=EXISTING_FILE)
NAMESPACE = click.option("--namespace", default="default", show_default=True, help="Namespace to use.")
REASON = click.option("--reason", default="", help="Explanation to record with the change.")
LIMIT = click.option(
    "--limit", type=click.IntRange(1, 1_000_000), default=100, show_default=True, help="Maximum number of results."
)
KEY = click.option("--key", help="Idempotency key. Repeating the command with the same key creates no duplicate.")
CONSISTENCY = click.option(
    "--consistency",
    type=click.Choice(["linearizable", "stale"]),
    default="linearizable",
    show_default=True,
    help="With `stale`, read the responding peer's local state, even without a quorum.",
)
GRACE_PERIOD = click.option(
    "--grace-period",
    type=click.FloatRange(0, 86_400),
    default=60.0,
    show_default=True,
    metavar="SECONDS",
    help="Time that a drained peer's running tasks have to finish before they move to other peers.",
)
OUTPUT = click.option(
    "-o", "--output", envvar="QUORATE_OUTPUT", type=click.Choice([TABLE, JSON]), help="Output format (default: table)."
)


def resolve_output(output_format: str | None) -> Output:
    """Return the output format. An --output option after the subcommand overrides one before it."""
    root = click.get_current_context().find_root().params
    return Output(output_format or root.get("output") or TABLE)


def with_options(options: tuple[Callable[[Any], Any], ...]) -> Callable[[Any], Any]:
    def decorated(command: Any) -> Any:
        for option in reversed(options):
            command = option(command)
        return command

    return decorated
