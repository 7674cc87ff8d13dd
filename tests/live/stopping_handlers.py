"""Handlers that do not watch their context, for the tests of timeouts and cancellation."""

import re
import threading
from pathlib import Path

import quorate


def append(path: str, text: str) -> None:
    with open(path, "a", encoding="utf-8") as file:
        file.write(text)


def work(path: str, label: str, steps: int = 100_000) -> None:
    for _ in range(steps):
        append(path, label)
        threading.Event().wait(0.02)


@quorate.task("s.export", retry=quorate.Retry(max=1, schedule=[0]))
def export(path: str) -> None:
    """Work under a lock, and take a while to clean up."""
    context = quorate.current()
    with context.lock("export"):
        try:
            work(path, str(context.attempt))
        finally:
            work(path, "c", 25)


@quorate.task("s.mark")
def mark(path: str) -> None:
    with quorate.current().lock("export"):
        append(path, "m")


@quorate.task("s.payroll")
def payroll(path: str, gate: str) -> None:
    append(path, "started")
    while not Path(gate).exists():
        threading.Event().wait(0.02)


@quorate.task("s.stuck", timeout=1)
def stuck() -> None:
    threading.Event().wait()


@quorate.task("s.backtrack", timeout=1)
def backtrack() -> None:
    re.match(r"(a+)+$", "a" * 64 + "b")


@quorate.task("s.poll", timeout=2)
def poll(path: str, url: str) -> None:
    with quorate.Client([url]) as client:
        try:
            while True:
                client.task(quorate.current().task).info()
        finally:
            append(path, "cleaned up")
