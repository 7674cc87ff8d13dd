"""An instrumented peer that reads control commands from standard input and replies with JSON lines.

Usage: python -m bench.peer FILE ID

Commands:
- `lag`: event-loop lag, CPU bursts and garbage collection times since the last call, in milliseconds.
- `snapshot`: start a snapshot.
- `state`: the leader, the term and the number of snapshots taken.
"""

import asyncio
import gc
import sys
import time
from collections.abc import Callable
from pathlib import Path

import msgspec
import structlog
import uvloop

from quorate.node.config import load
from quorate.node.server import Node
from quorate.node.system.tuning import collect_replaced_state, start_heap_trimmer, tune_gc

PROBE_S = 0.005


class LagSampler:
    """Samples event-loop lag 200 times per second."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._lag_ms: list[float] = []
        self._busy_ms = 0.0
        """The most CPU time that the event-loop thread used between two samples.

        Comparing it with the lag shows whether the loop was busy or was waiting to be scheduled.
        """
        self._cpu_s = time.thread_time()
        self._schedule()

    def _schedule(self) -> None:
        due = self._loop.time() + PROBE_S

        def sample() -> None:
            self._lag_ms.append((self._loop.time() - due) * 1000)
            before_s, self._cpu_s = self._cpu_s, time.thread_time()
            self._busy_ms = max(self._busy_ms, (self._cpu_s - before_s) * 1000)
            self._schedule()

        self._loop.call_at(due, sample)

    def collect(self) -> dict[str, float]:
        lags, self._lag_ms = sorted(self._lag_ms) or [0.0], []
        busy_ms, self._busy_ms = self._busy_ms, 0.0
        last = len(lags) - 1
        return {
            "busy_max": busy_ms,
            "count": len(lags),
            "p50": lags[last // 2],
            "p99": lags[last * 99 // 100],
            "max": lags[-1],
        }


class ControlCommands:
    def __init__(self, node: Node, loop: asyncio.AbstractEventLoop) -> None:
        self._node = node
        self._lag = LagSampler(loop)
        self._gc_ms = self._gc_sum_ms = 0.0
        self._gc_started = 0.0
        gc.callbacks.append(self._on_gc)

    def _on_gc(self, phase: str, _info: dict[str, int]) -> None:
        now = time.perf_counter()
        if phase == "start":
            self._gc_started = now
        else:
            duration_ms = (now - self._gc_started) * 1000
            self._gc_ms = max(self._gc_ms, duration_ms)
            self._gc_sum_ms += duration_ms

    def handle(self, command: str) -> object:
        raft = self._node.peer.raft
        if command == "lag":
            stats = {**self._lag.collect(), "gc_max": self._gc_ms, "gc_sum": self._gc_sum_ms}
            self._gc_ms = self._gc_sum_ms = 0.0
            return stats
        if command == "snapshot":
            raft.compaction.request_snapshot()
            self._node.driver.wake()
            return {"started": True}
        return {"leader": raft.leader, "term": raft.term, "snapshots": raft.counters.snapshots_taken}


async def serve(file: Path, peer_id: str) -> None:
    loop = asyncio.get_running_loop()
    node = Node(load(file, peer_id), peer_id)
    node.on_state_replaced = collect_replaced_state
    await node.start(tune_gc)
    start_heap_trimmer()
    commands = ControlCommands(node, loop)
    reader = asyncio.StreamReader()
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
    write: Callable[[str], object] = sys.stdout.write
    while line := await reader.readline():
        write(msgspec.json.encode(commands.handle(line.decode().strip())).decode() + "\n")
        sys.stdout.flush()
    await node.stop()


if __name__ == "__main__":
    structlog.configure(logger_factory=structlog.PrintLoggerFactory(sys.stderr))  # Standard output carries the replies.
    uvloop.run(serve(Path(sys.argv[1]), sys.argv[2]))
