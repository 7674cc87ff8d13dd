"""Who waits at a peer for his turn."""

from functools import partial
from types import SimpleNamespace

from quorate.consensus.protocol.commands import Acquire, OpenClientSession, Release
from quorate.consensus.protocol.failpoints import NO_FAILPOINTS
from quorate.consensus.replica.waiters import CoordinationWaiters, WaitResult
from tests.consensus.fsm.harness import LogHarness
from tests.steps import steps_of

MANY = 10_000
IN_AN_ENTRY = 1_000


def test_of_ten_thousand_who_wait_for_a_lock_each_release_wakes_the_next_and_nobody_else() -> None:
    """No thundering herd: one entry, one grant, one waiter called."""
    log = LogHarness()
    turns = CoordinationWaiters(SimpleNamespace(machine=log.machine), NO_FAILPOINTS.hit)
    log.done(OpenClientSession("s", 3_600_000))
    asked = [
        log.op(Acquire("lock", "default", ("door",), "s", str(number), "k", wait_ms=3_600_000))
        for number in range(MANY + 1)
    ]
    requests = []
    for first in range(0, len(asked), IN_AN_ENTRY):
        answers = log.entry(asked[first : first + IN_AN_ENTRY]).results
        requests += [int(outcome.value[0]) for *_, outcome in answers]  # type: ignore[union-attr]  # all are done
    woken: list[int] = []

    def wake(number: int, turn: WaitResult) -> None:
        assert turn.kind == "granted"
        woken.append(number)

    for number, request in enumerate(requests[1:], start=1):
        turns.wait(request, partial(wake, number))
    for holder in range(3):
        (place,) = log.machine.coordination.holders(("lock", "default", "door"))
        change = log.entry([log.op(Release("lock", "default", "door", "s", str(holder), place.fence))])
        turns.on_events(change.events)
        assert [event.kind for event in change.events] == ["released", "granted"]
        assert woken == list(range(1, holder + 2))
    assert turns.waiting == MANY - 3


def test_to_come_and_to_be_served_takes_no_more_steps_in_a_long_line_than_in_a_short_one() -> None:
    """Of the state machine, and of the peer at which all wait."""

    def steps(line: int) -> int:
        log = LogHarness()
        turns = CoordinationWaiters(SimpleNamespace(machine=log.machine), NO_FAILPOINTS.hit)
        log.done(OpenClientSession("s", 3_600_000))

        def come(number: int) -> None:
            asked = Acquire("lock", "default", ("door",), "s", str(number), "k", wait_ms=3_600_000)
            turns.wait(int(log.done(asked)[0]), lambda _turn: None)

        for number in range(line):
            come(number)

        def serve() -> None:
            (place,) = log.machine.coordination.holders(("lock", "default", "door"))
            come(line)
            turns.on_events(log.entry([log.op(Release("lock", "default", "door", "s", "0", place.fence))]).events)

        return steps_of(serve)

    assert steps(2_000) < steps(20) * 1.2
