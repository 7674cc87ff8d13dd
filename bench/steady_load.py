"""Show whether the resources of three peers level off under a steady load of workflows with a short retention.

Run it with `python -m bench.steady_load`. It prints one row per minute, with the totals of all peers and workers.
"""

import asyncio
import contextlib
import itertools
import os
import random
import time
from collections import deque
from pathlib import Path

import click
import psutil

import quorate
from bench.cluster import IDS, BenchCluster
from bench.handlers import echo, increment, increment_async, size
from bench.probes import pss_mb

RETENTION_S = 60
WAITING = 30
"""The number of workflows that wait for their signal at any time."""
BLOB_EVERY = 25
BLOB_BYTES = 500_000
COLUMNS = ("minute", "finished", "peers MB", "workers MB", "disk MB", "files", "threads", "descriptors")

approval = quorate.Signal("approval", int)
stage = quorate.Published("stage", str)


@quorate.workflow("bench.order")
def order(number: int, attachment: bytes) -> int:
    quorate.current().log.info("order_received", number=number)
    total = echo(increment(number)) + size(attachment)
    stage.set("waiting")
    quorate.sleep(1)
    return total + approval.get()


@quorate.workflow("bench.async_order")
async def async_order(number: int, attachment: bytes) -> int:
    parts = await asyncio.gather(increment_async(number), size.submit(attachment))
    stage.set("waiting")
    await asyncio.sleep(1)
    return sum(parts) + await approval


@click.command()
@click.option("--minutes", type=click.IntRange(1), default=90, show_default=True, help="The duration of the load.")
@click.option("--rate", type=click.FloatRange(0.1), default=3, show_default=True, help="Workflows per second.")
def main(minutes: int, rate: float) -> None:
    """Run workflows with steps, children, timers, signals, published state and blobs, and check each result."""
    settings = {"limits": {"history_days": RETENTION_S / 86_400}}
    modules = ["bench.handlers", "bench.steady_load"]
    with (
        BenchCluster(Path(__file__).parent, modules=modules, settings=settings) as cluster,
        quorate.Client(cluster.urls, timeout=120) as client,
    ):
        click.echo("".join(f"{column:>12}" for column in COLUMNS))
        waiting: deque[tuple[quorate.Handle[int], int]] = deque(maxlen=WAITING + 1)
        started, minute = time.monotonic(), 0
        for number in itertools.count():
            time.sleep(max(0.0, started + number / rate - time.monotonic()))
            attachment = random.randbytes(0 if number % BLOB_EVERY else BLOB_BYTES)
            request = (order, async_order)[number % 2].request(number, attachment)
            waiting.append((client.submit(request), number + 1 + len(attachment)))
            if len(waiting) > WAITING:
                _approve(*waiting.popleft())
            if time.monotonic() >= started + 60 * minute:
                row = (minute, number + 1 - len(waiting), *_measure(cluster))
                click.echo("".join(f"{value:>12,.0f}" for value in row))
                if minute >= minutes:
                    return
                minute += 1


def _approve(handle: quorate.Handle[int], total: int) -> None:
    handle.signal(approval, 1)
    if (result := handle.result()) != total + 1:
        raise RuntimeError(f"the workflow {handle.id} returned {result}, expected {total + 1}")


def _measure(cluster: BenchCluster) -> tuple[float, ...]:
    peers = [psutil.Process(cluster.processes[name].pid) for name in IDS]
    workers = [child for peer in peers for child in peer.children(recursive=True)]
    sizes = [each for name in IDS for each in _list_file_sizes(cluster.directory / name)]
    return (
        sum(process.memory_info().rss for process in peers) / 1e6,
        pss_mb([child.pid for peer in peers for child in peer.children()]),
        sum(sizes) / 1e6,
        len(sizes),
        sum(process.num_threads() for process in peers + workers),
        sum(process.num_fds() for process in peers + workers),
    )


def _list_file_sizes(directory: Path) -> list[int]:
    sizes = []
    for folder, _, names in os.walk(directory):
        for name in names:
            with contextlib.suppress(FileNotFoundError):  # The peer has just removed the file.
                sizes.append(Path(folder, name).stat().st_size)
    return sizes


if __name__ == "__main__":
    main()
