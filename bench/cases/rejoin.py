"""The time that a restarted or resumed peer needs to become ready under load."""

import statistics
import time
from collections.abc import Iterator
from functools import partial

from bench.cases import BenchOptions
from bench.cases.rolling_restart import OpenLoopLoad
from bench.cluster import READY_TIMEOUT_S, BenchCluster, wait_until
from bench.measurement import Measurement
from bench.probes import monitor_host

RATE = 100
FROZEN_S = 6.0
"""Longer than the session TTL, so that the peer must open a new session."""
SETTLE_S = 2.0


def rejoin(options: BenchOptions) -> Iterator[Measurement]:
    restarted_s, resumed_s = [], []
    with BenchCluster(options.directory) as cluster, monitor_host(options.directory) as monitor:
        peer = cluster.follower()
        wait_until_ready = partial(wait_until, partial(cluster.is_ready, peer), READY_TIMEOUT_S, f"peer {peer} ready")
        load = OpenLoopLoad([cluster.url(name) for name in cluster.peers if name != peer], RATE)
        try:
            for _ in range(options.choose(7, 3)):
                time.sleep(SETTLE_S)
                cluster.kill(peer)
                cluster.start(peer)
                restarted_s.append(wait_until_ready())
            for _ in range(options.choose(3, 1)):
                cluster.processes.freeze(peer)
                time.sleep(FROZEN_S)
                cluster.processes.thaw(peer)
                resumed_s.append(wait_until_ready())
        finally:
            load.close()
    for name, samples in (("kill -9 and a restart", restarted_s), (f"{FROZEN_S:g} s of SIGSTOP", resumed_s)):
        title = f"ready after {name}, {RATE} tasks/s, p50"
        yield Measurement("rejoin", title, statistics.median(samples), "s", monitor.host, 2.0, "time")
