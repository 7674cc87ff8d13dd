"""`quorate recover` and `quorate snapshot restore`: a new cluster out of what is left."""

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
"""For each of the other peers."""


@click.command()
@click.argument("file", envvar="QUORATE_FILE", type=FILE)
@click.argument("peer_id", metavar="ID")
@click.option("--yes", is_flag=True, help="Do it; otherwise only tell what would be.")
def recover(file: Path, peer_id: str, yes: bool) -> None:
    """Let the peer ID of the cluster FILE go on alone, when a majority is lost for ever. Run it where its data is.

    The peer must not run. What the others had acknowledged and this one never got is lost. The old peers are shut out
    for ever: they come back with empty data folders, and vote again when they have caught up.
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

    answer = []
    access = client_arguments_from_file(file)
    for peer in config.peers:
        if peer.id == peer_id:
            continue
        one = {**access, "endpoints": f"{config.http_scheme}://{peer.http}"}
        try:
            with Client(**one, timeout=PROBE_TIMEOUT_S, connect_timeout=PROBE_TIMEOUT_S) as client:
                client.cluster()
        except QuorateError:
            continue
        answer.append(peer.id)
    if len(answer) + 1 > len(config.peers) // 2:
        they = f"{', '.join(answer)} answer{'s' if len(answer) == 1 else ''}"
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
    """Begin a new cluster with the copy SAVED, in the data folder of the peer ID of the cluster FILE.

    Run it where that peer is to run; its folder must be empty. The other peers of FILE start with empty folders, and
    vote when they hold what it holds. Peers of the old cluster can never join.
    """
    from quorate.node.admin.restore import restore as begin_with
    from quorate.node.config import load

    config = load(file, peer_id)
    with translate_storage_errors():
        found = begin_with(config, peer_id, saved)
    click.echo(f"{peer_id} begins with {found.live_tasks} live and {found.ended_tasks} ended tasks.")
    click.echo(f"Start {peer_id}, then the others with empty data folders.")


@contextmanager
def translate_storage_errors() -> Iterator[None]:
    """What the data folder or the copy is at fault for."""
    from quorate.consensus.storage.backup_format import InvalidBackupError
    from quorate.node.admin.restore import RestoreError
    from quorate.node.process import DATA_DIRECTORY_ERRORS

    try:
        yield
    except (*DATA_DIRECTORY_ERRORS, InvalidBackupError, RestoreError) as error:
        raise CommandError(f"{error}.", "Nothing was done.", ExitCode.REJECTED) from error


COMMANDS = {"recover": recover}
