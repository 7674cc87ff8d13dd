"""Measure how the GIL switch interval affects an event loop that competes with 16 CPU-bound threads.

The loop imitates a peer with a 5 ms timer and socket round trips. For each interval, the output shows timer lag,
round-trip time and the threads' throughput relative to the default. `quorate.node.workers.switch_interval` is based on
these results.

Usage: python -m bench.switch_interval [SECONDS_EACH]
"""

import asyncio
import socket
import sys
import threading
import time

INTERVALS_MS = (5.0, 2.0, 1.0, 0.5, 0.2, 0.1, 0.05)
THREADS = 16
TIMER_S = 0.005


class Spinners:
    def __init__(self, threads: int) -> None:
        self.stop = False
        self.iterations = [0] * threads
        self._threads = [threading.Thread(target=self._spin, args=(n,), daemon=True) for n in range(threads)]

    def __enter__(self) -> "Spinners":
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_exc: object) -> None:
        self.stop = True
        for thread in self._threads:
            thread.join()

    def _spin(self, index: int) -> None:
        while not self.stop:
            total = 0
            for n in range(200):
                total += n * n
            self.iterations[index] += 1


async def timers(until: float, lag_ms: list[float]) -> None:
    loop = asyncio.get_running_loop()
    while time.monotonic() < until or not lag_ms:
        due = loop.time() + TIMER_S
        await asyncio.sleep(TIMER_S)
        lag_ms.append((loop.time() - due) * 1000)


async def exchanges(until: float, round_trip_ms: list[float]) -> None:
    """Time round trips over a socket pair. Each needs four system calls that release the GIL, plus polling."""
    loop = asyncio.get_running_loop()
    client, server = socket.socketpair()
    for end in (client, server):
        end.setblocking(False)
    while time.monotonic() < until or not round_trip_ms:
        started = time.monotonic()
        await loop.sock_sendall(client, b"append")
        await loop.sock_recv(server, 64)
        await loop.sock_sendall(server, b"acknowledged")
        await loop.sock_recv(client, 64)
        round_trip_ms.append((time.monotonic() - started) * 1000)
        await asyncio.sleep(TIMER_S)
    client.close()
    server.close()


async def measure(seconds: float) -> tuple[list[float], list[float]]:
    until = time.monotonic() + seconds
    lag_ms: list[float] = []
    round_trip_ms: list[float] = []
    async with asyncio.TaskGroup() as group:
        group.create_task(timers(until, lag_ms))
        group.create_task(exchanges(until, round_trip_ms))
    return sorted(lag_ms), sorted(round_trip_ms)


def quantile(ordered: list[float], fraction: float) -> float:
    return ordered[min(len(ordered) - 1, int(len(ordered) * fraction))]


def main() -> None:
    seconds = float(sys.argv[1]) if len(sys.argv) > 1 else 5.0
    original = sys.getswitchinterval()
    print(f"{THREADS} CPU-bound threads, {seconds:g} s each")
    print("interval ms | timer lag ms  p50   p99    max | exchange ms p50   p99    max | work done")
    reference = 0.0
    try:
        for interval_ms in INTERVALS_MS:
            sys.setswitchinterval(interval_ms / 1000)
            with Spinners(THREADS) as spinners:
                started = time.monotonic()
                lags, round_trips = asyncio.run(measure(seconds))
                rate = sum(spinners.iterations) / (time.monotonic() - started)
            reference = reference or rate
            cells = [
                f"{quantile(values, fraction):7.1f}" for values in (lags, round_trips) for fraction in (0.5, 0.99, 1.0)
            ]
            print(
                f"{interval_ms:11.2f} |{' ' * 14}{''.join(cells[:3])} |{' ' * 11}{''.join(cells[3:])} |"
                f"{rate / reference:9.0%}"
            )
    finally:
        sys.setswitchinterval(original)


if __name__ == "__main__":
    main()
