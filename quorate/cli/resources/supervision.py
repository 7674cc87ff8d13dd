"""The `quorate lock` and `quorate standby` commands, which run a child process while holding a lease."""

from functools import partial
from typing import Any

import click

from quorate.cli.common.connection import CliConnection, ClientCommand
from quorate.cli.common.errors import CommandError, ExitCode
from quorate.cli.common.help import examples
from quorate.cli.common.options import EXISTING_FILE, NAMESPACE, Seconds
from quorate.cli.common.output import warn
from quorate.cli.common.request_options import drop_unset
from quorate.client.sessions.session import RENEWAL_TTL_FRACTION
from quorate.client.standby import election_arguments, retry_during_outage
from quorate.supervise.lease import StopPolicy
from quorate.supervise.settings import parse_settings, read_settings
from quorate.supervise.supervisor import supervise

TTL_S = 10.0


GRACE = click.option("--grace", type=Seconds(0), help="Time from SIGTERM to SIGKILL (default: what the TTL allows).")


def _stop_policy(ttl_s: float, renew_interval_s: float, grace_s: float | None) -> StopPolicy:
    try:
        return StopPolicy.for_session(ttl_s, renew_interval_s, grace_s)
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--grace") from error


def _report(message: str) -> None:
    warn(f"quorate: {message}")


@click.command(cls=ClientCommand, epilog=examples("lock migrations --wait-timeout 60 -- ./migrate.sh"))
@click.argument("name")
@click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED)
@click.option("--ttl", type=Seconds(2), default=TTL_S, help="Session TTL. COMMAND stops within it during an outage.")
@GRACE
@NAMESPACE
@click.option("--wait-timeout", type=Seconds(0), help="Maximum time to wait for the lock (default: no limit).")
def lock(connection: CliConnection, name: str, command: tuple[str, ...], ttl: float, **options: Any) -> int:
    """Run a command while holding a distributed lock.

    COMMAND receives the fencing token in QUORATE_FENCE. The exit code is that of COMMAND, 75 if it was stopped because
    the lock was lost, or 126 or 127 if it could not start.

    To inspect or force-release locks, use `quorate coord lock`.
    """
    policy = _stop_policy(ttl, ttl * RENEWAL_TTL_FRACTION, options["grace"])
    primitive = connection.client().lock(name, ttl=ttl, wait=options["wait_timeout"], namespace=options["namespace"])
    return supervise(primitive.acquire, command, policy, {"QUORATE_LOCK": name}, _report)


COMMAND = "quorate.command"
COLUMNS = ("candidate", "state", "fence", "since")


class TrailingCommand(ClientCommand):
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
@click.argument("group_id", metavar="[GROUP]", required=False)
@click.argument("task_id", metavar="[TASK]", required=False)
@click.option("--settings", type=EXISTING_FILE, help="TOML or YAML file with group_id, task_id and the two intervals.")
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
def standby(connection: CliConnection, grace: float | None, namespace: str, status: bool, **options: Any) -> int:
    """Run a command on one of several hosts, with failover.

    Start this on every host with the same GROUP and TASK. One instance runs COMMAND. If it exits or stops sending
    heartbeats, another instance takes over. An instance that loses its lease stops COMMAND and becomes a standby again.

    COMMAND receives the fencing token in QUORATE_FENCE. The exit code is that of COMMAND, or 126 or 127 if it could not
    start.
    """
    file = options.pop("settings")
    command = click.get_current_context().meta[COMMAND]
    overrides = drop_unset(options)
    settings = parse_settings(overrides) if file is None else read_settings(file, overrides)
    if status:
        _show_status(connection, settings.election, namespace)
        return ExitCode.SUCCESS
    if not command:
        raise click.UsageError("Missing COMMAND. Put it after `--`: quorate standby GROUP TASK -- COMMAND")
    policy = _stop_policy(settings.ttl_s, settings.heartbeat_frequency, grace)
    election = connection.client().election(**election_arguments(settings, command[0], namespace))
    election.info()  # Fail immediately on a wrong address. After this check, connection errors are retried.
    campaign = partial(retry_during_outage, election.campaign, _report)
    environment = {"QUORATE_GROUP": settings.group_id, "QUORATE_TASK": settings.task_id}
    return supervise(campaign, command, policy, environment, _report, restart=True)


def _show_status(connection: CliConnection, election: str, namespace: str) -> None:
    """List the active instance, and then the standbys in takeover order."""
    info = connection.client().election(election, namespace=namespace).info()
    if not info.holders and not info.waiting:
        hint = "Check GROUP, TASK and --namespace."
        raise CommandError(f"No instances are running for {election}.", hint, ExitCode.NOT_FOUND)
    rows = [
        {"candidate": candidate.value, "state": state, "fence": candidate.fence, "since": candidate.since}
        for state, candidates in (("active", info.holders), ("waiting", info.waiters))
        for candidate in candidates
    ]
    connection.output.rows(COLUMNS, rows)
    if len(info.waiters) < info.waiting:
        _report(f"{info.waiting - len(info.waiters)} more standbys are not shown")
