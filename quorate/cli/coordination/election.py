"""The `quorate coord election` commands."""

from __future__ import annotations

from functools import partial

import click

from quorate.cli.common.connection import CliConnection, with_connection
from quorate.cli.common.help import examples
from quorate.cli.common.options import NAMESPACE
from quorate.cli.coordination.holders import holder_commands
from quorate.cli.coordination.supervision import COMMAND, GRACE, TTL, SupervisedGrant, report_exit, stop_policy, warn
from quorate.supervise import (
    TerminationRequested,
    run_standby,
)

election = holder_commands(
    "election",
    "Take part in and inspect leader elections.",
    lambda client, name, namespace: client.election(name, namespace=namespace),
)


@election.command(epilog=examples("coord election run indexer --value 10.0.0.7:80 -- ./indexer"))
@click.argument("name")
@COMMAND
@TTL
@GRACE
@NAMESPACE
@click.option(
    "--value", help="Value, such as an address, that other clients can read while this process is the leader."
)
@with_connection
def run(
    connection: CliConnection,
    name: str,
    command: tuple[str, ...],
    ttl: float,
    grace: float | None,
    namespace: str,
    value: str | None,
) -> int:
    """Run a command while this process is the elected leader.

    If leadership is lost, COMMAND is stopped, and it is restarted when this process is elected again. COMMAND receives
    the fencing token in QUORATE_FENCE. The exit code is that of COMMAND, or 126 or 127 if it could not start.
    """
    from quorate.client.standby import retry_during_outage

    policy = stop_policy(ttl, grace)
    try:
        with connection.client() as client:
            primitive = client.election(name, value, ttl=ttl, namespace=namespace)
            # Fail immediately on a wrong address. After this check, connection errors are retried.
            primitive.info()
            campaign = partial(retry_during_outage, primitive.campaign, warn)
            return report_exit(
                run_standby(lambda: SupervisedGrant(campaign()), command, policy, {"QUORATE_ELECTION": name}, warn)
            )
    except TerminationRequested as termination:
        return termination.exit_code
