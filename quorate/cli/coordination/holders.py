"""The list, show and force-release commands that locks, semaphores, elections and rings have in common."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import click
import msgspec

from quorate.cli.common.connection import CliConnection, with_connection
from quorate.cli.common.help import examples
from quorate.cli.common.options import NAMESPACE, REASON

if TYPE_CHECKING:
    from quorate.api.locks import PrimitiveInfo
    from quorate.client.coordination.locks import Lock
    from quorate.client.sync import Client
    from quorate.scheduling.model.limits import PrimitiveKind

Find = Callable[["Client", str, str], "Lock[Any]"]
"""A function that returns a lock, semaphore, election or token ring, given a client, a name and a namespace."""
COLUMNS = ("name", "holder", "fence", "since", "waiting")


def holder_commands(kind: PrimitiveKind, summary: str, find: Find) -> click.Group:
    """Build the list, show and force-release commands for locks, semaphores, elections or token rings."""
    group = click.Group(kind, help=summary)

    @group.command("list", help=f"List the {kind}s that are in use.", epilog=examples(f"coord {kind} list billing"))
    @click.argument("prefix", default="")
    @NAMESPACE
    @with_connection
    def list_all(connection: CliConnection, prefix: str, namespace: str) -> None:
        with connection.client() as client:
            rows = [_row(info) for info in client.locks(prefix, kind=kind, namespace=namespace)]
        connection.output.rows(COLUMNS, rows)

    @group.command(help=f"Show the {kind}'s holders and waiters.", epilog=examples(f"coord {kind} show billing"))
    @click.argument("name")
    @NAMESPACE
    @with_connection
    def show(connection: CliConnection, name: str, namespace: str) -> None:
        with connection.client() as client:
            connection.output.record(msgspec.to_builtins(find(client, name, namespace).info()))

    @group.command(epilog=examples(f"coord {kind} force-release billing --reason stuck"))
    @click.argument("name")
    @click.option("--fence", type=click.IntRange(1), help="Evict only the holder that has this fencing token.")
    @click.option("--immediate", is_flag=True, help="Do not wait for the holder to stop. It may still be running.")
    @REASON
    @NAMESPACE
    @with_connection
    def force_release(
        connection: CliConnection, name: str, fence: int | None, immediate: bool, reason: str, namespace: str
    ) -> None:
        """Force the current holder to release NAME.

        The next waiter acquires it when the holder has confirmed that it stopped, or when its lease has ended.
        --immediate is safe only if the holder has stopped, or if the protected resource rejects stale fencing tokens.
        """
        with connection.client() as client:
            fences = find(client, name, namespace).force_release(reason, fence=fence, immediate=immediate)
        connection.output.record({"name": name, "fences": fences})

    return group


def _row(info: PrimitiveInfo) -> dict[str, Any]:
    """Build the table row for a lock or similar primitive. It shows only the first holder, unlike the JSON output."""
    row: dict[str, Any] = msgspec.to_builtins(info)
    holder = info.holders[0] if info.holders else None
    if holder is not None:
        row |= {
            "holder": holder.session_label or holder.owner or holder.session,
            "fence": holder.fence,
            "since": row["holders"][0]["since"],
        }
    return row
