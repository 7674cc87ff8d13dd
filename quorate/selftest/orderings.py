"""Sample workflows that find several events at once, so that the runtime must decide in which order they see them.

Invariant: a released sample never changes. To cover more, add a sample.
"""

import asyncio
import contextlib
from typing import Any

from msgspec.structs import replace

from quorate.client.handle import as_completed
from quorate.context import current
from quorate.conversion.plain import encode_json
from quorate.scheduling.model.journal import CancelRequested, JournalEvent, Raised, Retried, Signalled, SignalsWithdrawn
from quorate.scheduling.model.outcomes import Cancelled
from quorate.selftest.recorder import Burst
from quorate.selftest.workflows import Sample, echo, note
from quorate.tasks import TaskFunction
from quorate.workflows import Published, Signal, Update, patched, sleep, workflow

NUMBER = Signal("number", int)
WORD = Signal("word", str)
DOUBLE = Update("double", int, int)
SEEN = Published("seen", list[Any])
COUNT = Published("count", int)


def _read_buffered(signal: Signal[Any]) -> list[Any]:
    values: list[Any] = []
    with contextlib.suppress(TimeoutError):
        while True:
            values.append(signal.get(timeout=1))
            COUNT.set(len(values))
    return values


@workflow("sample.buffered")
def read_buffered_signals() -> Any:
    sleep(60)
    signals: list[Any] = [DOUBLE, WORD, NUMBER]
    seen: list[Any] = [each.name for each in as_completed(signals)]
    seen += [_read_buffered(NUMBER), _read_buffered(WORD)]
    SEEN.set(seen)
    requests = _read_buffered(DOUBLE)
    for request in reversed(requests):
        request.reply(2 * request.value)
    return note([*seen, [request.value for request in requests], patched("change")])


@workflow("sample.cancelled")
def read_until_cancelled() -> None:
    seen: list[Any] = []
    try:
        while True:
            seen.append(NUMBER.get())
    except Cancelled:
        seen += ["cancelled", _read_buffered(NUMBER)]
    SEEN.set(note(seen))


@workflow("sample.completions")
def collect_completions() -> Any:
    handles: list[Any] = [echo.submit(number) for number in range(4)]
    sleep(60)
    sources: list[Any] = [*handles, NUMBER]
    seen: list[Any] = ["signal" if each is NUMBER else each.result() for each in as_completed(sources)]
    return note([*seen, current().now()])


@workflow("sample.readers")
async def compete_for_events() -> list[Any]:
    seen: list[Any] = []

    async def read(name: str, signal: Signal[Any]) -> None:
        for _ in range(2):
            value = await signal
            seen.append([name, value])

    async def wake(name: str, delay_s: float) -> None:
        await asyncio.sleep(delay_s)
        seen.append([name, current().now()])

    async def call(name: str) -> None:
        seen.append(await echo.submit(name))

    readers = [read("a", NUMBER), read("b", NUMBER), read("c", WORD)]
    await asyncio.gather(*readers, wake("d", 20), wake("e", 10), wake("f", 10), wake("g", 30), call("h"), call("i"))
    SEEN.set(seen)
    return seen


@workflow("sample.retried")
def read_after_retry() -> Any:
    seen: list[Any] = [NUMBER.get()]
    sleep(600)
    return note([*seen, current().now(), _read_buffered(NUMBER)])


HANDLERS: list[TaskFunction[..., Any]] = [read_buffered_signals, read_until_cancelled, collect_completions]
HANDLERS += [compete_for_events, read_after_retry]


def _send(signal: Signal[Any], *values: Any) -> list[Signalled]:
    return [Signalled(signal.name, encode_json(value), update=value if signal is DOUBLE else 0) for value in values]


def list_samples() -> dict[str, Sample]:
    mixed = [*_send(WORD, "b"), *_send(NUMBER, 2), *_send(DOUBLE, 5, 4), *_send(NUMBER, 3, "skipped", 1)]
    mixed += [*_send(WORD, "c", "a"), *_send(DOUBLE, 6)]
    carried = [*_send(NUMBER, 8), *_send(WORD, "z"), *_send(NUMBER, 7, 9)]
    backlog = [replace(each, backlog_number=number) for number, each in enumerate(carried, start=1)]
    cancellation: list[JournalEvent] = [*_send(NUMBER, 2, 1), CancelRequested(), *_send(NUMBER, 4, 3)]
    contested = [*_send(NUMBER, 2, 1), *_send(WORD, "b", "a"), *_send(NUMBER, 4, 3)]
    completions = [Burst(ends_children=True), Burst(_send(NUMBER, 1))]
    retry = [Burst([Raised(), SignalsWithdrawn((1,))], delay_s=60), Burst([Retried()], delay_s=60)]
    return {
        "buffered signals and updates": Sample(read_buffered_signals.request(), bursts=[Burst(mixed)]),
        "signals before the start": Sample(read_buffered_signals.request(), early=mixed, bursts=[Burst(mixed[:2])]),
        "backlog of signals": Sample(read_buffered_signals.request(), bursts=[Burst(mixed + backlog)], may_cache=False),
        "cancellation among signals": Sample(read_until_cancelled.request(), bursts=[Burst(cancellation)]),
        "cancellation before the start": Sample(read_until_cancelled.request(), early=cancellation),
        "order of completions": Sample(collect_completions.request(), bursts=completions),
        "simultaneous events": Sample(compete_for_events.request(), bursts=[Burst(contested, 20, ends_children=True)]),
        "signals after a retry": Sample(
            read_after_retry.request(), early=_send(NUMBER, 2, 1, 3), bursts=retry, may_cache=False
        ),
    }
