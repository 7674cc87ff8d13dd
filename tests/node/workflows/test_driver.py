"""The driver of a workflow as a state machine: events go in, and actions come out."""

import contextvars
from dataclasses import dataclass

import msgspec
import pytest

from quorate.consensus.protocol.commands import Refused, Unknown
from quorate.consensus.protocol.commands.workflows import AppendJournal
from quorate.consensus.protocol.handler_rpc import ReadJournal, RpcResponse
from quorate.node.handlers.context import Context
from quorate.node.handlers.effects import DEFAULT_STAGING
from quorate.node.workflows.actions import (
    Action,
    Answered,
    EndAttempt,
    Proceed,
    Send,
    StartSteps,
    StepEnded,
    Wait,
)
from quorate.node.workflows.driver import BodyReport, Driver
from quorate.node.workflows.steps import StepPayload
from quorate.scheduling.model.handler import Handler
from quorate.scheduling.model.journal import (
    Ended,
    FinalWrite,
    JournalEntry,
    JournalEvent,
    JournalPage,
    Observed,
    Signalled,
    Started,
    Suspend,
    WorkflowStatus,
)
from quorate.scheduling.model.task import Attempt, Returned, Succeeded, TaskId
from quorate.scheduling.workflows.arguments import NO_ARGUMENTS
from quorate.scheduling.workflows.calls import Call
from quorate.scheduling.workflows.replay import Replay

TASK = TaskId("01JXT21QKX23G8APGADN5TPK2M")


@dataclass
class ManualClock:
    now_s: float = 0

    def monotonic(self) -> float:
        return self.now_s

    def wall_ms(self) -> int:
        return round(self.now_s * 1000)


def blocking_step() -> None:
    """The tests report its outcome themselves."""


async def async_step() -> None:
    """The tests report its outcome themselves."""


class Bench:
    """Plays the function and the peer of a driver whose workflow has just started."""

    def __init__(self) -> None:
        self.entries = [JournalEntry(0, Started(b"seed"))]
        self.clock, self.replay = ManualClock(), Replay(TASK)
        attempt = Attempt(TASK, "flow", b"{}", 1, 7, 0, 0, {}, "default", "default", "", {}, "", journal=self.page(0))
        self.context = Context(attempt, DEFAULT_STAGING, self.clock)
        self.context.peer_clock = self.clock
        self.driver = Driver(self.replay, self.context, BodyReport())
        assert isinstance(self.driver.next_action(), Proceed)
        self.replay.start()

    def page(self, start: int, end: int | None = None) -> JournalPage:
        return JournalPage(tuple(self.entries[start:end]), len(self.entries), room=100, start=start)

    def commit(self, *events: JournalEvent) -> JournalPage:
        """Append events to the journal, and return the page that the peer would push."""
        self.entries += [JournalEntry(0, event) for event in events]
        return self.page(len(self.entries) - len(events))

    def run(self) -> Action:
        """Deliver entries for as long as the driver allows it, and return its next action."""
        while isinstance(action := self.driver.next_action(), Proceed):
            self.replay.advance()
        return action

    def answer(self, response: RpcResponse) -> Action:
        self.driver.handle(Answered(response))
        return self.run()

    def accept(self, write: AppendJournal) -> Action:
        self.commit(*write.records)
        return self.answer(self.page(write.status.seen))

    def start_step(self, handler: Handler) -> Call:
        call = self.replay.calls.request("step", handler.name, NO_ARGUMENTS)
        call.payload = StepPayload(handler, b"{}", contextvars.copy_context(), ())
        assert self.run() == StartSteps([call])
        return call

    def end_step(self, call: Call) -> AppendJournal:
        """Let a step succeed, and return the write of its outcome."""
        self.driver.handle(StepEnded(call, Succeeded(b"1")))
        action = self.run()
        assert isinstance(action, Send)
        assert isinstance(action.request, AppendJournal)
        assert Ended(call.id, b"1") in action.request.records
        return action.request

    @property
    def signals(self) -> list[bytes]:
        """The values of the signals that have been delivered."""
        messages = self.replay.messages
        return [messages.signal_at(position).value for position in messages._unread["go"]]


BLOCKING, ASYNC = Handler("blocking", blocking_step), Handler("async", async_step)


def signal(value: bytes) -> Signalled:
    return Signalled("go", value)


@pytest.fixture
def bench() -> Bench:
    return Bench()


def test_workflow_with_nothing_to_run_suspends_at_once_and_may_be_cached(bench: Bench) -> None:
    action = bench.run()
    assert isinstance(action, EndAttempt)
    assert isinstance(action.outcome, Suspend)
    assert (action.outcome.status.seen, action.outcome.wake_at_ms, action.may_cache) == (1, None, True)


