"""Run scripted workflows with the production replay engine.

The code of a workflow is a generator that yields while it waits. An attempt records what that code saw and which steps
it ran, and leaves all verification to the checkers.

Invariants:
- An attempt has one request in flight, apart from deliberate duplicates.
- A step that has started writes its outcome even if the attempt has been revoked, which only fencing can reject.
"""

from collections.abc import Generator
from typing import Literal

import msgspec
from msgspec.structs import replace

from quorate.consensus.protocol.commands import AppendJournal, StageTasks
from quorate.consensus.protocol.handler_rpc import ReadJournal, RpcResponse
from quorate.netsim.scenario.operations import WorkflowAction
from quorate.netsim.world.workers import ERROR, HANDLER, WORKFLOW, HandlerBehavior, SimWorkers, result_of
from quorate.scheduling.model.journal import (
    AcceptCancel,
    Called,
    Ended,
    JournalPage,
    Observed,
    Restart,
    Suspend,
    Tick,
    WorkflowStatus,
)
from quorate.scheduling.model.task import Attempt, AttemptOutcome, Failed, NewTask, Succeeded, TaskError
from quorate.scheduling.policy.recovery import TIMEOUT_ERROR_TYPE
from quorate.scheduling.workflows.arguments import NO_ARGUMENTS
from quorate.scheduling.workflows.replay import Call, DivergenceError, Replay, Trigger

SIGNAL = "number"
CHANGE_S = 2.0
"""How long incompatible code stays deployed."""
FOREVER_S = 1_000.0
LATENCY_S = 0.0005
RESEND_S = 0.2

Code = Generator[None, None, None]


class WorkflowScript(msgspec.Struct, frozen=True):
    """The arguments of a scripted workflow. `changed_at` is the simulation time of an incompatible deploy."""

    actions: tuple[WorkflowAction, ...]
    is_saga: bool
    run_s: float
    changed_at: float = -CHANGE_S
    depth: int = 0
    restarts: int = 0
    signals_read: int = 0


class _AbortedError(Exception):
    """A cancellation or a failure ends the workflow. The arguments are the IDs of the calls that have failed."""


