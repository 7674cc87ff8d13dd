"""`quorate lock NAME -- COMMAND`, `quorate elect NAME -- COMMAND`: a command that runs only while something is held.

Law: the exit code is the command's own; `quorate/supervise/DESIGN.md` has what else there is.
"""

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
    """A grant as supervisors want it."""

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
        # What no peer hears ends with the session; and that it was lost, the command's end has told already.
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
    """Run a command while holding a lock: quorate lock NAME -- COMMAND.

    The command finds its fence in QUORATE_FENCE. The exit code is its own; 75 if the lock was lost and the command
    stopped, 126 or 127 if it could not be started.
    """
    stopping = stop_policy(ttl, grace)
    try:
        with connection.client() as client:
            wanted = client.lock(name, ttl=ttl, wait=wait, namespace=namespace)
            return report_exit(
                run_once(lambda: SupervisedGrant(wanted.acquire()), command, stopping, {"QUORATE_LOCK": name}, warn)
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
    """Run a command while elected: quorate elect NAME -- COMMAND.

    Who loses the election stops the command, stands again, and starts it again when elected. It ends when the command
    ends by itself, with its exit code; 126 or 127 if it could not be started. The fence is in QUORATE_FENCE.
    """
    from quorate.client.standby import retry_during_outage

    stopping = stop_policy(ttl, grace)
    try:
        with connection.client() as client:
            wanted = client.election(name, value, ttl=ttl, namespace=namespace)
            # A wrong address is told at once; an outage later on is what a candidate is there to outlast.
            wanted.info()
            campaign = partial(retry_during_outage, wanted.campaign, warn)
            return report_exit(
                run_standby(lambda: SupervisedGrant(campaign()), command, stopping, {"QUORATE_ELECTION": name}, warn)
            )
    except Interrupted as interrupted:
        return interrupted.exit_code


def stop_policy(ttl_s: float, grace_s: float | None) -> StopPolicy:
    from quorate.client.coordination.session import RENEWAL_TTL_FRACTION

    try:
        return StopPolicy.for_session(ttl_s, ttl_s * RENEWAL_TTL_FRACTION, grace_s)
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--grace") from error


def report_exit(ending: CommandOutcome) -> int:
    if isinstance(ending, CommandStopped):
        warn(f"the command was stopped: {ending.reason}")
    if isinstance(ending, CommandNotStarted):
        warn(f"the command could not be started: {ending.reason}")
    return ending.exit_code


def warn(sentence: str) -> None:
    click.echo(f"quorate: {sentence}", err=True)


COMMANDS = {"lock": lock, "elect": elect}
