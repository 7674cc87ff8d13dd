"""Handlers that put a secret into every place where the cluster stores values, each with its own prefix."""

import logging
from pathlib import Path

import quorate
from tests.polling import eventually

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
    """Keep running after a cancellation until `marker` is deleted, and then write a log line and a large result."""
    try:
        Path(marker).touch()
        eventually(lambda: not Path(marker).exists(), 60)
    except quorate.Interrupted:
        eventually(lambda: not Path(marker).exists(), 60)
        logging.getLogger(__name__).warning("logged-%s", secret)
    return f"large-result-{secret}{LARGE}"
