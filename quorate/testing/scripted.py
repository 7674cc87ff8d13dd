"""Run the scripted workflows of the simulator on the production runtime.

Pass `serve_scripts` to `netsim.runner.play.play` as its `runtime`. The workflows here use only the public API, apart
from the record of what they see. The checkers compare that record between executions, and with the journals.

Invariant: a workflow's calls depend only on its script and its journal, unless the scenario has deployed changed code.
"""

import asyncio
import contextlib
import contextvars
import logging
from collections.abc import Iterator
from typing import Any, NoReturn

import msgspec
from msgspec.structs import replace

from quorate import context, tasks, workflows
from quorate.client.handle import as_completed
from quorate.errors import ConflictError, ThrottleDeadlockError
from quorate.netsim.scenario.operations import WorkflowAction
from quorate.netsim.world.cluster import SimProcess, WorkflowWorkersFactory
from quorate.netsim.world.workers import HANDLER
from quorate.netsim.world.workflows import (
    ASYNC_WORKFLOW,
    DIVERGED_INDEX,
    PUBLISHED,
    PUBLISHED_GROUP,
    PUBLISHED_SERVED,
    READ_STEP,
    REPORT_STEP,
    SIGNAL,
    SYNC_WORKFLOW,
    UNCOMPENSATED,
    UNDO_STEP,
    UPDATE,
    WORKFLOWS,
    Observation,
    ObservedStep,
    WorkflowChannel,
    WorkflowScript,
)
from quorate.netsim.world.world import World
from quorate.node.handlers.registry import HandlerRegistry
from quorate.scheduling.model.task import Attempt, AttemptOutcome, Retry, TaskId
from quorate.testing.crashes import CrashPoints
from quorate.testing.workers import LockstepWorkers
from quorate.testing.workflows import WorkflowMonitor

FOREVER_S = 1_000.0
LARGE_RESULT_BYTES = 9_000
LARGE_ARGUMENT_BYTES = 66_000
"""These sizes are just enough to make a value a blob."""
STEP_RETRY = Retry(max=1_000, schedule=[0.05], on=[ConnectionError, TimeoutError])

_CHANNEL = contextvars.ContextVar[WorkflowChannel]("quorate_simulated_process")
number = workflows.Signal(SIGNAL, int)
item = workflows.Update(UPDATE, int, str)
action_index = workflows.Published(PUBLISHED, int)
group_index = workflows.Published(PUBLISHED_GROUP, int)
served_index = workflows.Published(PUBLISHED_SERVED, int)


class Token(msgspec.Struct):
    """An argument whose default differs between executions, unless the journal has it."""

    value: int = msgspec.field(default_factory=lambda: len(_CHANNEL.get().log.executions))


class SimulatedError(Exception):
    """The error of a simulated task, as a real exception. Only those carry attributes from a child to its parent."""


class StepResult(msgspec.Struct):
    fence: int
    number: int
    staged: str
    data: bytes


@tasks.task(HANDLER)
def simulated_task(run_s: float, failures: int, stalls: int = 0) -> dict[str, int]:
    """Declare the simulator's handler. A child that is called by name would not survive a deploy that removes it."""
    raise AssertionError(f"only the simulator's own workers run {HANDLER}({run_s}, {failures}, {stalls})")


# --- Steps ---


def _begin_step(label: str, action: str, is_large: bool) -> StepResult:
    """Record the start of a step, and return its result. The first try fails in every fourth attempt."""
    channel = _CHANNEL.get()
    step = context.current()
    observed = channel.running.get(step.task)
    channel.log.steps.append(ObservedStep(label, observed, action == "undo", TaskId(step.call_id)))
    if observed and observed.execution and observed.published < observed.execution.published:
        channel.log.early_steps.append(label)
    fence = 0 if observed is None else observed.attempt.fence
    count = len(channel.log.steps)
    if step.attempt == 1 and fence % 4 == 0:
        raise ConnectionError("injected by scenario")
    staged = step.submit(HANDLER, run_s=0.001, failures=0).id if action == "stage" else ""
    return StepResult(fence, count, staged, label.encode().ljust(LARGE_RESULT_BYTES) if is_large else b"")


