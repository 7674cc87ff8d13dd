"""How soon a task runs that nothing stands in the way of: on an idle cluster, and when thousands fall due together.

Law: the times are those of one wall clock, since peers and client share a machine. A task is ready when the log entry
that made it so was stamped, before it is committed, to the millisecond below; it runs at the first line of its handler.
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
TIMESTAMP_TASK = {"handler": "bench.first_line"}
HEADERS = {"Content-Type": "application/json", "Prefer": "wait=30"}
PAIR = {"tasks": [{"handler": "builtin.noop", "ref": "first"}, {**TIMESTAMP_TASK, "after": ["first"]}]}
WARM_UP = 20
TIMERS = 10_000
DUE_IN_S = 15
DEPENDANTS = 10_000
LAST = 50
"""Dependants hear of an end in the order of their acceptance, so the last of them are looked at."""


def start_latency(run: BenchOptions) -> Iterator[Measurement]:
    count = run.choose(1_000, 200)
    with BenchCluster(run.directory, modules=HANDLERS) as cluster, quorate.Client(cluster.urls) as client:
        lines = {name: http.client.HTTPConnection("127.0.0.1", cluster.ports[name]) for name in IDS}
        for what, body in (("submitted", TIMESTAMP_TASK), ("let go by another's end", PAIR)):
            _start_delays_ms(lines, body, WARM_UP)
            with monitor_host(run.directory) as watching:
                waits = _start_delays_ms(lines, body, count)
            machine = watching.host
            yield Measurement("prompt", f"idle, {what}: ready to running, p50", waits[count // 2], "ms", machine)
            yield Measurement("prompt", "  p99", waits[count * 99 // 100], "ms", machine, 10, "time")
        with monitor_host(run.directory) as watching:
            due, tasks = _run_simultaneous_timers(client)
        begun = [moment - due for moment in tasks.values()]
        ready = [_ready_at(request_json(lines["a"], "GET", f"/v1/tasks/{task}/events")) - due for task in tasks]
        early = sum(moment < 0 for moment in begun + ready)
        yield Measurement(
            "prompt",
            f"{TIMERS:,} timers of one second: the last is ready",
            max(ready),
            "s",
            watching.host,
            2,
            "time",
        )
        yield Measurement("prompt", "  the last runs", max(begun), "s", watching.host)
        yield Measurement("prompt", "  early", early, "", watching.host, 0)
        with monitor_host(run.directory) as watching:
            took = _time_fan_out(client, lines["a"])
        name = f"{DEPENDANTS:,} dependants of one task: from its end until the last is ready"
        yield Measurement("prompt", name, took, "s", watching.host, 1, "time")


def request_json(line: http.client.HTTPConnection, method: str, path: str, body: object = None) -> Any:
    """What is answered, for a task when it has ended. Raises RuntimeError for a refusal."""
    line.request(method, path, None if body is None else msgspec.json.encode(body), HEADERS)
    answer = line.getresponse()
    told = answer.read()
    if answer.status >= 300:
        raise RuntimeError(f"{method} {path}: {answer.status} {told[:300]!r}")
    return msgspec.json.decode(told)


def epoch_s(text: str) -> float:
    """Seconds since 1970."""
    return datetime.fromisoformat(text).timestamp()


def _start_delays_ms(lines: dict[str, http.client.HTTPConnection], body: object, count: int) -> list[float]:
    """Through each peer in turn; sorted."""
    waits = []
    for n in range(count):
        line = lines[IDS[n % len(IDS)]]
        told = request_json(line, "POST", "/v1/tasks", body)
        last = told["tasks"][-1] if "tasks" in told else told
        ready = _ready_at(request_json(line, "GET", f"/v1/tasks/{last['id']}/events"))
        waits.append((last["result"] - ready) * 1000)
    return sorted(waits)


def _ready_at(timeline: dict[str, Any]) -> float:
    """Seconds since 1970. What waits for nothing is ready when it is submitted."""
    moments = {event["kind"]: event["at"] for event in timeline["events"]}
    return epoch_s(moments.get("ready", moments["submitted"]))


def _run_simultaneous_timers(client: quorate.Client) -> tuple[float, dict[str, float]]:
    """(when; when each task began)."""
    due = math.ceil(time.time()) + DUE_IN_S
    task = {**TIMESTAMP_TASK, "not_before": datetime.fromtimestamp(due, UTC).isoformat()}
    handles = client.submit_stream(task for _ in range(TIMERS))
    if time.time() > due:
        raise RuntimeError(f"{TIMERS:,} timers were not set within {DUE_IN_S} s")
    return due, {handle.id: handle.result() for handle in handles}


def _time_fan_out(client: quorate.Client, line: http.client.HTTPConnection) -> float:
    """Seconds by the stamps of the log, through every disk of a majority."""
    first = client.options(held=True).submit("builtin.noop")
    waiting = {"handler": "builtin.noop", "after": [first.id]}
    last = list(client.submit_stream(waiting for _ in range(DEPENDANTS)))[-LAST:]
    client.ready(first.id)
    for handle in last:
        handle.result()
    ended = request_json(line, "GET", f"/v1/tasks/{first.id}")["ended_at"]
    return max(_ready_at(request_json(line, "GET", f"/v1/tasks/{handle.id}/events")) for handle in last) - epoch_s(
        ended
    )
