"""Simulated workers: how long a handler runs and how it ends stands in the arguments of its task, or is drawn.

Law: every started attempt ends exactly once, later, never from within `start`. What really happened (effects) is
recorded with its fence.
"""

from collections.abc import Callable, Iterable
from typing import NamedTuple, Protocol

import msgspec

from quorate.consensus.execution.attempts import TRANSIENT_REJECTIONS
from quorate.consensus.protocol.commands import Done, Refused, SaveCheckpoint, TakeItem, Unknown
from quorate.consensus.protocol.handler_rpc import RpcRequest, RpcResponse
from quorate.consensus.protocol.ports import Entropy
from quorate.netsim.world.disk import CallLater
from quorate.scheduling.model.effects import Checkpoint, CustomEvent, PutValue, checksum_of
from quorate.scheduling.model.options import Compensation, TaskOptions
from quorate.scheduling.model.task import (
    Attempt,
    AttemptOutcome,
    Failed,
    NewTask,
    Returned,
    Snoozed,
    Succeeded,
    TaskError,
    TaskId,
)
from quorate.scheduling.model.ulid import derive

HANDLER = "sim.work"
"""What simulated workers run; its result names its fence (`result_of`)."""
MERGE_HANDLER = "sim.merge"
"""Makes one result of two, which names all attempts that went into it."""
SLOTS = 8
"""Attempts that a peer runs at once."""
MERGE_S = 0.2
SNOOZE_MS = 150
QUEUE_POLL_S = 0.1
"""Until a worker asks an empty bag again."""


class StartedAttempt(NamedTuple):
    """One attempt that was handed to a worker. `life`: of the machine then."""

    peer: str
    boot_id: int
    attempt: Attempt
    lease_valid: bool
    """Whether its peer trusted its session at that moment; by the end of the step it may no more."""


class FinishedAttempt(NamedTuple):
    """One attempt that ran to its end somewhere, in a process that lived to see it. `life`: of the machine then."""

    at: float
    peer: str
    boot_id: int
    task: TaskId
    attempt: int
    fence: int
    outcome: str


class HandlerBehavior(msgspec.Struct, frozen=True, omit_defaults=True):
    """How the handler of one task behaves: the first `snoozes` attempts put themselves off, the `failures` after them
    fail. The others are those of `demands.Acts`; `worker`: it takes items from the bag of its group until that is
    empty.
    """

    run_s: float
    failures: int
    snoozes: int = 0
    saves: int = 0
    stages: int = 0
    refused: bool = False
    worker: bool = False


class ProcessedItem(NamedTuple):
    """A worker was told that an item is done: by task and fence."""

    task: TaskId
    fence: int
    item: int


def result_of(fence: int) -> bytes:
    """What an attempt that succeeds returns: it names itself, so that a checker sees whose result was committed."""
    return b'{"fence":%d}' % fence


def fences_in(result: bytes) -> list[int]:
    """The fences of those that a result is of, sorted; those of islands are 0."""
    told = msgspec.json.decode(result)
    return told["of"] if "of" in told else [told["fence"]]


def merge_results(results: Iterable[bytes]) -> bytes:
    return _ENCODER.encode({"of": sorted([fence for result in results for fence in fences_in(result)])})


def checkpoint_of(fence: int, nth: int) -> bytes:
    """What an attempt saves on its way."""
    return b'{"fence":%d,"n":%d}' % (fence, nth)


def value_key(task: TaskId) -> str:
    """Under which an attempt that stages keeps its fence."""
    return f"of {task}"


CUSTOM_EVENT = "staged"


def success_with_effects(attempt: Attempt, rule: HandlerBehavior) -> Succeeded:
    """A success with all that is staged: tasks, which join the group of theirs, a kept value, an event."""
    tasks = [
        NewTask(child, HANDLER, _QUICK, namespace=attempt.namespace, options=_child_options(attempt, child))
        for child in [derive(attempt.task, n) for n in range(rule.stages)]
    ]
    if rule.refused:
        unknown = derive(attempt.task, rule.stages)
        tasks.append(NewTask(derive(attempt.task, rule.stages + 1), HANDLER, _QUICK, after=(unknown,)))
    put = PutValue(attempt.namespace, value_key(attempt.task), result_of(attempt.fence))
    return Succeeded(result_of(attempt.fence), tuple(tasks), effects=(put, CustomEvent(CUSTOM_EVENT)))


def _child_options(attempt: Attempt, child: TaskId) -> TaskOptions | None:
    """In a saga it can be undone like any step."""
    if not attempt.group:
        return None
    undo = Compensation(HANDLER, _QUICK, (child,)) if attempt.mode == "saga" else None
    return TaskOptions(group=attempt.group, stage="child", ref=child, compensate=undo)


class WorkObserver(Protocol):
    """Who is told what handlers do, and answers what they ask."""

    def on_start(self, attempt: Attempt) -> None: ...

    def on_finish(self, attempt: Attempt, how: str) -> None: ...

    def call_peer(self, question: RpcRequest, reply: Callable[[RpcResponse], None]) -> None:
        """What a running attempt asks of its peer."""

    def on_item_acknowledged(self, attempt: Attempt, item: int) -> None: ...


