"""The `quorate peer` command."""

from pathlib import Path
from typing import Literal

import click

from quorate.cli.common.errors import CommandError, ExitCode

FILE = click.Path(exists=True, dir_okay=False, path_type=Path)
DIRECTORY = click.Path(file_okay=False, path_type=Path)


JOIN_TIMEOUT_S = 60.0
"""Seconds for which a new peer retries its join request."""


@click.command()
@click.argument("file", envvar="QUORATE_FILE", type=FILE, required=False)
@click.argument("peer_id", metavar="ID", envvar="QUORATE_PEER_ID", required=False)
@click.option(
    "--join", "at", metavar="HOST:PORT", help="Without FILE and ID: join the cluster of that peer (its HTTP)."
)
@click.option("--token", metavar="TOKEN", help="With --join: what `quorate members invite` printed.")
@click.option(
    "--folder",
    type=DIRECTORY,
    default="peer",
    help="With --join: for all that belongs to the new peer (default peer).",
)
@click.option("--id", "wanted", default="", metavar="ID", help="With --join: its id; else one is made up.")
@click.option("--raft", default="", metavar="HOST:PORT", help="With --join: where other peers reach it.")
@click.option("--http", default="", metavar="HOST:PORT", help="With --join: where clients reach it.")
@click.option("--no-start", is_flag=True, help="With --join: only join; something else starts the peer.")
@click.option(
    "--found", is_flag=True, help="Found a new cluster with the peers that answer, though not all do (a majority must)."
)
@click.option(
    "--log-format", type=click.Choice(["text", "json"]), default="text", help="Of the log, which goes to stderr."
)
def peer(
    file: Path | None,
    peer_id: str | None,
    *,
    at: str | None,
    token: str | None,
    folder: Path,
    wanted: str,
    raft: str,
    http: str,
    no_start: bool,
    found: bool,
    log_format: Literal["text", "json"],
) -> int:
    """Run one peer, or join a running cluster.

    Runs the peer ID from the cluster file FILE until SIGTERM or Ctrl-C. With --join and --token, a new peer joins a
    running cluster instead. The same command restarts that peer later.
    """
    from quorate.node.config import load
    from quorate.node.process import StartupError, run
    from quorate.node.system.logs import configure_logging

    configure_logging(log_format)
    if at is not None:
        if not token:
            raise click.UsageError("--join needs --token; `quorate members invite` makes one")
        file, peer_id = _join(at, token, folder, wanted, raft, http)
        if no_start:
            return ExitCode.SUCCESS
    if file is None or peer_id is None:
        raise click.UsageError("name the cluster FILE and the peer's ID, or --join and --token")
    try:
        return run(load(file, peer_id), peer_id, bootstrap=found)
    except StartupError as error:
        raise CommandError(str(error), error.hint, ExitCode.REJECTED) from error


def _join(at: str, token: str, folder: Path, wanted: str, raft: str, http: str) -> tuple[Path, str]:
    from quorate.node.admin.join import JoinError, JoinOptions, join

    try:
        file, peer_id = join(
            JoinOptions(at, token, folder, wanted, raft, http),
            JOIN_TIMEOUT_S,
            lambda reason: click.echo(f"{reason}. Asking again, for {JOIN_TIMEOUT_S:g} s at most.", err=True),
        )
    except JoinError as error:
        raise CommandError(f"{error}.", error.hint, ExitCode.REJECTED) from error
    click.echo(f"This is peer {peer_id}, and from now on started by: quorate peer {file} {peer_id}", err=True)
    return file, peer_id


@click.command()
@click.argument("file", envvar="QUORATE_FILE", type=FILE, default="cluster.yaml")
def up(file: Path) -> int:
    """Run all peers of a cluster file on this host.

    FILE defaults to cluster.yaml. Each peer runs in its own process until Ctrl-C. A peer that exits is not restarted.
    """
    from quorate.cli.cluster.up import PeerSupervisor
    from quorate.node.config import load

    config = load(file)
    return PeerSupervisor(file, config).run()


COMMANDS = {"peer": peer, "up": up}
