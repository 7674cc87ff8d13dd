"""A stand-in for the workflow runtime, which does whatever its journal permits, and the senders of signals."""

from collections import Counter
from typing import Any

from msgspec.structs import replace

from quorate.consensus.protocol import commands as c
from quorate.consensus.protocol.commands.workflows import OutgoingSignal
from quorate.scheduling.model import journal as j
from quorate.scheduling.model.failures import has_failed_for_caller
from quorate.scheduling.model.published import Publication
from quorate.scheduling.model.retries import RetryPoint
from quorate.scheduling.model.task import NewTask, State, Task, TaskError
from quorate.scheduling.model.types import TaskId
from tests.consensus.fsm.fuzzer import tasks
from tests.consensus.fsm.fuzzer.effects import new_effects
from tests.consensus.fsm.fuzzer.fuzzer import Fuzzer, action
from tests.consensus.fsm.harness import encode, id_of

NAMES = ("go", "go", "stop")
HOLDS: tuple[j.Hold, ...] = ("diverged", "diverged", "value_lost", "needs_intervention", "journal_full", "changed_call")


class Run:
    """One turn of a running workflow."""

    def __init__(self, fuzzer: Fuzzer, task: Task) -> None:
        self.fuzzer, self.task = fuzzer, task
        self.page = fuzzer.machine.workflows.read(task.id)
        self.calls: dict[TaskId, j.Called] = {}
        self.unfinished: list[TaskId] = []
        self.failed: list[TaskId] = []
        self.repeats: list[TaskId] = []
        self.signals: dict[int, j.Signalled] = {}
        self.raised: j.Raised | None = None
        self.is_cancelled = False
        self.records: list[Any] = []
        for position, entry in enumerate(self.page.entries):
            self._replay(position, entry.event)
        self.status = self._read_signals()

    def _replay(self, position: int, event: j.JournalEvent) -> None:
        match event:
            case j.Called(kind="task"):
                self.calls[event.call] = event
                self.unfinished.append(event.call)
                self.repeats = [each for each in self.repeats if each != event.call]
            case j.Ended() if event.call in self.unfinished:
                self.unfinished.remove(event.call)
                self.failed += [] if event.result else [event.call]
            case j.Raised():
                self.raised = event
            case j.CancelRequested():
                self.is_cancelled = True
            case j.Retried():
                raised = self.raised or j.Raised()
                self.repeats = [
                    each
                    for each in dict.fromkeys([*self.repeats, *self.unfinished, *raised.repeated])
                    if each not in raised.discarded
                ]
                self.unfinished, self.failed, self.raised, self.is_cancelled = [], [], None, False
            case j.Signalled():
                self.signals[position] = event
            case j.SignalsWithdrawn():
                self.signals = {at: signal for at, signal in self.signals.items() if at not in event.positions}

    def _read_signals(self) -> j.WorkflowStatus:
        """Read, notice or answer some signals, and return the status that reports it."""
        fuzzer, rng = self.fuzzer, self.fuzzer.rng
        record = fuzzer.machine.workflows.get(self.task.id)
        assert record is not None
        read, counts = Counter(record.signals_read), Counter[str]()
        rate = 1 if fuzzer.is_draining else 0 if self.raised else fuzzer.choose("reading", (0.05, 0.3, 0.6))
        for position, signal in sorted(
            self.signals.items(), key=lambda item: (item[1].backlog_number or 1 << 62, item[0])
        ):
            counts[signal.name] += 1
            is_next = counts[signal.name] == read[signal.name] + 1 and (
                signal.backlog_number or signal.name not in self.page.backlog
            )
            if is_next and rng.random() < rate:
                read[signal.name] += 1
            elif is_next and fuzzer.maybe("noticing", 0.2, 0.6):
                self.records.append(j.Observed("signal", str(position)))
            if signal.update and counts[signal.name] <= read[signal.name] and rng.random() < 0.3:
                answers = (
                    j.Replied(position, b"%d" % position),
                    j.Replied(position, rejection="no"),
                    j.SignalSkipped(position, "type"),
                )
                self.records.append(rng.choice(answers))
        status = j.WorkflowStatus(self.page.length, dict(read), is_suspect=fuzzer.maybe("suspects"))
        if fuzzer.maybe("awaited signals", 0.7):
            status = replace(status, awaited=(rng.choice(NAMES),), progress=(1.0, None, ""))
        if fuzzer.maybe("publishing", 0.5, 0.5):
            status = replace(
                status, published={rng.choice("xy"): Publication(b"%d" % rng.randrange(3), (self.page.length, 0, 1, 0))}
            )
        return status

    def write(self, *records: j.Record, **fields: Any) -> None:
        fuzzer, task = self.fuzzer, self.task
        record = fuzzer.machine.workflows.get(task.id)
        assert record is not None
        fields["step_timeout_ms"] = 5_000 * fuzzer.maybe("step timeout")
        command = c.AppendJournal(
            task.id, task.fence, record.next_number, self.status, (*self.records, *records), **fields
        )
        for _ in range(1 + fuzzer.maybe("repeated writes", 0.2, 0.5)):
            fuzzer.propose(command)

    def finish(self, outcome: c.OutcomeOp) -> None:
        self.fuzzer.propose(c.Finish(self.task.id, self.task.fence, (outcome,)))

    def call(self, calls: list[NewTask], *more: j.Record) -> None:
        """Call children. The peer first restores and looks up those that a retry repeats."""
        fuzzer = self.fuzzer
        ended = [old for new in calls if new.id in self.calls and (old := fuzzer.replica.find(new.id))]
        for old in [old for old in ended if old.end_seq and old.state is not State.SUCCEEDED]:
            tasks.restore_archive(fuzzer, old)
        rounds = {call: called.round + 1 for call, called in self.calls.items()}
        undoes = "earlier" * fuzzer.maybe("compensation")
        records = [j.Called(new.id, "task", new.handler, undoes=undoes, round=rounds.get(new.id, 0)) for new in calls]
        self.write(*records, *more, tasks=tasks.look_up(fuzzer, calls), history={old.id: encode(old) for old in ended})

    def new_call(self, handler: str = "") -> NewTask:
        fuzzer = self.fuzzer
        new = tasks.new_task(fuzzer, handler or fuzzer.rng.choice(("job", tasks.pick_handler(fuzzer))))
        siblings = [
            each for each in list(self.calls)[-2:] if fuzzer.maybe("dependencies", 0.25) and fuzzer.replica.find(each)
        ]
        new = tasks.with_options(new, unique_key="u") if fuzzer.maybe("invalid writes", 0.1, 0.2) else new
        inherits = fuzzer.maybe("inheritance", 0.7, 1.3)
        return replace(
            new, after=tuple(siblings), has_recorded_arguments=fuzzer.rng.random() < 0.8, inherits_priority=inherits
        )

    def go_on(self) -> None:
        fuzzer, maybe = self.fuzzer, self.fuzzer.maybe
        if self.raised is not None:
            error = c.SetError(TaskError(self.raised.error_type, ""), fuzzer.rng.choice((None, 400)))
            self.finish(error if self.raised.error_type else j.AcceptCancel())
        elif (self.is_cancelled and fuzzer.rng.random() < 0.5) or maybe("raising", 0.15, 3):
            self.fail()
        elif self.repeats and not fuzzer.is_draining and fuzzer.rng.random() < 0.8:
            repeated = self.repeats[: fuzzer.rng.choice((1, 2))]
            self.call([replace(self.new_call(self.calls[each].name), id=each, after=()) for each in repeated])
        elif self.page.backlog and fuzzer.rng.random() < 0.5:
            self.records = self.records * maybe("invalid writes", 0.3, 0.2)
            self.write(wanted_signal=fuzzer.rng.choice(self.page.backlog))
        elif len(self.unfinished) < 3 and tasks.has_room(fuzzer, 3) and maybe("calls", 0.5, 2):
            calls = [self.new_call() for _ in range(1 + maybe("batches"))]
            self.call(calls, *[j.CallCancelled(calls[0].id)] * maybe("cancelled calls", 0.1))
        elif not self.write_other():
            self.leave()

    def fail(self) -> None:
        fuzzer = self.fuzzer
        repeated = (*self.failed, *self.unfinished, *self.repeats)
        point = RetryPoint(
            after_error=("notify",) * fuzzer.maybe("unsafe retries"), completed=("charge",) * fuzzer.maybe("completed")
        )
        error = "" if self.is_cancelled and fuzzer.rng.random() < 0.8 else "Broken"
        self.write(
            j.Raised(repeated, repeated[:1] * fuzzer.maybe("discarded calls", 0.2), point=point, error_type=error)
        )

    def write_other(self) -> bool:
        """Make any other write, and return whether there is one."""
        fuzzer, maybe = self.fuzzer, self.fuzzer.maybe
        step = id_of(fuzzer.number())
        if self.unfinished and maybe("cancelled calls", 0.25):
            self.write(j.CallCancelled(fuzzer.rng.choice(self.unfinished), if_unstarted=fuzzer.rng.random() < 0.3))
        elif maybe("sending", 0.3):
            target = (self.task.lineage and self.task.lineage.root) if fuzzer.rng.random() < 0.6 else None
            signal = OutgoingSignal(
                target or _pick_workflow(fuzzer), self.task.namespace, fuzzer.rng.choice(NAMES), b"%d" % fuzzer.number()
            )
            self.write(j.Called(step, "send", "go"), j.Ended(step, b"null"), signal=signal)
        elif tasks.has_room(fuzzer, 2) and maybe("detached tasks", 0.2, 0.6):
            stage = tasks.new_requests(fuzzer)
            # A child with a key is rejected. One without could depend on its own workflow, and would never start.
            kind = "task" if any(new.key for new in stage.tasks) and maybe("invalid writes", 0.5, 0.2) else "detached"
            self.write(*[j.Called(new.id, kind, new.handler) for new in stage.tasks], tasks=stage)  # type: ignore[arg-type]
        elif maybe("steps", 0.2):
            self.write(j.Called(step, "step", "charge"), j.Ended(step, b"1"), effects=new_effects(fuzzer, self.task.id))
        elif (self.unfinished or self.failed) and maybe("ignored calls", 0.2):
            calls = (*self.unfinished, *self.failed)
            ended = [old for old in map(fuzzer.replica.find, calls) if old and has_failed_for_caller(old)]
            stage = c.StageTasks((self.new_call(),) * maybe("invalid writes", 0.3, 0.2), fuzzer.machine.index)
            self.write(tasks=stage, ignored=calls, history={old.id: encode(old) for old in ended})
        elif maybe("ticks", 0.1) or (self.records and fuzzer.rng.random() < 0.6):
            self.write(j.Tick())
        else:
            return False
        return True

    def leave(self) -> None:
        """End the attempt without an error."""
        fuzzer, rng, maybe, status = self.fuzzer, self.fuzzer.rng, self.fuzzer.maybe, self.status
        is_cached = maybe("cache", 0.7)
        if maybe("restarts", 0.3):
            self.finish(
                j.Restart(
                    replace(status, signals_read={}) if maybe("early restarts", 0.3, 0.5) else status,
                    b"[%d]" % fuzzer.number(),
                )
            )
        elif maybe("holds", 0.2):
            self.finish(j.Suspend(status, None, "an operator", rng.choice(HOLDS), is_cached))
        elif maybe("sleeping", 0.3):
            self.finish(
                j.Suspend(status, fuzzer.machine.scheduling_ms + rng.choice((0, 800, 40_000)), "a timer", "", is_cached)
            )
        elif maybe("waiting", 0.4):
            self.finish(j.Suspend(status, None, "a signal", "", is_cached))
        elif self.unfinished and rng.random() < 0.8:
            awaited = self.unfinished if rng.random() < 0.7 else self.unfinished[:1]
            self.finish(j.Suspend(status, None, "a call", "", is_cached, j.encode_subset(awaited, self.unfinished)))
        else:
            self.finish(c.SetResult(b"%d" % self.task.fence, j.FinalWrite(status, tuple(self.records))))


def run(fuzzer: Fuzzer, task: Task) -> None:
    Run(fuzzer, task).go_on()


def _pick_workflow(fuzzer: Fuzzer) -> TaskId:
    return fuzzer.pick_task(lambda task: task.handler != "job" and not task.end_seq)


@action(1.2, 2)
def signal(fuzzer: Fuzzer) -> None:
    key = f"update-{fuzzer.rng.randrange(fuzzer.choose('keys', (4, 999)))}" * fuzzer.maybe("update")
    value = key.encode() if key and fuzzer.rng.random() < 0.8 else b"%d" % fuzzer.number()
    name = "go" if key else fuzzer.rng.choice(NAMES)
    tasks.send(fuzzer, c.SendSignal(_pick_workflow(fuzzer), name, value, key, fuzzer.machine.index))
