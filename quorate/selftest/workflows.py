"""Sample workflows, whose journals show how the runtime encodes values and orders calls.

Invariant: a released sample never changes. To cover more, add a sample.
"""

import asyncio
import contextlib
from collections.abc import Mapping, Sequence
from decimal import Decimal
from typing import Any, NamedTuple

from quorate import patterns
from quorate.client.handle import as_completed, gather
from quorate.context import current
from quorate.scheduling.model.journal import JournalEvent
from quorate.scheduling.model.task import Retry
from quorate.selftest.recorder import Burst
from quorate.selftest.values import NUMBERS, Line, Order, Samples, list_groups
from quorate.tasks import TaskFunction, task
from quorate.workflows import Published, Signal, Update, patched, saga, sleep, step, workflow

PAYMENT = Signal("payment", Line)
QUOTE = Update("quote", int, Decimal)
STATE = Published("state", Order)
MESSAGES = (("payment", {"unit_price": "2.50"}), ("quote", 2), ("quote", 3), ("payment", {"unit_price": "1"}))


class Sample(NamedTuple):
    """A task request, and what its workflow receives."""

    request: Mapping[str, Any]
    messages: tuple[tuple[str, Any], ...] = ()
    """The name and value of each signal and update that is sent when the workflow waits for it."""
    early: Sequence[JournalEvent] = ()
    """The events that precede the start."""
    bursts: Sequence[Burst] = ()
    """What happens at the first waits, whatever the workflow waits for."""
    may_cache: bool = True
    """If False, every attempt replays the journal."""


@task("sample.echo")
def echo(value: Any = None, *, unit: str = "piece") -> Any:  # noqa: ARG001 - only the journal needs it
    return value


@task("sample.count")
def count(values: list[Any]) -> int:
    return len(values)


@task("sample.price")
def price(line: Line) -> Decimal:
    return line.unit_price


@task("sample.decline", retry=Retry(max=0))
def decline() -> None:
    raise ValueError("declined")


@step
def note(value: Any) -> Any:
    return value


@step
async def note_async(value: Any) -> Any:
    return value


@step
def reserve(value: Any) -> Any:
    return value


@reserve.compensation
@step
def release(value: Any) -> Any:
    return value


@task("sample.book")
def book(value: Any) -> Any:
    return value


@book.compensation_with_result
@task("sample.cancel")
def cancel(booking: Any, value: Any) -> Any:
    return [booking, value]


@step(retry=Retry(max=1))
def succeed_on_retry() -> None:
    if current().attempt == 1:
        raise ConnectionError("unavailable")


@workflow("sample.calls")
def make_calls(order: Order, copies: int = 2) -> Order:
    handles = [echo.submit(size) for size in sorted(order.sizes) * copies]
    note([handle.result() for handle in as_completed(handles)])
    note(gather([echo.submit(handles[0], unit="box"), echo.submit(value=1, unit="piece")], timeout=60))
    by_name: Any = current().submit("sample.echo", NUMBERS, unit="set")
    by_name.result()
    current().submit_detached(echo, "detached")
    succeed_on_retry()
    sleep(1.0004)
    note(patched("change"))
    note(patterns.worker_pool(order.lines, price.options(priority=1), max_parallel=2)())
    note(patterns.parallel([echo.request(NUMBERS), "sample.echo"])())
    return order


@workflow("sample.random")
def draw_values() -> None:
    context = current()
    for _ in range(2):
        note([context.uuid(), context.random.random(), context.uuid(), context.random.randrange(1_000)])
        note([context.random.sample(range(10), 3), context.now()])


@workflow("sample.saga")
def compensate() -> None:
    with contextlib.suppress(ValueError), saga():
        reserve("first")
        with saga():
            book(current().uuid())
        book("second")
        reserve(current().random.random())
        failing = decline.submit()
        echo.options(delay=60).submit("unfinished")
        failing.result()


@workflow("sample.messages")
def read_messages() -> None:
    first = PAYMENT.get()
    STATE.set(Order(NUMBERS, [first]))
    request = QUOTE.get(timeout=3_600)
    request.reply(first.unit_price * request.value)
    QUOTE.get().reject("closed")
    note([each is PAYMENT for each in as_completed([PAYMENT, echo.submit("race")])])
    price(PAYMENT.get())
    current().signal(current().task, PAYMENT, first)
    PAYMENT.get()
    with contextlib.suppress(TimeoutError):
        PAYMENT.get(timeout=5)


