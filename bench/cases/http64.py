"""Throughput with one task per HTTP request over 64 connections, while the peers also run the tasks."""

import subprocess
import sys
from collections.abc import Iterator

import msgspec

from bench.cases import BenchOptions
from bench.cluster import IDS, BenchCluster
from bench.measurement import Measurement
from bench.probes import monitor_host

CONNECTIONS = 64


def http64(options: BenchOptions) -> Iterator[Measurement]:
    seconds = options.choose(15, 5)
    with BenchCluster(options.directory) as cluster:
        ports = [str(cluster.ports[name]) for name in IDS]
        with monitor_host(options.directory) as monitor:
            command = [sys.executable, "-m", "bench.http_load", str(seconds), str(CONNECTIONS), *ports]
            stats = msgspec.json.decode(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout)
        accepted = stats["statuses"].pop("201", 0)
        if stats["statuses"]:
            raise RuntimeError(
                f"some task submissions failed; the counts of HTTP response statuses are {stats['statuses']}"
            )
        host = monitor.host
        yield Measurement(
            "http64",
            f"tasks accepted, one per request, {CONNECTIONS} connections",
            accepted / seconds,
            "/s",
            host,
            3_000,
            "rate",
        )
        yield Measurement("http64", "  response time, p50", stats["p50_ms"], "ms", host)
        yield Measurement("http64", "  response time, p99", stats["p99_ms"], "ms", host)
