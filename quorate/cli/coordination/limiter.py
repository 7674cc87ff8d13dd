"""The `quorate coord limiter` commands."""

import click

from quorate.cli.common.connection import CliConnection, with_connection
from quorate.cli.common.help import examples
from quorate.cli.common.options import NAMESPACE


@click.group()
def limiter() -> None:
    """Share a rate limit across processes."""


@limiter.command(epilog=examples("coord limiter acquire gateway 100 --per 60"))
@click.argument("name")
@click.argument("rate", type=click.IntRange(1, 1_000_000))
@click.option(
    "--per",
    type=click.FloatRange(0.001, 86_400),
    default=1.0,
    show_default=True,
    metavar="SECONDS",
    help="Length of the period that RATE refers to.",
)
@click.option(
    "--burst", type=click.IntRange(1, 1_000_000), help="Maximum number of permits in a burst (default: RATE)."
)
@click.option(
    "--count", type=click.IntRange(1, 1_000_000), default=1, show_default=True, help="Number of permits to acquire."
)
@click.option(
    "--wait-timeout",
    type=click.FloatRange(0, 300),
    default=300.0,
    show_default=True,
    metavar="SECONDS",
    help="Maximum time to wait for the permits.",
)
@NAMESPACE
@with_connection
def acquire(
    connection: CliConnection,
    name: str,
    rate: int,
    per: float,
    burst: int | None,
    count: int,
    wait_timeout: float,
    namespace: str,
) -> None:
    """Wait for a permit from a rate limiter.

    The limiter NAME allows RATE permits every --per seconds across the cluster. Exits with code 4 if the wait would
    exceed --wait-timeout.
    """
    with connection.client() as client:
        client.limiter(name, rate, per=per, burst=burst or 0, namespace=namespace).acquire(count, wait=wait_timeout)
