"""One task per HTTP request, over 64 connections spread over the three peers; the tasks are run meanwhile."""

import subprocess
import sys
from collections.abc import Iterator

import msgspec

from bench.cases import BenchOptions
from bench.cluster import IDS, BenchCluster
from bench.measurement import Measurement
from bench.probes import monitor_host

CONNECTIONS = 64


def http64(run: BenchOptions) -> Iterator[Measurement]:
    seconds = run.choose(15, 5)
    with BenchCluster(run.directory) as cluster:
        ports = [str(cluster.ports[name]) for name in IDS]
        with monitor_host(run.directory) as watching:
            command = [sys.executable, "-m", "bench.http_load", str(seconds), str(CONNECTIONS), *ports]
            told = msgspec.json.decode(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout)
        accepted = told["statuses"].pop("201", 0)
        if told["statuses"]:
            raise RuntimeError(f"answers other than 201: {told['statuses']}")
        machine = watching.host
        yield Measurement(
            "http64",
            f"tasks accepted, one a request, {CONNECTIONS} connections",
            accepted / seconds,
            "/s",
            machine,
            3_000,
            "rate",
        )
        yield Measurement("http64", "  answered within, p50", told["p50_ms"], "ms", machine)
        yield Measurement("http64", "  answered within, p99", told["p99_ms"], "ms", machine)
