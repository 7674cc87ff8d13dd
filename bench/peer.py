"""An instrumented peer that reads control commands from standard input and replies with JSON lines.

Usage: python -m bench.peer FILE ID

Commands:
- `lag`: event-loop lag, CPU bursts and garbage collection times since the last call, in milliseconds.
- `propose COUNT IN_FLIGHT`: propose commands in-process and report the throughput.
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

from quorate.consensus.protocol.commands import Cancel, Outcome, Refused
from quorate.node.config import load
from quorate.node.server import Node
from quorate.node.system.gc import collect_replaced_state, tune_gc
from quorate.node.system.heap import start_heap_trimmer
from quorate.scheduling.model.task import TaskId

PROBE_S = 0.005
OP_BYTES = 100
OP_REASON = "x" * 24
"""Filler text that pads each benchmark command to an encoded size of `OP_BYTES`."""
OP_DEADLINE_S = 60.0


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


class ProposalLoad:
    """Proposes commands with a fixed number in flight.

    Each command cancels a nonexistent task, so it is committed but costs almost nothing to apply.
    """

    def __init__(self, node: Node, count: int, in_flight: int) -> None:
        self._node = node
        self._remaining = count
        self._pending = 0
        self._in_flight = in_flight
        self._unexpected = 0
        self._done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._fill_scheduled = False

    async def run(self) -> dict[str, float]:
        count, started, cpu = self._remaining, time.perf_counter(), time.process_time()
        self._fill()
        await self._done
        wall_s = time.perf_counter() - started
        return {
            "per_s": count / wall_s,
            "cpu_us": (time.process_time() - cpu) / count * 1e6,
            "unexpected": self._unexpected,
        }

    def _fill(self) -> None:
        self._fill_scheduled = False
        peer = self._node.peer
        deadline = peer.now() + OP_DEADLINE_S
        while self._pending < self._in_flight and self._remaining:
            self._remaining -= 1
            self._pending += 1
            peer.propose(Cancel(TaskId("0" * 26), OP_REASON), deadline, self._on_result)
        self._node.driver.wake()

    def _on_result(self, outcome: Outcome, index: int) -> None:
        self._pending -= 1
        if not (isinstance(outcome, Refused) and outcome.reason == "not_found" and index):
            self._unexpected += 1
        if not self._fill_scheduled:
            self._fill_scheduled = True
            asyncio.get_running_loop().call_soon(self._fill)
        if not self._remaining and not self._pending and not self._done.done():
            self._done.set_result(None)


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

    async def handle(self, command: str, arguments: list[str]) -> object:
        raft = self._node.peer.raft
        if command == "lag":
            stats = {**self._lag.collect(), "gc_max": self._gc_ms, "gc_sum": self._gc_sum_ms}
            self._gc_ms = self._gc_sum_ms = 0.0
            return stats
        if command == "propose":
            return await ProposalLoad(self._node, int(arguments[0]), int(arguments[1])).run()
        if command == "snapshot":
            raft.snapshot_now()
            self._node.driver.wake()
            return {"started": True}
        return {"leader": raft.leader, "term": raft.term, "snapshots": raft.counters["snapshots_taken"]}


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
        command, *arguments = line.decode().split()
        write(msgspec.json.encode(await commands.handle(command, arguments)).decode() + "\n")
        sys.stdout.flush()
    await node.stop()


if __name__ == "__main__":
    structlog.configure(logger_factory=structlog.PrintLoggerFactory(sys.stderr))  # Standard output carries the replies.
    uvloop.run(serve(Path(sys.argv[1]), sys.argv[2]))
