"""`quorate drain` and `quorate rolling`."""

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
    """Empty a PEER, e.g. to restart its machine; done when it runs nothing and does not lead.

    It takes on nothing, also after a restart, until `quorate resume peer PEER`.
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
    """Restart one peer after the other, each by `-- COMMAND`; whoever leads comes last.

    The command is run here, once for each peer, with {peer} and {host} filled in, and has to make whatever runs the
    peers restart it, e.g. `-- ssh {host} sudo systemctl restart quorate@{peer}`. Before it the peer is drained;
    after it all peers have to be well and caught up before the next one's turn. The first trouble ends it.
    """
    from quorate.client.rolling_restart import RestartTimeouts, RollingRestartError, rolling_restart

    def restart(peer: str, http: str) -> None:
        host = urlsplit(http).hostname or ""
        words = [word.replace("{peer}", peer).replace("{host}", host) for word in command]
        try:
            code = subprocess.run(words, env={**os.environ, "QUORATE_PEER": peer}, check=False).returncode
        except OSError as failure:
            raise RollingRestartError(f"`{' '.join(words)}` cannot be run: {failure.strerror}", peer) from failure
        if code:
            raise RollingRestartError(f"`{' '.join(words)}` ended with exit code {code}", peer)

    with connection.client() as client:
        chosen = [name for name in only.split(",") if name]
        try:
            for peer, now in rolling_restart(
                _ClusterAdapter(connection, client), chosen, restart, RestartTimeouts(within, ready_within)
            ):
                click.echo(f"{peer}  {now}")
        except RollingRestartError as halted:
            left = f"{halted.drained} stays drained: when it is well, `quorate resume peer {halted.drained}`. "
            to_do = "Then repeat the command, with --only for the peers that are left."
            raise CommandError(
                f"Halted: {halted}.", (left if halted.drained else "") + to_do, ExitCode.REJECTED
            ) from halted


class _ClusterAdapter:
    """The cluster, as `rolling.Cluster`."""

    def __init__(self, connection: CliConnection, client: Client) -> None:
        self._connection = connection
        self._client = client

    def view(self) -> View:
        return self._client.cluster()

    def view_of(self, http: str) -> View:
        with self._connection.client(http) as one:
            return one.cluster()

    def drain(self, peer: str, within_s: float) -> None:
        self._client.operations.drain(peer, within_s, reason="rolling restart")

    def resume(self, peer: str) -> None:
        self._client.resume("peer", peer)


COMMANDS = {"drain": drain, "rolling": rolling}
