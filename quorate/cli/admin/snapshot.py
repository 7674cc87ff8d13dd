"""The `quorate snapshot` commands."""

from datetime import UTC, datetime
from pathlib import Path

import click

from quorate.cli.admin.recover import describe_next_steps, translate_storage_errors
from quorate.cli.common.connection import CliConnection, with_connection
from quorate.cli.common.errors import CommandError, ExitCode
from quorate.cli.common.help import examples
from quorate.cli.common.options import EXISTING_FILE, OUTPUT, resolve_output


@click.group()
def snapshot() -> None:
    """Back up and restore the cluster."""


@snapshot.command(epilog=examples("snapshot save monday.backup"))
@click.argument("file", type=click.Path(dir_okay=False, path_type=Path))
@with_connection
def save(connection: CliConnection, file: Path) -> None:
    """Write a backup of the cluster to FILE.

    The backup contains all acknowledged tasks, schedules, key-value entries, settings and history. FILE is created or
    replaced only after the backup is complete and verified. Only its owner can read it (mode 0600). In a sharded
    cluster, a backup covers one shard, which you select with --shard.
    """
    from quorate.node.system.private_files import replace_file

    with connection.client() as client, replace_file(file) as written:
        client.operations.backup(written.write)
        written.flush()
        summary = _verify_backup(Path(written.name))
    connection.output.record(summary)


@snapshot.command(epilog=examples("snapshot inspect monday.backup"))
@click.argument("file", type=EXISTING_FILE)
@OUTPUT
def inspect(file: Path, output: str | None) -> None:
    """Verify a backup file and summarize its contents.

    This command does not need a running cluster.
    """
    resolve_output(output).record(_verify_backup(file))


def _verify_backup(file: Path) -> dict[str, object]:
    """Return a summary of a backup, or raise `CommandError` if it is damaged."""
    from quorate.consensus.admin.backup import verify_backup
    from quorate.consensus.storage.backup_format import InvalidBackupError

    with file.open("rb") as opened:
        try:
            summary = verify_backup(opened)
        except InvalidBackupError as error:
            raise CommandError(
                f"{file} is not a valid backup: {error}.", "Use another backup file.", ExitCode.REJECTED
            ) from error
    header, shard = summary.header, summary.machine.shards.local
    return {
        "cluster": header.cluster.partition("/")[0],
        **({} if shard is None else {"shard": shard.name}),
        "saved_at": datetime.fromtimestamp(header.at_ms / 1000, UTC).isoformat(timespec="seconds"),
        "index": header.index,
        "by": f"{header.peer}, quorate {header.quorate_version}",
        "live_tasks": summary.live_tasks,
        "ended_tasks": summary.ended_tasks,
        "schedules": summary.schedules,
        "bytes": file.stat().st_size,
    }


@snapshot.command(epilog=examples("snapshot restore monday.backup cluster.yaml a"))
@click.argument("backup", type=EXISTING_FILE)
@click.argument("file", envvar="QUORATE_FILE", type=EXISTING_FILE)
@click.argument("peer_id", metavar="ID")
def restore(backup: Path, file: Path, peer_id: str) -> None:
    """Create a new cluster from a backup.

    FILE is the cluster file, and ID names the peer to restore the backup on. Run this command on that peer's host. Its
    data directory must be empty. The other peers start with empty data directories and vote once they have caught up.
    Peers of the old cluster cannot join. The backup of a shard can only be restored on a peer of that shard.
    """
    from quorate.node.admin.restore import restore as restore_backup
    from quorate.node.config import load

    config = load(file, peer_id)
    with translate_storage_errors():
        summary = restore_backup(config, peer_id, backup)
    click.echo(f"Restored {summary.live_tasks} unfinished and {summary.ended_tasks} finished tasks on {peer_id}.")
    click.echo(describe_next_steps(config, peer_id))
