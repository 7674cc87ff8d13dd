"""The `quorate recover` command."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

import click

from quorate.cli.common.errors import CommandError, ExitCode
from quorate.cli.common.help import examples
from quorate.cli.common.options import EXISTING_FILE

if TYPE_CHECKING:
    from quorate.node.config import ClusterConfig


@click.command(epilog=examples("recover cluster.yaml a --yes"))
@click.argument("file", envvar="QUORATE_FILE", type=EXISTING_FILE)
@click.argument("peer_id", metavar="ID")
@click.option("--yes", is_flag=True, help="Perform the recovery. Without this flag, the command is a dry run.")
def recover(file: Path, peer_id: str, yes: bool) -> None:
    """Force a new cluster after a permanent loss of quorum.

    FILE is the cluster file, and ID names a surviving peer. Stop that peer and run this command on its host.
    Acknowledged writes that never reached this peer are lost. The other peers must rejoin with empty data directories,
    and they vote again once they have caught up. In a sharded cluster, this recovers only the shard of that peer.
    It also confirms that a new Raft group replaces the group that served the shard before.
    """
    from quorate.node.admin.restore import read_last_entry
    from quorate.node.admin.restore import recover as force_new_cluster
    from quorate.node.config import load

    config = load(file, peer_id)
    _require_quorum_loss(config, peer_id)
    with translate_storage_errors():
        survivor = read_last_entry(config, peer_id)
        for voter in sorted(set(survivor.voters) - {peer.id for peer in config.group_of(peer_id)}):
            click.echo(f"{voter} was not checked, because this voter is not in {file}. Make sure that it is stopped.")
        click.echo(f"{peer_id} holds the log up to entry {survivor.index} of term {survivor.term}.")
        click.echo("Writes acknowledged after that entry will be lost. If several peers survived, recover the one")
        click.echo("with the highest term, or with the highest entry if their terms are equal.")
        if not yes:
            click.echo("This was a dry run. Add --yes to recover the cluster.")
            return
        force_new_cluster(config, peer_id)
    click.echo(f"Recovered. {describe_next_steps(config, peer_id)}")


def describe_next_steps(config: ClusterConfig, peer_id: str) -> str:
    """Return the instructions for starting the peers after a recovery or a restore."""
    if not (shard := config.shard_of(peer_id)):
        return f"Start {peer_id}, then start the other peers with empty data directories."
    return (
        f"Start {peer_id}, then start the other peers of shard {shard} with empty data directories. Do not change the "
        "peers of other shards. The shard serves requests once it has reached all of them; if that is not possible, "
        f"start {peer_id} with --bootstrap."
    )


def _require_quorum_loss(config: ClusterConfig, peer_id: str) -> None:
    from quorate.node import reachability

    reachable, group = [], config.group_of(peer_id)
    if len(group) == 1 and config.shard_of(peer_id):
        return  # This peer cannot have lost its quorum, so it is replacing the earlier group of its shard.
    credentials = reachability.load_credentials(config, peer_id)
    for peer in group:
        if peer.id == peer_id:
            continue
        try:
            if reachability.probe_http(config, peer, credentials).is_superseded:
                click.echo(f"{peer.id} is running, but its cluster was superseded.")
                continue
        except reachability.UnreachableError as error:
            click.echo(f"{peer.id} is unreachable from this host ({error}). Make sure that it is stopped.")
            continue
        except reachability.ProbeError as error:
            # A certificate problem does not show that the peer is down.
            click.echo(f"{peer.id} counts as running, because it accepts connections ({error}).")
        reachable.append(peer.id)
    if len(reachable) + 1 > len(group) // 2:
        survivors = f"{', '.join(reachable)} and {peer_id}"
        raise CommandError(
            f"Recovery is not needed: {survivors} still form a majority of the {len(group)} peers.",
            f"Start {peer_id} normally. Nothing was changed.",
            ExitCode.REJECTED,
        )


@contextmanager
def translate_storage_errors() -> Iterator[None]:
    """Convert errors about the data directory or the backup file into command errors."""
    from quorate.consensus.storage.backup_format import InvalidBackupError
    from quorate.node.admin.restore import RestoreError
    from quorate.node.process import DATA_DIRECTORY_ERRORS

    try:
        yield
    except (*DATA_DIRECTORY_ERRORS, InvalidBackupError, RestoreError) as error:
        raise CommandError(f"{error}.", "Nothing was changed.", ExitCode.REJECTED) from error
