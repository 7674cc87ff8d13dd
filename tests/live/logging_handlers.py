"""Handlers that print, log and report progress."""

import asyncio
import contextvars
import itertools
import logging
import os
import signal
import sys
import threading
from pathlib import Path

import quorate
from tests.polling import eventually

log = logging.getLogger("shop")
leaked_contexts: list[contextvars.Context] = []


def emit() -> None:
    sys.stdout.write("\x1b[2J<b>printed</b>\n")
    log.warning("logged %d", 1)
    log.debug("hidden")
    quorate.current().log.error("structured", order=7)
    sys.stderr.write("unfinished")


@quorate.task("logs.sync")
def run_sync() -> None:
    emit()


@quorate.task("logs.async")
async def run_async() -> None:
    await asyncio.sleep(0)
    emit()


@quorate.task("logs.isolated", isolation="process")
def run_isolated() -> None:
    emit()


@quorate.task("logs.crash", isolation="process")
def crash() -> None:
    log.warning("last words")
    os.kill(os.getpid(), signal.SIGKILL)


@quorate.task("logs.hang", isolation="process")
def hang() -> None:
    log.warning("last words")
    threading.Event().wait()


@quorate.task("logs.leak")
def leak() -> int:
    """Log in the contexts of earlier attempts, as their background tasks would, and return how many there were."""
    for variables in leaked_contexts:
        variables.run(log.warning, "data of another task")
    leaked_contexts.append(contextvars.copy_context())
    return len(leaked_contexts) - 1


@quorate.task("logs.noisy")
def noisy(lines: int) -> None:
    for number in range(1, lines + 1):
        sys.stdout.write(f"{number:0100}\n")


@quorate.task("logs.stepped")
def stepped(directory: str, lines: int) -> None:
    """Print a number of lines for each of the files `1`, `2` and so on as it appears, and never return."""
    for step in itertools.count(1):
        eventually(Path(directory, str(step)).exists, 300)
        for number in range((step - 1) * lines + 1, step * lines + 1):
            sys.stdout.write(f"{number:0100}\n")


@quorate.workflow("logs.workflow")
def run_workflow() -> None:
    log.warning("before")
    quorate.sleep(0.1)
    log.warning("after")


@quorate.task("logs.gated")
def gated(gate: str) -> None:
    """Report progress, and run until the file `gate` exists. The first attempt runs until it is killed."""
    context = quorate.current()
    log.info("begin %d", context.attempt)
    for done in range(1, 401):
        context.progress(done, 1_000, "\x1b[31mresizing")
    if context.attempt == 1:
        threading.Event().wait()  # A worker outlives its killed peer for a moment, in which it could see the file.
    while not Path(gate).exists() and context.sleep(0.02):
        continue
    log.info("end %d", context.attempt)


batch: "asyncio.Queue[tuple[str, asyncio.Event]]" = asyncio.Queue()
senders: list["asyncio.Task[None]"] = []


async def send_batches() -> None:
    while True:
        item, sent = await batch.get()
        log.warning("sending %s", item)
        sys.stdout.write(f"sent {item} ")
        quorate.current().progress(1, 2, item)
        sent.set()


@quorate.task("logs.batched")
async def batched(item: str, gate: str) -> None:
    """Pass an item to a background task that the first attempt in the process starts, as batching clients do."""
    if not senders:
        senders.append(asyncio.create_task(send_batches()))
    batch.put_nowait((item, sent := asyncio.Event()))
    await sent.wait()
    await asyncio.gather(asyncio.to_thread(log.warning, "gathered %s", item))
    sys.stdout.write(f"own {item}\n")
    await asyncio.to_thread(eventually, Path(gate).exists, 120)
