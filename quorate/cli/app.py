"""The root command and the entry point."""

import os
import sys
from collections.abc import Sequence
from typing import Any

import click

from quorate.cli.common.connection import common_options
from quorate.cli.common.errors import ExitCode, describe_error

COMMANDS = {
    "up": "cluster.peer",
    "peer": "cluster.peer",
    "submit": "tasks.submit",
    "get": "tasks.task",
    "list": "tasks.task",
    "wait": "tasks.wait",
    "cancel": "tasks.task",
    "ready": "tasks.task",
    "retry": "tasks.task",
    "why": "tasks.task",
    "placement": "tasks.placement",
    "bulk": "tasks.bulk",
    "breakers": "resources.breaker",
    "rollouts": "resources.rollout",
    "events": "tasks.events",
    "groups": "tasks.group",
    "configs": "resources.config",
    "namespaces": "resources.namespace",
    "pause": "resources.namespace",
    "resume": "resources.namespace",
    "pauses": "resources.namespace",
    "drain": "cluster.restart",
    "rolling": "cluster.restart",
    "snapshot": "admin.snapshot",
    "schedule": "resources.schedule",
    "values": "resources.kv",
    "outbox": "cluster.outbox",
    "reconcile": "cluster.island",
    "checkpoints": "tasks.checkpoint",
    "restore": "tasks.checkpoint",
    "status": "cluster.status",
    "members": "cluster.member",
    "leader": "cluster.member",
    "failures": "cluster.member",
    "level": "cluster.status",
    "openapi": "cluster.member",
    "doctor": "admin.certs",
    "certs": "admin.certs",
    "tokens": "admin.certs",
    "completion": "admin.completion",
    "barriers": "coordination.barrier",
    "latches": "coordination.barrier",
    "locks": "coordination.coord",
    "semaphores": "coordination.coord",
    "elections": "coordination.coord",
    "rings": "coordination.coord",
    "votes": "coordination.vote",
    "memberships": "coordination.presence",
    "limit": "coordination.presence",
    "lock": "coordination.lock",
    "elect": "coordination.lock",
    "standby": "coordination.standby",
    "top": "cluster.top",
    "recover": "admin.recover",
    "netsim": "netsim.netsim",
}
"""Name of a command -> module it stands in, which is imported when the command is asked for."""


class Commands(click.Group):
    def list_commands(self, ctx: click.Context) -> list[str]:  # noqa: ARG002  # as click calls it
        return list(COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:  # noqa: ARG002
        if cmd_name not in COMMANDS:
            return None
        import importlib

        module = importlib.import_module(f"quorate.cli.{COMMANDS[cmd_name]}")
        command: click.Command = module.COMMANDS[cmd_name]
        return command


@click.command(
    cls=Commands,
    context_settings={"auto_envvar_prefix": "QUORATE", "help_option_names": ["-h", "--help"]},
    epilog="Exit codes: 0 done, 1 usage or refused, 2 cannot connect, 3 not found, 4 conflict, 5 no quorum, 6 unknown, "
    "7 the awaited task did not succeed, or a simulation found a broken promise.",
)
@common_options
@click.version_option(package_name="quorate", prog_name="quorate")
def quorate(**_options: Any) -> None:
    """Run and manage a Quorate cluster, a peer-to-peer task queue built on Raft.

    Every option can also be set in the environment. For example, --timeout is QUORATE_TIMEOUT, and `submit --key` is
    QUORATE_SUBMIT_KEY.
    """


def main(args: Sequence[str] | None = None) -> int:
    """Run the command line and return its exit code."""
    argv = list(sys.argv[1:] if args is None else args)
    try:
        code = quorate.main(argv, prog_name="quorate", standalone_mode=False)
    except BrokenPipeError:
        # The reader closed the pipe. Discard buffered output and exit quietly.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return ExitCode.SUCCESS
    except (Exception, KeyboardInterrupt) as error:  # noqa: BLE001  # Print a message instead of a traceback.
        return _report_error(error, debug="--debug" in argv or bool(os.environ.get("QUORATE_DEBUG")))
    return code if isinstance(code, int) else ExitCode.SUCCESS


def _report_error(error: BaseException, *, debug: bool) -> int:
    if isinstance(error, click.exceptions.NoArgsIsHelpError):
        click.echo(error.format_message(), err=True)
        return ExitCode.REJECTED
    report = describe_error(error)
    if debug:
        import traceback

        traceback.print_exception(error)
    if report is None:
        click.echo(f"Error: something nobody foresaw: {type(error).__name__}: {error}", err=True)
        click.echo("Repeat it with QUORATE_DEBUG=1 and report what it prints, please.", err=True)
        return ExitCode.REJECTED
    click.echo(f"Error: {report.message}", err=True)
    if report.hint:
        click.echo(report.hint, err=True)
    return report.code
