"""The `quorate coord` command, which groups the coordination primitives."""

import click

from quorate.cli.coordination.barrier import barrier
from quorate.cli.coordination.election import election
from quorate.cli.coordination.holders import holder_commands
from quorate.cli.coordination.presence import presence
from quorate.cli.coordination.vote import vote

lock = holder_commands(
    "lock", "Inspect and force-release locks.", lambda client, name, namespace: client.lock(name, namespace=namespace)
)
semaphore = holder_commands(
    "semaphore",
    "Inspect and force-release semaphores.",
    lambda client, name, namespace: client.semaphore(name, 1, namespace=namespace),
)
ring = holder_commands(
    "ring",
    "Inspect and force-release token rings.",
    lambda client, name, namespace: client.ring(name, namespace=namespace),
)


@click.group(commands=[lock, semaphore, ring, election, barrier, vote, presence])
def coord() -> None:
    """Use elections, barriers, votes and other primitives."""
