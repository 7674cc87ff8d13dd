"""The `quorate cluster restart` command."""

from __future__ import annotations

import subprocess
from functools import partial
from urllib.parse import urlsplit

import click

from quorate.cli.common.connection import CliConnection, with_connection
from quorate.cli.common.errors import CommandError, ExitCode
from quorate.cli.common.help import examples
from quorate.cli.common.options import GRACE_PERIOD


@click.command(
    context_settings={"ignore_unknown_options": True},
    epilog=examples("cluster restart -- ssh {host} sudo systemctl restart quorate@{peer}"),
)
@GRACE_PERIOD
@click.option("--only", metavar="PEER,...", default="", help="Restart only these peers.")
@click.option(
    "--ready-timeout",
    type=click.FloatRange(1, 86_400),
    default=300.0,
    show_default=True,
    metavar="SECONDS",
    help="Maximum time for a peer to restart and catch up.",
)
@click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED)
@with_connection
def restart(
    connection: CliConnection, grace_period: float, only: str, ready_timeout: float, command: tuple[str, ...]
) -> None:
    """Restart the peers one at a time, with the leader last.

    For each peer, this drains the peer, runs COMMAND on the local host, and waits until all peers are healthy and
    caught up. COMMAND must restart the peer. It can contain the placeholders {peer} and {host}, and it does not
    inherit QUORATE_TOKEN. The restart stops at the first error. In a sharded cluster, the shards are restarted one
    after another, unless --shard selects one.
    """
    from quorate.client.rolling_restart import RestartTimeouts, RollingRestartError, rolling_restart
    from quorate.node.system.environment import environment_without_tokens

    def restart_peer(peer: str, http: str) -> None:
        host = urlsplit(http).hostname or ""
        argv = [word.replace("{peer}", peer).replace("{host}", host) for word in command]
        try:
            code = subprocess.run(
                argv, env={**environment_without_tokens(), "QUORATE_PEER": peer}, check=False
            ).returncode
        except OSError as failure:
            raise RollingRestartError(f"`{' '.join(argv)}` cannot be run: {failure.strerror}", peer) from failure
        if code:
            raise RollingRestartError(f"`{' '.join(argv)}` ended with exit code {code}", peer)

    for shard, chosen in _plan(connection, [name for name in only.split(",") if name]).items():
        try:
            with connection.client(shard=shard) as client:
                for peer, status in rolling_restart(
                    client,
                    partial(connection.client, shard=""),
                    chosen,
                    restart_peer,
                    RestartTimeouts(grace_period, ready_timeout),
                ):
                    click.echo(f"{peer}  {status}")
        except RollingRestartError as error:
            resume_hint = (
                f"{error.drained} is still drained. Once it is healthy, run `quorate cluster resume peer "
                f"{error.drained}`. "
            )
            hint = "To continue, repeat this command with --only and the remaining peers."
            raise CommandError(
                f"The rolling restart stopped: {error}.",
                (resume_hint if error.drained else "") + hint,
                ExitCode.REJECTED,
            ) from error


def _plan(connection: CliConnection, only: list[str]) -> dict[str, list[str]]:
    """Return the peers to restart in each shard. An empty list means all of its members."""
    if connection.shard:
        return {connection.shard: only}
    with connection.client() as client:
        members = {shard.name: shard.peers for shard in client.cluster(all_shards=True).shards}
    if not members:
        return {"": only}
    if unknown := [peer for peer in only if not any(peer in peers for peers in members.values())]:
        message = f"The rolling restart did not begin: {unknown[0]!r} is not a member of any shard."
        raise CommandError(message, "`quorate status` lists the shards.", ExitCode.REJECTED)
    plan = {shard: [peer for peer in only if peer in peers] for shard, peers in members.items()}
    return {shard: peers for shard, peers in plan.items() if peers or not only}
