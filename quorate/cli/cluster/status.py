"""The `quorate status` command."""

from typing import Any

import click

from quorate.cli.common.connection import CliConnection, ClientCommand
from quorate.cli.common.output import format_value, to_dict

STATUS_FIELDS = (
    "cluster", "peer", "role", "leader", "term", "commit_index", "ready", "level", "next_level", "live_tasks",
    "stale_s", "island", "unreachable", "quarantined", "lost_values", "retention_problems", "missing_voters",
    "dropped_signals",
)  # fmt: skip
PEER_COLUMNS = ("id", "role", "connected", "state", "running", "http")
SHARD_COLUMNS = ("shard", "state", "leader", "peers", "online", "live_tasks", "namespaces")


@click.command(
    cls=ClientCommand,
)
def status(connection: CliConnection) -> None:
    """Show the cluster's health and peers, as one peer sees them.

    In the output, `level` is the feature level, a version number that determines which features the peers may use.
    `unreachable` lists the members that this peer cannot reach. `lost_values` counts the large values of which no peer
    has an intact copy. `retention_problems` appears if the history is almost full or has lost tasks early.
    `missing_voters` appears if the cluster tolerates no failure because peers in the cluster file do not vote.
    `dropped_signals` counts the signals that no run has read, and that wait in failed workflows for a retry.

    In a sharded cluster, all of this describes the peer's own shard, and a table of all shards follows. A shard that is
    unreachable or has no quorum is marked there and does not make the command fail.
    """
    cluster = to_dict(connection.client().cluster(all_shards=True))
    output = connection.output
    shards = cluster.get("shards")
    if output.is_json:
        names = (*STATUS_FIELDS, "peers", *(("shard", "shards") if shards else ()))
        output.record({name: cluster.get(name) for name in names})
        return
    if not cluster.get("ready"):
        cluster["ready"] = "no (run `quorate doctor` or request /readyz to find out why)"  # False would be omitted.
    lost = cluster.get("lost_values")
    cluster["lost_values"] = f"{lost:,} (the dashboard and /v1/health name the affected tasks)" if lost else None
    cluster["dropped_signals"] = cluster.get("dropped_signals") or None
    cluster["retention_problems"] = " ".join(cluster.get("retention_problems") or ()) or None
    if missing := cluster.get("missing_voters"):
        cluster["missing_voters"] = f"{missing} Add them with `quorate member add`."
    output.record({name: cluster.get(name) for name in (*STATUS_FIELDS, *(("shard",) if shards else ()))})
    click.echo()
    output.rows(PEER_COLUMNS, cluster["peers"])
    if shards:
        click.echo()
        output.rows(SHARD_COLUMNS, map(_shard_row, shards))
        for shard in shards:
            for problem in filter(None, [shard["detail"], *shard["problems"]]):
                click.echo(format_value(f"Shard {shard['name']}: {problem}"))


def _shard_row(shard: dict[str, Any]) -> dict[str, Any]:
    lists = {name: ", ".join(shard[name]) for name in ("peers", "online", "namespaces")}
    return {**shard, **lists, "shard": shard["name"], "live_tasks": sum(shard["tasks"].values()) or None}
