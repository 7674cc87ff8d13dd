"""Delay from ready to running, on an idle cluster and when thousands of tasks become due together.

Peers and client share one wall clock. A task counts as ready at its log entry's timestamp, which precedes the commit
and is rounded down to a millisecond. It counts as running at the first line of its handler.
"""

import http.client
import math
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Any

import msgspec

import quorate
from bench.cases import BenchOptions
from bench.cluster import IDS, BenchCluster
from bench.measurement import Measurement
from bench.probes import monitor_host

HANDLERS = ["bench.handlers"]
TIMESTAMP_TASK = {"handler": "bench.timestamp"}
HEADERS = {"Content-Type": "application/json", "Prefer": "wait=30"}
PAIR = {"tasks": [{"handler": "builtin.noop", "ref": "first"}, {**TIMESTAMP_TASK, "after": ["first"]}]}
WARM_UP = 20
TIMERS = 10_000
DUE_IN_S = 15
DEPENDENTS = 10_000
LAST = 50
"""Number of dependent tasks to measure, taken from the end of the submission.

Dependent tasks become ready in submission order, so the last ones wait the longest.
"""


def start_latency(options: BenchOptions) -> Iterator[Measurement]:
    count = options.choose(1_000, 200)
    with BenchCluster(options.directory, modules=HANDLERS) as cluster, quorate.Client(cluster.urls) as client:
        connections = {name: http.client.HTTPConnection("127.0.0.1", cluster.ports[name]) for name in IDS}
        for label, body in (("submitted", TIMESTAMP_TASK), ("dependency finished", PAIR)):
            _start_delays_ms(connections, body, WARM_UP)
            with monitor_host(options.directory) as monitor:
                waits = _start_delays_ms(connections, body, count)
            host = monitor.host
            yield Measurement("start-latency", f"idle, {label}: ready to running, p50", waits[count // 2], "ms", host)
            yield Measurement("start-latency", "  p99", waits[count * 99 // 100], "ms", host, 10, "time")
        with monitor_host(options.directory) as monitor:
            due, tasks = _run_simultaneous_timers(client)
        start_delays = [timestamp - due for timestamp in tasks.values()]
        ready = [_ready_at(request_json(connections["a"], "GET", f"/v1/tasks/{task}/events")) - due for task in tasks]
        early = sum(timestamp < 0 for timestamp in start_delays + ready)
        yield Measurement(
            "start-latency",
            f"{TIMERS:,} simultaneous timers: time until all are ready",
            max(ready),
            "s",
            monitor.host,
            2,
            "time",
        )
        yield Measurement("start-latency", "  time until all have started", max(start_delays), "s", monitor.host)
        yield Measurement("start-latency", "  fired early", early, "", monitor.host, 0)
        with monitor_host(options.directory) as monitor:
            duration = _time_fan_out(client, connections["a"])
        name = f"{DEPENDENTS:,} dependents of one task: time until all are ready"
        yield Measurement("start-latency", name, duration, "s", monitor.host, 1, "time")


def request_json(connection: http.client.HTTPConnection, method: str, path: str, body: object = None) -> Any:
    """Send a request with `Prefer: wait` and decode the response. Raises RuntimeError on an error status."""
    connection.request(method, path, None if body is None else msgspec.json.encode(body), HEADERS)
    response = connection.getresponse()
    content = response.read()
    if response.status >= 300:
        raise RuntimeError(f"{method} {path}: {response.status} {content[:300]!r}")
    return msgspec.json.decode(content)


def epoch_s(text: str) -> float:
    """Convert an ISO 8601 timestamp to Unix seconds."""
    return datetime.fromisoformat(text).timestamp()


def _start_delays_ms(connections: dict[str, http.client.HTTPConnection], body: object, count: int) -> list[float]:
    """Submit tasks through each peer in turn and return their sorted delays from ready to running, in milliseconds."""
    waits = []
    for n in range(count):
        connection = connections[IDS[n % len(IDS)]]
        response = request_json(connection, "POST", "/v1/tasks", body)
        last = response["tasks"][-1] if "tasks" in response else response
        ready = _ready_at(request_json(connection, "GET", f"/v1/tasks/{last['id']}/events"))
        waits.append((last["result"] - ready) * 1000)
    return sorted(waits)


def _ready_at(timeline: dict[str, Any]) -> float:
    """Return the Unix time when the task became ready, which is its submission time if it never waited."""
    timestamps = {event["kind"]: event["at"] for event in timeline["events"]}
    return epoch_s(timestamps.get("ready", timestamps["submitted"]))


def _run_simultaneous_timers(client: quorate.Client) -> tuple[float, dict[str, float]]:
    """Run many tasks that are scheduled for one moment. Return that moment and each task's actual start time."""
    due = math.ceil(time.time()) + DUE_IN_S
    task = {**TIMESTAMP_TASK, "not_before": datetime.fromtimestamp(due, UTC).isoformat()}
    handles = client.submit_many(task for _ in range(TIMERS))
    if time.time() > due:
        raise RuntimeError(
            f"submitting {TIMERS:,} delayed tasks took more than {DUE_IN_S} s, so their start time has "
            "already passed; increase DUE_IN_S"
        )
    return due, {handle.id: handle.result() for handle in handles}


def _time_fan_out(client: quorate.Client, connection: http.client.HTTPConnection) -> float:
    """Return the seconds from a task's end until its last dependent is ready, according to log timestamps."""
    first = client.options(held=True).submit("builtin.noop")
    waiting = {"handler": "builtin.noop", "after": [first.id]}
    last = list(client.submit_many(waiting for _ in range(DEPENDENTS)))[-LAST:]
    client.ready(first.id)
    for handle in last:
        handle.result()
    ended = request_json(connection, "GET", f"/v1/tasks/{first.id}")["ended_at"]
    return max(
        _ready_at(request_json(connection, "GET", f"/v1/tasks/{handle.id}/events")) for handle in last
    ) - epoch_s(ended)
