"""Every order in which the threads of a worker can call a `Turn`.

Each method is atomic, so the orders of calls are all possible interleavings. The model follows the threads by what the
methods have told them, and the test visits every state that the model can reach.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import partial

import pytest

from quorate.node.workers.process.turns import Turn, TurnState, Wakeup


@dataclass(frozen=True)
class Threads:
    function: str = "idle"
    """One of idle, queued, running and blocked."""
    step: str = "running"
    """One of running, borrowed and writing."""
    has_event: bool = False
    """Whether an event has arrived that no thread has handled."""


Call = Callable[[Turn, Threads], Threads]


def obey(threads: Threads, wakeup: Wakeup) -> Threads:
    if wakeup is Wakeup.NOTHING:
        return threads
    assert threads.has_event, "the function was woken without a reason"
    if wakeup is Wakeup.QUEUE:
        assert threads.function == "idle", "the function would have two threads"
        return replace(threads, function="queued")
    assert threads.function == "blocked", "no thread waits to be released"
    return replace(threads, function="running", has_event=False)


def wake(turn: Turn, threads: Threads) -> Threads:
    return obey(replace(threads, has_event=True), turn.wake())


def begin_function(turn: Turn, threads: Threads) -> Threads:
    turn.begin()
    return replace(threads, function="running", has_event=False)


def end(turn: Turn, threads: Threads) -> Threads:
    return obey(replace(threads, function="idle"), turn.end())


def block(turn: Turn, threads: Threads) -> Threads:
    return replace(threads, function="blocked") if turn.release_to_block() else replace(threads, has_event=False)


def borrow(turn: Turn, threads: Threads) -> Threads:
    is_free = threads.step == "running" and threads.function in ("idle", "blocked")
    assert turn.borrow() == is_free
    return replace(threads, step="borrowed") if is_free else threads


def begin_writing(turn: Turn, threads: Threads) -> Threads:
    turn.begin()
    return replace(threads, step="writing", has_event=False)


def give_back(turn: Turn, threads: Threads, *, must_wake: bool) -> Threads:
    after = replace(threads, step="running", has_event=threads.has_event or must_wake)
    return obey(after, turn.give_back(must_wake=must_wake))


def possible_calls(threads: Threads) -> Iterator[Call]:
    yield from (wake, borrow)
    if threads.function == "queued":
        yield begin_function
    if threads.function == "running":
        yield from (end, block)
    if threads.step == "borrowed":
        yield begin_writing
    if threads.step == "writing":
        yield from (partial(give_back, must_wake=True), partial(give_back, must_wake=False))


def explore(create_turn: Callable[[], Turn]) -> set[TurnState]:
    """Check the invariants after every order of calls, and return the states that occurred."""
    seen: set[tuple[TurnState, bool, Threads]] = set()
    orders: list[list[Call]] = [[]]
    while orders:
        order, turn, threads = orders.pop(), create_turn(), Threads()
        for call in order:
            threads = call(turn, threads)
        holders = (threads.function in ("queued", "running")) + (threads.step != "running")
        assert holders <= 1, "two threads have the turn"
        assert holders or not threads.has_event, "an event was lost"
        if (state := (turn.state, turn._has_unseen_event, threads)) not in seen:
            seen.add(state)
            orders += [[*order, call] for call in possible_calls(threads)]
    return {state for state, _, _ in seen}


def test_no_order_of_calls_loses_an_event_or_gives_two_threads_the_turn() -> None:
    assert explore(Turn) == set(TurnState)


@pytest.mark.parametrize("method", ["end", "release_to_block", "give_back"])
def test_model_detects_a_method_that_forgets_an_event(method: str) -> None:
    def forget(turn: Turn, **options: bool) -> object:
        turn.begin()
        return getattr(Turn, method)(turn, **options)

    with pytest.raises(AssertionError, match="an event was lost"):
        explore(type("ForgetfulTurn", (Turn,), {method: forget}))