def _find_duration_s(run_s: float) -> float:
    """Only the first try takes time, so that a step that exceeds the timeout succeeds in the end."""
    return run_s if context.current().attempt == 1 else 0.0


def _work(label: str, action: str, run_s: float, is_large: bool) -> StepResult:
    result = _begin_step(label, action, is_large)
    context.current().sleep(_find_duration_s(run_s))
    return result


async def _work_async(label: str, action: str, run_s: float, is_large: bool) -> StepResult:
    result = _begin_step(label, action, is_large)
    await asyncio.sleep(_find_duration_s(run_s))
    return result


work = workflows.step("work", retry=STEP_RETRY)(_work)
work_async = workflows.step("work_async", retry=STEP_RETRY)(_work_async)
irreversible = workflows.step("irreversible", retry=STEP_RETRY)(_work)
irreversible_async = workflows.step("irreversible_async", retry=STEP_RETRY)(_work_async)


def _begin_compensation(undone_label: str) -> None:
    """Record the start of a compensation. With `needs_operator`, the last one of a saga fails when it first runs."""
    log = _CHANNEL.get().log
    label = UNDO_STEP + undone_label
    is_first_run = all(step.label != label for step in log.steps)
    _begin_step(label, "undo", is_large=False)
    if is_first_run and any(each.script.needs_operator and label in each.compensations[:1] for each in log.executions):
        raise PermissionError("injected by scenario")


@work.compensation
@workflows.step(retry=STEP_RETRY)
def undo_work(label: str, action: str, run_s: float, is_large: bool) -> None:  # noqa: ARG001
    _begin_compensation(label)
    context.current().sleep(_find_duration_s(run_s))


@work_async.compensation
@workflows.step(retry=STEP_RETRY)
async def undo_work_async(label: str, action: str, run_s: float, is_large: bool) -> None:  # noqa: ARG001
    _begin_compensation(label)
    await asyncio.sleep(_find_duration_s(run_s))


@workflows.step(retry=STEP_RETRY)
def undo_child(*_args: Any, **_kwargs: Any) -> None:
    """Undo a child task or workflow, whose arguments do not include its label."""
    undone = context.current().undoes
    children = (item for execution in _CHANNEL.get().log.executions for item in execution.children.items())
    _begin_compensation(next(label for label, child in children if child == undone))


@workflows.step(retry=STEP_RETRY)
def fail_always() -> None:
    raise SimulatedError("injected by scenario")


@workflows.step(retry=STEP_RETRY)
def lose_response(label: str, _earlier_result: int) -> None:
    _begin_step(label, "step", is_large=False)
    raise SimulatedError("injected by scenario")


# --- Workflows ---