class ScriptedAttempt:
    """One attempt of a scripted workflow.

    Attributes:
        seen: The label, the outcome and the workflow's time at the end of each wait.
        signals: The values of the signals that the code has read.
        steps: The labels of the steps that the attempt has run.
        is_changed: Whether the attempt runs code that does not make the calls in its journal.
    """

    def __init__(self, attempt: Attempt, workers: SimWorkers, now: float) -> None:
        self.attempt = attempt
        self.script = msgspec.json.decode(attempt.args, type=WorkflowScript)
        self.replay = Replay(attempt.task)
        self.seen: list[tuple[str, bytes | None, int]] = []
        self.signals: list[int] = []
        self.steps: list[str] = []
        self.is_changed = False
        self.outcome: AttemptOutcome | None = None
        self._workers = workers
        self._is_deploying = 0 <= now - self.script.changed_at < CHANGE_S
        self._code: Code | None = None
        self._is_cancelled = self._is_ending = False
        self.writes = self._signals_reported = 0
        workers.schedule(LATENCY_S, self._send, ReadJournal(attempt.task, 0))
        timeout = Failed(TaskError(TIMEOUT_ERROR_TYPE, "injected by scenario"))
        workers.schedule(attempt.timeout_ms / 1000, workers.finish, attempt, "failed", timeout)

    # --- The workflow's code

    def _run(self) -> Code:
        script, replay = self.script, self.replay
        started = ["changed"] if self.is_changed else []
        try:
            if self.is_changed:
                if self.attempt.fence % 2:
                    raise _AbortedError
                yield from self._wait("changed", self._request("step", "changed"))
            for index, action in enumerate(script.actions):
                if action == "restart":
                    read = script.signals_read + len(self.signals)
                    rest = replace(script, actions=script.actions[index + 1 :], signals_read=read)
                    self.outcome = Restart(self._status(), _encode(replace(rest, restarts=script.restarts + 1)))
                    return
                started.append(f"{self.attempt.task}/{script.restarts}/{index}")
                yield from self._act(action, started[-1], index)
            self.outcome = Succeeded(result_of(self.attempt.fence))
        except _AbortedError as error:
            self._is_ending = True
            if script.is_saga:
                yield from self._compensate(started)
            replay.outbox.append(replay.describe_failure(error.args))
            self.outcome = AcceptCancel() if self._is_cancelled else Failed(ERROR)

    def _act(self, action: WorkflowAction, label: str, index: int) -> Code:
        replay, calls = self.replay, []
        if action in ("sleep", "race"):
            calls.append(replay.start_timer(replay.now_ms + round(self.script.run_s * 1000), str(self.attempt.fence)))
        generated = self._generate(label) if action == "step" else None
        if action == "step":
            calls.append(self._request("step", label))
        elif action not in ("sleep", "signal"):
            calls.append(self._request("task", label))
            calls[-1].payload = self._build_child(calls[-1], action, index)
        arrivals = [replay.arrivals[SIGNAL]] if action in ("signal", "race") else []
        if not arrivals or not replay.signals[SIGNAL]:
            yield from self._wait(label, *calls, *arrivals)
        if generated is not None:  # The value is committed with the step.
            self.seen.append((f"default of {label}", generated, replay.now_ms))
        if arrivals and replay.signals[SIGNAL]:
            self.signals.append(int(replay.signals[SIGNAL][0][1]))
            self.seen.append((SIGNAL, replay.signals[SIGNAL][0][1], replay.now_ms))
            replay.take_signal(SIGNAL)
        for call in calls:
            replay.cancel(call)
            if call.outcome is not None and call.outcome.result is None:
                replay.observe(call)
                raise _AbortedError(call.id)

    def _generate(self, label: str) -> bytes | None:
        """Return a value that differs between attempts unless the journal has it, like a generated default."""
        observations = self.replay.observations
        if not observations.find("result", label):
            observations.record(Observed("result", label, result_of(self.attempt.fence)))
        return observations.find("result", label)[0].value

    def _compensate(self, started: list[str]) -> Code:
        for call in list(self.replay.calls.values()):
            self.replay.cancel(call)
            if call.record.kind != "timer":
                yield from self._wait(call.record.name, call)
        for label in reversed(started):
            yield from self._wait(f"undo {label}", self._request("step", f"undo {label}"))

    def _request(self, kind: Literal["step", "task"], label: str) -> Call:
        """Request a call. Its record names the attempt that wrote it."""
        return self.replay.request(kind, label, NO_ARGUMENTS, str(self.attempt.fence), compensates=self._is_ending)

    def _wait(self, label: str, *triggers: Trigger) -> Code:
        while not (fired := [trigger for trigger in triggers if trigger.has_fired]):
            if self.replay.cancellation.has_fired and not self._is_ending:
                self._is_cancelled = True
                raise _AbortedError
            yield
        outcome = fired[0].outcome if isinstance(fired[0], Call) else None
        self.seen.append((label, None if outcome is None else outcome.result, self.replay.now_ms))

    def _build_child(self, call: Call, action: WorkflowAction, index: int) -> NewTask:
        script, labels = self.script, {"call": call.record.name}
        nested: dict[WorkflowAction, tuple[WorkflowAction, ...]] = {"nested": ("step", "child")}
        if script.depth < index % 3:
            nested |= {"hang": ("step", "step", "hang"), "fail": ("step", "sleep", "fail")}
        if action in nested:
            args = WorkflowScript(nested[action], script.is_saga, script.run_s, script.changed_at, script.depth + 1)
            return NewTask(call.id, WORKFLOW, _encode(args), labels=labels)
        behavior = HandlerBehavior(FOREVER_S if action == "hang" else script.run_s, int(action == "fail"))
        if action == "child" and script.changed_at > 0:
            behavior = replace(behavior, stalls=2)
        return NewTask(call.id, HANDLER, _encode(behavior), labels=labels, has_recorded_arguments=True)

    # --- The runtime

    def _send(self, request: ReadJournal | AppendJournal) -> None:
        workers = self._workers
        workers.observer.call_peer(request, lambda reply: workers.schedule(LATENCY_S, self._on_reply, request, reply))

    def _on_reply(self, request: ReadJournal | AppendJournal, reply: RpcResponse) -> None:
        replay = self.replay
        if (self.attempt.task, self.attempt.fence) not in self._workers.running:
            return
        if not isinstance(reply, JournalPage):
            self._workers.schedule(RESEND_S, self._send, request)
            return
        replay.load(reply.entries)
        if len(replay.entries) < reply.length:
            self._send(ReadJournal(self.attempt.task, len(replay.entries)))
            return
        try:
            self._advance()
        except DivergenceError as error:
            self._finish(Suspend(self._status(), None, str(error)[:1_000], "diverged"))
        else:
            self._proceed()

    def _advance(self) -> None:
        replay = self.replay
        if self._code is None:
            self.is_changed = self._is_deploying and any(isinstance(entry.event, Called) for entry in replay.entries)
            replay.start()
            self._code = self._run()
        next(self._code, None)
        while self.outcome is None and replay.advance():
            next(self._code, None)
        if self.outcome is not None:
            replay.finish("ended")

    def _proceed(self) -> None:
        replay = self.replay
        # A result has no status, so the signals that the code has read must be reported before it.
        has_unreported = isinstance(self.outcome, Succeeded) and len(self.signals) > self._signals_reported
        if replay.outbox or replay.children or has_unreported:
            self._append()
        elif self.outcome is not None:
            self._finish(self.outcome)
        elif replay.steps:
            step = replay.steps.pop(next(iter(replay.steps)))
            self._run_step(step)
        elif replay.next_due_ms is not None and not self.writes:
            replay.outbox.append(Tick())
            self._append()
        else:
            self._finish(Suspend(self._status(), replay.next_due_ms, "a scripted wait"))

    def _run_step(self, step: Call) -> None:
        if step.is_cancelled or step.has_timed_out:
            outcome = Ended(step.id) if step.is_cancelled else Ended(step.id, error=ERROR, retry_ms=0)
        else:
            self.steps.append(step.record.name)
            fails = not step.tries and self.attempt.fence % 4 == 0
            result = self._workers.enlarge(self.attempt, result_of(self.attempt.fence))
            outcome = Ended(step.id, None, ERROR, 50) if fails else Ended(step.id, result)
        self.replay.outbox.append(outcome)
        self._workers.schedule(self.script.run_s if outcome.result and not step.tries else 0.0, self._append)

    def _append(self) -> None:
        replay, attempt = self.replay, self.attempt
        records = [*(call.record for call in replay.children), *replay.outbox]
        records += [Ended(call.id) for call in replay.children if call.is_cancelled]
        tasks = tuple(call.payload for call in replay.children if not call.is_cancelled)
        replay.outbox.clear()
        replay.children.clear()
        self.writes, self._signals_reported = self.writes + 1, len(self.signals)
        staged = StageTasks(tasks) if tasks else None
        request = AppendJournal(attempt.task, attempt.fence, self.writes, self._status(), tuple(records), staged)
        self._send(request)
        if (attempt.fence + self.writes) % 5 == 0:
            self._workers.schedule(self.script.run_s, self._workers.observer.call_peer, request, lambda _reply: None)

    def _status(self) -> WorkflowStatus:
        return WorkflowStatus(self.replay.cursor, dict(self.replay.signals_read))

    def _finish(self, outcome: AttemptOutcome) -> None:
        self.outcome = outcome
        self._workers.finish(self.attempt, type(outcome).__name__.lower(), outcome)


_encode = msgspec.json.Encoder().encode
