"""Tests for waking requests that wait for a lock."""

from functools import partial

from quorate.consensus.protocol.commands import Acquire, OpenClientSession, Release
from quorate.consensus.protocol.failpoints import NO_FAILPOINTS
from quorate.consensus.replica.waiters import CoordinationWaiters, WaitResult
from tests.consensus.fsm.harness import LogHarness
from tests.steps import steps_of

MANY = 10_000
IN_AN_ENTRY = 1_000


def test_release_wakes_only_the_next_waiter() -> None:
    log = LogHarness()
    waiters = CoordinationWaiters(lambda: log.machine, NO_FAILPOINTS.hit)
    log.done(OpenClientSession("s", 3_600_000))
    acquire = [
        log.op(Acquire("lock", "default", ("door",), "s", str(number), "k", wait_ms=3_600_000))
        for number in range(MANY + 1)
    ]
    requests = []
    for first in range(0, len(acquire), IN_AN_ENTRY):
        answers = log.entry(acquire[first : first + IN_AN_ENTRY]).results
        requests += [int(outcome.value[0]) for *_, outcome in answers]  # type: ignore[union-attr]  # All succeed.
    woken: list[int] = []

    def wake(number: int, result: WaitResult) -> None:
        assert result.kind == "granted"
        woken.append(number)

    for number, request in enumerate(requests[1:], start=1):
        waiters.wait(request, partial(wake, number))
    for holder in range(3):
        (held,) = log.machine.coordination.holders(("lock", "default", "door"))
        change = log.entry([log.op(Release("lock", "default", "door", "s", str(holder), held.fence))])
        waiters.on_events(change.events)
        assert [event.kind for event in change.events] == ["released", "granted"]
        assert woken == list(range(1, holder + 2))
    assert waiters.waiting == MANY - 3


def test_acquire_and_release_cost_is_independent_of_queue_length() -> None:

    def steps(queue_length: int) -> int:
        log = LogHarness()
        waiters = CoordinationWaiters(lambda: log.machine, NO_FAILPOINTS.hit)
        log.done(OpenClientSession("s", 3_600_000))

        def enqueue(number: int) -> None:
            acquire = Acquire("lock", "default", ("door",), "s", str(number), "k", wait_ms=3_600_000)
            waiters.wait(int(log.done(acquire)[0]), lambda _turn: None)

        for number in range(queue_length):
            enqueue(number)

        def serve() -> None:
            (held,) = log.machine.coordination.holders(("lock", "default", "door"))
            enqueue(queue_length)
            waiters.on_events(log.entry([log.op(Release("lock", "default", "door", "s", "0", held.fence))]).events)

        return steps_of(serve)

    assert steps(2_000) < steps(20) * 1.2
