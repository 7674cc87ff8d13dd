"""The `quorate cluster restart` command."""

from __future__ import annotations  # the client is imported when a command connects

import os
import subprocess
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

import click
import msgspec

from quorate.cli.common.connection import CliConnection, with_connection
from quorate.cli.common.errors import CommandError, ExitCode

if TYPE_CHECKING:
    from quorate.client.rolling_restart import View
    from quorate.client.sync import Client

DRAIN_TIMEOUT = click.option(
    "--within",
    type=click.FloatRange(0, 86_400),
    default=60.0,
    show_default=True,
    metavar="S",
    help="What runs may end for so long; then other peers run it.",
)


@click.command()
@click.argument("peer")
@DRAIN_TIMEOUT
@click.option("--why", default="", help="Shown with the pause.")
@with_connection
def drain(connection: CliConnection, peer: str, within: float, why: str) -> None:
    """Move all work and leadership away from a peer.

    The command returns when the peer runs no tasks and is not the leader. The peer accepts no new tasks, even after a
    restart, until you run `quorate cluster resume peer PEER`.
    """
    with connection.client() as client:
        connection.output.record(msgspec.to_builtins(client.operations.drain(peer, within, reason=why)))


@click.command(context_settings={"ignore_unknown_options": True})
@DRAIN_TIMEOUT
@click.option("--only", metavar="PEER,...", default="", help="These, and no others.")
@click.option(
    "--ready-within",
    type=click.FloatRange(1, 86_400),
    default=300.0,
    show_default=True,
    metavar="S",
    help="So long a peer may take until it is back and has caught up.",
)
@click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED)
@with_connection
def rolling(connection: CliConnection, within: float, only: str, ready_within: float, command: tuple[str, ...]) -> None:
    """Restart the peers one at a time, with the leader last.

    For each peer, this drains the peer, runs COMMAND on the local host, and waits until all peers are healthy and
    caught up. COMMAND must restart the peer. It can contain the placeholders {peer} and {host}. The restart stops at
    the first error.
    """
    from quorate.client.rolling_restart import RestartTimeouts, RollingRestartError, rolling_restart

    def restart(peer: str, http: str) -> None:
        host = urlsplit(http).hostname or ""
        argv = [word.replace("{peer}", peer).replace("{host}", host) for word in command]
        try:
            code = subprocess.run(argv, env={**os.environ, "QUORATE_PEER": peer}, check=False).returncode
        except OSError as failure:
            raise RollingRestartError(f"`{' '.join(argv)}` cannot be run: {failure.strerror}", peer) from failure
        if code:
            raise RollingRestartError(f"`{' '.join(argv)}` ended with exit code {code}", peer)

    with connection.client() as client:
        chosen = [name for name in only.split(",") if name]
        try:
            for peer, status in rolling_restart(
                _ClusterAdapter(connection, client), chosen, restart, RestartTimeouts(within, ready_within)
            ):
                click.echo(f"{peer}  {status}")
        except RollingRestartError as halted:
            resume_hint = f"{halted.drained} stays drained: when it is well, `quorate resume peer {halted.drained}`. "
            hint = "Then repeat the command, with --only for the peers that are left."
            raise CommandError(
                f"Halted: {halted}.", (resume_hint if halted.drained else "") + hint, ExitCode.REJECTED
            ) from halted


class _ClusterAdapter:
    """Adapts a client to the interface that the rolling restart needs."""

    def __init__(self, connection: CliConnection, client: Client) -> None:
        self._connection = connection
        self._client = client

    def view(self) -> View:
        return self._client.cluster()

    def view_of(self, http: str) -> View:
        with self._connection.client(http) as client:
            return client.cluster()

    def drain(self, peer: str, within_s: float) -> None:
        self._client.operations.drain(peer, within_s, reason="rolling restart")

    def resume(self, peer: str) -> None:
        self._client.resume("peer", peer)


COMMANDS = {"drain": drain, "rolling": rolling}
