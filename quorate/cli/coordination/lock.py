"""The `quorate lock` command."""

from __future__ import annotations

import click

from quorate.cli.common.connection import CliConnection, with_connection
from quorate.cli.common.help import examples
from quorate.cli.common.options import NAMESPACE
from quorate.cli.coordination.supervision import COMMAND, GRACE, TTL, SupervisedGrant, report_exit, stop_policy, warn
from quorate.supervise import (
    TerminationRequested,
    run_once,
)


@click.command(epilog=examples("lock migrations --wait-timeout 60 -- ./migrate.sh"))
@click.argument("name")
@COMMAND
@TTL
@GRACE
@NAMESPACE
@click.option(
    "--wait-timeout",
    type=click.FloatRange(min=0),
    metavar="SECONDS",
    help="Maximum time to wait for the lock (default: no limit).",
)
@with_connection
def lock(
    connection: CliConnection,
    name: str,
    command: tuple[str, ...],
    ttl: float,
    grace: float | None,
    namespace: str,
    wait_timeout: float | None,
) -> int:
    """Run a command while holding a distributed lock.

    COMMAND receives the fencing token in QUORATE_FENCE. The exit code is that of COMMAND, 75 if it was stopped because
    the lock was lost, or 126 or 127 if it could not start.

    To inspect or force-release locks, use `quorate coord lock`.
    """
    policy = stop_policy(ttl, grace)
    try:
        with connection.client() as client:
            primitive = client.lock(name, ttl=ttl, wait=wait_timeout, namespace=namespace)
            return report_exit(
                run_once(lambda: SupervisedGrant(primitive.acquire()), command, policy, {"QUORATE_LOCK": name}, warn)
            )
    except TerminationRequested as termination:
        return termination.exit_code
