"""Handlers that put a secret into every place where the cluster stores values, each with its own prefix."""

import logging
import time
from pathlib import Path

import quorate

LARGE = "x" * 100_000
NOTE = quorate.Signal("note", str)
ASK = quorate.Update("ask", str, str)
STATUS = quorate.Published("status", str)


@quorate.task("erasure.work")
def work(secret: str, padding: str) -> str:
    logging.getLogger(__name__).warning("logged-%s", secret)
    return f"large-result-{secret}{padding}"


@quorate.task("erasure.fail")
def fail(secret: str) -> None:
    quorate.current().checkpoint(f"checkpoint-{secret}")
    raise ValueError(f"error-{secret}")


@quorate.step("erasure.step")
def step(secret: str) -> str:
    return f"step-{secret}"


@quorate.workflow("erasure.inner")
def inner(secret: str) -> None:
    work(secret, f"large-argument-{secret}{LARGE}")


@quorate.workflow("erasure.outer")
def outer(secret: str, argument: str) -> str:
    STATUS.set(f"published-{secret}")
    NOTE.get()
    ASK.get().reply(f"reply-{secret}")
    step(secret)
    inner(secret)
    try:
        fail(secret)
    except ValueError:
        return f"result-{secret}"
    return argument


@quorate.task("erasure.linger")
def linger(secret: str, marker: str) -> str:
    """Keep running for a while after a cancellation, and then write a log line and a large result."""
    try:
        Path(marker).touch()
        while True:
            time.sleep(0.05)
    except quorate.Interrupted:
        time.sleep(3)
        logging.getLogger(__name__).warning("logged-%s", secret)
        Path(marker).unlink()
    return f"large-result-{secret}{LARGE}"
