"""Check the order of a task's attempts: fencing tokens, holders, retries, checkpoints and failure handlers.

Invariants:
- Each assignment of a task has a higher fencing token than all earlier assignments, and the handler runs with that
  token.
- A task is assigned only to a peer with an open session, and only while none of its attempts is running.
- An attempt ends when its peer reports an outcome, when it times out or is cancelled, or when its peer's session ends.
- A claim that is withdrawn never starts a handler, and one for which there was no worker is not counted.
- A task's attempt number never decreases.
"""

from collections import Counter

from msgspec import field

from quorate.consensus.protocol.commands import RejectCheckpoint, RestoreCheckpoint, SaveCheckpoint
from quorate.consensus.protocol.events import SessionEvent, TaskEvent
from quorate.netsim.checkers.core.checker import Checker, LedgerChecker, TaskEventChecker
from quorate.netsim.checkers.core.invariant import CheckTrigger
from quorate.netsim.checkers.core.ledger import LedgerEntry
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.workers import HANDLER, NO_WORKER, StartedAttempt, is_result_of
from quorate.scheduling.model.lifecycle import RETRYING
from quorate.scheduling.model.task import State, TaskId
from quorate.scheduling.policy.retry import is_retryable

SessionKey = tuple[str, int]
"""Identifies a peer's session by the peer ID and its incarnation, which increases at every restart."""
LOST = ("requeued", "quarantined")
"""Event kinds for an attempt that ended because its peer's session ended."""


class IncreasingFences(TaskEventChecker):
    _highest: int = 0
    _submissions: Counter[TaskId] = field(default_factory=Counter)
    _generations: dict[int, int] = {}
    """By fencing token, how many earlier tasks had the ID. A retry gives a purged child's ID to a new task."""

    def on_task_event(self, event: TaskEvent) -> None:
        if event.kind == "submitted":
            self._submissions[event.task] += 1
        if event.kind != "running":
            return
        if event.fence <= self._highest:
            raise self.bad_entry(
                f"starts task {event.task} with fencing token {event.fence}, but fencing token {self._highest} was "
                "already issued"
            )
        self._highest = event.fence
        if self._submissions[event.task] > 1:
            self._generations[event.fence] = self._submissions[event.task] - 1

    def end(self) -> None:
        """Check that each task's handler ran with a higher fencing token on every new attempt."""
        fences: dict[tuple[TaskId, int], dict[int, int]] = {}
        for finished in self.world.finished_attempts:
            generation = self._generations.get(finished.fence, 0)
            other = fences.setdefault((finished.task, generation), {}).setdefault(finished.attempt, finished.fence)
            if other != finished.fence:
                raise self.violation(
                    f"attempt {finished.attempt} of task {finished.task} ran with two different fencing tokens: "
                    f"{other} and {finished.fence}"
                )
        for (task, _), by_attempt in fences.items():
            ordered = [fence for _, fence in sorted(by_attempt.items())]
            if ordered != sorted(set(ordered)):
                raise self.violation(f"the fencing tokens of task {task} do not increase: {ordered}")


class IncreasingAttempts(TaskEventChecker):
    _highest: dict[tuple[TaskId, int], int] = {}
    """By task ID and submission number, because an outbox can submit an ID again after its task was purged."""

    def on_task_event(self, event: TaskEvent) -> None:
        key = event.task, event.record.seq
        highest = self._highest[key] = max(self._highest.get(key, 0), event.attempt)
        # The record shows a change that follows the event in the same log entry.
        lowest = min(event.attempt, event.record.attempt if event.kind == "withdrawn" else highest)
        if lowest < highest:
            raise self.bad_entry(f"lowers the attempt of task {event.task} from {highest} to {lowest}")


class OneHolder(Checker):
    trigger = CheckTrigger.EVENTS

    _open: set[SessionKey] = set()
    _holder: dict[TaskId, SessionKey] = {}

    def step(self, _host: SimHost) -> None:
        lost: list[tuple[int, TaskId, SessionKey]] = []
        ended: set[tuple[int, SessionKey]] = set()
        for index, _, event in self.event_log.new:
            if isinstance(event, SessionEvent):
                self._on_session_event(index, event, ended)
            elif not isinstance(event, TaskEvent):
                continue
            elif event.kind == "running":
                self._check_grant(index, event)
            elif event.task in self._holder and event.state is not State.RUNNING:
                holder = self._holder.pop(event.task)
                if event.kind in LOST:
                    lost.append((index, event.task, holder))
        for index, task, holder in lost:
            if (index, holder) not in ended:
                raise self.violation(
                    f"log entry {index} marks the attempt of task {task} on peer {holder[0]} as lost, although that "
                    "peer's session has not ended"
                )

    def _on_session_event(self, index: int, event: SessionEvent, ended: set[tuple[int, SessionKey]]) -> None:
        session = (event.peer, event.incarnation)
        if event.kind == "opened":
            self._open.add(session)
        elif event.kind != "renewed":
            self._open.discard(session)
            ended.add((index, session))

    def _check_grant(self, index: int, event: TaskEvent) -> None:
        session = (event.peer, event.incarnation)
        holder = self._holder.get(event.task)
        if holder is not None:
            raise self.violation(
                f"log entry {index} assigns task {event.task} to peer {event.peer} while peer {holder[0]} holds it "
                "under a lease"
            )
        if session not in self._open:
            raise self.violation(
                f"log entry {index} assigns task {event.task} to peer {event.peer}, whose session is not open"
            )
        self._holder[event.task] = session


