"""The handlers that the rows of the Celery guide's table run. They report events by creating files."""

import dataclasses
import logging
import os
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import quorate

MARKS_VARIABLE = "CELERY_GUIDE_MARKS"


@dataclasses.dataclass
class Point:
    x: int
    y: int


class DeclinedError(Exception):
    def __init__(self, card: str) -> None:
        super().__init__(f"{card} was declined")
        self.card = card


def mark(name: str) -> None:
    (Path(os.environ[MARKS_VARIABLE]) / name).touch()


@quorate.on_worker_start
def mark_start() -> None:
    mark(f"start-{os.getpid()}")


@quorate.on_worker_stop
def mark_stop() -> None:
    mark(f"stop-{os.getpid()}")


@quorate.attempt_middleware
def mark_attempt(context: quorate.Context) -> Iterator[None]:
    mark(f"before-{context.task}")
    try:
        yield
    except Exception:
        mark(f"failed-{context.task}")
        raise
    finally:
        mark(f"after-{context.task}")


@quorate.task("math.add")
def add(x: int, y: int) -> int:
    return x + y


@quorate.task
def total(numbers: list[int]) -> int:
    return sum(numbers)


@quorate.task
def echo(value: Any) -> Any:
    return value


@quorate.task
def mirror(point: Point) -> Point:
    return Point(point.y, point.x)


@quorate.task
def decline(card: str) -> int:
    raise DeclinedError(card)


@quorate.task
def alarm(name: str) -> None:
    mark(name)


@quorate.task
def spawn(depth: int, *, fail: bool = False) -> None:
    if depth:
        spawn.submit(depth - 1)
    if fail:
        raise ValueError("failed after submitting")


@quorate.workflow
def wait_in_workflow() -> int:
    return add.submit(add(1, 2), 10).result()


@quorate.workflow
def replace_with_total(count: int) -> int:
    return total(list(range(count)))


@quorate.workflow
def pay(card: str, *, catch: bool) -> int:
    try:
        return total(quorate.gather([add.submit(1, 2), decline.submit(card)]))
    except DeclinedError:
        if catch:
            return -1
        raise


@quorate.workflow
def grow(first: int) -> int:
    """Sum `first` and the numbers below it, each of which is known only when a task returns it."""
    handles = [add.submit(first, 0)]
    while number := handles[-1].result():
        handles.append(add.submit(number, -1))
    return total(quorate.gather(handles))


@quorate.task
def wait_for_subtask(endpoint: str) -> int:
    with quorate.Client(endpoint) as client:
        return client.options(held=True).submit(add, 1, 2).result()


@quorate.task
def spin(name: str) -> None:
    """Work until interrupted. A later attempt returns at once."""
    if quorate.current().attempt > 1:
        return
    quorate.current().progress(1, 2, "halfway")
    try:
        mark(f"{name}-started")
        while True:
            try:
                threading.Event().wait(0.01)
            except Exception:  # noqa: BLE001 - must not catch the interruption
                mark(f"{name}-caught")
    except quorate.Interrupted:
        mark(f"{name}-interrupted")
        raise
    finally:
        mark(f"{name}-cleaned")


@quorate.task
def describe() -> tuple[str, int]:
    context = quorate.current()
    logging.getLogger("shop").warning("described")
    return context.task, context.attempt


@quorate.task(retry=quorate.Retry(max=2, schedule=(0,), on=[ConnectionError]))
def unreliable(*, is_transient: bool) -> None:
    raise ConnectionError if is_transient else ValueError


@quorate.task
def busy_once() -> int:
    if quorate.current().attempt == 1:
        raise quorate.RetryAfter(0.1)
    return quorate.current().attempt


@quorate.task(throttle={"starts": 2, "per": 3600})
def limited() -> None:
    pass


@quorate.task(where={"peer": "c"})
def on_c() -> int:
    return os.getpid()


@quorate.task(cron="30 2 * * *")
def nightly() -> None:
    pass


@quorate.task("never-starts", cron="30 2 * * *", expires=0.1, where={"region": "nowhere"})
def never_starts() -> None:
    pass


@quorate.task
def read_label(name: str) -> str:
    return quorate.current().labels[name]


@quorate.task
def shared_pid() -> int:
    return os.getpid()


@quorate.task(isolation="process")
def isolated_pid() -> int:
    return os.getpid()


@quorate.task
def return_object() -> Any:
    return object()
