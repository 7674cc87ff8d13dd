"""The part of the driver that starts inline steps and records their outcomes.

Invariant: at most one synchronous step runs at a time.
"""

import contextvars
import itertools
from collections import deque
from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from quorate.consensus.protocol.commands import Refused
from quorate.conversion.blobs import find_blobs
from quorate.node.handlers.context import Context
from quorate.node.workers.errors import to_task_error
from quorate.node.workers.workflows.actions import Action, CancelSteps, EndAttempt, StartSteps, Wait
from quorate.node.workers.workflows.closures import Variable
from quorate.node.workers.workflows.journal import (
    CAPACITY_DELAY_MS,
    DELAYING_REJECTIONS,
    JournalClient,
    to_staging_error,
)
from quorate.scheduling.model.handler import Handler
from quorate.scheduling.model.journal import CancelRequested, Ended
from quorate.scheduling.model.task import AttemptOutcome, Failed, Returned, Snoozed, Succeeded, all_arguments
from quorate.scheduling.policy.retry import next_retry_ms
from quorate.scheduling.workflows.replay import Call, Replay

MAX_RUNNING_STEPS = 1_000
STEP_DELAY_MAX_MS = 300_000
THREAD_WAIT_SHARE = 0.1
"""A synchronous step is withdrawn if it has waited for a thread for this share of the attempt's timeout."""


class StepPayload(NamedTuple):
    handler: Handler
    args: bytes
    variables: contextvars.Context
    closure: Sequence[Variable]
    delayed_outcome: Succeeded | None = None
    """The outcome of the previous try, if a quota has delayed its side effects. The next try only writes it."""