class UnstartedNotCounted(TaskEventChecker):
    _returned: dict[TaskId, int] = {}
    """The number of each task's latest attempt, if its peer had no worker for it."""

    def on_task_event(self, event: TaskEvent) -> None:
        if event.detail == NO_WORKER.reason:
            self._returned[event.task] = event.attempt
        elif event.kind == "running" and self._returned.pop(event.task, event.attempt) < event.attempt:
            raise self.bad_entry(f"counts an attempt of task {event.task} for which there was no worker")


class WithdrawnNeverStarted(TaskEventChecker):
    _withdrawn: set[int] = set()
    _started: dict[int, StartedAttempt] = {}

    def on_task_event(self, event: TaskEvent) -> None:
        if event.kind == "withdrawn":
            self._withdrawn.add(event.fence)
            self.end()

    def end(self) -> None:
        self._started.update((start.attempt.fence, start) for start in self.unread(self.world.started_attempts))
        for fence in sorted(self._withdrawn & self._started.keys()):
            peer = self._started[fence].peer
            task = self._started[fence].attempt.task
            raise self.violation(f"peer {peer} started task {task} with the withdrawn claim {fence}")


EXTERNAL_ERRORS = frozenset({"TotalTimeout", "DependencyFailed"})
"""Errors with which the cluster itself fails a task, such as its total timeout. They never cause a retry."""


class RetriesEnforced(TaskEventChecker):
    """Checks that tasks are retried exactly as their retry policy requires.

    Invariants:
    - A failed attempt is retried until the task's retries are exhausted, and never more often.
    - A task is not quarantined as a poison task until `poison_limit` of its attempts have been lost to peer failures.
    - A task has the reason `retrying` only while it is scheduled.
    """

    may_fail_early = False

    _retried: Counter[TaskId] = field(default_factory=Counter)
    _lost: Counter[TaskId] = field(default_factory=Counter)
    _failing: set[TaskId] = set()
    """Tasks whose failure handler is running."""

    def on_task_event(self, event: TaskEvent) -> None:
        if event.record.reason == RETRYING and event.record.state is not State.SCHEDULED:
            raise self.violation(f"task {event.task} is {event.record.state}, but claims to wait for a retry")
        if event.kind in LOST:
            self._check_lost(event)
        elif event.kind == "retried":
            self._retried[event.task] = 0
            self._failing.discard(event.task)
        elif event.kind == "failing":
            self._check_failed(event)
            self._failing.add(event.task)
        elif event.task in self._failing:
            return  # Failure handlers have their own retry policy.
        elif event.kind == "retrying" or event.state is State.FAILED:
            self._retried[event.task] += event.kind == "retrying"
            self._check(event)

    def _check_lost(self, event: TaskEvent) -> None:
        self._lost[event.task] += 1
        assert self.progress.current.state is not None
        lost = self._lost[event.task]
        limit = self.progress.current.state.limits.poison_limit
        if event.kind == "quarantined" and lost < limit:
            raise self.bad_entry(
                f"quarantines task {event.task} after only {lost} attempts were lost to peer failures; the threshold "
                f"is {limit}"
            )

    def _check(self, event: TaskEvent) -> None:
        retry = event.record.retry
        retried = self._retried[event.task]
        max_retries = 0 if retry is None else retry.max
        if retried > max_retries:
            raise self.bad_entry(f"schedules retry {retried} of task {event.task}; the limit is {max_retries}")
        if event.state is State.FAILED and not event.record.reason:
            self._check_failed(event)

    def _check_failed(self, event: TaskEvent) -> None:
        retry = event.record.retry
        retried = self._retried[event.task]
        error = event.record.error
        if self.may_fail_early or retry is None or error is None or error.type in EXTERNAL_ERRORS:
            return
        if retried < retry.max and is_retryable(retry, error):
            raise self.bad_entry(f"fails task {event.task} after only {retried} of {retry.max} retries")


class RetriesBounded(RetriesEnforced):
    """The same checks for an application, whose handlers can raise `Fail` to skip their remaining retries."""

    name = RetriesEnforced.name
    may_fail_early = True


