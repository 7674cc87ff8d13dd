"""Request latency and errors while every peer is replaced by one with a new ID, address and disk."""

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
"""Seconds for which the client keeps submitting tasks after all of the original peers have been replaced."""


def replacement(options: BenchOptions) -> Iterator[Measurement]:
    rate = options.choose(500, 100)
    with (
        BenchCluster(options.directory) as cluster,
        quorate.Client(cluster.urls, timeout=30.0) as client,
        monitor_host(options.directory) as monitor,
    ):
        load = OpenLoopLoad(cluster.urls, rate)
        try:
            time.sleep(BASELINE_S)
            started = time.perf_counter()
            for old, new in zip(IDS, NEW_PEERS, strict=True):
                _replace(cluster, client, old, new)
            ended = time.perf_counter()
            time.sleep(AFTER_S)
        finally:
            load.close()
    host = monitor.host
    yield Measurement("replacement", f"three peers replaced under {rate} tasks/s", ended - started, "s", host)
    yield Measurement("replacement", f"  failed requests out of {len(load.samples):,}", len(load.failed), "", host, 0.0)
    for name, quantile in (("p50", 0.5), ("p99", 0.99)):
        before, during = load.percentile_ms(quantile, 0.0, started), load.percentile_ms(quantile, started, ended)
        yield Measurement("replacement", f"  submit latency before, {name}", before, "ms", host)
        yield Measurement("replacement", f"  submit latency during, {name}", during, "ms", host)
        yield Measurement("replacement", f"    ratio, {name}", during / before, "x", host)


def _replace(cluster: BenchCluster, client: quorate.Client, old: str, new: str) -> None:
    """Replace a peer as described in `docs/operations/replacement.md`."""
    cluster.join(new, client.operations.create_join_token(role="voter"))
    wait_until(lambda: cluster.is_voter(new) and cluster.is_ready(new), TIMEOUT_S, f"{new} votes")
    client.operations.drain(old, DRAIN_S)
    client.remove_member(old)
    cluster.stop(old)
    shutil.rmtree(cluster.directory / old)
