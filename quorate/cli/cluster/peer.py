"""The `quorate peer` command."""

import os
from pathlib import Path
from typing import Any

import click

from quorate.cli.common.errors import CommandError, ExitCode
from quorate.cli.common.help import examples
from quorate.cli.common.options import EXISTING_FILE
from quorate.cli.common.output import warn
from quorate.platforms import require_posix

DIRECTORY = click.Path(file_okay=False, path_type=Path)


JOIN_TOKEN_VARIABLE = "QUORATE_JOIN_TOKEN"
JOIN_TIMEOUT_S = 60.0
"""Seconds for which a new peer retries its join request."""


@click.command(epilog=examples("peer cluster.yaml a", 'peer --join 10.0.0.1:8101 --token "$JOIN_TOKEN"'))
@click.argument("file", envvar="QUORATE_FILE", type=EXISTING_FILE, required=False)
@click.argument("peer_id", metavar="[ID]", envvar="QUORATE_PEER_ID", required=False)
@click.option("--join", "address", metavar="HOST:PORT", help="Join the cluster through the peer at this HTTP address.")
@click.option(
    "--token",
    envvar=JOIN_TOKEN_VARIABLE,
    metavar="TOKEN",
    help=f"With --join: the token from `quorate member join-token create`. Prefer {JOIN_TOKEN_VARIABLE}, which "
    "process lists do not show.",
)
@click.option("--dir", "directory", type=DIRECTORY, default="peer", help="With --join: new directory (default: peer).")
@click.option("--id", "requested_id", default="", metavar="ID", help="With --join: new peer ID (default: generated).")
@click.option("--raft", default="", metavar="HOST:PORT", help="With --join: address for connections from other peers.")
@click.option("--http", default="", metavar="HOST:PORT", help="With --join: address for connections from clients.")
@click.option("--no-start", is_flag=True, help="With --join: add the new peer to the cluster, but do not start it.")
@click.option(
    "--bootstrap",
    is_flag=True,
    help="On the first start, form the cluster as soon as a majority of its peers is up, instead of all of them. A new "
    "or recovered shard also does not wait for unreachable shards.",
)
@click.option("--log-format", type=click.Choice(["text", "json"]), default="text", help="Log format (default: text).")
@click.option(
    "--log-level",
    type=click.Choice(["debug", "info", "warning", "error"]),
    default="info",
    help="Lowest level to log, unless the handler modules configure logging themselves (default: info).",
)
def peer(file: Path | None, peer_id: str | None, address: str | None, **options: Any) -> int:
    """Run one peer, or join a running cluster.

    FILE is the cluster file, and ID names one of its peers. That peer runs until SIGTERM or Ctrl-C. With --join and
    --token, a new peer joins a running cluster instead. The same command restarts that peer later.
    """
    require_posix()
    from quorate.node.system.tuning import fast_imports

    with fast_imports():
        from quorate.node.config import load
        from quorate.node.process import StartupError, run
        from quorate.node.system.logs import LogSettings, configure_logging

    os.environ.pop(JOIN_TOKEN_VARIABLE, None)  # Worker processes must not inherit it.
    logging = LogSettings(options["log_format"], options["log_level"])
    configure_logging(logging)
    if address is not None:
        file, peer_id = _join(address, **options)
        if options["no_start"]:
            return ExitCode.SUCCESS
    if file is None or peer_id is None:
        raise click.UsageError("Specify FILE and ID, or --join and --token.")
    try:
        return run(load(file, peer_id), peer_id, logging, bootstrap=options["bootstrap"])
    except StartupError as error:
        raise CommandError(str(error), error.hint) from error


def _join(address: str, token: str | None, directory: Path, requested_id: str, **options: str) -> tuple[Path, str]:
    from quorate.node.admin.join import JoinError, JoinOptions, join

    if not token:
        raise click.UsageError("--join requires --token. Create one with `quorate member join-token create`.")
    try:
        file, peer_id = join(
            JoinOptions(address, token, directory, requested_id, options["raft"], options["http"]),
            JOIN_TIMEOUT_S,
            lambda reason: warn(f"{reason}. Retrying for up to {JOIN_TIMEOUT_S:g} s."),
        )
    except JoinError as error:
        raise CommandError(f"{error}.", error.hint) from error
    warn(f"Joined as peer {peer_id}. To start it again, run: quorate peer {file} {peer_id}")
    return file, peer_id