async def _run_branch(name: str, delay_s: float = 0) -> str:
    try:
        await asyncio.sleep(delay_s)
        await echo.submit([name, current().uuid()])
        await echo.submit("equal in every branch")
    finally:
        await note_async(name)
    return name


@workflow("sample.branches")
async def run_branches() -> None:
    await asyncio.gather(_run_branch("a"), _run_branch("b"), _run_branch("c", 1), _run_branch("d", 1))
    await asyncio.gather(note_async(1), echo.submit(2), note_async(3), echo.submit(4))
    async with asyncio.TaskGroup() as group:
        for name in "ef":
            group.create_task(_run_branch(name))
    unfinished = [asyncio.create_task(_run_branch(name, 3_600)) for name in "gh"]
    await echo.submit(len(unfinished))


@workflow("sample.races")
async def run_races() -> None:
    for completion in asyncio.as_completed([_run_branch(name) for name in "abc"]):
        note(await completion)
    async for branch in as_completed([_run_branch("d", 5), _run_branch("e")]):
        note(await branch)
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(1):
            await _run_branch("late", 60)
    rivals = [asyncio.ensure_future(PAYMENT), asyncio.ensure_future(asyncio.sleep(3_600))]
    await asyncio.wait(rivals, return_when=asyncio.FIRST_COMPLETED)
    note([rival.done() for rival in rivals])


@workflow("sample.async_saga")
async def compensate_async() -> None:
    with contextlib.suppress(ValueError):
        async with saga():
            reserve("first")
            await book.submit("second")
            await asyncio.gather(_run_branch("a", 60), decline.submit(), _run_branch("b", 60))


def _declare_conversions(group: str, samples: Samples) -> TaskFunction[[], None]:
    def declare_step(kind: Any) -> Any:
        def convert(value: kind) -> kind:
            return value

        return step(convert)

    calls = [(declare_step(kind), value) for kind, value in samples]

    @workflow(f"sample.{group}")
    def convert_values() -> None:
        for convert, value in calls:
            if convert(value) != value:
                raise ValueError(f"the value {value!r:.80} has changed")

    return convert_values


_CONVERSIONS = {group: _declare_conversions(group, samples) for group, samples in list_groups().items()}
HANDLERS: list[TaskFunction[..., Any]] = [
    echo,
    count,
    price,
    decline,
    book,
    cancel,
    make_calls,
    draw_values,
    compensate,
]
HANDLERS += [read_messages, run_branches, run_races, compensate_async, *_CONVERSIONS.values()]


def list_samples() -> dict[str, Sample]:
    lines = [Line(Decimal(number)) for number in (3, 1, 2, 6, 5, 4)]
    tasks: list[Any] = [echo.request(2), decline, echo, echo.request(1)]
    return {
        **{f"encoding of {group}": Sample(function.request()) for group, function in _CONVERSIONS.items()},
        "order of calls": Sample(make_calls.request(Order(NUMBERS, lines[:2]))),
        "order of branches": Sample(run_branches.request()),
        "order of races": Sample(run_races.request(), MESSAGES[:1]),
        "order of compensations": Sample(compensate.request()),
        "order of async compensations": Sample(compensate_async.request()),
        "random values": Sample(draw_values.request()),
        "signals and updates": Sample(read_messages.request(), MESSAGES),
        "builtin.sequential": Sample(patterns.sequential(tasks, failure_tolerance=25).request()),
        "builtin.parallel": Sample(patterns.parallel(tasks, failure_tolerance=25).request()),
        "builtin.pipelined": Sample(patterns.pipelined(lines, [price, echo], max_parallel=2).request()),
        "builtin.worker_pool": Sample(patterns.worker_pool(lines, price).request()),
        "builtin.map_reduce": Sample(patterns.map_reduce(lines, price, count, combine=count, chunk=4).request()),
        "builtin.batch": Sample(patterns.worker_pool(range(503), echo, max_parallel=100).request()),
    }
