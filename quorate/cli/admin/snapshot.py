"""The `quorate snapshot` commands."""

import os
from datetime import UTC, datetime
from pathlib import Path

import click

from quorate.cli.admin.recover import restore
from quorate.cli.common.connection import CliConnection, with_connection
from quorate.cli.common.errors import CommandError, ExitCode
from quorate.cli.common.output import JSON, TABLE, Output

_FILE = click.Path(exists=True, dir_okay=False, path_type=Path)


@click.group()
def snapshot() -> None:
    """Back up and restore the cluster."""


@snapshot.command()
@click.argument("file", type=click.Path(dir_okay=False, path_type=Path))
@with_connection
def save(connection: CliConnection, file: Path) -> None:
    """Write a backup of the whole cluster to FILE.

    The backup contains all acknowledged tasks, schedules, key-value entries, settings and history. FILE is created or
    replaced only after the backup is complete and verified.
    """
    part = file.with_name(file.name + ".part")
    try:
        with connection.client() as client, part.open("wb") as written:
            client.operations.backup(written.write)
            written.flush()
            os.fsync(written.fileno())
        summary = _verify_backup(part)
        part.replace(file)
    finally:
        part.unlink(missing_ok=True)
    connection.output.record(summary)


@snapshot.command()
@click.argument("file", type=_FILE)
@click.option("-o", "--output", envvar="QUORATE_OUTPUT", type=click.Choice([TABLE, JSON]), default=TABLE)
def inspect(file: Path, output: str) -> None:
    """Verify a backup file and summarize its contents.

    This command does not need a running cluster.
    """
    Output(output).record(_verify_backup(file))


def _verify_backup(file: Path) -> dict[str, object]:
    """Return a summary of a backup, or raise `CommandError` if it is damaged."""
    from quorate.consensus.admin.backup import verify_backup
    from quorate.consensus.storage.backup_format import InvalidBackupError

    with file.open("rb") as opened:
        try:
            summary = verify_backup(opened)
        except InvalidBackupError as error:
            raise CommandError(f"{file} is no usable copy: {error}.", "Take another one.", ExitCode.REJECTED) from error
    header = summary.header
    return {
        "cluster": header.cluster,
        "saved_at": datetime.fromtimestamp(header.at_ms / 1000, UTC).isoformat(timespec="seconds"),
        "index": header.index,
        "by": f"{header.peer}, quorate {header.quorate_version}",
        "live_tasks": summary.live_tasks,
        "ended_tasks": summary.ended_tasks,
        "schedules": summary.schedules,
        "bytes": file.stat().st_size,
    }


snapshot.add_command(restore)

COMMANDS = {"snapshot": snapshot}
