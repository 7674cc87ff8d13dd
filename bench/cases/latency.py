"""One task at a time, and a chain of tasks: how long the way there and back is."""

import http.client
import time
from collections.abc import Iterator

import msgspec

from bench.cases import BenchOptions
from bench.cluster import BenchCluster
from bench.measurement import Measurement
from bench.probes import monitor_host

NOOP = b'{"handler":"builtin.noop"}'
HEADERS = {"Content-Type": "application/json", "Prefer": "wait=30"}
WARM_UP = 100
CHAIN_LENGTH = 100


def latency(run: BenchOptions) -> Iterator[Measurement]:
    count = run.choose(2_000, 500)
    with BenchCluster(run.directory) as cluster:
        for where, name in (("the leader", cluster.leader()), ("a follower", cluster.follower())):
            connection = http.client.HTTPConnection("127.0.0.1", cluster.ports[name])
            for _ in range(WARM_UP):
                _time_task_ms(connection)
            with monitor_host(run.directory) as watching:
                took = sorted(_time_task_ms(connection) for _ in range(count))
            connection.close()
            yield Measurement(
                "latency", f"submit to result through {where}, p50", took[count // 2], "ms", watching.host, 4, "time"
            )
            yield Measurement(
                "latency", f"submit to result through {where}, p99", took[count * 99 // 100], "ms", watching.host
            )


def chain(run: BenchOptions) -> Iterator[Measurement]:
    tasks = [{"handler": "builtin.noop", "ref": "t0"}]
    tasks += [{"handler": "builtin.noop", "ref": f"t{n}", "after": [f"t{n - 1}"]} for n in range(1, CHAIN_LENGTH)]  # type: ignore[dict-item]  # JSON
    body = msgspec.json.encode({"tasks": tasks})
    with BenchCluster(run.directory) as cluster:
        connection = http.client.HTTPConnection("127.0.0.1", cluster.ports["a"])
        _time_chain_s(connection, body)
        with monitor_host(run.directory) as watching:
            took = [_time_chain_s(connection, body) for _ in range(run.choose(10, 3))]
        yield Measurement(
            "chain",
            f"{CHAIN_LENGTH} tasks, each after the last, median",
            _median(took),
            "s",
            watching.host,
            0.5,
            "time",
        )
        yield Measurement("chain", "  slowest", max(took), "s", watching.host)


def _time_task_ms(connection: http.client.HTTPConnection) -> float:
    """Milliseconds."""
    began = time.perf_counter()
    connection.request("POST", "/v1/tasks", NOOP, HEADERS)
    told = connection.getresponse().read()
    took = (time.perf_counter() - began) * 1000
    if b'"succeeded"' not in told:
        raise RuntimeError(f"a no-op did not succeed: {told[:300]!r}")
    return took


def _time_chain_s(connection: http.client.HTTPConnection, body: bytes) -> float:
    began = time.perf_counter()
    connection.request("POST", "/v1/tasks", body, HEADERS)
    told = connection.getresponse().read()
    took = time.perf_counter() - began
    if told.count(b'"succeeded"') != CHAIN_LENGTH:
        raise RuntimeError(f"a chain did not succeed: {told[:300]!r}")
    return took


def _median(values: list[float]) -> float:
    return sorted(values)[len(values) // 2]