NO_CHECKPOINT = frozenset({b""})


class CheckpointResumes(LedgerChecker):
    """Checks that an attempt resumes from the latest valid checkpoint of its task.

    A checkpoint is valid if it was saved under the fencing token of the running attempt. A new attempt must receive the
    latest valid checkpoint that existed when the task was assigned to its peer. If one log entry both saves a
    checkpoint and assigns the task, either that checkpoint or the previous one is accepted.
    """

    _fences: dict[TaskId, int] = {}
    """The fencing token of each running attempt."""
    _newest: dict[TaskId, frozenset[bytes]] = {}
    """For each task, the checkpoints that could be its latest one. Empty bytes stand for no checkpoint.

    There can be several, because the checker cannot see the order of changes within one log entry.
    """
    _overridden: set[TaskId] = set()
    """Tasks that the checker skips because a command rejected one of their checkpoints or restored an older one.
    """
    _expected: dict[int, frozenset[bytes]] = {}
    """Maps a fencing token to the checkpoints from which that attempt may resume."""
    _unconfirmed: list[StartedAttempt] = []

    def read(self, entry: LedgerEntry) -> None:
        changed_tasks = {event.task for event in entry.tasks}
        for command in entry.commands:
            if isinstance(command, SaveCheckpoint):
                self._on_save(command, is_certain=command.task not in changed_tasks)
            elif isinstance(command, RejectCheckpoint | RestoreCheckpoint):
                self._overridden.add(command.task)
        for event in entry.tasks:
            self._on_event(event)
        starts = [*self._unconfirmed, *self.unread(self.world.started_attempts)]
        self._unconfirmed = []
        for start in starts:
            self._check_start(start)

    def _on_save(self, save: SaveCheckpoint, *, is_certain: bool) -> None:
        if self._fences.get(save.task) != save.fence:
            return
        before = self._newest.get(save.task, NO_CHECKPOINT)
        new = frozenset({save.checkpoint.state})
        self._newest[save.task] = new if is_certain else before | new

    def _on_event(self, event: TaskEvent) -> None:
        if event.kind == "running":
            self._fences[event.task] = event.fence
            if event.task not in self._overridden:
                self._expected[event.fence] = self._newest.get(event.task, NO_CHECKPOINT)
        elif event.state is not State.RUNNING:
            fence = self._fences.pop(event.task, 0)
            if event.state is State.CANCELLED:
                self._newest.pop(event.task, None)
                if fence in self._expected:  # Cancelling deletes checkpoints, so the handler may start without one.
                    self._expected[fence] |= NO_CHECKPOINT

    def _check_start(self, start: StartedAttempt) -> None:
        attempt = start.attempt
        expected = self._expected.pop(attempt.fence, None)
        if expected is None:
            if attempt.task not in self._overridden:
                self._unconfirmed.append(start)
            return
        received = attempt.checkpoints[0].state if attempt.checkpoints else b""
        if received not in expected:
            saved = " or ".join(map(repr, sorted(expected)))
            raise self.violation(
                f"peer {start.peer} resumes task {attempt.task} (fencing token {attempt.fence}) from checkpoint "
                f"{received!r}, but the latest checkpoint is {saved}"
            )


class FailureHandledOnce(LedgerChecker):
    """Checks that a task's failure handler runs once and that the task still ends as failed.

    Invariants:
    - The task does not end as failed before its failure handler starts. The handler starts only once, unless the task
      is retried manually.
    - The task never succeeds once its failure handler has started.
    - The stored result of the failure handler is the one that it actually returned.
    """

    _failing: set[TaskId] = set()

    def on_task_event(self, _entry: LedgerEntry, event: TaskEvent) -> None:
        task = event.task
        options = event.record.options
        if options is None or options.on_failure is None:
            return
        if event.kind == "retried":
            self._failing.discard(task)
        elif event.kind == "failing":
            if task in self._failing:
                raise self.bad_entry(f"starts the failure handler of task {task} a second time")
            self._failing.add(task)
        elif event.state is State.SUCCEEDED and task in self._failing:
            raise self.bad_entry(f"marks task {task} as succeeded after its failure handler started")
        elif event.state is State.FAILED:
            if task not in self._failing:
                raise self.bad_entry(f"marks task {task} as failed without running its failure handler")
            handled = event.record.runtime.failure_handler.result if event.record.runtime is not None else None
            is_simulated = event.record.current_handler == HANDLER  # The results of user handlers cannot be predicted.
            if is_simulated and handled is not None and not is_result_of(handled, event.fence):
                raise self.violation(
                    f"the stored result {handled!r} of the failure handler of task {task} is not the result that its "
                    f"attempt (fencing token {event.fence}) returned"
                )
