"""The `quorate lock` and `quorate standby` commands, which run a child process while holding a lease."""

from __future__ import annotations

import contextlib
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
import msgspec

from quorate.cli.common.connection import CliConnection, with_connection
from quorate.cli.common.errors import CommandError, ExitCode
from quorate.cli.common.help import examples
from quorate.cli.common.options import EXISTING_FILE, NAMESPACE
from quorate.errors import QuorateError
from quorate.supervise import (
    CommandNotStarted,
    CommandOutcome,
    CommandStopped,
    StandbySettings,
    StandbySettingsError,
    StopPolicy,
    TerminationRequested,
    read_settings,
    run_once,
    run_standby,
)
from quorate.supervise.settings import parse_settings

if TYPE_CHECKING:
    from collections.abc import Iterator

    from quorate.api.locks import PrimitiveInfo
    from quorate.client.coordination.grants import Grant

TTL_S = 10.0


class SupervisedGrant:
    """Adapts a held lock or leadership to the lease interface that `quorate.supervise` expects."""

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


@click.command(epilog=examples("lock migrations --wait-timeout 60 -- ./migrate.sh"))
@click.argument("name")
@click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED)
@click.option(
    "--ttl",
    type=click.FloatRange(min=2),
    default=TTL_S,
    show_default=True,
    metavar="SECONDS",
    help="Session TTL. If the cluster is unreachable, COMMAND is stopped within this time.",
)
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


COMMAND = "quorate.command"
COLUMNS = ("candidate", "state", "fence", "since")


class TrailingCommand(click.Command):
    """A Click command that treats the arguments after `--` as the program to run.

    This needs a subclass because Click's parser does not record where `--` appeared.
    """

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        at = args.index("--") if "--" in args else len(args)
        ctx.meta[COMMAND] = tuple(args[at + 1 :])
        return super().parse_args(ctx, args[:at])

    def collect_usage_pieces(self, ctx: click.Context) -> list[str]:
        return [*super().collect_usage_pieces(ctx), "-- COMMAND"]


@click.command(
    cls=TrailingCommand,
    epilog=examples("standby billing invoices -- ./send-invoices", "standby billing invoices --status"),
)
@click.argument("group", required=False)
@click.argument("task", required=False)
@click.option(
    "--settings",
    type=EXISTING_FILE,
    metavar="FILE",
    help="TOML or YAML file with defaults for group_id, task_id, heartbeat_frequency and liveness_check_interval.",
)
@click.option("--heartbeat-frequency", type=float, metavar="SECONDS", help="Time between heartbeats (default: 1).")
@click.option(
    "--liveness-check-interval",
    type=float,
    metavar="SECONDS",
    help="Replace the active instance after this time without a heartbeat (default: 30, minimum: 2).",
)
@GRACE
@NAMESPACE
@click.option("--status", is_flag=True, help="List the active and waiting instances instead of running a command.")
@with_connection
def standby(
    connection: CliConnection,
    *,
    group: str | None,
    task: str | None,
    settings: Path | None,
    heartbeat_frequency: float | None,
    liveness_check_interval: float | None,
    grace: float | None,
    namespace: str,
    status: bool,
) -> int:
    """Run a command on one of several hosts, with failover.

    Start this on every host with the same GROUP and TASK. One instance runs COMMAND. If it exits or stops sending
    heartbeats, another instance takes over. An instance that loses its lease stops COMMAND and becomes a standby again.

    COMMAND receives the fencing token in QUORATE_FENCE. The exit code is that of COMMAND, or 126 or 127 if it could not
    start.
    """
    overrides = {
        "group_id": group,
        "task_id": task,
        "heartbeat_frequency": heartbeat_frequency,
        "liveness_check_interval": liveness_check_interval,
    }
    resolved = _load_settings(settings, {name: value for name, value in overrides.items() if value is not None})
    command = click.get_current_context().meta[COMMAND]
    if status:
        return _show_status(connection, resolved, namespace)
    if not command:
        raise click.UsageError("Missing COMMAND. Put it after `--`: quorate standby GROUP TASK -- COMMAND")
    return _run_candidate(connection, resolved, command, grace, namespace)


def _load_settings(file: Path | None, overrides: dict[str, Any]) -> StandbySettings:
    try:
        return parse_settings(overrides) if file is None else read_settings(file, overrides)
    except StandbySettingsError as error:
        raise click.UsageError(str(error)) from error


def _run_candidate(
    connection: CliConnection,
    settings: StandbySettings,
    command: tuple[str, ...],
    grace_s: float | None,
    namespace: str,
) -> int:
    from quorate.client.standby import retry_during_outage
    from quorate.client.transport.backend import process_label

    try:
        policy = settings.stop_policy(grace_s)
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--grace") from error
    environment = {"QUORATE_GROUP": settings.group_id, "QUORATE_TASK": settings.task_id}
    try:
        with connection.client() as client:
            election = client.election(
                settings.election,
                process_label(Path(command[0]).name),
                ttl=settings.ttl_s,
                heartbeat=settings.heartbeat_frequency,
                namespace=namespace,
            )
            # Fail immediately on a wrong address. After this check, connection errors are retried.
            election.info()
            campaign = partial(retry_during_outage, election.campaign, warn)
            return report_exit(run_standby(lambda: SupervisedGrant(campaign()), command, policy, environment, warn))
    except TerminationRequested as termination:
        return termination.exit_code


def _show_status(connection: CliConnection, settings: StandbySettings, namespace: str) -> int:
    with connection.client() as client:
        info = client.election(settings.election, namespace=namespace).info()
    if not info.holders and not info.waiting:
        raise CommandError(
            f"No instances are running for {settings.election}.",
            "Check GROUP, TASK and --namespace.",
            ExitCode.NOT_FOUND,
        )
    connection.output.rows(COLUMNS, _candidates(info))
    if len(info.waiters) < info.waiting:
        warn(f"{info.waiting - len(info.waiters)} more standbys are not shown")
    return ExitCode.SUCCESS


def _candidates(info: PrimitiveInfo) -> Iterator[dict[str, Any]]:
    """Yield the active instance, then the standbys in takeover order."""
    for state, candidates in (("active", info.holders), ("waiting", info.waiters)):
        for candidate in candidates:
            since = msgspec.to_builtins(candidate.since)
            yield {"candidate": candidate.value, "state": state, "fence": candidate.fence, "since": since}