class SimWorkers:
    """`ports.Work` of one running peer. `done(task, fence, ending)` goes to the peer in virtual time."""

    def __init__(
        self,
        schedule: CallLater,
        entropy: Entropy,
        done: Callable[[TaskId, int, AttemptOutcome], None],
        watching: WorkObserver,
    ) -> None:
        self._schedule = schedule
        self._entropy = entropy
        self._done = done
        self._observer = watching
        self.running: dict[tuple[TaskId, int], Attempt] = {}
        """Those that were not told to stop, by task and fence."""
        self.lease_losses = 0
        self.run_s = (0.001, 0.2)
        self.failure_rate = 0.1

    def start(self, attempt: Attempt) -> None:
        self.running[(attempt.task, attempt.fence)] = attempt
        self._observer.on_start(attempt)
        if attempt.handler == MERGE_HANDLER:
            self._schedule(
                MERGE_S, self._finish, attempt, "succeeded", Succeeded(merge_results(attempt.results.values()))
            )
            return
        if attempt.args.startswith(b'{"run_s"'):
            self._run_script(attempt, _BEHAVIOR_DECODER.decode(attempt.args))
            return
        low, high = self.run_s
        run_s = low + (high - low) * self._entropy.random()
        self._schedule(run_s, self._end, attempt, self._entropy.random() < self.failure_rate)

    def _run_script(self, attempt: Attempt, rule: HandlerBehavior) -> None:
        if rule.worker:
            self._take(attempt, rule, 0)
            return
        for n in range(rule.saves):
            self._schedule(rule.run_s * (n + 1) / (rule.saves + 1), self._save, attempt, n)
        if attempt.attempt <= rule.snoozes:
            self._schedule(rule.run_s, self._finish, attempt, "snoozed", Snoozed(SNOOZE_MS))
        elif attempt.attempt > rule.snoozes + rule.failures and rule.stages:
            self._schedule(rule.run_s, self._finish, attempt, "succeeded", success_with_effects(attempt, rule))
        else:
            self._schedule(rule.run_s, self._end, attempt, attempt.attempt <= rule.snoozes + rule.failures)

    def _save(self, attempt: Attempt, nth: int) -> None:
        if (attempt.task, attempt.fence) in self.running:
            state = checkpoint_of(attempt.fence, nth)
            question = SaveCheckpoint(attempt.task, attempt.fence, Checkpoint(state, checksum_of(state)))
            self._observer.call_peer(question, _ignore_reply)

    def _take(self, attempt: Attempt, rule: HandlerBehavior, done: int) -> None:
        """The next item; the one before is done."""
        if (attempt.task, attempt.fence) not in self.running:
            return

        def answered(answer: RpcResponse) -> None:
            if not isinstance(answer, Done):
                if isinstance(answer, Unknown) or (
                    isinstance(answer, Refused) and answer.reason in TRANSIENT_REJECTIONS
                ):
                    self._schedule(rule.run_s, self._take, attempt, rule, done)
                return  # or the attempt is not the current one any more: its fence is stale
            if done:
                self._observer.on_item_acknowledged(attempt, done)
            number, item = answer.value
            if number:
                self._schedule(rule.run_s, self._take, attempt, rule, int(number))
            elif item == "closed":
                self._schedule(0.0, self._end, attempt, False)
            else:
                self._schedule(QUEUE_POLL_S, self._take, attempt, rule, 0)

        self._observer.call_peer(TakeItem(attempt.task, attempt.fence, done), answered)

    def _finish(self, attempt: Attempt, how: str, ending: AttemptOutcome) -> None:
        if self.running.pop((attempt.task, attempt.fence), None) is not None:
            self._report(attempt, how, ending)

    def _end(self, attempt: Attempt, failed: bool) -> None:
        if self.running.pop((attempt.task, attempt.fence), None) is None:
            return
        if failed:
            self._report(attempt, "failed", Failed(TaskError("SimulatedError", "as the scenario says")))
        else:
            self._report(attempt, "succeeded", Succeeded(result_of(attempt.fence)))

    def _report(self, attempt: Attempt, how: str, ending: AttemptOutcome) -> None:
        self._observer.on_finish(attempt, how)
        self._done(attempt.task, attempt.fence, ending)

    def cancel(self, task: TaskId, fence: int) -> None:
        attempt = self.running.pop((task, fence), None)
        if attempt is not None:
            self._schedule(0.0, self._report, attempt, "cancelled", Returned("cancelled"))

    def slots_for(self, _handler: str) -> int:
        """Nothing is held ahead: every attempt runs at once."""
        return SLOTS

    def notify_lease_lost(self) -> None:
        """Handlers may ignore this; the simulated ones do, so that fences are what protects."""
        self.lease_losses += 1


def _ignore_reply(_answer: RpcResponse) -> None:
    """Whether it was saved is seen by the attempt that comes after."""


_BEHAVIOR_DECODER = msgspec.json.Decoder(HandlerBehavior)
_ENCODER = msgspec.json.Encoder()
_QUICK = _ENCODER.encode(HandlerBehavior(0.01, 0))