class _Performer:
    """The parts of a script that do not wait, which both kinds of workflow share."""

    def __init__(self, script: WorkflowScript, token: Token, data: bytes, *, is_async: bool) -> None:
        self._channel = _CHANNEL.get()
        self._context = context.current()
        self.script = script
        self._token = token
        self._is_large = bool(data)
        self._is_async = is_async
        self.execution = self._channel.begin_execution(self._context.task, script)
        self.index = script.start
        self._last_step_number = 0
        self._has_undone_predecessor = False
        """Whether an earlier action has made a call that a failure undoes."""
        self._note_attempt()

    def _note_attempt(self) -> int:
        observed = self._channel.running.get(self.execution.task)
        fence = 0 if observed is None else observed.attempt.fence
        if fence not in self.execution.fences:
            self.execution.fences.append(fence)
        return fence

    @property
    def label(self) -> str:
        return f"{self.execution.task}/{self.index}"

    def now_ms(self) -> int:
        return round(self._context.now().timestamp() * 1000)

    def run_changed_code(self) -> None:
        """Do what the journal does not have, if the scenario has deployed other code."""
        if not self.execution.is_changed:
            return
        action_index.set(DIVERGED_INDEX)
        if self.execution.first.attempt.fence % 2:
            raise RuntimeError("the changed code has failed")
        work("changed", "step", 0.0, False)

    def iterate(self) -> Iterator[WorkflowAction]:
        """Yield each action, except for those that both kinds of workflow perform alike."""
        for self.index in range(self.script.start, len(self.script.actions)):  # noqa: B020 - the label needs it
            self._channel.log.reach(self.execution.task, self.index)
            self._publish()
            self._has_undone_predecessor = bool(self.execution.compensations)
            action = self.script.actions[self.index]
            if action == "restart":
                self._restart()
            if action == "lose_response":
                lose_response(self.label + UNCOMPENSATED, 0 if self.index % 2 else self._last_step_number)
            if action in ("spawn", "ignore"):
                self.submit(action)
            elif action == "raise":
                fail_always()
            else:
                yield action

    def _publish(self) -> None:
        """Publish most indexes. Some replays omit the committed one, as if a deploy had removed that call."""
        first = self.execution.first
        # A value from before a retry is not omitted. The previous index could be committed in its place, and a replay
        # that omits that index instead would simulate a deploy that replaces a value, not one that removes it.
        same_pass = (each for each in self._channel.log.executions if each.first.is_same_pass(first))
        is_committed = self.index == first.published and any(each.published >= self.index for each in same_pass)
        is_removed = first.attempt.fence % 2 and is_committed
        if self.index % 3 and not is_removed:
            action_index.set(self.index)
            group_index.set(self.index // 3)
            self._context.progress(self.index)
            self.execution.published = self.index

    def _expect_compensation(self, suffix: str) -> None:
        if self.script.is_saga:
            self.execution.compensations.append(UNDO_STEP + self.label + suffix)

    def _note_kept(self, suffix: str = "") -> None:
        """Note a message or an uncompensated result, which a retry keeps although it may depend on an undone call."""
        if self._has_undone_predecessor:
            self.execution.kept.append(self.label + suffix)

    def _restart(self) -> NoReturn:
        signals_read = self.script.signals_read + len(self.execution.signals)
        data = self.label.encode().ljust(LARGE_ARGUMENT_BYTES) if self._is_large else b""
        workflows.restart(replace(self.script, start=self.index + 1, signals_read=signals_read), self._token, data)

    def describe_step(self, action: WorkflowAction, suffix: str = "") -> tuple[str, str, float, bool]:
        """Return the arguments of a step that the caller requests at once."""
        if action != "parallel":
            self._expect_compensation(suffix)
        return self.label + suffix, action, self.script.run_s, self._is_large

    def submit(self, action: WorkflowAction, suffix: str = "") -> Any:
        """Submit the child of an action, and return its handle."""
        script = self.script
        nested: dict[WorkflowAction, tuple[WorkflowAction, ...]] = {
            "nested": ("step", "child"),
            "nested_raise": ("raise",),
            "send": ("signal", "signal"),
        }
        if script.depth < self.index % 3:
            nested |= {"hang": ("spawn", "step", "hang"), "fail": ("step", "sleep", "fail")}
        if action in nested:
            # A child that is not a saga abandons its own children when it is cancelled.
            depth = script.depth + 1
            is_saga = script.is_saga and self.index % 2 == 0
            child = WorkflowScript(nested[action], is_saga, script.run_s, script.changed_at, depth=depth)
            function = run_script if self._is_async == self.index % 2 else run_script_async
            handle: Any = function.submit(child, self._token)
        elif action == "deadlock":
            throttled = simulated_task.options(throttle={"key": script.throttle, "running": 1})
            handle = throttled.submit(run_s=script.run_s, failures=0)
        else:
            run_s = {"hang": FOREVER_S, "spawn": 3 * script.run_s, "ignore": 0.001}.get(action, script.run_s)
            stalls = 2 if action == "child" and script.changed_at > 0 else 0
            handle = simulated_task.submit(run_s=run_s, failures=int(action in ("fail", "ignore")), stalls=stalls)
        self.execution.children[self.label + suffix] = handle.id
        self._expect_compensation(suffix)
        return handle

    def _see(self, label: str, run: tuple[int, int] | None = None, value: int | None = None) -> None:
        self._note_attempt()
        self.execution.seen.append(Observation(label, self.now_ms(), run, value))

    def see_step(self, result: StepResult, suffix: str = "") -> None:
        # The token is committed no later than a step.
        self._see(self.label + suffix, (result.fence, result.number), self._token.value)
        self.execution.results[self.label + suffix] = self._channel.log.steps[result.number - 1].call
        self._last_step_number = result.number
        if self.script.actions[self.index] == "parallel":
            self._note_kept(suffix)
        if result.staged:
            self.execution.staged.append(TaskId(result.staged))

    def see_child(self, result: dict[str, int], suffix: str = "") -> None:
        self._see(self.label + suffix, (result["fence"], 0))
        self.execution.results[self.label + suffix] = self.execution.children[self.label + suffix]

    def see_signal(self, value: int) -> None:
        self.execution.signals.append(value)
        self._note_kept()
        self._see(self.label, value=value)

    def serve(self, request: workflows.UpdateRequest[int, str], *, runs_step: bool = False) -> None:
        self.execution.served[self.index] = request.value
        self._note_kept()
        self._see(self.label, value=request.value)
        if runs_step:
            self.see_step(work(*self.describe_step("handle", READ_STEP)), READ_STEP)
        served_index.set(self.index)
        request.reply(self.label)

    def see_timer(self, started_ms: int) -> None:
        self._see(self.label)
        self.execution.sleeps_ms.append(self.execution.seen[-1].now_ms - started_ms)

    @contextlib.contextmanager
    def reporting_errors(self) -> Iterator[None]:
        """Make a call after the error, if the script says so. A retry then needs a choice."""
        try:
            yield
        except Exception:
            if self.script.reports_error:
                work(REPORT_STEP + self.execution.task, "report", 0.0, False)
            raise

    def finish(self) -> dict[str, int]:
        """Return a result that names its attempt, like that of a simulated task."""
        self.execution.has_returned = True
        return {"fence": self._note_attempt()}


@workflows.workflow(SYNC_WORKFLOW)
def run_script(script: WorkflowScript, token: Token, data: bytes = b"") -> dict[str, int]:
    performer = _Performer(script, token, data, is_async=False)
    with performer.reporting_errors(), workflows.saga() if script.is_saga else contextlib.nullcontext():
        performer.run_changed_code()
        for action in performer.iterate():
            _perform(performer, action)
    return performer.finish()


def _perform(performer: _Performer, action: WorkflowAction) -> None:
    if action in ("step", "stage"):
        performer.see_step(work(*performer.describe_step(action)))
    elif action == "sleep":
        started_ms = performer.now_ms()
        workflows.sleep(performer.script.run_s)
        performer.see_timer(started_ms)
    elif action == "long_sleep":
        workflows.sleep(FOREVER_S)
    elif action == "deadlock":
        with contextlib.suppress(ThrottleDeadlockError):
            performer.submit(action).result()
    elif action == "signal":
        performer.see_signal(number.get())
    elif action == "serve":
        with contextlib.suppress(TimeoutError):
            performer.serve(item.get(performer.script.run_s))
    elif action == "handle":
        _handle(performer)
    elif action == "send":
        _send(performer)
    elif action == "race":
        _race(performer)
    elif action == "parallel":
        handles = {suffix: performer.submit("child", suffix) for suffix in "ab"}
        performer.see_step(irreversible(*performer.describe_step(action)))
        for suffix, handle in handles.items():
            performer.see_child(handle.result(), suffix)
    else:
        performer.see_child(performer.submit(action).result())


def _handle(performer: _Performer) -> None:
    try:
        next(as_completed([item], timeout=performer.script.run_s))
    except TimeoutError:
        return
    performer.see_step(work(*performer.describe_step("handle")))
    performer.serve(item.get(), runs_step=True)


def _send(performer: _Performer) -> None:
    run_script.find(key=performer.script.key)
    child = performer.submit("send")
    with contextlib.suppress(ConflictError):  # The last signal races with the end of the child.
        for value in (1, 2, 3):
            child.signal(number, value)
    performer.see_child(child.result())


def _race(performer: _Performer) -> None:
    started_ms = performer.now_ms()
    child = performer.submit("race")
    try:
        winner = next(as_completed([child, number], timeout=performer.script.run_s))
    except TimeoutError:
        performer.see_timer(started_ms)
    else:
        if winner is number:
            performer.see_signal(number.get())
        else:
            performer.see_child(child.result())
    child.cancel()


@workflows.workflow(ASYNC_WORKFLOW)
async def run_script_async(script: WorkflowScript, token: Token, data: bytes = b"") -> dict[str, int]:
    performer = _Performer(script, token, data, is_async=True)
    with performer.reporting_errors():
        async with workflows.saga() if script.is_saga else contextlib.nullcontext():
            performer.run_changed_code()
            for action in performer.iterate():
                await _perform_async(performer, action)
    return performer.finish()


async def _perform_async(performer: _Performer, action: WorkflowAction) -> None:
    if action in ("step", "stage") and performer.index % 3 == 2:
        performer.see_step(work(*performer.describe_step(action)))
    elif action in ("step", "stage"):
        await _await_step(performer, action)
    elif action == "sleep":
        started_ms = performer.now_ms()
        await asyncio.sleep(performer.script.run_s)
        performer.see_timer(started_ms)
    elif action == "long_sleep":
        await asyncio.sleep(FOREVER_S)
    elif action == "deadlock":
        with contextlib.suppress(ThrottleDeadlockError):
            await performer.submit(action)
    elif action == "signal":
        performer.see_signal(await number)
    elif action == "serve":
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(performer.script.run_s):
                performer.serve(await item)
    elif action == "handle":
        await _handle_async(performer)
    elif action == "send":
        await _send_async(performer)
    elif action == "race":
        await _race_async(performer)
    elif action == "parallel":
        steps = [_await_step(performer, action, suffix) for suffix in "ab"]
        await asyncio.gather(*steps, _await_child(performer, "child"))
    else:
        await _await_child(performer, action)


async def _await_step(performer: _Performer, action: WorkflowAction, suffix: str = "") -> None:
    step = irreversible_async if action == "parallel" else work_async
    performer.see_step(await step(*performer.describe_step(action, suffix)), suffix)


async def _await_child(performer: _Performer, action: WorkflowAction) -> None:
    performer.see_child(await performer.submit(action))


async def _handle_async(performer: _Performer) -> None:
    try:
        await anext(aiter(as_completed([item], timeout=performer.script.run_s)))
    except TimeoutError:
        return
    await _await_step(performer, "handle")
    performer.serve(await item, runs_step=True)


async def _send_async(performer: _Performer) -> None:
    await run_script_async.afind(key=performer.script.key)
    child = performer.submit("send")
    with contextlib.suppress(ConflictError):
        await asyncio.gather(*[child.signal(number, value) for value in (1, 2, 3)])
    performer.see_child(await child)


async def _race_async(performer: _Performer) -> None:
    started_ms = performer.now_ms()
    child = performer.submit("race")
    try:
        winner = await anext(aiter(as_completed([child, number], timeout=performer.script.run_s)))
    except TimeoutError:
        performer.see_timer(started_ms)
    else:
        if winner is number:
            performer.see_signal(await number)
        else:
            performer.see_child(await child)
    child.cancel()


for _child in (simulated_task, run_script, run_script_async):
    _child.compensation(undo_child)


# --- Workers ---


class _ReplayPolicy(WorkflowMonitor):
    """Forgets each divergence, because a scenario diverges on purpose and the checkers judge the outcomes."""

    def __init__(self, *, forces_replays: bool) -> None:
        super().__init__(lambda _task: None, set, lambda _task: [])
        self.forces_replays = forces_replays

    def record(self, attempt: Attempt, outcome: AttemptOutcome) -> None:
        super().record(attempt, outcome)
        self.diverged.clear()


def _is_unrelated_to_scripts(record: logging.LogRecord) -> bool:
    return _CHANNEL.get(None) is None and not any(argument in WORKFLOWS for argument in record.args or ())


def serve_scripts(world: World) -> WorkflowWorkersFactory:
    """Return the function that creates the workflow workers of each process in a simulation."""
    logging.getLogger("quorate.worker").addFilter(_is_unrelated_to_scripts)  # Scripts fail all the time.
    registry = HandlerRegistry([run_script, run_script_async])
    crashes = CrashPoints(world)
    policy = _ReplayPolicy(forces_replays=not world.conditions.workflow_cache)

    def create_workers(process: SimProcess) -> LockstepWorkers:
        variables = contextvars.Context()
        variables.run(_CHANNEL.set, process.workflows)
        return LockstepWorkers(process, registry, variables, crashes, policy)

    return create_workers
