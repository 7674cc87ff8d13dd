"""The `quorate coord` commands, which inspect locks, barriers and votes."""

from typing import Any, get_args

import click

from quorate.api.locks import PrimitiveInfo
from quorate.cli.common.connection import CliConnection, ClientGroup
from quorate.cli.common.help import examples
from quorate.cli.common.options import NAMESPACE, REASON, Seconds
from quorate.cli.common.output import to_dict
from quorate.client.coordination.locks import Lock
from quorate.scheduling.model.limits import PrimitiveKind

LOCK_COLUMNS = ("name", "holder", "fence", "since", "waiting")
KIND = click.option("--kind", type=click.Choice(get_args(PrimitiveKind)), default="lock", help="Kind of lock.")


@click.group(cls=ClientGroup)
def lock() -> None:
    """Inspect and force-release locks of any kind.

    Semaphores, elections, membership groups and token rings also have holders and waiters. Select them with --kind.
    """


@lock.command("list", epilog=examples("coord lock list billing", "coord lock list --kind election"))
@click.argument("prefix", default="")
@KIND
@NAMESPACE
def list_locks(connection: CliConnection, prefix: str, kind: PrimitiveKind, namespace: str) -> None:
    """List the locks that are in use."""
    locks = connection.client().coordination.locks(prefix, kind=kind, namespace=namespace)
    connection.output.rows(LOCK_COLUMNS, map(_lock_row, locks))


def _lock_row(info: PrimitiveInfo) -> dict[str, Any]:
    """Build the table row for a lock. It shows only the first holder, unlike the JSON output."""
    row = to_dict(info)
    if holder := info.leader:
        name = holder.session_label or holder.owner or holder.session
        row |= {"holder": name, "fence": holder.fence, "since": row["holders"][0]["since"]}
    return row


@lock.command("show", epilog=examples("coord lock show billing", "coord lock show workers --kind membership"))
@click.argument("name")
@KIND
@NAMESPACE
def show_lock(connection: CliConnection, name: str, kind: PrimitiveKind, namespace: str) -> None:
    """Show a lock's holders and waiters."""
    connection.output.record(_find_lock(connection, kind, name, namespace).info())


@lock.command(epilog=examples("coord lock force-release billing --reason stuck"))
@click.argument("name")
@KIND
@click.option("--fence", type=click.IntRange(1), help="Evict only the holder that has this fencing token.")
@click.option("--immediate", is_flag=True, help="Do not wait for the holder to stop. It may still be running.")
@REASON
@NAMESPACE
def force_release(connection: CliConnection, name: str, kind: PrimitiveKind, namespace: str, **options: Any) -> None:
    """Force the current holder to release NAME.

    The next waiter acquires it when the holder has confirmed that it stopped, or when its lease has ended.
    --immediate is safe only if the holder has stopped, or if the protected resource rejects stale fencing tokens.
    """
    fences = _find_lock(connection, kind, name, namespace).force_release(**options)
    connection.output.record({"name": name, "fences": fences})


def _find_lock(connection: CliConnection, kind: PrimitiveKind, name: str, namespace: str) -> Lock[Any]:
    limit = [1] if kind == "semaphore" else []
    found: Lock[Any] = getattr(connection.client(), kind)(name, *limit, namespace=namespace)
    return found


BARRIER_COLUMNS = ("name", "state", "present", "parties", "generation", "ends_in")


@click.group(cls=ClientGroup)
def barrier() -> None:
    """Make processes wait for each other at a barrier (provisional)."""


@barrier.command("wait", epilog=examples("coord barrier wait deploy 3 --party web-1"))
@click.argument("name")
@click.argument("parties", type=click.IntRange(1))
@click.option("--party", default="", help="Name of this participant, so that a restarted process is not counted twice.")
@click.option("--wait-timeout", type=Seconds(0.001), default=60.0, help="Maximum time to wait.")
@NAMESPACE
def wait_at_barrier(connection: CliConnection, name: str, parties: int, wait_timeout: float, **options: Any) -> None:
    """Wait until PARTIES processes have reached the barrier.

    Exits with code 4 if the wait times out or a party fails.
    """
    connection.output.record(connection.client().barrier(name, parties, timeout=wait_timeout, **options).wait())


@barrier.command("list", epilog=examples("coord barrier list deploy"))
@click.argument("prefix", default="")
@NAMESPACE
def list_barriers(connection: CliConnection, prefix: str, namespace: str) -> None:
    """List barriers that have waiting parties."""
    connection.output.rows(BARRIER_COLUMNS, connection.client().coordination.barriers(prefix, namespace=namespace))


@barrier.command("show", epilog=examples("coord barrier show deploy"))
@click.argument("name")
@NAMESPACE
def show_barrier(connection: CliConnection, name: str, namespace: str) -> None:
    """Show a barrier and the parties that have arrived."""
    connection.output.record(connection.client().barrier(name, 1, namespace=namespace).info())


@barrier.command("release", epilog=examples("coord barrier release deploy --broken --reason aborted"))
@click.argument("name")
@click.option("--broken", is_flag=True, help="Make the waiting processes fail instead of letting them continue.")
@REASON
@NAMESPACE
def release_barrier(connection: CliConnection, name: str, broken: bool, reason: str, namespace: str) -> None:
    """Unblock a barrier before all participants have arrived."""
    connection.client().barrier(name, 1, namespace=namespace).release("broken" if broken else "passed", reason)


VOTE_COLUMNS = ("name", "state", "detail", "value", "ends_in")


@click.group(cls=ClientGroup)
def vote() -> None:
    """Inspect and close votes (provisional)."""


@vote.command(epilog=examples("coord vote close release"))
@click.argument("name")
@NAMESPACE
def close(connection: CliConnection, name: str, namespace: str) -> None:
    """End a vote now and count the ballots cast so far."""
    connection.output.record(connection.client().vote(name, namespace=namespace).close())


@vote.command("list", epilog=examples("coord vote list rel"))
@click.argument("prefix", default="")
@NAMESPACE
def list_votes(connection: CliConnection, prefix: str, namespace: str) -> None:
    """List open and recently decided votes.

    The JSON output includes the ballots.
    """
    connection.output.rows(VOTE_COLUMNS, connection.client().coordination.votes(prefix, namespace=namespace))


@click.group(cls=ClientGroup, commands=[lock, barrier, vote])
def coord() -> None:
    """Inspect and release locks, barriers and votes."""
