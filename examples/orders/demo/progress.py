"""Show the demo's progress as bars on a terminal, and as plain lines otherwise."""

import time
from typing import Protocol

from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TaskID, TextColumn, TimeElapsedColumn

LINE_EVERY_S = 5.0


class Display(Protocol):
    def log(self, message: str) -> None:
        """Print a message about something that happened in the demo."""

    def show(self, orders_submitted: int, orders_done: int, steps_done: int) -> None:
        """Update the progress counters. This is called frequently."""

    def close(self) -> None:
        """Stop displaying progress."""


def open_display(console: Console, orders: int, steps: int) -> Display:
    return Bars(console, orders, steps) if console.is_terminal else Lines(console, orders)


class Bars:
    def __init__(self, console: Console, orders: int, steps: int) -> None:
        self._progress = Progress(
            TextColumn("{task.description:<11}"),
            BarColumn(bar_width=40),
            MofNCompleteColumn(),
            TimeElapsedColumn(),
            console=console,
        )
        self._rows: tuple[TaskID, ...] = (
            self._progress.add_task("submitted", total=orders),
            self._progress.add_task("orders done", total=orders),
            self._progress.add_task("tasks done", total=steps),
        )
        self._progress.start()

    def log(self, message: str) -> None:
        self._progress.console.print(message, highlight=False)

    def show(self, orders_submitted: int, orders_done: int, steps_done: int) -> None:
        for row, count in zip(self._rows, (orders_submitted, orders_done, steps_done), strict=True):
            self._progress.update(row, completed=count)

    def close(self) -> None:
        self._progress.stop()


class Lines:
    def __init__(self, console: Console, orders: int) -> None:
        self._console = console
        self._orders = orders
        self._started_s = time.monotonic()
        self._next_s = self._started_s

    def log(self, message: str) -> None:
        self._console.print(f"{time.monotonic() - self._started_s:6.1f} s  {message}", highlight=False, soft_wrap=True)

    def show(self, orders_submitted: int, orders_done: int, steps_done: int) -> None:
        if time.monotonic() < self._next_s and orders_done < self._orders:
            return
        self._next_s = time.monotonic() + LINE_EVERY_S
        self.log(
            f"  orders: {orders_submitted:,} submitted, {orders_done:,}/{self._orders:,} done; tasks: "
            f"{steps_done:,} done"
        )

    def close(self) -> None:
        """Do nothing, because plain lines need no cleanup."""
