"""The part of the driver that starts inline steps and records their outcomes.

Invariants:
- At most one synchronous step runs at a time.
- While steps run, the attempt writes often enough that its own timeout ends none of them early.
- A call that follows a cancelled step starts only when that step has stopped.
- The timeout of a step is recorded before the step has stopped, so it counts even if the worker must be killed.
"""

import contextvars
import inspect
import itertools
import math
from collections import deque
from collections.abc import Iterable, Sequence
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from quorate.consensus.protocol.commands import Refused
from quorate.conversion.blobs import find_blobs
from quorate.node.handlers.context import Context
from quorate.node.invocation.errors import to_task_error
from quorate.node.workflows.actions import Action, CancelSteps, EndAttempt, StartSteps, Wait
from quorate.node.workflows.closures import Variable
from quorate.node.workflows.journal import (
    CAPACITY_DELAY_MS,
    DELAYING_REJECTIONS,
    JournalClient,
    to_staging_error,
)
from quorate.scheduling.model.handler import Handler
from quorate.scheduling.model.journal import STEP_START_SLACK_MS, Ended, TimedOut
from quorate.scheduling.model.task import AttemptOutcome, Failed, Returned, Snoozed, Succeeded, TaskError, all_arguments
from quorate.scheduling.model.types import MAX_MS
from quorate.scheduling.policy.retry import next_retry_for_outcome_ms
from quorate.scheduling.workflows.calls import Call
from quorate.scheduling.workflows.origins import follows
from quorate.scheduling.workflows.replay import Replay

MAX_RUNNING_STEPS = 1_000
STEP_DELAY_MAX_MS = 300_000
THREAD_WAIT_MS = 10_000
"""A synchronous step that has waited this long for a thread is withdrawn, so that another peer can run it."""
LONGEST_WAIT_MS = 86_400_000
"""A longer wait is divided, because the timeout of a lock has a limit."""
STOP_MS = 15_000
"""The time that the attempt requests for a step that must stop. By then, the step has ended or is known to be stuck."""


class StepPayload(NamedTuple):
    """What each try of a step needs."""

    handler: Handler
    args: bytes
    variables: contextvars.Context
    closure: Sequence[Variable]
    delayed_outcome: Succeeded | None = None
    """The outcome of the previous try, if a quota has delayed its side effects. The next try only writes it."""


def find_timeout_ms(call: Call, context: Context) -> int:
    """Return the timeout of each try of a step, or 0 if it has none."""
    timeout_s: float | None = call.payload.handler.timeout_s
    return context.assignment.timeout_ms if timeout_s is None else math.ceil(timeout_s * 1000)


def create_timeout_error(call: Call, context: Context, stack: str) -> TaskError:
    message = f"step {call.record.name} timed out after {find_timeout_ms(call, context) / 1000:g} s"
    error = to_task_error(TimeoutError(message))
    return replace(error, traceback=stack + error.traceback)


