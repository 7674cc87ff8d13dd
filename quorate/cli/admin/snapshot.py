"""The `quorate snapshot` commands and `quorate recover`, which back up and restore a cluster."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import IO, TYPE_CHECKING

import click

from quorate.cli.common.connection import CliConnection, ClientCommand
from quorate.cli.common.errors import CommandError, ExitCode
from quorate.cli.common.help import CommandGroup, examples
from quorate.cli.common.options import CLUSTER_FILE, CLUSTER_FILE_OR_DATA, EXISTING_FILE, OUTPUT, resolve_output
from quorate.cli.common.output import warn
from quorate.errors import ConnectError
from quorate.termination import interrupt_on_stop_signal, list_stop_signals

if TYPE_CHECKING:
    from quorate.client.sync import Client
    from quorate.consensus.admin.backup import BackupContents
    from quorate.node.config import ClusterConfig


@click.command(epilog=examples("recover cluster.yaml a --yes"))
@CLUSTER_FILE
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
        term, index, voters = read_last_entry(config, peer_id)
        for voter in sorted(set(voters) - {peer.id for peer in config.group_of(peer_id)}):
            click.echo(f"{voter} was not checked, because this voter is not in {file}. Make sure that it is stopped.")
        click.echo(f"{peer_id} holds the log up to entry {index} of term {term}.")
        click.echo("Writes acknowledged after that entry will be lost. If several peers survived, recover the one")
        click.echo("with the highest term, or with the highest entry if their terms are equal.")
        if not yes:
            click.echo("This was a dry run. Add --yes to recover the cluster.")
            return
        force_new_cluster(config, peer_id)
    click.echo(f"Recovered. {describe_next_steps(config, peer_id)}")


def describe_next_steps(config: ClusterConfig, peer_id: str) -> str:
    """Return the instructions for starting the peers after a recovery or a restore."""
    if config.is_lone:
        return "Start the peer as usual."
    if not (shard := config.shard_of(peer_id)):
        return f"Start {peer_id}, then start the other peers with empty data directories."
    return (
        f"Start {peer_id}, then start the other peers of shard {shard} with empty data directories. Do not change the "
        "peers of other shards. The shard serves requests once it has reached all of them; if that is not possible, "
        f"start {peer_id} with --bootstrap."
    )


def _require_quorum_loss(config: ClusterConfig, peer_id: str) -> None:
    from quorate.node.admin import reachability

    reachable = []
    group = config.group_of(peer_id)
    if len(group) == 1 and config.shard_of(peer_id):
        return  # This peer cannot have lost its quorum, so it is replacing the earlier group of its shard.
    prober = reachability.Prober(config, peer_id)
    for peer in group:
        if peer.id == peer_id:
            continue
        try:
            if prober.probe_http(peer).is_superseded:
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
        raise CommandError(f"{error}.", "Nothing was changed.") from error


@click.group(cls=CommandGroup)
def snapshot() -> None:
    """Back up and restore the cluster."""


@snapshot.command(cls=ClientCommand, epilog=examples("snapshot save monday.backup"))
@click.argument("file", type=click.Path(dir_okay=False, path_type=Path))
def save(connection: CliConnection, file: Path) -> None:
    """Write a backup of the cluster to FILE.

    The backup is the state of the cluster at one moment, with all acknowledged tasks, schedules, key-value entries,
    settings and history. FILE is created or replaced only after the backup is complete and verified. Only its owner can
    read it (mode 0600). In a sharded cluster, a backup covers one shard, which you select with --shard.

    If the cluster has lost large values or finished tasks, FILE is not written, because it may have their only copy.
    Everything else is then saved as FILE.incomplete, and the command exits with code 7.
    """
    from quorate.node.system.private_files import commit_file, replace_file

    if str(file) == "-":
        raise click.UsageError("FILE cannot be the standard output, because the backup is verified in a file.")
    with _unwind_on_stop_signal(), connection.client() as client, replace_file(file) as written:
        _download(client, written)
        backup = _verify_backup(Path(written.name), "The download", "No backup was saved. Try again.")
        if backup.missing:
            incomplete = file.with_name(f"{file.name}.incomplete")
            commit_file(written, incomplete)
            raise CommandError(
                f"{file} was not written, because the backup lacks {backup.missing}.",
                f"Everything else was saved as {incomplete}. Keep your earlier backups, and try another peer.",
                ExitCode.FAILED,
            )
    connection.output.record(_summarize(backup, file))


@contextmanager
def _unwind_on_stop_signal() -> Iterator[None]:
    """Treat SIGTERM like Ctrl-C, so that `timeout` and systemd leave no partial file with the values of tasks."""
    previous = {number: signal.getsignal(number) for number in list_stop_signals()}
    interrupt_on_stop_signal()
    try:
        yield
    finally:
        for number, handler in previous.items():
            signal.signal(number, handler)


def _download(client: Client, file: IO[bytes]) -> None:
    """Write a backup to a file. If the download is interrupted, report the reason that the peer has sent."""
    from quorate.consensus.storage.backup_format import find_failure

    try:
        client.operations.backup(file.write)
    except ConnectError as error:
        if not file.tell():
            raise
        file.seek(0)
        if failure := find_failure(file):
            raise CommandError(f"{failure}.", "No backup was saved.", ExitCode.CANNOT_CONNECT) from error
        hint = "No backup was saved. Look for the cause in that peer's log, and try again or use another peer."
        raise CommandError(str(error), hint, ExitCode.CANNOT_CONNECT) from error
    file.flush()


@snapshot.command(epilog=examples("snapshot inspect monday.backup"))
@click.argument("file", type=EXISTING_FILE)
@OUTPUT
def inspect(file: Path, output: str | None) -> None:
    """Verify a backup file and summarize its contents.

    This command does not need a running cluster. It exits with code 7 if the backup is intact but incomplete.
    """
    backup = _verify_backup(file, str(file), "Use another backup file.")
    resolve_output(output).record(_summarize(backup, file))
    if backup.missing:
        hint = "Use another backup file, or restore the rest with `quorate snapshot restore --allow-incomplete`."
        raise CommandError(f"{file} lacks {backup.missing}.", hint, ExitCode.FAILED)


def _verify_backup(file: Path, subject: str, hint: str) -> BackupContents:
    """Return the contents of a backup, even of an incomplete one. Raise `CommandError` if it is damaged."""
    from quorate.consensus.admin.backup import verify_backup
    from quorate.consensus.storage.backup_format import InvalidBackupError

    try:
        with file.open("rb") as opened:
            backup = verify_backup(opened, allow_incomplete=True)
    except InvalidBackupError as error:
        raise CommandError(f"{subject} is not a valid backup: {error}.", hint) from error
    _warn_about_lost_values(backup)
    return backup


def _summarize(backup: BackupContents, file: Path) -> dict[str, object]:
    header = backup.header
    shard = backup.machine.shards.local
    return {
        "cluster": header.cluster.partition("/")[0],
        **({} if shard is None else {"shard": shard.name}),
        "saved_at": datetime.fromtimestamp(header.at_ms / 1000, UTC).isoformat(timespec="seconds"),
        "index": header.index,
        "by": f"{header.peer}, quorate {header.quorate_version}",
        "live_tasks": backup.live_tasks,
        "ended_tasks": backup.ended_tasks,
        "schedules": backup.schedules,
        "bytes": file.stat().st_size,
    }


def _warn_about_lost_values(backup: BackupContents) -> None:
    if not backup.lost_blobs:
        return
    warn("Warning: the backup has no intact copy of the large values of these tasks:")
    for user in backup.machine.blobs.users_of(backup.lost_blobs):
        warn(f"  {user}")


@snapshot.command(
    epilog=examples("snapshot restore monday.backup cluster.yaml a", "snapshot restore monday.backup data")
)
@click.argument("backup", type=EXISTING_FILE)
@CLUSTER_FILE_OR_DATA
@click.argument("peer_id", metavar="[ID]", required=False)
@click.option(
    "--allow-incomplete",
    is_flag=True,
    help="Accept a backup that lacks large values or finished tasks.",
)
def restore(backup: Path, file: Path, peer_id: str | None, allow_incomplete: bool) -> None:
    """Create a new cluster from a backup.

    FILE is the cluster file, and ID names the peer to restore the backup on. Run this command on that peer's host. Its
    data directory must be empty. The other peers start with empty data directories and vote once they have caught up.
    Peers of the old cluster cannot join, and must be stopped first. The backup of a shard can only be restored on a
    peer of that shard.

    For a lone peer, FILE can be its new, empty data directory, and ID is not needed.
    """
    from quorate.node.admin.restore import restore as restore_backup
    from quorate.node.config import validate
    from quorate.node.config.lone_peer import load_file_or_directory

    config = load_file_or_directory(file)
    if peer_id is None and not config.is_lone:
        raise click.UsageError("Specify the ID of the peer to restore the backup on.")
    peer_id = peer_id or config.peers[0].id
    validate(config, peer_id)
    with translate_storage_errors():
        summary = restore_backup(config, peer_id, backup, allow_incomplete=allow_incomplete)
    _warn_about_lost_values(summary)
    click.echo(f"Restored {summary.live_tasks} unfinished and {summary.ended_tasks} finished tasks on {peer_id}.")
    if config.tls is not None or config.tokens is not None:
        click.echo("Revoke the tokens and certificates again that you have revoked since the backup.")
    click.echo(describe_next_steps(config, peer_id))


@snapshot.command(epilog=examples("snapshot rollback /var/lib/quorate --yes"))
@CLUSTER_FILE_OR_DATA
@click.option("--yes", is_flag=True, help="Perform the rollback. Without this flag, the command is a dry run.")
def rollback(file: Path, yes: bool) -> None:
    """Return a lone peer to its data from before the last upgrade.

    FILE is the peer's data directory or its cluster file. Stop the peer, and run this command with the release that it
    ran before the upgrade. Tasks that were submitted since the upgrade are lost, and older ones that have finished
    since then run again. If the command is interrupted, repeat it.
    """
    from quorate.node.admin.restore import roll_back, verify_rollback_copy
    from quorate.node.config.lone_peer import load_file_or_directory

    config = load_file_or_directory(file)
    with translate_storage_errors():
        copied_at = datetime.fromtimestamp(verify_rollback_copy(config), UTC)
        click.echo(f"The copy was made at {copied_at.isoformat(timespec='seconds')}.")
        click.echo("Tasks that were submitted later will be lost, and tasks that finished later will run again.")
        if not yes:
            click.echo("This was a dry run. Add --yes to roll the peer back.")
            return
        roll_back(config)
    click.echo("Rolled back. Start the peer with this release.")
