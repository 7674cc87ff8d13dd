"""The `quorate coord` command, which groups the coordination primitives."""

from __future__ import annotations  # the client is imported when a command connects, so that `--help` costs nothing

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import click
import msgspec

from quorate.cli.common.connection import CliConnection, with_connection

if TYPE_CHECKING:
    from quorate.client.coordination.holders import PrimitiveInfo
    from quorate.client.coordination.locks import Lock
    from quorate.client.coordination.specs import LockKind
    from quorate.client.sync import Client

Find = Callable[["Client", str, str], "Lock[Any]"]
"""Looks up a primitive from a client, a name and a namespace."""
COLUMNS = ("name", "holder", "fence", "since", "waiting")
NAMESPACE = click.option("--namespace", default="default", show_default=True)


def _holder_commands(kind: LockKind, what: str, find: Find) -> click.Group:
    """what: such things, in words."""

    @click.group(f"{kind}s", help=f"{what}: list them, show one, take one from its holder.")
    def group() -> None:
        """Of one kind."""

    @group.command("list")
    @click.argument("prefix", default="")
    @NAMESPACE
    @with_connection
    def list_all(connection: CliConnection, prefix: str, namespace: str) -> None:
        """List those in use, by name."""
        with connection.client() as client:
            rows = [_row(info) for info in client.locks(prefix, kind=kind, namespace=namespace)]
        connection.output.rows(COLUMNS, rows)

    @group.command()
    @click.argument("name")
    @NAMESPACE
    @with_connection
    def show(connection: CliConnection, name: str, namespace: str) -> None:
        """Show who holds it, who waits, and when it was last taken away."""
        with connection.client() as client:
            connection.output.record(msgspec.to_builtins(find(client, name, namespace).info()))

    @group.command("break")
    @click.argument("name")
    @click.option("--fence", type=click.IntRange(1), help="Only from the holder with this fence.")
    @click.option("--why", default="", help="Remembered with it for a week.")
    @NAMESPACE
    @with_connection
    def break_open(connection: CliConnection, name: str, fence: int | None, why: str, namespace: str) -> None:
        """Take it from its holder. The next in line gets it at once: be sure that the holder does nothing any more, or
        that what it writes to compares fences."""
        with connection.client() as client:
            fences = find(client, name, namespace).force_release(why, fence=fence)
        connection.output.record({"name": name, "fences": fences})

    return group


def _row(info: PrimitiveInfo) -> dict[str, Any]:
    """Build a table row that shows the first holder. The JSON output includes all holders."""
    row: dict[str, Any] = msgspec.to_builtins(info)
    holder = info.holders[0] if info.holders else None
    if holder is not None:
        row |= {
            "holder": holder.program or holder.owner or holder.session,
            "fence": holder.fence,
            "since": row["holders"][0]["since"],
        }
    return row


COMMANDS = {
    "locks": _holder_commands("lock", "Locks", lambda client, name, where: client.lock(name, namespace=where)),
    "semaphores": _holder_commands(
        "semaphore", "Semaphores", lambda client, name, where: client.semaphore(name, 1, namespace=where)
    ),
    "elections": _holder_commands(
        "election", "Elections", lambda client, name, where: client.election(name, namespace=where)
    ),
    "rings": _holder_commands("ring", "Rings", lambda client, name, where: client.ring(name, namespace=where)),
}
