"""What the terms of a task say of cuts.

Law: who says nothing gets the first word of each.

What the workers are handed when a claim is granted.

The attempts this peer holds: claimed, started, ended, told to the log.

Laws:
- A handler starts only after its claim is applied here, and never without a trusted session.
- What a handler returned becomes one `Finish` with its fence; the state decides whether it still counts.
- Claims travel with completions: a place is free for planning as soon as its completion is on its way.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from functools import cache, partial
from typing import Protocol

from quorate.consensus.execution.load import LoadMeter
from quorate.consensus.execution.planner import Planner, UrgentQueue
from quorate.consensus.execution.plugins import PriorityOffsets, RecoveryPlanner, RecoveryPrecomputer
from quorate.consensus.execution.proctor import Proctor
from quorate.consensus.fsm import PeerSession, StateMachine
from quorate.consensus.protocol.commands import (
    Claim,
    Command,
    Finish,
    FinishOp,
    Outcome,
    Refused,
    Requeue,
    SetError,
    SetResult,
    SnoozeAttempt,
    StageTasks,
    Unknown,
)
from quorate.consensus.protocol.events import Event, TaskEvent
from quorate.consensus.protocol.ports import Ports
from quorate.consensus.replica.history import look_up_submission
from quorate.consensus.replica.proposer import Proposer, Reply
from quorate.consensus.replica.reads import ReadReply
from quorate.consensus.replica.settings import PeerSettings
from quorate.scheduling.model.options import OnPartition
from quorate.scheduling.model.task import (
    Attempt,
    AttemptOutcome,
    Failed,
    NewTask,
    Returned,
    Snoozed,
    State,
    Succeeded,
    Task,
    TaskError,
    TaskId,
)
from quorate.scheduling.policy.priority import PRIORITY_STEP_MS


def on_partition(task: Task) -> OnPartition:
    """Of an attempt whose peer is cut off."""
    terms = task.options
    return "stop" if terms is None or terms.island is None else terms.island.on_partition


def can_run_offline(task: NewTask) -> bool:
    """Whether an island can begin what its outbox has accepted. What it cannot judge waits for the cluster."""
    terms = task.options
    if terms is None or terms.island is None or not terms.island.run:
        return False
    if task.held or task.after or task.not_before_ms:
        return False
    return not (terms.requires or terms.where or terms.throttle is not None or terms.group)


def build_attempt(machine: StateMachine, task: Task, fence: int) -> Attempt:
    """As the log has granted it."""
    terms = task.options
    return Attempt(
        task=task.id,
        handler=task.current_handler,
        args=task.current_args,
        attempt=task.attempt,
        fence=fence,
        timeout_ms=task.timeout_ms,
        deadline_ms=task.deadline_ms,
        results=machine.results_for(task),
        namespace=task.namespace,
        queue=task.queue,
        principal=task.principal,
        labels=task.labels or {},
        trace=task.trace,
        seq=task.seq,
        priority=task.priority,
        failure=_failure_handled_by(task),
        group=machine.groups.group_for_children(task),
        mode=machine.groups.mode_of(task),
        config="" if terms is None else terms.config.partition("@")[0],
        checkpoint_interval_ms=0 if terms is None else terms.checkpoint_interval_ms,
        schedule="" if terms is None else terms.schedule,
        occasion_ms=0 if terms is None else terms.occasion_ms,
        saved=machine.kv.resume_candidates(task.id),
        on_partition=on_partition(task),
        version="" if task.runtime is None else task.runtime.version,
        trials=() if task.runtime is None else task.runtime.trials,
    )


def _failure_handled_by(task: Task) -> TaskError | None:
    """What the next attempt is to deal with; None: it is the task's own."""
    return task.error if task.runtime is not None and task.runtime.failing else None


FINISH_DEADLINE_S = 3_600.0
"""A completion is offered until the cluster has answered, anew after each of these: without it the task would be held
for ever by a peer that does not run it.
"""
TRANSIENT_REJECTIONS = frozenset({"no_quorum", "overloaded"})
"""Refusals by which the cluster has not answered."""
CLAIM_DEADLINE_S = 5.0

ProposeFunction = Callable[[Command, float, Reply], None]


def requested_priority_offset(task: NewTask) -> int:
    """As far as the submission says."""
    decided = task.options.head_start_ms if task.options is not None else None
    return task.priority * PRIORITY_STEP_MS if decided is None else decided


def _ignore_outcome(_outcome: Outcome) -> None:
    """Nothing follows from the answer: the state has decided."""


