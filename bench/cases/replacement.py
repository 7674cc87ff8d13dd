"""Every machine is replaced by a new one, with a new id, a new address and an empty disk, while tasks come in."""

import shutil
import time
from collections.abc import Iterator

import quorate
from bench.cases import BenchOptions
from bench.cases.rolling_restart import BASELINE_S, OpenLoopLoad
from bench.cluster import IDS, BenchCluster, wait_until
from bench.measurement import Measurement
from bench.probes import monitor_host

NEW_PEERS = ("d", "e", "f")
DRAIN_S = 5.0
TIMEOUT_S = 120.0
AFTER_S = 5.0
"""Nobody is there any more whom the clients were told of."""


def replacement(run: BenchOptions) -> Iterator[Measurement]:
    rate = run.choose(500, 100)
    with (
        BenchCluster(run.directory) as cluster,
        quorate.Client(cluster.urls, timeout=30.0) as client,
        monitor_host(run.directory) as watching,
    ):
        load = OpenLoopLoad(cluster.urls, rate)
        try:
            time.sleep(BASELINE_S)
            began = time.perf_counter()
            for old, new in zip(IDS, NEW_PEERS, strict=True):
                _replace(cluster, client, old, new)
            ended = time.perf_counter()
            time.sleep(AFTER_S)
        finally:
            load.close()
    machine = watching.host
    yield Measurement("replacement", f"three machines replaced under {rate} tasks/s", ended - began, "s", machine)
    yield Measurement(
        "replacement", f"  requests of {len(load.samples):,} that failed", len(load.failed), "", machine, 0.0
    )
    for name, share in (("p50", 0.5), ("p99", 0.99)):
        before, during = load.percentile_ms(share, 0.0, began), load.percentile_ms(share, began, ended)
        yield Measurement("replacement", f"  accepted before, {name}", before, "ms", machine)
        yield Measurement("replacement", f"  accepted meanwhile, {name}", during, "ms", machine)
        yield Measurement("replacement", f"    times that before, {name}", during / before, "x", machine)


def _replace(cluster: BenchCluster, client: quorate.Client, old: str, new: str) -> None:
    """As `docs/operations/replacement.md` says."""
    cluster.join(new, client.operations.create_join_token(role="voter"))
    wait_until(lambda: cluster.is_voter(new) and cluster.is_ready(new), TIMEOUT_S, f"{new} votes")
    client.operations.drain(old, DRAIN_S)
    client.remove_member(old)
    cluster.stop(old)
    shutil.rmtree(cluster.directory / old)