def test_draining_peer_gets_no_step_and_no_cached_function(bench: Bench) -> None:
    bench.driver.handle(JournalPage((), 1, room=100, start=1, is_draining=True))
    bench.replay.calls.request("step", "blocking", NO_ARGUMENTS)
    write = bench.run()
    assert isinstance(write, Send)
    assert isinstance(write.request, AppendJournal)
    action = bench.answer(msgspec.structs.replace(bench.commit(*write.request.records), is_draining=True))
    assert isinstance(action, EndAttempt)
    assert isinstance(action.outcome, Suspend)
    assert (action.outcome.wake_at_ms, action.may_cache) == (0, False)


@pytest.mark.parametrize("response", [Unknown(), Refused("no_quorum")], ids=["unknown", "transient"])
def test_write_is_resent_unchanged_after_a_delay_and_the_next_has_a_higher_number(
    bench: Bench, response: RpcResponse
) -> None:
    call = bench.start_step(BLOCKING)
    write = bench.end_step(call)
    wait = bench.answer(response)
    assert isinstance(wait, Wait)
    assert wait.timeout_s
    bench.clock.now_s += wait.timeout_s
    assert bench.run() == Send(write)
    assert call.outcome is None

    bench.driver.handle(Answered(bench.commit(*write.records)))
    while not call.has_fired:
        assert isinstance(bench.driver.next_action(), Proceed)
        bench.replay.advance()
    assert bench.end_step(bench.start_step(BLOCKING)).number > write.number


def test_rejection_of_a_write_that_may_have_been_applied_ends_the_attempt(bench: Bench) -> None:
    write = bench.end_step(bench.start_step(BLOCKING))
    bench.answer(Unknown())
    bench.clock.now_s += 1
    assert bench.run() == Send(write)
    assert bench.answer(Refused("journal_full")) == EndAttempt(Returned("journal_full"), may_cache=False)


def test_stopped_attempt_sends_the_outcome_of_its_step_only_once(bench: Bench) -> None:
    call = bench.start_step(BLOCKING)
    bench.context.cancelled.set("shutdown")
    bench.end_step(call)
    assert bench.answer(Unknown()) == EndAttempt(Returned("shutdown"), may_cache=False)


def test_nothing_is_delivered_while_a_write_is_in_flight(bench: Bench) -> None:
    call = bench.start_step(ASYNC)
    write = bench.end_step(call)
    bench.driver.handle(bench.commit(signal(b"1")))
    assert bench.run() == Wait()
    assert bench.signals == []
    bench.accept(write)
    assert (bench.signals, call.has_fired) == ([b"1"], True)
    assert bench.replay.entries == bench.entries


@pytest.mark.parametrize(("handler", "signals"), [(BLOCKING, []), (ASYNC, [b"1"])], ids=["blocking", "async"])
def test_only_an_async_step_lets_entries_through(bench: Bench, handler: Handler, signals: list[bytes]) -> None:
    bench.start_step(handler)
    bench.driver.handle(bench.commit(signal(b"1")))
    assert isinstance(bench.run(), Wait)
    assert bench.signals == signals


def test_gap_in_the_pushed_pages_is_read_before_anything_is_delivered(bench: Bench) -> None:
    bench.commit(signal(b"1"), signal(b"2"))
    bench.driver.handle(bench.commit(signal(b"3")))
    assert bench.run() == Send(ReadJournal(TASK, 1))
    assert bench.answer(bench.page(1, 2)) == Send(ReadJournal(TASK, 2))
    assert bench.signals == []
    assert isinstance(bench.answer(bench.page(2)), EndAttempt)
    assert bench.signals == [b"1", b"2", b"3"]


def test_repeated_and_overlapping_pages_deliver_each_entry_once(bench: Bench) -> None:
    first = bench.commit(signal(b"1"))
    bench.commit(signal(b"2"))
    for page in (first, bench.page(0), first):
        bench.driver.handle(page)
    assert isinstance(bench.run(), EndAttempt)
    assert bench.signals == [b"1", b"2"]


def test_failed_read_ends_the_attempt(bench: Bench) -> None:
    bench.commit(signal(b"1"))
    bench.driver.handle(bench.page(2))
    assert bench.run() == Send(ReadJournal(TASK, 1))
    assert bench.answer(Refused("stale_fence")) == EndAttempt(Returned("stale_fence"), may_cache=False)


def test_decision_about_the_last_signal_is_committed_with_the_result(bench: Bench) -> None:
    bench.driver.handle(bench.commit(signal(b"1")))
    bench.run()
    bench.replay.observations.record(decision := Observed("signal", "1"))
    bench.replay.messages.take("go")
    bench.driver.on_function_ended((), has_result=True)
    assert isinstance(bench.driver.next_action(), Proceed)
    assert bench.driver.final_write == FinalWrite(WorkflowStatus(2, {"go": 1}), (decision,))
