"""`quorate snapshot`: copies of a whole cluster."""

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
    """Copies of a whole cluster: save, inspect, restore."""


@snapshot.command()
@click.argument("file", type=click.Path(dir_okay=False, path_type=Path))
@with_connection
def save(connection: CliConnection, file: Path) -> None:
    """Save the cluster into FILE: every task, schedule, value and setting, and the history of what has ended.

    What was acknowledged before is in it. FILE appears when it is complete and checked; one of that name is replaced.
    """
    part = file.with_name(file.name + ".part")
    try:
        with connection.client() as client, part.open("wb") as written:
            client.operations.backup(written.write)
            written.flush()
            os.fsync(written.fileno())
        told = _verify_backup(part)
        part.replace(file)
    finally:
        part.unlink(missing_ok=True)
    connection.output.record(told)


@snapshot.command()
@click.argument("file", type=_FILE)
@click.option("-o", "--output", envvar="QUORATE_OUTPUT", type=click.Choice([TABLE, JSON]), default=TABLE)
def inspect(file: Path, output: str) -> None:
    """Check every byte of FILE, and tell what is in it. Needs no cluster."""
    Output(output).record(_verify_backup(file))


def _verify_backup(file: Path) -> dict[str, object]:
    """Raises Ended if it is not whole."""
    from quorate.consensus.admin.backup import verify_backup
    from quorate.consensus.storage.backup_format import InvalidBackupError

    with file.open("rb") as opened:
        try:
            found = verify_backup(opened)
        except InvalidBackupError as bad:
            raise CommandError(f"{file} is no usable copy: {bad}.", "Take another one.", ExitCode.REJECTED) from bad
    header = found.header
    return {
        "cluster": header.cluster,
        "saved_at": datetime.fromtimestamp(header.at_ms / 1000, UTC).isoformat(timespec="seconds"),
        "index": header.index,
        "by": f"{header.peer}, quorate {header.quorate_version}",
        "live_tasks": found.live_tasks,
        "ended_tasks": found.ended_tasks,
        "schedules": found.schedules,
        "bytes": file.stat().st_size,
    }


snapshot.add_command(restore)

COMMANDS = {"snapshot": snapshot}
