"""The `quorate recover` command."""

from __future__ import annotations  # the client is imported when a peer is asked

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

import click

from quorate.cli.common.connection import client_arguments_from_file
from quorate.cli.common.errors import CommandError, ExitCode

if TYPE_CHECKING:
    from quorate.node.config import ClusterConfig

FILE = click.Path(exists=True, dir_okay=False, path_type=Path)
PROBE_TIMEOUT_S = 3.0
"""Seconds to wait for each of the other peers to respond."""


@click.command()
@click.argument("file", envvar="QUORATE_FILE", type=FILE)
@click.argument("peer_id", metavar="ID")
@click.option("--yes", is_flag=True, help="Do it; otherwise only tell what would be.")
def recover(file: Path, peer_id: str, yes: bool) -> None:
    """Force a new cluster after a permanent loss of quorum.

    Stop the surviving peer ID and run this command on its host. FILE is the cluster file. Acknowledged writes that
    never reached this peer are lost. The other peers must rejoin with empty data directories, and they vote again once
    they have caught up.
    """
    from quorate.node.admin.restore import read_last_entry
    from quorate.node.admin.restore import recover as go_on_alone
    from quorate.node.config import load

    config = load(file, peer_id)
    _require_quorum_loss(file, config, peer_id)
    with translate_storage_errors():
        survivor = read_last_entry(config, peer_id)
        click.echo(f"{peer_id} holds the log up to entry {survivor.index} of term {survivor.term}.")
        click.echo("Whatever was acknowledged after that is lost. Of several survivors, recover the one with the")
        click.echo("highest term, and among equals the highest entry.")
        if not yes:
            click.echo("Nothing was done; repeat it with --yes.")
            return
        go_on_alone(config, peer_id)
    click.echo(f"Done: start {peer_id}, then empty the data folders of the others and start them.")


def _require_quorum_loss(file: Path, config: ClusterConfig, peer_id: str) -> None:
    from quorate.client.sync import Client
    from quorate.errors import QuorateError

    reachable = []
    access = client_arguments_from_file(file)
    for peer in config.peers:
        if peer.id == peer_id:
            continue
        arguments = {**access, "endpoints": f"{config.http_scheme}://{peer.http}"}
        try:
            with Client(**arguments, timeout=PROBE_TIMEOUT_S, connect_timeout=PROBE_TIMEOUT_S) as client:
                client.cluster()
        except QuorateError:
            continue
        reachable.append(peer.id)
    if len(reachable) + 1 > len(config.peers) // 2:
        they = f"{', '.join(reachable)} answer{'s' if len(reachable) == 1 else ''}"
        raise CommandError(
            f"{they}: with {peer_id} that is a majority of {len(config.peers)}, and nothing is lost.",
            f"Start {peer_id}; the cluster goes on by itself. Nothing was done.",
            ExitCode.REJECTED,
        )


@click.command()
@click.argument("saved", type=FILE)
@click.argument("file", envvar="QUORATE_FILE", type=FILE)
@click.argument("peer_id", metavar="ID")
def restore(saved: Path, file: Path, peer_id: str) -> None:
    """Create a new cluster from a backup.

    Run this command on the host of the peer ID, whose data directory must be empty. FILE is the cluster file. The other
    peers start with empty data directories and vote once they have caught up. Peers of the old cluster cannot join.
    """
    from quorate.node.admin.restore import restore as begin_with
    from quorate.node.config import load

    config = load(file, peer_id)
    with translate_storage_errors():
        summary = begin_with(config, peer_id, saved)
    click.echo(f"{peer_id} begins with {summary.live_tasks} live and {summary.ended_tasks} ended tasks.")
    click.echo(f"Start {peer_id}, then the others with empty data folders.")


@contextmanager
def translate_storage_errors() -> Iterator[None]:
    """Convert errors about the data directory or the backup file into command errors."""
    from quorate.consensus.storage.backup_format import InvalidBackupError
    from quorate.node.admin.restore import RestoreError
    from quorate.node.process import DATA_DIRECTORY_ERRORS

    try:
        yield
    except (*DATA_DIRECTORY_ERRORS, InvalidBackupError, RestoreError) as error:
        raise CommandError(f"{error}.", "Nothing was done.", ExitCode.REJECTED) from error


COMMANDS = {"recover": recover}