class StepScheduler:
    def __init__(self, replay: Replay, context: Context, journal: JournalClient) -> None:
        self.running: set[Call] = set()
        self.has_recorded = False
        self.has_withdrawn = False
        self._replay = replay
        self._context = context
        self._journal = journal
        self._cancelled: set[Call] = set()
        self._first_calls: Sequence[Call] = ()
        self._synchronous: Call | None = None
        self._synchronous_at_ms = 0
        """The time in the attempt at which the running synchronous step was started."""
        self._outcomes: deque[tuple[Call, AttemptOutcome]] = deque()

    @property
    def is_suspect(self) -> bool:
        """See `WorkflowStatus.is_suspect`."""
        return not self.running.isdisjoint(self._first_calls)

    # --- Starting and stopping ---

    def start(self) -> Action | None:
        """Start the first requested synchronous step or, if there is none, all async ones."""
        requested = self._replay.steps
        calls = list(itertools.islice(requested.values(), MAX_RUNNING_STEPS - len(self.running)))
        for call in calls:
            if (outcome := call.payload.delayed_outcome) is not None:
                self._replay.take_step(call)
                call.payload = call.payload._replace(delayed_outcome=None)
                self._outcomes.append((call, outcome))
                return self.record()
        self._synchronous = next((call for call in calls if not call.payload.handler.is_async), None)
        if self._synchronous is not None:
            calls, self._synchronous_at_ms = [self._synchronous], self._context.elapsed_ms
        else:
            self._first_calls = self._first_calls or calls
        for call in calls:
            self._replay.take_step(call)
        self.running.update(calls)
        return StartSteps(calls) if calls else None

    def stop_unwanted(self) -> Action | None:
        """End the steps that the function has cancelled, and those that were running when an attempt timed out."""
        requested = self._replay.steps
        for call in [call for call in requested.values() if call.is_cancelled or call.has_timed_out]:
            self._replay.take_step(call)
            if call not in self.running:
                self._queue_outcome(call, self._describe_stop(call))
        calls = [call for call in self.running if call.is_cancelled and call not in self._cancelled]
        self._cancelled.update(calls)
        return CancelSteps(sorted(calls, key=lambda call: call.number)) if calls else None

    def _describe_stop(self, call: Call) -> Failed | Returned:
        if not call.has_timed_out:
            return Returned("cancelled")
        limit = f"the workflow's timeout of {self._context.assignment.timeout_ms / 1000:g} s for one attempt"
        error = to_task_error(TimeoutError(f"step {call.record.name} exceeded {limit}"))
        return Failed(replace(error, traceback=call.timeout_stack + error.traceback))

    def await_synchronous(self) -> Action | None:
        """Wait for the synchronous step, if any. If it should no longer start, withdraw it from the thread pool."""
        call, context, replay = self._synchronous, self._context, self._replay
        if call is None:
            return None
        if call in self._cancelled:
            return Wait()
        patience_ms = THREAD_WAIT_SHARE * context.assignment.timeout_ms
        left_ms = self._synchronous_at_ms + patience_ms - context.elapsed_ms
        is_cancelling = any(isinstance(entry.event, CancelRequested) for entry in replay.entries[replay.cursor :])
        is_overdue = patience_ms > 0 and left_ms <= 0
        if is_cancelling or is_overdue or self._journal.page.is_draining or context.peek_stop_reason():
            self._cancelled.add(call)
            return CancelSteps([call])
        return Wait(left_ms / 1000 if patience_ms else None)

    def abandon(self) -> None:
        """Discard all further outcomes, because the function has ended."""
        self.running.clear()
        self._outcomes.clear()

    # --- Outcomes ---

    def on_ended(self, call: Call, outcome: AttemptOutcome | None) -> None:
        if call not in self.running:
            return
        self.running.remove(call)
        self._cancelled.discard(call)
        if call is self._synchronous:
            self._synchronous = None
        if outcome is None:
            self._replay.return_step(call)
            self.has_withdrawn = True
        else:
            self._outcomes.append((call, outcome))

    def record(self) -> Action | None:
        """Write the outcomes that have arrived, if any. One that the cluster could reject gets a write of its own."""
        journal = self._journal
        while self._outcomes:
            call, outcome = self._outcomes[0]
            self.has_recorded = True
            if isinstance(outcome, Succeeded) and (outcome.staged or outcome.effects or find_blobs(outcome.result)):
                if not journal.fits_outbox:
                    return journal.write()
                on_answer = partial(self._on_effects_answered, *self._outcomes.popleft())
                journal.prepare([Ended(call.id, outcome.result)], outcome.staged, outcome.effects, on_answer)
                return journal.synchronize()
            if not self._queue_outcome(call, outcome):
                return EndAttempt(outcome)
            self._outcomes.popleft()
            journal.must_flush = True
        return journal.write() if journal.must_flush else None

    def _on_effects_answered(self, call: Call, outcome: AttemptOutcome, rejection: Refused | None) -> None:
        assert isinstance(outcome, Succeeded)
        if rejection is None:
            return
        if rejection.reason not in DELAYING_REJECTIONS:
            self._outcomes.appendleft((call, Failed(to_staging_error(rejection))))
            return
        # The files of large values belong to this attempt, so a step that has written one has to run again.
        values = [outcome.result, *map(all_arguments, outcome.staged)]
        values += [task.signal.value for task in outcome.staged if task.signal is not None]
        if rejection.reason == "delayed" and not any(map(find_blobs, values)):
            call.payload = call.payload._replace(delayed_outcome=outcome)
        delay_ms = min(2 * CAPACITY_DELAY_MS << min(len(call.tries), 10), STEP_DELAY_MAX_MS)
        self._outcomes.appendleft((call, Snoozed(delay_ms)))

    def _queue_outcome(self, call: Call, outcome: AttemptOutcome) -> bool:
        """Add the outcome of a step to the outbox. Return False if it concerns the whole attempt instead."""
        if isinstance(outcome, Succeeded):
            ended = Ended(call.id, outcome.result)
        elif call.is_cancelled:
            ended = Ended(call.id)
        elif isinstance(outcome, Snoozed):
            ended = Ended(call.id, retry_ms=outcome.delay_ms)
        elif isinstance(outcome, Failed):
            ended = Ended(call.id, error=outcome.error, retry_ms=_retry_delay_ms(call, outcome))
        else:
            return False
        self._replay.record_outcome(ended)
        return True


def _retry_delay_ms(call: Call, failed: Failed) -> int | None:
    retry, failures = call.payload.handler.retry, 1 + sum([each.error is not None for each in call.tries])
    if failed.retry_override == "retry":
        return failed.delay_ms if retry is not None and failures <= retry.max else None
    delay_ms = None if failed.retry_override else next_retry_ms(retry, call.id, failures, failed.error)
    return None if delay_ms is None else max(delay_ms, failed.delay_ms)
