"""Options and helpers for commands that run a child process while holding a lease."""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING

import click

from quorate.errors import QuorateError
from quorate.supervise import (
    CommandNotStarted,
    CommandOutcome,
    CommandStopped,
    StopPolicy,
)

if TYPE_CHECKING:
    from quorate.client.coordination.grants import Grant
TTL_S = 10.0


class SupervisedGrant:
    """Adapts a held lock, leadership or membership to the lease interface that `quorate.supervise` expects."""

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
        # Errors are harmless: an unreleased lock expires with its session, and a lost lock was already reported.
        with contextlib.suppress(QuorateError):
            self._grant.release()


COMMAND = click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED)
TTL = click.option(
    "--ttl",
    type=click.FloatRange(min=2),
    default=TTL_S,
    show_default=True,
    metavar="SECONDS",
    help="Session TTL. If the cluster is unreachable, COMMAND is stopped within this time.",
)
GRACE = click.option(
    "--grace",
    type=click.FloatRange(min=0),
    metavar="SECONDS",
    help="Time between SIGTERM and SIGKILL when stopping COMMAND (default: as long as the TTL allows).",
)


def stop_policy(ttl_s: float, grace_s: float | None) -> StopPolicy:
    from quorate.client.sessions.session import RENEWAL_TTL_FRACTION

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
