"""Locks: alone, in a crowd, and by the hundred thousand; beside etcd's own where that is installed."""

import asyncio
import time
from base64 import b64encode
from collections.abc import Callable, Iterator
from statistics import median

import msgspec

from bench.cases import BenchOptions
from bench.cases.lock_contention import lock_contention
from bench.cluster import BenchCluster
from bench.etcd import etcd, is_installed
from bench.http_client import JsonClient
from bench.measurement import Measurement
from bench.probes import monitor_host
from quorate.consensus.fsm import StateMachine
from quorate.consensus.protocol.commands import Acquire, Command, LogEntry, Op, OpenClientSession, RenewClientSessions

WARM_UP = 50
SESSIONS = 1_000


def locks(run: BenchOptions) -> Iterator[Measurement]:
    with BenchCluster(run.directory) as cluster:
        yield from _measure_uncontended(run, cluster)
        yield from asyncio.run(lock_contention(run, cluster))
    if is_installed():
        yield from _measure_etcd(run)
    yield from _measure_keepalive(run)


def _measure_uncontended(run: BenchOptions, cluster: BenchCluster) -> Iterator[Measurement]:
    """Each awaited before the next, on one connection."""
    talk = JsonClient(cluster.ports[cluster.leader()])
    session = talk.request("POST", "/v1/sessions", {"ttl": 600})["id"]
    fence = 0

    def acquire() -> None:
        nonlocal fence
        fence = talk.request("POST", "/v1/locks/door/acquire", {"session": session, "wait": 5})["fence"]

    def release() -> None:
        talk.request("POST", "/v1/locks/door/release", {"session": session, "fence": fence})

    def write() -> None:
        talk.request("PUT", "/v1/values/k", 1)

    with monitor_host(run.directory) as watching:
        wrote, acquired, released = _time_interleaved(run.choose(1_000, 200), write, acquire, release)
    yield Measurement("locks", "one committed operation (a kept value), p50", wrote, "ms", watching.host)
    yield Measurement("locks", "  acquire an uncontended lock, times that", acquired / wrote, "x", watching.host, 1.5)
    yield Measurement("locks", "  release it, times that", released / wrote, "x", watching.host, 1.5)


def _time_interleaved(times: int, *deeds: Callable[[], None]) -> list[float]:
    """Median milliseconds of each deed, one after the other and again."""
    took: list[list[float]] = [[] for _ in deeds]
    for number in range(WARM_UP + times):
        for deed, times_ms in zip(deeds, took, strict=True):
            began = time.perf_counter()
            deed()
            if number >= WARM_UP:
                times_ms.append((time.perf_counter() - began) * 1_000)
    return [median(times_ms) for times_ms in took]


def _measure_etcd(run: BenchOptions) -> Iterator[Measurement]:
    """Its lock service through its own JSON gateway: the same kind of client, the same machine."""
    name = b64encode(b"door").decode()
    with etcd(run.directory) as port:
        talk = JsonClient(port)
        lease = talk.request("POST", "/v3/lease/grant", {"TTL": 600})["ID"]
        key = ""

        def acquire() -> None:
            nonlocal key
            key = talk.request("POST", "/v3/lock/lock", {"name": name, "lease": lease})["key"]

        def release() -> None:
            talk.request("POST", "/v3/lock/unlock", {"key": key})

        with monitor_host(run.directory) as watching:
            acquired, released = _time_interleaved(run.choose(1_000, 200), acquire, release)
    yield Measurement("locks", "etcd: acquire an uncontended lock, p50", acquired, "ms", watching.host)
    yield Measurement("locks", "  release it, p50", released, "ms", watching.host)


def _measure_keepalive(run: BenchOptions) -> Iterator[Measurement]:
    """In the state machine alone: what holding much costs each life sign."""
    with monitor_host(run.directory) as watching:
        few, many = (_make_keepalive_timer(held) for held in (1, 100))
        # In turn: whatever else the machine does meets both.
        ratios = [many() / few() for _ in range(run.choose(100, 20))]
    name = f"renewing {SESSIONS:,} sessions with 100 locks each, times one lock each"
    yield Measurement("locks", name, median(ratios), "x", watching.host, 1.5)


def _make_keepalive_timer(held: int) -> Callable[[], float]:
    """CPU seconds of renewing all sessions at once, each of which holds so many locks."""
    machine, number = StateMachine(), 0

    def apply(command: Command) -> None:
        nonlocal number
        number += 1
        op = msgspec.Raw(_encode(Op("c", 1, number, number, _encode(command))))
        machine.apply(number, 1, _encode(LogEntry(number, number << 16, False, [op])))

    sessions = tuple(f"s{number}" for number in range(SESSIONS))
    for session in sessions:
        apply(OpenClientSession(session, 3_600_000))
        for lock in range(held):
            apply(Acquire("lock", "default", (f"{session}/{lock}",), session, "", "k"))

    def renew() -> float:
        began = time.process_time()
        apply(RenewClientSessions(sessions))
        return time.process_time() - began

    return renew


_encode = msgspec.msgpack.encode
