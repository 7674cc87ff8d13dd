"""The `quorate lock` command."""

from __future__ import annotations  # the client is imported when a command connects, so that `--help` costs nothing

import contextlib
from functools import partial
from typing import TYPE_CHECKING

import click

from quorate.cli.common.connection import CliConnection, with_connection
from quorate.errors import QuorateError
from quorate.supervise import (
    CommandNotStarted,
    CommandOutcome,
    CommandStopped,
    Interrupted,
    StopPolicy,
    run_once,
    run_standby,
)

if TYPE_CHECKING:
    from quorate.client.coordination.grants import Grant

TTL_S = 10.0


class SupervisedGrant:
    """Adapts a grant to the interface that `quorate.supervise` expects."""

    def __init__(self, grant: Grant) -> None:
        self._grant = grant

    @property
    def fence(self) -> int:
        return self._grant.fence

    def trusted_until(self) -> float:
        return self._grant.trusted_until

    def is_lost(self) -> bool:
        return self._grant.has_ended

    def release(self) -> None:
        # If the release fails, the grant expires with its session. A lost grant has already been reported.
        with contextlib.suppress(QuorateError):
            self._grant.release()


_name = click.argument("name")
_command = click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED)
_ttl = click.option(
    "--ttl",
    type=click.FloatRange(min=2),
    default=TTL_S,
    show_default=True,
    metavar="S",
    help="If nothing is heard of this machine for so long, another may have it; the command is dead by then.",
)
grace_option = click.option(
    "--grace",
    type=click.FloatRange(min=0),
    metavar="S",
    help="Between SIGTERM and SIGKILL, when the command has to be stopped (default: as long as the TTL allows).",
)
namespace_option = click.option("--namespace", default="default", show_default=True)


@click.command()
@_name
@_command
@_ttl
@grace_option
@namespace_option
@click.option("--wait", type=click.FloatRange(min=0), metavar="S", help="For the lock; default: as long as it takes.")
@with_connection
def lock(
    connection: CliConnection,
    name: str,
    command: tuple[str, ...],
    ttl: float,
    grace: float | None,
    namespace: str,
    wait: float | None,
) -> int:
    """Run a command while holding a distributed lock.

    COMMAND receives the fencing token in QUORATE_FENCE. The exit code is that of COMMAND, 75 if it was stopped because
    the lock was lost, or 126 or 127 if it could not start.

    To inspect or force-release locks, use `quorate coord lock`.
    """
    policy = stop_policy(ttl, grace)
    try:
        with connection.client() as client:
            primitive = client.lock(name, ttl=ttl, wait=wait, namespace=namespace)
            return report_exit(
                run_once(lambda: SupervisedGrant(primitive.acquire()), command, policy, {"QUORATE_LOCK": name}, warn)
            )
    except Interrupted as interrupted:
        return interrupted.exit_code


@click.command()
@_name
@_command
@_ttl
@grace_option
@namespace_option
@click.option("--value", help="What everybody can see of the leader.")
@with_connection
def elect(
    connection: CliConnection,
    name: str,
    command: tuple[str, ...],
    ttl: float,
    grace: float | None,
    namespace: str,
    value: str | None,
) -> int:
    """Run a command while leading an election.

    If leadership is lost, COMMAND is stopped and is restarted after the next win. It receives the fencing token in
    QUORATE_FENCE. The exit code is that of COMMAND, or 126 or 127 if it could not start.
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
    except Interrupted as interrupted:
        return interrupted.exit_code


def stop_policy(ttl_s: float, grace_s: float | None) -> StopPolicy:
    from quorate.client.coordination.session import RENEWAL_TTL_FRACTION

    try:
        return StopPolicy.for_session(ttl_s, ttl_s * RENEWAL_TTL_FRACTION, grace_s)
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--grace") from error


def report_exit(outcome: CommandOutcome) -> int:
    if isinstance(outcome, CommandStopped):
        warn(f"the command was stopped: {outcome.reason}")
    if isinstance(outcome, CommandNotStarted):
        warn(f"the command could not be started: {outcome.reason}")
    return outcome.exit_code


def warn(message: str) -> None:
    click.echo(f"quorate: {message}", err=True)


COMMANDS = {"lock": lock, "elect": elect}