def _noop() -> None:
    """Follows."""


class IslandHooks(Protocol):
    """What becomes of attempts whose session was lost, and that go on by their terms."""

    def tasks(self) -> Collection[TaskId]:
        """What was done, or is being done, there: the log is told before anybody begins it anew here."""

    def on_lease_lost(self, held: Mapping[TaskId, int], /) -> None: ...

    def is_continued(self, task: TaskId, fence: int, /) -> bool: ...

    def on_work_done(self, task: TaskId, fence: int, ending: AttemptOutcome, /) -> bool:
        """Whether its end is seen to there."""


class Surroundings(Protocol):
    """What attempts need of their peer."""

    machine: StateMachine
    ports: Ports
    proposer: Proposer
    proctor: Proctor
    meter: LoadMeter

    @property
    def island(self) -> IslandHooks: ...

    def find(self, task: TaskId) -> Task | None: ...

    def read(self, deadline: float, reply: ReadReply) -> None: ...

    @property
    def history_complete(self) -> bool: ...

    @property
    def serving(self) -> bool: ...

    def now(self) -> float: ...


class AttemptManager:
    def __init__(self, settings: PeerSettings, ports: Ports, peer: Surroundings) -> None:
        self.slots = 0
        """Attempts this peer wants to hold now."""
        self._settings = settings
        self._ports = ports
        self._hit = ports.failpoints.hit
        self._peer = peer
        self.planner = Planner(settings.me, settings.steal_delay_s, settings.placement, ports.work.slots_for)
        self._urgent = UrgentQueue()
        self._claim_in_flight = False
        """A claim of what the planner chose is on its way."""
        self._recovery_planner = RecoveryPlanner(settings.recoveries)
        self._priority_offsets = PriorityOffsets(settings.policy, settings.policies)
        self._recovery_precomputer = RecoveryPrecomputer(settings.recoveries)
        self._held: dict[TaskId, int] = {}
        """Started here and not yet reported by the workers: task -> fence."""
        self._finishing: set[tuple[TaskId, int]] = set()
        """Reported here, not yet answered by the log."""
        self.busy = True
        """Something is to be done with the next step, whether a task is ready or not."""
        self._finish_retries: list[Callable[[], None]] = []
        """Completions that the cluster has not heard, and those that wait for a whole history."""

    @property
    def held(self) -> int:
        return len(self._held)

    def free_slots(self) -> int:
        """Places to claim for now, by our own count and by the state's."""
        session = self._peer.machine.sessions.get(self._settings.me)
        if session is None or session.incarnation != self._peer.proposer.incarnation or not self._peer.serving:
            return 0
        if not self._peer.proctor.trusted(self._peer.now()):
            return 0
        own = self.slots - len(self._held)
        granted = session.slots - max(0, session.running - len(self._finishing))
        return min(own, granted) - self.planner.claiming

    def step(self, now: float) -> None:
        if self._finish_retries:
            again, self._finish_retries = self._finish_retries, []
            for finish in again:
                finish()
        if self._urgent:
            self._claim_urgent()
        if self.planner.is_idle(self._peer.machine):
            self.busy = bool(self._finish_retries or self._urgent)
            return
        self.busy = True
        # One claim at a time: many tasks to each, and who becomes ready waits for one at most of each peer that did not
        # know of it.
        free = 0 if self._claim_in_flight else self.free_slots()
        own = self._peer.island.tasks()
        chosen = self.planner.choose(self._peer.machine, self._held.keys() | own if own else self._held, free, now)
        if chosen:
            self._claim_in_flight = True
            self._claim(
                [(task.id, task.attempt) for task in chosen],
                self._peer.proposer.propose_reserved,
                self._on_claim_resolved,
            )

    def _on_claim_resolved(self) -> None:
        self._claim_in_flight = False

    def _retry_finish(self, finish: Callable[[], None]) -> None:
        self._finish_retries.append(finish)
        self.busy = True

    def claim_with_submission(self, tasks: Sequence[NewTask]) -> None:
        """Submit and claim share a batch when nothing is ready ahead: two commits from request to result. If the
        submission is refused so is the claim; if the claim is refused the submission stands.
        """
        machine = self._peer.machine
        session = machine.sessions.get(self._settings.me)
        if session is None:
            return
        if machine.ready_count > self.planner.claiming:
            urgent = [task for task in tasks if task.priority > 0 and self._can_claim_immediately(task, session)]
            if urgent:
                self._urgent.add(urgent, machine, session, self._ports.clock.wall_ms())
                self.busy = True
                self._claim_urgent()
            return
        free = self.free_slots()
        if free <= 0:
            return
        at_once = [task for task in tasks if self._can_claim_immediately(task, session)]
        at_once.sort(key=lambda task: -requested_priority_offset(task))
        taken, places_for = len(self._held) + self.planner.claiming, cache(self._ports.work.slots_for)
        wanted = [(task.id, 0) for n, task in enumerate(at_once[:free], taken) if n < places_for(task.handler)]
        if wanted:
            self._claim(wanted, self._peer.proposer.propose)

    def _can_claim_immediately(self, task: NewTask, session: PeerSession) -> bool:
        waits = task.held or task.not_before_ms or task.after
        return (
            not waits
            and task.handler in session.info.handlers
            and self.planner.can_claim_immediately(task, self._peer.machine)
        )

    def _claim_urgent(self) -> None:
        free = self.free_slots()
        if free > 0:
            wanted = [(task, 0) for task in self._urgent.take(self._peer.machine, free)]
            if wanted:
                self._claim(wanted, self._peer.proposer.propose)

    def _claim(
        self, wanted: list[tuple[TaskId, int]], offer: ProposeFunction, then: Callable[[], None] = _noop
    ) -> None:
        """`offer`: a claim that belongs to a submission waits in line behind it; one of its own has reserved room."""
        self._hit("claim.ask")
        for task, _ in wanted:
            self.planner.on_claim_sent(task)

        def settled(_outcome: Outcome, _index: int) -> None:
            for task, _ in wanted:
                self.planner.on_claim_resolved(task)
            then()

        command = Claim(self._settings.me, self._peer.proposer.incarnation, tuple(wanted))
        offer(command, self._peer.now() + CLAIM_DEADLINE_S, settled)

    # --- what the log says

    def on_events(self, events: Sequence[Event]) -> None:
        me, incarnation, held = self._settings.me, self._peer.proposer.incarnation, self._held
        for event in events:
            if not isinstance(event, TaskEvent):
                continue
            if event.kind == "running" and event.peer == me and event.incarnation == incarnation:
                self._start(event.record, event.fence)
                continue
            old = held.get(event.task)
            if old is None or (event.state is State.RUNNING and event.fence == old):
                continue
            if event.kind == "cancelled" or not self._peer.island.is_continued(event.task, old):
                self._ports.work.cancel(event.task, old)

    def _start(self, task: Task, fence: int) -> None:
        self._hit("claim.grant")
        if not self._peer.serving or not self._peer.proctor.trusted(self._peer.now()):
            self._finish(task.id, fence, (Requeue("the peer was leaving, or its session was in doubt"),))
            return
        old = self._held.get(task.id)
        if old is not None:
            # A written-off attempt of the same task is still in a thread here; two at once would blur whose context
            # is whose.
            self._ports.work.cancel(task.id, old)
            self._finish(task.id, fence, (Requeue("an earlier attempt has not let go of its thread"),))
            return
        self._hit("work.start")
        self._held[task.id] = fence
        self._ports.work.start(build_attempt(self._peer.machine, task, fence))

    def on_work_done(self, task: TaskId, fence: int, ending: AttemptOutcome) -> None:
        """The workers report: exactly once for each start."""
        if self._held.get(task) != fence:
            return
        self._hit("work.done")
        self._peer.meter.record_attempt(ending)
        del self._held[task]
        if self._peer.island.on_work_done(task, fence, ending):
            self._finishing.add((task, fence))
        elif isinstance(ending, Succeeded) and ending.staged:
            self._finish_with_staged(task, fence, ending)
        else:
            self._finish(task, fence, self._operations(task, ending))

    def _finish_with_staged(self, task: TaskId, fence: int, ending: Succeeded) -> None:
        """What only history knows of the staged tasks is looked up here, again if that was too long ago."""
        if not self._peer.history_complete:
            self._finishing.add((task, fence))
            self._retry_finish(partial(self._finish_with_staged, task, fence, ending))
            return
        looked = look_up_submission(self._peer, ending.staged)
        if isinstance(looked, Refused) or looked.missing or looked.duplicates:
            # What history knows of a key may have been forgotten, which this replica has yet to hear.
            self._finishing.add((task, fence))
            current = partial(self._finish_after_read, task, fence, ending)
            self._peer.read(self._peer.now() + FINISH_DEADLINE_S, current)
        else:
            self._finish_looked_up(task, fence, ending)

    def _finish_after_read(self, task: TaskId, fence: int, ending: Succeeded, confirmed: int | None) -> None:
        if confirmed is None:
            self._retry_finish(partial(self._finish_with_staged, task, fence, ending))
        else:
            self._finish_looked_up(task, fence, ending)

    def _finish_looked_up(self, task: TaskId, fence: int, ending: Succeeded) -> None:
        now_ms = self._ports.clock.wall_ms()
        foreseen = self._recovery_precomputer.annotate(ending.staged, self._peer.machine)
        staged = self._priority_offsets.annotate(foreseen, self._peer.machine, now_ms)
        looked = look_up_submission(self._peer, staged)
        if isinstance(looked, Refused):
            self._fail_staged(task, fence, looked)
            return

        def answered(outcome: Outcome) -> None:
            if isinstance(outcome, Refused) and outcome.reason == "stale_lookup":
                self._finish_with_staged(task, fence, ending)
            elif isinstance(outcome, Refused) and outcome.reason == "too_large":
                self._fail_staged(task, fence, outcome)

        stage = StageTasks(looked.new_tasks, self._peer.machine.index, looked.found)  # what is missing, the state names
        self._finish(task, fence, (stage, *self._operations(task, ending)), answered)

    def _fail_staged(self, task: TaskId, fence: int, refused: Refused) -> None:
        """As the state does it: the attempt has failed."""
        message = f"a staged submission was refused: {refused.reason}: {refused.detail}"
        self._finish(task, fence, self._operations(task, Failed(TaskError("StagedRefused", message, refused.reason))))

    def _operations(self, task: TaskId, ending: AttemptOutcome) -> tuple[FinishOp, ...]:
        if isinstance(ending, Succeeded):
            return (*ending.effects, SetResult(ending.result))
        if isinstance(ending, Returned):
            return (Requeue(ending.why),)
        if isinstance(ending, Snoozed):
            return (SnoozeAttempt(ending.delay_ms, ending.why),)
        record = self._peer.machine.tasks.get(task)
        plan = None if record is None else self._recovery_planner.plan(self._peer.machine, record, ending)
        return (SetError(ending.error, None, plan),)

    def _finish(
        self, task: TaskId, fence: int, ops: tuple[FinishOp, ...], then: Callable[[Outcome], None] = _ignore_outcome
    ) -> None:
        self._hit("work.finish")
        attempt = (task, fence)
        self._finishing.add(attempt)

        def answered(outcome: Outcome, _index: int) -> None:
            if isinstance(outcome, Unknown) or (
                isinstance(outcome, Refused) and outcome.reason in TRANSIENT_REJECTIONS
            ):
                self._retry_finish(partial(self._finish, task, fence, ops, then))
                return
            self._finishing.discard(attempt)
            then(outcome)

        self._peer.proposer.propose_reserved(Finish(task, fence, ops), self._peer.now() + FINISH_DEADLINE_S, answered)

    def requeue_all(self, why: str) -> None:
        """All that the state says runs here. It is not a failure, and another peer begins anew."""
        for task, fence in list(self._held.items()):
            record = self._peer.machine.tasks.get(task)
            runs = record is not None and record.state is State.RUNNING and record.fence == fence
            if runs and (task, fence) not in self._finishing:
                self._finish(task, fence, (Requeue(why),))

    def on_lease_lost(self) -> None:
        """The session is trusted no more."""
        self._ports.work.notify_lease_lost()
        self._peer.island.on_lease_lost(self._held)

    def requeue_unfinished(self, task: TaskId, fence: int) -> None:
        """On an island, without coming to a result."""
        self._finish(task, fence, (Requeue("it did not come to an end while its peer was cut off"),))

    def on_reconciled(self, task: TaskId, fence: int) -> None:
        """The log has heard how it ended."""
        self._finishing.discard((task, fence))

    def resync(self, machine: StateMachine) -> None:
        """After an installed snapshot: events between our old state and the new one never came by."""
        current = {
            task.id: task
            for task in machine.running_on(self._settings.me)
            if task.state is State.RUNNING and task.incarnation == self._peer.proposer.incarnation
        }
        for task_id, fence in list(self._held.items()):
            task = current.pop(task_id, None)
            if (task is None or task.fence != fence) and not self._peer.island.is_continued(task_id, fence):
                self._ports.work.cancel(task_id, fence)
        for task in current.values():
            if (task.id, task.fence) not in self._finishing:
                self._start(task, task.fence)

    def wake_at(self) -> float:
        """For the agenda. The planner's moment changes with the state: whoever wants to know asks it."""
        return float("inf")
