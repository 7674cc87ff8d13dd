"""Submit-to-result latency of a single task and of a chain of dependent tasks."""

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


def latency(options: BenchOptions) -> Iterator[Measurement]:
    count = options.choose(2_000, 500)
    with BenchCluster(options.directory) as cluster:
        for role, name in (("the leader", cluster.leader()), ("a follower", cluster.follower())):
            connection = http.client.HTTPConnection("127.0.0.1", cluster.ports[name])
            for _ in range(WARM_UP):
                _time_task_ms(connection)
            with monitor_host(options.directory) as monitor:
                durations = sorted(_time_task_ms(connection) for _ in range(count))
            connection.close()
            yield Measurement(
                "latency", f"submit to result through {role}, p50", durations[count // 2], "ms", monitor.host, 4, "time"
            )
            yield Measurement(
                "latency", f"submit to result through {role}, p99", durations[count * 99 // 100], "ms", monitor.host
            )


def chain(options: BenchOptions) -> Iterator[Measurement]:
    tasks = [{"handler": "builtin.noop", "ref": "t0"}]
    tasks += [{"handler": "builtin.noop", "ref": f"t{n}", "after": [f"t{n - 1}"]} for n in range(1, CHAIN_LENGTH)]  # type: ignore[dict-item]  # JSON
    body = msgspec.json.encode({"tasks": tasks})
    with BenchCluster(options.directory) as cluster:
        connection = http.client.HTTPConnection("127.0.0.1", cluster.ports["a"])
        _time_chain_s(connection, body)
        with monitor_host(options.directory) as monitor:
            durations = [_time_chain_s(connection, body) for _ in range(options.choose(10, 3))]
        yield Measurement(
            "chain",
            f"chain of {CHAIN_LENGTH} dependent tasks, median",
            _median(durations),
            "s",
            monitor.host,
            0.5,
            "time",
        )
        yield Measurement("chain", "  slowest", max(durations), "s", monitor.host)


def _time_task_ms(connection: http.client.HTTPConnection) -> float:
    started = time.perf_counter()
    connection.request("POST", "/v1/tasks", NOOP, HEADERS)
    response = connection.getresponse().read()
    duration = (time.perf_counter() - started) * 1000
    if b'"succeeded"' not in response:
        raise RuntimeError(f"a no-op task did not succeed; the response was {response[:300]!r}")
    return duration


def _time_chain_s(connection: http.client.HTTPConnection, body: bytes) -> float:
    started = time.perf_counter()
    connection.request("POST", "/v1/tasks", body, HEADERS)
    response = connection.getresponse().read()
    duration = time.perf_counter() - started
    if response.count(b'"succeeded"') != CHAIN_LENGTH:
        raise RuntimeError(f"a chain of dependent tasks did not succeed; the response was {response[:300]!r}")
    return duration


def _median(values: list[float]) -> float:
    return sorted(values)[len(values) // 2]
