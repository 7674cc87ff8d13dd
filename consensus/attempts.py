"""The attempts this peer holds: claimed, started, ended, told to the log.

Laws:
- A handler starts only after its claim is applied here, and never without a trusted session.
- What a handler returned becomes one `Finish` with its fence; the state decides whether it still counts.
- Claims travel with completions: a place is free for planning as soon as its completion is on its way.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from functools import cache, partial
from typing import Protocol

from quorate.consensus.commands import (
    Claim,
    Command,
    Finish,
    GiveBack,
    Outcome,
    PutOff,
    Refused,
    SetError,
    SetResult,
    Stage,
    Staged,
    Unknown,
)
from quorate.consensus.events import Event, TaskEvent
from quorate.consensus.foreseeing import Foresight
from quorate.consensus.granting import attempt_of
from quorate.consensus.head_starts import HeadStarts
from quorate.consensus.lookup import look_up_submission
from quorate.consensus.machine import Machine, Session
from quorate.consensus.meter import Meter
from quorate.consensus.next_in_line import NextInLine
from quorate.consensus.planner import Planner
from quorate.consensus.ports import Ports
from quorate.consensus.proctor import Proctor
from quorate.consensus.proposer import Proposer, Reply
from quorate.consensus.reads import ReadReply
from quorate.consensus.recovering import Recovering
from quorate.consensus.settings import PeerSettings
from quorate.scheduling.priority import HEAD_START_MS
from quorate.scheduling.task import (
    Ending,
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

FINISH_DEADLINE_S = 3_600.0
"""A completion is offered until the cluster has answered, anew after each of these: without it the task would be held
for ever by a peer that does not run it.
"""
UNHEARD = frozenset({"no_quorum", "overloaded"})
"""Refusals by which the cluster has not answered."""
CLAIM_DEADLINE_S = 5.0

Offer = Callable[[Command, float, Reply], None]


def head_start_asked(task: NewTask) -> int:
    """As far as the submission says."""
    decided = task.terms.head_start_ms if task.terms is not None else None
    return task.priority * HEAD_START_MS if decided is None else decided


def _enough(_outcome: Outcome) -> None:
    """Nothing follows from the answer: the state has decided."""


def _nothing() -> None:
    """Follows."""


class Adrift(Protocol):
    """What becomes of attempts whose session was lost, and that go on by their terms."""

    def tasks(self) -> Collection[TaskId]:
        """What was done, or is being done, there: the log is told before anybody begins it anew here."""

    def session_lost(self, held: Mapping[TaskId, int], /) -> None: ...

    def goes_on(self, task: TaskId, fence: int, /) -> bool: ...

    def ended(self, task: TaskId, fence: int, ending: Ending, /) -> bool:
        """Whether its end is seen to there."""


class Surroundings(Protocol):
    """What attempts need of their peer."""

    machine: Machine
    ports: Ports
    proposer: Proposer
    proctor: Proctor
    meter: Meter

    @property
    def island(self) -> Adrift: ...

    def find(self, task: TaskId) -> Task | None: ...

    def read(self, deadline: float, reply: ReadReply) -> None: ...

    @property
    def history_complete(self) -> bool: ...

    @property
    def serving(self) -> bool: ...

    def now(self) -> float: ...


class Attempts:
    def __init__(self, settings: PeerSettings, ports: Ports, peer: Surroundings) -> None:
        self.places = 0
        """Attempts this peer wants to hold now."""
        self._settings = settings
        self._ports = ports
        self._reach = ports.points.reach
        self._peer = peer
        self.planner = Planner(settings.me, settings.claim_patience_s, settings.placing, ports.work.places_for)
        self._next = NextInLine()
        self._asking = False
        """A claim of what the planner chose is on its way."""
        self._recovering = Recovering(settings.recoveries)
        self._head_starts = HeadStarts(settings.policy, settings.policies)
        self._foresight = Foresight(settings.recoveries)
        self._held: dict[TaskId, int] = {}
        """Started here and not yet reported by the workers: task -> fence."""
        self._finishing: set[tuple[TaskId, int]] = set()
        """Reported here, not yet answered by the log."""
        self.busy = True
        """Something is to be done with the next step, whether a task is ready or not."""
        self._again: list[Callable[[], None]] = []
        """Completions that the cluster has not heard, and those that wait for a whole history."""

    @property
    def held(self) -> int:
        return len(self._held)

    def free(self) -> int:
        """Places to claim for now, by our own count and by the state's."""
        session = self._peer.machine.sessions.get(self._settings.me)
        if session is None or session.incarnation != self._peer.proposer.incarnation or not self._peer.serving:
            return 0
        if not self._peer.proctor.trusted(self._peer.now()):
            return 0
        own = self.places - len(self._held)
        granted = session.slots - max(0, session.running - len(self._finishing))
        return min(own, granted) - self.planner.claiming

    def step(self, now: float) -> None:
        if self._again:
            again, self._again = self._again, []
            for finish in again:
                finish()
        if self._next:
            self._claim_next()
        if self.planner.sees_nothing(self._peer.machine):
            self.busy = bool(self._again or self._next)
            return
        self.busy = True
        # One claim at a time: many tasks to each, and who becomes ready waits for one at most of each peer that did not
        # know of it.
        free = 0 if self._asking else self.free()
        own = self._peer.island.tasks()
        chosen = self.planner.choose(self._peer.machine, self._held.keys() | own if own else self._held, free, now)
        if chosen:
            self._asking = True
            self._claim([(task.id, task.attempt) for task in chosen], self._peer.proposer.offer_reserved, self._asked)

    def _asked(self) -> None:
        self._asking = False

    def _finish_again(self, finish: Callable[[], None]) -> None:
        self._again.append(finish)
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
            urgent = [task for task in tasks if task.priority > 0 and self._may_go_at_once(task, session)]
            if urgent:
                self._next.add(urgent, machine, session, self._ports.clock.wall_ms())
                self.busy = True
                self._claim_next()
            return
        free = self.free()
        if free <= 0:
            return
        at_once = [task for task in tasks if self._may_go_at_once(task, session)]
        at_once.sort(key=lambda task: -head_start_asked(task))
        taken, places_for = len(self._held) + self.planner.claiming, cache(self._ports.work.places_for)
        wanted = [(task.id, 0) for n, task in enumerate(at_once[:free], taken) if n < places_for(task.handler)]
        if wanted:
            self._claim(wanted, self._peer.proposer.offer)

    def _may_go_at_once(self, task: NewTask, session: Session) -> bool:
        waits = task.held or task.not_before_ms or task.after
        return (
            not waits
            and task.handler in session.info.handlers
            and self.planner.may_go_at_once(task, self._peer.machine)
        )

    def _claim_next(self) -> None:
        free = self.free()
        if free > 0:
            wanted = [(task, 0) for task in self._next.take(self._peer.machine, free)]
            if wanted:
                self._claim(wanted, self._peer.proposer.offer)

    def _claim(self, wanted: list[tuple[TaskId, int]], offer: Offer, then: Callable[[], None] = _nothing) -> None:
        """`offer`: a claim that belongs to a submission waits in line behind it; one of its own has reserved room."""
        self._reach("claim.ask")
        for task, _ in wanted:
            self.planner.claimed(task)

        def settled(_outcome: Outcome, _index: int) -> None:
            for task, _ in wanted:
                self.planner.settled(task)
            then()

        command = Claim(self._settings.me, self._peer.proposer.incarnation, tuple(wanted))
        offer(command, self._peer.now() + CLAIM_DEADLINE_S, settled)

    # --- what the log says

    def follow(self, events: Sequence[Event]) -> None:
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
            if event.kind == "cancelled" or not self._peer.island.goes_on(event.task, old):
                self._ports.work.cancel(event.task, old)

    def _start(self, task: Task, fence: int) -> None:
        self._reach("claim.grant")
        if not self._peer.serving or not self._peer.proctor.trusted(self._peer.now()):
            self._finish(task.id, fence, (GiveBack("the peer was leaving, or its session was in doubt"),))
            return
        old = self._held.get(task.id)
        if old is not None:
            # A written-off attempt of the same task is still in a thread here; two at once would blur whose context
            # is whose.
            self._ports.work.cancel(task.id, old)
            self._finish(task.id, fence, (GiveBack("an earlier attempt has not let go of its thread"),))
            return
        self._reach("work.start")
        self._held[task.id] = fence
        self._ports.work.start(attempt_of(self._peer.machine, task, fence))

    def ended(self, task: TaskId, fence: int, ending: Ending) -> None:
        """The workers report: exactly once for each start."""
        if self._held.get(task) != fence:
            return
        self._reach("work.done")
        self._peer.meter.note(ending)
        del self._held[task]
        if self._peer.island.ended(task, fence, ending):
            self._finishing.add((task, fence))
        elif isinstance(ending, Succeeded) and ending.staged:
            self._finish_with_staged(task, fence, ending)
        else:
            self._finish(task, fence, self._operations(task, ending))

    def _finish_with_staged(self, task: TaskId, fence: int, ending: Succeeded) -> None:
        """What only history knows of the staged tasks is looked up here, again if that was too long ago."""
        if not self._peer.history_complete:
            self._finishing.add((task, fence))
            self._finish_again(partial(self._finish_with_staged, task, fence, ending))
            return
        looked = look_up_submission(self._peer, ending.staged)
        if isinstance(looked, Refused) or looked.missing or looked.repeated:
            # What history knows of a key may have been forgotten, which this replica has yet to hear.
            self._finishing.add((task, fence))
            current = partial(self._finish_when_current, task, fence, ending)
            self._peer.read(self._peer.now() + FINISH_DEADLINE_S, current)
        else:
            self._finish_looked_up(task, fence, ending)

    def _finish_when_current(self, task: TaskId, fence: int, ending: Succeeded, confirmed: int | None) -> None:
        if confirmed is None:
            self._finish_again(partial(self._finish_with_staged, task, fence, ending))
        else:
            self._finish_looked_up(task, fence, ending)

    def _finish_looked_up(self, task: TaskId, fence: int, ending: Succeeded) -> None:
        now_ms = self._ports.clock.wall_ms()
        foreseen = self._foresight.of(ending.staged, self._peer.machine)
        staged = self._head_starts.of(foreseen, self._peer.machine, now_ms)
        looked = look_up_submission(self._peer, staged)
        if isinstance(looked, Refused):
            self._refuse_staged(task, fence, looked)
            return

        def answered(outcome: Outcome) -> None:
            if isinstance(outcome, Refused) and outcome.reason == "stale_lookup":
                self._finish_with_staged(task, fence, ending)
            elif isinstance(outcome, Refused) and outcome.reason == "too_large":
                self._refuse_staged(task, fence, outcome)

        stage = Stage(looked.fresh, self._peer.machine.index, looked.found)  # what is missing, the state names
        self._finish(task, fence, (stage, *self._operations(task, ending)), answered)

    def _refuse_staged(self, task: TaskId, fence: int, refused: Refused) -> None:
        """As the state does it: the attempt has failed."""
        message = f"a staged submission was refused: {refused.reason}: {refused.detail}"
        self._finish(task, fence, self._operations(task, Failed(TaskError("StagedRefused", message, refused.reason))))

    def _operations(self, task: TaskId, ending: Ending) -> tuple[Staged, ...]:
        if isinstance(ending, Succeeded):
            return (*ending.effects, SetResult(ending.result))
        if isinstance(ending, Returned):
            return (GiveBack(ending.why),)
        if isinstance(ending, Snoozed):
            return (PutOff(ending.delay_ms, ending.why),)
        record = self._peer.machine.tasks.get(task)
        plan = None if record is None else self._recovering.plan(self._peer.machine, record, ending)
        return (SetError(ending.error, None, plan),)

    def _finish(
        self, task: TaskId, fence: int, ops: tuple[Staged, ...], then: Callable[[Outcome], None] = _enough
    ) -> None:
        self._reach("work.finish")
        attempt = (task, fence)
        self._finishing.add(attempt)

        def answered(outcome: Outcome, _index: int) -> None:
            if isinstance(outcome, Unknown) or (isinstance(outcome, Refused) and outcome.reason in UNHEARD):
                self._finish_again(partial(self._finish, task, fence, ops, then))
                return
            self._finishing.discard(attempt)
            then(outcome)

        self._peer.proposer.offer_reserved(Finish(task, fence, ops), self._peer.now() + FINISH_DEADLINE_S, answered)

    def give_back(self, why: str) -> None:
        """All that the state says runs here. It is not a failure, and another peer begins anew."""
        for task, fence in list(self._held.items()):
            record = self._peer.machine.tasks.get(task)
            runs = record is not None and record.state is State.RUNNING and record.fence == fence
            if runs and (task, fence) not in self._finishing:
                self._finish(task, fence, (GiveBack(why),))

    def lost(self) -> None:
        """The session is trusted no more."""
        self._ports.work.lose()
        self._peer.island.session_lost(self._held)

    def went_on(self, task: TaskId, fence: int) -> None:
        """On an island, without coming to a result."""
        self._finish(task, fence, (GiveBack("it did not come to an end while its peer was cut off"),))

    def reconciled(self, task: TaskId, fence: int) -> None:
        """The log has heard how it ended."""
        self._finishing.discard((task, fence))

    def compare(self, machine: Machine) -> None:
        """After an installed snapshot: events between our old state and the new one never came by."""
        current = {
            task.id: task
            for task in machine.running_on(self._settings.me)
            if task.state is State.RUNNING and task.incarnation == self._peer.proposer.incarnation
        }
        for task_id, fence in list(self._held.items()):
            task = current.pop(task_id, None)
            if (task is None or task.fence != fence) and not self._peer.island.goes_on(task_id, fence):
                self._ports.work.cancel(task_id, fence)
        for task in current.values():
            if (task.id, task.fence) not in self._finishing:
                self._start(task, task.fence)

    def wake_at(self) -> float:
        """For the agenda. The planner's moment changes with the state: whoever wants to know asks it."""
        return float("inf")
