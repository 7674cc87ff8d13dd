"""A low-overhead HTTP load generator that runs as a separate process.

Each connection submits the next task when the previous response arrives. The output is one JSON line with status counts
and latency percentiles.

Usage: python -m bench.http_load SECONDS CONNECTIONS PORT ...
"""

import asyncio
import re
import sys
import time
from collections import Counter
from functools import partial

import msgspec

BODY = b'{"handler":"builtin.noop"}'
REQUEST = (
    b"POST /v1/tasks HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n%s"
    % (len(BODY), BODY)
)
LENGTH = re.compile(rb"(?i)\r\ncontent-length: *(\d+)")
WARM_UP_S = 1.0


class LoadStats:
    def __init__(self, seconds: float) -> None:
        self.from_s = time.perf_counter() + WARM_UP_S
        self.until_s = self.from_s + seconds
        self.statuses: Counter[int] = Counter()
        self.latencies_s: list[float] = []

    def record(self, status: int, started: float) -> bool:
        """Record a response and return whether the run should continue."""
        now = time.perf_counter()
        if self.from_s <= now < self.until_s:
            self.statuses[status] += 1
            self.latencies_s.append(now - started)
        return now < self.until_s


class Connection(asyncio.Protocol):
    def __init__(self, stats: LoadStats, closed: asyncio.Future[None]) -> None:
        self._stats = stats
        self._closed = closed
        self._buffer = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport
        self._send()

    def _send(self) -> None:
        self._sent_at = time.perf_counter()
        self._transport.write(REQUEST)

    def data_received(self, data: bytes) -> None:
        self._buffer += data
        head, end, body = self._buffer.partition(b"\r\n\r\n")
        if not end:
            return
        length = LENGTH.search(head)
        if length is None or len(body) < int(length[1]):
            return
        self._buffer = b""
        if self._stats.record(int(head[9:12]), self._sent_at):
            self._send()
        else:
            self._transport.close()

    def connection_lost(self, _error: Exception | None) -> None:
        if not self._closed.done():
            self._closed.set_result(None)


async def run(seconds: float, connections: int, ports: list[int]) -> dict[str, object]:
    loop = asyncio.get_running_loop()
    stats = LoadStats(seconds)
    closures: list[asyncio.Future[None]] = []
    for n in range(connections):
        closed = loop.create_future()
        closures.append(closed)
        await loop.create_connection(partial(Connection, stats, closed), "127.0.0.1", ports[n % len(ports)])
    await asyncio.gather(*closures)
    latencies = sorted(stats.latencies_s) or [0.0]
    return {
        "statuses": {str(status): count for status, count in stats.statuses.items()},
        "seconds": seconds,
        "p50_ms": latencies[len(latencies) // 2] * 1000,
        "p99_ms": latencies[len(latencies) * 99 // 100] * 1000,
    }


if __name__ == "__main__":
    stats = asyncio.run(run(float(sys.argv[1]), int(sys.argv[2]), [int(port) for port in sys.argv[3:]]))
    print(msgspec.json.encode(stats).decode())