class StepScheduler:
    """Decides when the steps of one attempt start and stop, and writes their outcomes.

    A step is *running* from the moment that it is given to the host. A synchronous one may then still wait for a
    thread, and until it has one, it can be *withdrawn*: it returns to the queue without having run. A method that
    returns an optional action returns None if it has nothing to do.
    """

    def __init__(self, replay: Replay, context: Context, journal: JournalClient) -> None:
        self.running: set[Call] = set()
        self.has_recorded_outcome = False
        """Whether this attempt has begun to write the outcome of a step."""
        self.has_withdrawn_step = False
        """Whether a step was taken back before it got a thread, and no step has been started since."""
        self._replay = replay
        self._context = context
        self._journal = journal
        self._asked_to_stop: set[Call] = set()
        """The running steps that the host has been asked to cancel or withdraw."""
        self._timed_out: set[Call] = set()
        """The running steps that have exceeded their timeout, but have not stopped yet."""
        self._first_async_steps: Sequence[Call] = ()
        """The first async steps that this attempt has started. One of them may have crashed earlier attempts."""
        self._synchronous: Call | None = None
        """The running synchronous step, which may still be waiting for a thread."""
        self._synchronous_started_ms = 0
        """The time in the attempt at which the running synchronous step was started."""
        self._outcomes: deque[tuple[Call, AttemptOutcome]] = deque()
        """The outcomes that have arrived and are not in the write buffer yet."""

    @property
    def is_suspect(self) -> bool:
        """Whether one of the attempt's first async steps is still running. It may have crashed earlier attempts."""
        return not self.running.isdisjoint(self._first_async_steps)

    @property
    def is_cancelled_step_running(self) -> bool:
        """Whether a step that the function has cancelled is still running."""
        return bool(self._asked_to_stop) and any(call.is_cancelled for call in self._asked_to_stop)

    def must_wait(self, calls: Iterable[Call]) -> bool:
        """Return whether one of these calls may react to the cancellation of a step that is still running.

        Such a call, for example a rollback, must not overlap with that step. A call may be a reaction if it was
        requested after the step (it has a higher `number`), and by a branch that the cancellation can have reached.
        `follows` decides the second condition from each call's `origin`, which is the branch that requested it.
        """
        if not self._asked_to_stop:
            return False
        stopping = [step for step in self._asked_to_stop if step.is_cancelled]
        return bool(stopping) and any(
            call.number > step.number and follows(call.origin, step.origin, step.number)
            for call in calls
            for step in stopping
        )

    # --- The timeout of the attempt ---

    def find_longest_timeout_ms(self) -> int:
        """Return the time that the attempt needs after its next write, or 0 if its own timeout is enough.

        That is the longest timeout that a running or queued step declares, where 0 (no limit) counts as `MAX_MS`. A
        step that has been told to stop needs `STOP_MS`. A step whose `timeout_s` is None uses the timeout of the
        attempt, and so needs no extra time.
        """
        longest_ms = STOP_MS if self._timed_out or self.is_cancelled_step_running else 0
        for call in itertools.chain(self.running, self._replay.calls.queued_steps.values()):
            if call.payload is not None and call.payload.handler.timeout_s is not None:
                longest_ms = max(longest_ms, find_timeout_ms(call, self._context) or MAX_MS)
        return longest_ms

    def _needs_more_time(self, calls: Sequence[Call]) -> bool:
        """Return whether the attempt could time out before one of these steps has had its own timeout.

        The attempt's timeout counts from its latest write, so another write provides the time. Without
        `STEP_START_SLACK_MS`, a step that has the same timeout as the attempt would need a write before every start. A
        timeout of 0 means no limit.
        """
        journal = self._journal
        left_ms = journal.written_at_ms + journal.timeout_ms + STEP_START_SLACK_MS - self._context.elapsed_ms
        needed_ms = max([find_timeout_ms(call, self._context) or MAX_MS for call in calls], default=0)
        return journal.timeout_ms > 0 and needed_ms > left_ms

    def wait(self, *delays_ms: int) -> Action:
        """Wait for the running steps, at most for the shortest delay.

        Once half of the attempt's timeout has passed, write instead, because every write restarts that timeout. An
        attempt that has no timeout, or that must stop anyway, only waits.
        """
        journal = self._journal
        if journal.timeout_ms and not self._context.find_stop_reason():
            write_in_ms = journal.written_at_ms + journal.timeout_ms // 2 + 1 - self._context.elapsed_ms
            if write_in_ms <= 0:
                return journal.write()
            delays_ms += (min(write_in_ms, LONGEST_WAIT_MS),)
        return Wait(min(delays_ms) / 1000 if delays_ms else None)

    # --- Starting and stopping ---

    def start(self) -> Action | None:
        """Return the action that starts the queued async steps and the first synchronous step, or None.

        A step stays queued if it must wait for a cancelled step to stop. Return a journal write instead if a queued
        step has a `delayed_outcome`, or if the attempt could time out before one of the steps does.
        """
        requested: Iterable[Call] = self._replay.calls.queued_steps.values()
        if self._asked_to_stop:
            requested = (call for call in requested if not self.must_wait([call]))
        candidates = list(itertools.islice(requested, MAX_RUNNING_STEPS - len(self.running)))
        for call in candidates:
            # This step has already run, but a quota has delayed its side effects, so only their write is repeated.
            if (outcome := call.payload.delayed_outcome) is not None:
                self._replay.calls.take_step(call)
                call.payload = call.payload._replace(delayed_outcome=None)
                self._outcomes.append((call, outcome))
                return self.record()
        if self._needs_more_time(candidates):
            return self._journal.write()  # This restarts the attempt's timeout.
        # No synchronous step is running, because the driver would otherwise still be in `await_synchronous`.
        self._synchronous = next((call for call in candidates if not call.payload.handler.is_async), None)
        calls = [call for call in candidates if call.payload.handler.is_async]
        # A step that crashed the worker of an earlier attempt has no outcome, so it may be among the first to start.
        if not self._first_async_steps:
            self._first_async_steps = tuple(calls)
        self.has_withdrawn_step = False  # An earlier withdrawal no longer makes the driver hand the workflow over.
        if self._synchronous is not None:
            calls.append(self._synchronous)
            self._synchronous_started_ms = self._context.elapsed_ms
        for call in calls:
            self._replay.calls.take_step(call)
        self.running.update(calls)
        return StartSteps(calls) if calls else None

    def stop_unwanted(self) -> Action | None:
        """End the steps that the function has cancelled, and those that have timed out in an earlier attempt.

        Such a step leaves the queue without starting, and its cancellation or timeout error goes into the write buffer.
        Return an action that stops the cancelled steps that are running, unless they have already been asked to stop.
        """
        unwanted = [
            call for call in self._replay.calls.queued_steps.values() if call.is_cancelled or call.timeout is not None
        ]
        # A timeout that names no call is that of a whole attempt, and the replay marks every queued step with it. Only
        # the step that appears in the timeout's stack trace is to blame, so the mark is removed from the others.
        blamed_step = next(filter(_has_caused_attempt_timeout, unwanted), None)
        for call in unwanted:
            has_attempt_timed_out = call.timeout is not None and call.timeout.call is None
            if has_attempt_timed_out and call is not blamed_step:
                call.timeout = None  # The step runs again, unless it is cancelled.
            if call.is_cancelled or call.timeout is not None:
                self._replay.calls.take_step(call)
                # A step that is cancelled during a retry is both queued and running. The retry reports its outcome.
                if call not in self.running:
                    self._queue_outcome(call, self._describe_stop(call))
        calls = [call for call in self.running if call.is_cancelled and call not in self._asked_to_stop]
        self._asked_to_stop.update(calls)
        return CancelSteps(sorted(calls, key=lambda call: call.number)) if calls else None

    def _describe_stop(self, call: Call) -> Failed | Returned:
        if call.timeout is None:
            return Returned("cancelled")
        return Failed(create_timeout_error(call, self._context, call.timeout.stack))

    def await_synchronous(self) -> Action | None:
        """Wait for the synchronous step, or return None if there is none.

        Try to withdraw it if the workflow is being cancelled, if the attempt must stop, or if another peer should run
        it because this one is draining or has had no free thread for `THREAD_WAIT_MS`.
        """
        call = self._synchronous
        if call is None:
            return None
        # Async steps may end meanwhile. Their outcomes are written now, so that a crash does not repeat these steps.
        if (action := self.record()) is not None:
            return action
        if call in self._asked_to_stop:  # The withdrawal has been tried. The host reports the step's end either way.
            return self.wait()
        withdraw_in_ms = self._synchronous_started_ms + THREAD_WAIT_MS - self._context.elapsed_ms
        is_cancelling = self._replay.has_cancellation_from(self._replay.cursor)
        # The workflow can move to another peer only if that interrupts no other step.
        may_move = len(self.running) == 1 and (withdraw_in_ms <= 0 or self._journal.page.is_draining)
        if is_cancelling or may_move or self._context.peek_stop_reason():  # An expired lease counts at once.
            self._asked_to_stop.add(call)
            return CancelSteps([call])  # This has no effect if the step has a thread by now.
        return self.wait(withdraw_in_ms) if withdraw_in_ms > 0 else self.wait()

    def abandon(self) -> None:
        """Discard all further outcomes, because the function has ended."""
        self.running.clear()
        self._outcomes.clear()

    # --- Outcomes ---

    def on_timed_out(self, call: Call, stack: str) -> None:
        """Have the timeout written at once, so that it counts even if the worker must be killed to end the step."""
        if call in self.running:
            self._timed_out.add(call)
            self._replay.write_buffer.add(TimedOut(stack, call.id))
            self._journal.must_flush = True

    def on_ended(self, call: Call, outcome: AttemptOutcome | None) -> None:
        """Keep the outcome of a step for `record`. None means that it was withdrawn, so it is queued again."""
        if call not in self.running:
            return  # The workflow's function has ended, or the driver has already failed the step.
        self.running.remove(call)
        self._asked_to_stop.discard(call)
        self._timed_out.discard(call)
        if call is self._synchronous:
            self._synchronous = None
        if outcome is None:
            self._replay.calls.return_step(call)
            self.has_withdrawn_step = True
        else:
            self._outcomes.append((call, outcome))

    def record(self) -> Action | None:
        """Write the outcomes that have arrived, if any.

        The cluster can reject side effects and large values, for example because of a quota. An outcome that has them
        is the only such outcome in its write, so that a rejection identifies the step. Other outcomes are buffered.

        If a step was interrupted, for example because the attempt must stop, return the action that ends the attempt.
        """
        journal = self._journal
        while self._outcomes:
            call, outcome = self._outcomes[0]
            self.has_recorded_outcome = True
            if isinstance(outcome, Succeeded) and (outcome.staged or outcome.effects or find_blobs(outcome.result)):
                if not journal.can_write_all:  # The outcome must follow all buffered records, and they exceed a write.
                    return journal.write()
                self._outcomes.popleft()
                on_answer = partial(self._on_effects_answered, call, outcome)
                journal.prepare([Ended(call.id, outcome.result)], outcome.staged, outcome.effects, on_answer)
                return journal.synchronize()  # This sends the prepared write.
            if not self._queue_outcome(call, outcome):  # The step was interrupted, and has no outcome to record.
                return EndAttempt(outcome)
            self._outcomes.popleft()
            journal.must_flush = True
        return journal.write() if journal.must_flush else None

    def _on_effects_answered(self, call: Call, outcome: Succeeded, rejection: Refused | None) -> None:
        """Fail a step whose side effects the cluster has rejected, or snooze it if they only have to wait."""
        if rejection is None:
            return
        if rejection.reason not in DELAYING_REJECTIONS:
            self._outcomes.appendleft((call, Failed(to_staging_error(rejection))))
            return
        # The reason is either "delayed", by a quota, or "stale_config". After a delay, the outcome is kept, so that the
        # next try only has to write it. The step must instead run again in two cases:
        # - After "stale_config", its staged tasks must be built again, because their configuration has changed.
        # - Its outcome has a blob, whose file belongs to this attempt. The next try may be in another attempt.
        values = [outcome.result, *map(all_arguments, outcome.staged)]
        values += [task.signal.value for task in outcome.staged if task.signal is not None]
        if rejection.reason == "delayed" and not any(map(find_blobs, values)):
            call.payload = call.payload._replace(delayed_outcome=outcome)
        # The delay starts at twice `CAPACITY_DELAY_MS`, and doubles with each earlier try of the step.
        doublings = 1 + min(len(call.tries), 10)
        delay_ms = min(CAPACITY_DELAY_MS * 2**doublings, STEP_DELAY_MAX_MS)
        self._outcomes.appendleft((call, Snoozed(delay_ms)))

    def _queue_outcome(self, call: Call, outcome: AttemptOutcome) -> bool:
        """Add the outcome of a try to the write buffer, and return True. A success stands despite a cancellation.

        Return False and add nothing for any other outcome than a success, a cancellation, a snooze or a failure, for
        example if the step was interrupted because the attempt must stop. The caller then ends the attempt with it.
        """
        if isinstance(outcome, Succeeded):
            ended = Ended(call.id, outcome.result)
        elif call.is_cancelled:  # An entry with neither result nor error means that the call was cancelled.
            ended = Ended(call.id)
        elif isinstance(outcome, Snoozed):
            ended = Ended(call.id, retry_ms=outcome.delay_ms)
        elif isinstance(outcome, Failed):
            retry_ms = next_retry_for_outcome_ms(call.payload.handler.retry, call.id, call.failures + 1, outcome)
            ended = Ended(call.id, error=outcome.error, retry_ms=retry_ms)
        else:
            return False
        self._replay.write_buffer.add(ended)
        return True


def _has_caused_attempt_timeout(call: Call) -> bool:
    """Return whether a whole attempt has timed out inside this step, as happens if the step holds the GIL."""
    # A `TimedOut` entry that names a call is the step's own timeout. One for the whole attempt names no call.
    if call.timeout is None or call.timeout.call is not None:
        return False
    # The stack is the text of a traceback, in which each frame's line ends with the name of its function.
    code = getattr(inspect.unwrap(call.payload.handler.function), "__code__", None)
    return code is not None and f" in {code.co_name}\n" in call.timeout.stack
