"""Predict the run of a program, by running its source on plain asyncio with a small model of the workflow guide.

The model has no journal, replay or serialization, and ignores crashes and deploys, because none of them may be visible.

Invariants:
- This module and those that it imports use nothing of Quorate.
- A prediction holds for every order of simultaneous events. Otherwise, `predict` raises `UndefinedError`.
"""

import ast
import asyncio
import contextlib
import contextvars
import functools
import inspect
import itertools
import queue
import sys
import threading
from collections import deque
from collections.abc import Awaitable, Callable, Generator, Iterable, Iterator
from dataclasses import dataclass, replace
from types import ModuleType, SimpleNamespace
from typing import Any, Literal, NamedTuple, NoReturn, Self

from tests.workflows.generated.branches import Branch, Ending, find_branch
from tests.workflows.generated.features import BACKLOG_MIN, IDLE_HOURS_MIN, Feature
from tests.workflows.generated.inbox import Inbox, Letter, Mailbox
from tests.workflows.generated.observation import Intervention, Observation, Prediction
from tests.workflows.generated.outside import (
    Behaviour,
    FlakyError,
    OutageError,
    Outside,
    UndefinedError,
    describe,
    list_leaves,
)
from tests.workflows.generated.program import (
    DAY_HOURS,
    ENDINGS,
    HOUR,
    BadDeploy,
    Message,
    Program,
    load_module,
    remove_outages,
)
from tests.workflows.generated.statements import Parallel, Work, walk
from tests.workflows.generated.timeline import Event, Timeline, explore

AFTERLIFE_HOURS_MAX = 4 * DAY_HOURS
"""How long a program may go on after its root has ended. The history keeps the root for seven days."""
WORKING_RUNS_MAX = 2
"""How many workflows of a program may run a long step at once. Each takes one of the few slots of a simulated peer."""


def predict(program: Program) -> Prediction:
    """Return the right outcome of a program, or raise `UndefinedError`.

    For a program with `retries`, this is the outcome without its outages.
    """
    if program.retries:
        program = remove_outages(program)
    with load_module("generated_oracle", _mark_finally_blocks(program.render()), _GLOBALS) as module:
        prediction = _predict_all_orders(program, module, None)
        retry = next((each for each in prediction.interventions if each.kind == "retry"), None)
        if retry is not None:
            prediction = _predict_all_orders(program, module, retry)
    if isinstance(program.deploy, BadDeploy) and program.deploy.hour in prediction.fragile_hours:
        raise UndefinedError("incompatible code would produce values")
    if any(crash.progress > prediction.crashable_progress for crash in program.crashes):
        raise UndefinedError("a crash would repeat a long step")
    has_long_steps = any(isinstance(node, Work) for node in walk(program.neighbours))
    if any(each.misconduct == "crashes" for each in program.hostiles):
        has_long_steps = any(isinstance(node, Work) for node in walk(program))
    if program.has_crashes and has_long_steps:
        raise UndefinedError("a crash could repeat a long step")
    return prediction


def _mark_finally_blocks(source: str) -> str:
    tree = ast.parse(source)
    for node in ast.walk(tree):
        if isinstance(node, ast.Try | ast.TryStar) and node.finalbody:
            marker = ast.withitem(ast.parse("in_finally()", mode="eval").body)
            node.finalbody = [ast.With([marker], node.finalbody, lineno=0)]
    return ast.unparse(tree)


@contextlib.contextmanager
def _in_finally() -> Iterator[None]:
    owner = find_branch() or _RUN.get().main
    owner.finally_depth += 1
    try:
        yield
    finally:
        owner.finally_depth -= 1


def _predict_all_orders(program: Program, module: ModuleType, retry: Intervention | None) -> Prediction:
    runs = explore(lambda choose: World(module, Timeline(choose), retry).run(program))
    prediction = next(runs)
    for other in runs:
        if other != prediction:
            raise UndefinedError("the outcome depends on the order of simultaneous events")
        prediction.merge(other)
    return prediction


class World:
    """One run of a program. If `retry` is given, that call runs again in place, as if nothing else had noticed."""

    current: "World"

    def __init__(self, module: ModuleType, loop: Timeline, retry: Intervention | None) -> None:
        self.loop = loop
        self.outside = Outside()
        self.calls: list[Call] = []
        self.runs: list[Run] = []
        self.interventions: list[Intervention] = []
        self.fragile_hours: set[int] = set()
        self.busy_hours: set[int] = set()
        self.published: dict[int | None, dict[str, Any]] = {None: {}}
        self.publications: list[tuple[str, str]] = []
        self.inbox = Inbox(loop)
        self.burst: deque[Message] = deque()
        """The requests of this hour that the cluster has accepted, and that the root workflow has not seen yet."""
        self.features: set[Feature] = set()
        self.timeout_s = 0
        self.is_over = False
        self.branch_numbers = itertools.count()
        self._module = module
        self._endings: list[Ending] = []
        self._retry = retry
        self._rejected: list[int] = []
        self._passed_on: list[int] = []
        self._end_hour: int | None = None
        self._total_timeout: tuple[Event, list[Message]] | None = None
        self._published_at_answer: dict[int, int] = {}
        self._first_long_hour: int | None = None
        self._crashable_progress = 0
        self._problems: list[str] = []
        self._outages: list[Outage] = []

    def reject(self, problem: str) -> None:
        """Discard the program. An exception would not do, because the program could catch it."""
        if not self.is_over:
            self._problems.append(problem)

    def mark_fragile(self) -> None:
        self.fragile_hours.add(self.loop.hour)

    def note(self, feature: Feature) -> None:
        if self._end_hour is None:
            self.features.add(feature)

    def run(self, program: Program) -> Prediction:
        World.current, loop = self, self.loop
        vars(self._module).update(self.outside.list_globals(), see=self._see)
        # No other workflow or step can notice what these two do.
        vars(self._module).update(submit_with_own_key=lambda: None, change_context=lambda: None)
        loop.on_idle, self.timeout_s = self._on_idle, program.timeout_s
        # A `TaskGroup` cancels its tasks in the order of their hashes, on which the outcome must not depend.
        has_group = any(isinstance(node, Parallel) and node.how == "group" for node in walk(program.root))
        if has_group and loop.choose(2):
            self.branch_numbers = itertools.count(2**20 - 1, -1)
        loop.set_exception_handler(lambda *_: None)
        loop.set_task_factory(_create_branch)
        arguments = (self._module.make(2),) if program.root.takes_order else ()
        root = Call(getattr(self._module, program.root.name), arguments, None)
        bursts = program.list_bursts()
        for hour, burst in bursts.items():
            event = loop.after(hour, functools.partial(self._accept, burst))
            if any(message.kind == "total timeout" for message in burst):
                self._total_timeout = event, burst
        try:
            loop.run_forever()
            return self._conclude(root, bursts)
        finally:
            self._close()

    def _see(self, label: str, value: Any, lap: int = 0) -> Any:
        branch = find_branch()
        # Before Python 3.12, `asyncio.wait_for` drops a cancellation if its result is ready.
        is_outside_cleanup = sys.exception() is None
        if branch is not None and branch.cancelling() and (isinstance(value, Exception) or is_outside_cleanup):
            branch.has_survived = True
        return self.outside.see(label, value, lap)

    def begin(self, ending: Ending) -> None:
        self._endings.append(ending)

    async def end(self, ending: Ending) -> None:
        self.begin(ending)
        await _wait(ending.finished)

    def _on_idle(self) -> bool:
        if self._first_long_hour in (None, self.loop.hour):
            self._crashable_progress = self.outside.progress
        if self._advance_endings():
            return True
        if not self.burst:
            return False
        self._deliver(self.burst.popleft())
        return True

    def _advance_endings(self) -> bool:
        for run in self.runs:
            for branch in (run.main, *run.branches):
                branch.is_guarded = branch.spares_children = False
                branch.forget_cleanup()
        has_acted = any(ending.act() for ending in self._endings)
        self._endings = [ending for ending in self._endings if not ending.finished.done()]
        return has_acted

    def _conclude(self, root: "Call", bursts: dict[int, list[Message]]) -> Prediction:
        is_provisional = self._retry is None and any(each.kind == "retry" for each in self.interventions)
        if self._end_hour is not None and self.loop.hour > self._end_hour + AFTERLIFE_HOURS_MAX and not is_provisional:
            self.reject("the root may have left the history")
        if self._endings:
            self.reject("a branch never ends")
        if any(each.is_ending and each.has_survived for run in self.runs for each in (run.main, *run.branches)):
            self.reject("a branch that has to end catches an error during its cleanup")
        if self._problems:
            raise UndefinedError(self._problems[0])
        assert root.run is not None
        state, value = root.outcome or ("deadlocked" if root.run.is_deadlocked else "waiting", None)
        observation = Observation.collect((state, describe(value)), self.outside, self._rejected)
        observation.published = dict(self.published)
        if "unexpected" in repr(observation):
            raise UndefinedError("the program has an error that it does not raise deliberately")
        effects = list(observation.effects)
        order = {(first, second) for number, first in enumerate(effects) for second in effects[number + 1 :]}
        life = sorted(hour for hour in self.loop.active_hours if self._end_hour is None or hour <= self._end_hour)
        if any(later - hour >= IDLE_HOURS_MIN for hour, later in itertools.pairwise(life)):
            self.features.add("idle days")
        return Prediction(
            observation,
            list(self.interventions),
            dict(self.inbox.outcomes),
            self._passed_on,
            order,
            set(self.loop.active_hours),
            set(self.fragile_hours),
            set(self.busy_hours),
            self.outside.progress,
            self._crashable_progress,
            self._find_replaced(bursts),
            self._end_hour,
            set(self.features),
        )

    def _find_replaced(self, bursts: dict[int, list[Message]]) -> dict[int, set[tuple[str, str]]]:
        replaced = {}
        for hour, burst in bursts.items():
            update = next((message.value for message in burst if message.is_update), None)
            if update in self._published_at_answer and self.inbox.outcomes[update].hour == hour:
                count = self._published_at_answer[update]
                earlier, later = self.publications[:count], self.publications[count:]
                unset = {(name, repr(None)) for name, _ in earlier}
                replaced[update] = unset.union(earlier).difference(dict(earlier).items(), later)
        return replaced

    def _close(self) -> None:
        self.is_over = True
        while tasks := asyncio.all_tasks(self.loop):
            for task in tasks:
                task.cancel()
            self.loop.stop()
            self.loop.run_forever()
        self.loop.close()

    # --- Requests of clients ---

    def _accept(self, burst: list[Message]) -> None:
        root = self.calls[0]
        if root.outcome is not None:
            self._rejected += [message.value for message in burst if message.kind not in ENDINGS]
            return
        assert root.run is not None
        is_forced = any(message.kind == "forced cancellation" for message in burst)
        if len(burst) > 1 and (is_forced or root.run.list_long_steps() or self.loop.list_due_events()):
            self.reject("something else can happen between the requests of a burst")
        if len(burst) >= BACKLOG_MIN:
            self.note("backlog")
        if any(message.starts for message in burst):
            self.note("signal with start")
            self.mark_fragile()  # A faulty release rightly rejects a submission with the arguments of the first.
        self.burst.extend(burst)

    def _deliver(self, message: Message) -> None:
        root = self.calls[0]
        assert root.run is not None
        if message.kind not in ENDINGS:
            self.inbox.put(message, self._module.make(message.value) if message.kind == "payment" else message.value)
        elif root.outcome is not None:
            self.reject("a workflow ends before it has seen its cancellation")
        elif message.kind == "forced cancellation":
            self.note("forced cancellation")
            root.run.terminate()
        else:
            self.note("total timeout" if message.kind == "total timeout" else "cancellation")
            root.run.cancel("timed out" if message.kind == "total timeout" else "cancelled")

    def deliver_backlog(self) -> None:
        """Deliver the messages of the burst up to a cancellation, which a new run can read without waiting."""
        while self.burst and self.burst[0].kind not in ENDINGS:
            self._deliver(self.burst.popleft())

    def answer(self, update: int, state: str, reply: Any = None) -> None:
        if self.inbox.answer(update, state, reply):
            self._published_at_answer[update] = len(self.publications)

    def end_root(self) -> None:
        self.deliver_backlog()
        self._passed_on, self._end_hour = self.inbox.end_workflow(), self.loop.hour

    def begin_long_step(self) -> None:
        self.mark_fragile()  # The attempt keeps its code for hours.
        if self._first_long_hour is None:
            self._first_long_hour = self.loop.hour
        if sum(bool(run.list_long_steps()) for run in self.runs) > WORKING_RUNS_MAX:
            self.reject("long steps could take all slots")

    # --- Retrying a failed workflow ---

    def count_actions(self) -> int:
        return len(self.outside.seen) + len(self.outside.drawn) + sum(run.actions for run in self.runs)

    def handle_outage(self, call: "Call") -> bool:
        """Note the outage of a call, and return whether the call has started again instead of failing."""
        if self._retry is None or self._outages or call.label != self._retry.label:
            waiting = [each for each in self.calls if each.outcome is None and each not in call.list_ancestors()]
            has_workflows = any(each.function.kind == "workflow" or isinstance(each, LongStep) for each in waiting)
            repeats_others = any(each.is_repeatable for each in self.calls if each is not call)
            is_simple = not (has_workflows or repeats_others or self.loop.list_due_events())
            self._outages.append(Outage(call, self.loop.hour, self.count_actions(), is_simple))
            return False
        self._outages.append(Outage(call, self.loop.hour, 0, is_simple=False))
        self.outside.repaired.add(call.label)
        self.intervene(self._retry)
        self._resume_root()
        call.schedule(0)
        return True

    def _resume_root(self) -> None:
        """Apply what the failure of the root and its retry change for its clients."""
        self.note("retry")
        if self.inbox.end_workflow():
            self.reject("the next run has taken the unique key of a failed workflow")
        if self._total_timeout is not None:
            event, burst = self._total_timeout
            event.handle.cancel()
            self.loop.after(event.hour, functools.partial(self._accept, burst))
            if len(burst) > 1 or event.hour <= self.loop.hour:
                self.reject("a retry moves a total timeout out of its burst")

    def consider_retry(self, root: "Call", error: BaseException) -> None:
        """Let the operator retry a workflow that the first outage has failed, if the guide says what happens then."""
        if self._retry is not None or len(self._outages) != 1:
            return
        outage = self._outages[0]
        if [getattr(leaf, "label", "") for leaf in list_leaves(error)] != [outage.call.label]:
            return
        if outage.is_simple and (outage.hour, outage.actions) == (self.loop.hour, self.count_actions()):
            self.intervene(Intervention(self.loop.hour, "retry", root.label, outage.call.label))

    def intervene(self, intervention: Intervention) -> None:
        self.interventions.append(intervention)
        self.mark_fragile()


class Outage(NamedTuple):
    call: "Call"
    hour: int
    actions: int
    is_simple: bool
    """Whether only delayed tasks, timers and signals were pending when it happened, and no other call is repeatable."""


# --- Tasks, steps and child workflows ---


@dataclass(frozen=True)
class Function:
    """A function that is decorated as a task, a step or a workflow."""

    kind: str
    function: Callable[..., Any]
    delay_hours: int = 0
    timeout_s: int | None = None

    def options(self, delay: int) -> Self:
        return replace(self, delay_hours=delay // HOUR)

    def compensation(self, other: "Function", *, takes_result: bool = False) -> None:
        vars(self.function)["compensation"] = other, takes_result

    def compensation_with_result(self, other: "Function") -> None:
        self.compensation(other, takes_result=True)

    def find(self, key: str) -> Any:
        return _call_external("find", lambda: SimpleNamespace(signal=functools.partial(_signal_root, f"key={key}")))

    afind = find

    def submit(self, *arguments: Any) -> "Call":
        return (LongStep if self.function.__name__.startswith("work_") else Call)(self, arguments, _RUN.get())

    def __call__(self, *arguments: Any) -> Any:
        run = _RUN.get()

        async def call() -> Any:
            return await self.submit(*arguments)

        if not run.is_async:
            return run.block(self.submit(*arguments))  # Only this thread knows the enclosing sagas.
        if inspect.iscoroutinefunction(self.function):
            return call()
        if World.current.loop.list_due_events() or World.current.burst:
            World.current.reject("an event is due while a step blocks the event loop")
        return self.submit(*arguments).execute_now()


class Call:
    """A call and its handle. `outcome` is set when it ends, and `delivered` when its workflow learns of that."""

    def __init__(
        self, function: Function, arguments: tuple[Any, ...], parent: "Run | None", *, compensates: bool = False
    ) -> None:
        self.world = world = World.current
        if world.is_over:
            raise asyncio.CancelledError
        if parent is not None and not compensates:
            parent.raise_if_due()
        self.function, self.arguments, self.parent, self.compensates = function, arguments, parent, compensates
        self.label: str = function.function.__name__ if function.kind == "workflow" else arguments[0]
        if compensates:
            self.label = function.function.__name__.removeprefix("undo_")
        self.is_undone = self.is_unwanted = False
        takes_result = vars(function.function).get("compensation", (None, False))[1]
        self.must_finish = takes_result and parent is not None and bool(_SAGAS.get())
        self.number = len(world.calls)
        self.outcome: tuple[str, Any] | None = None
        self.delivered: asyncio.Future[None] = world.loop.create_future()
        self.run: Run | None = None
        self.is_observed = False
        self.is_final = False
        """Whether its workflow has made a further call since it saw the outcome."""
        self.started: list[Any] = []
        self._start: Event | None = None
        self._awaited_steps = [] if parent is None else parent.list_stopping_steps()
        self.waiter: object = None
        """The asyncio task that has cancelled its wait for this call."""
        world.calls.append(self)
        if parent is not None:
            for earlier in parent.calls:
                earlier.is_final = earlier.is_observed
            parent.calls.append(self)
            parent.actions += 1
            for saga in () if compensates else _SAGAS.get():
                saga.calls.append(self)
            if branch := find_branch():
                branch.adopt(self)
        returns_order = hasattr(function.function.__annotations__["return"], "summary")
        if any(hasattr(each, "summary") for each in arguments) or (returns_order and function.kind == "step"):
            world.mark_fragile()
        self.schedule(function.delay_hours)

    @property
    def has_ignored_error(self) -> bool:
        return self.outcome is not None and self.outcome[0] != "succeeded" and not self.is_observed

    @property
    def is_repeatable(self) -> bool:
        """Whether a retry of its workflow may run it again. A timer makes an error final too, but is not counted."""
        if self.outcome is None or self.outcome[0] != "failed" or self.compensates:
            return self.has_ignored_error
        return not self.is_final

    def list_ancestors(self) -> list["Call"]:
        return [self] if self.parent is None else [self, *self.parent.call.list_ancestors()]

    def schedule(self, hours: int) -> None:
        """Start the call, or repeat it. A call that is repeated has already waited for its delay."""
        self.outcome = None
        self.delivered = self.world.loop.create_future() if self.delivered.done() else self.delivered
        if self.function.function.__name__ != "hang":  # That step runs until it is cancelled.
            self._start = self.world.loop.after(hours, self._begin)

    def _begin(self) -> None:
        self._start = None
        if self.parent is not None and any(step.is_stopping for step in self._awaited_steps):
            self.parent.postponed.append(self)
        elif self.function.kind == "workflow":
            self.run = Run(self)
        else:
            self._execute()

    def execute_now(self) -> Any:
        while self._start is not None:
            self._start.handle.cancel()
            self._begin()
        return self._unwrap()

    def _execute(self) -> None:
        token = _CALL_ID.set(str(self.number))
        try:
            self.end("succeeded", _run_to_end(self.function.function, self.arguments))
        except FlakyError:
            self._execute()
        except OutageError as error:
            if self.compensates or not self.world.handle_outage(self):
                self.end("failed", error)
        except Exception as error:  # noqa: BLE001 - the workflow receives it
            self.end("failed", error)
        finally:
            _CALL_ID.reset(token)

    def end(self, state: str, value: Any) -> None:
        self.outcome = state, value
        if self.label == "signal" and self.parent is self.world.calls[0].run:
            # A workflow that signals itself sees two events: first the signal, and then the end of its call.
            self.world.loop.after(0, self._deliver)
        else:
            self._deliver()
        if self.parent is None:
            self.world.end_root()
        if self.parent is None and state == "failed":
            self.world.consider_retry(self, value)

    def _deliver(self) -> None:
        if self.parent is None or not self.parent.is_terminated:
            self.delivered.set_result(None)

    def cancel(self) -> None:
        if self.outcome is not None or self.world.is_over:
            return
        if self.run is not None:
            self.world.loop.after(0, self.run.cancel)
            return
        self.is_unwanted = self.must_finish
        if self.must_finish and self.function.kind == "step":
            self.world.reject("a step whose result a saga needs is cancelled before it has started")
        if self._start is not None:
            if self._start.hour == self.world.loop.hour:
                self.world.reject("a call is cancelled while it may be running")
            self._start.handle.cancel()
        self.outcome = "cancelled", None
        self.world.loop.after(0, self._deliver)

    def _unwrap(self) -> Any:
        assert self.outcome is not None
        self.is_observed = True
        state, value = self.outcome
        if state == "cancelled":
            raise RuntimeError("the call was cancelled")
        if state == "failed":
            raise value
        return value

    def __await__(self) -> Generator[Any, None, Any]:
        try:
            yield from _wait(self.delivered).__await__()
        except asyncio.CancelledError:
            self.is_observed, self.waiter = True, asyncio.current_task()
            branch = find_branch()
            if branch is None or not branch.spares_children or self.function.kind == "step":
                self.cancel()
            raise
        return self._unwrap()

    def result(self, timeout: float | None = None) -> Any:
        return gather([self], timeout)[0]


class LongStep(Call):
    """A step that runs for hours. Its call ends only when it has stopped."""

    _end: Event | None = None
    is_stopping = False
    _start_hour = 0

    @property
    def is_running(self) -> bool:
        return self._end is not None

    def _execute(self) -> None:
        world, hours = self.world, self.arguments[1]
        timeout_s = world.timeout_s if self.function.timeout_s is None else self.function.timeout_s
        timeout_hours = timeout_s // HOUR
        if timeout_s % HOUR or timeout_hours == hours:
            world.reject("a long step times out within an hour, or just when it ends")
        self._take_effect("started")
        self._start_hour = world.loop.hour
        if 0 < timeout_hours < hours:
            self._end = world.loop.after(timeout_hours, self._time_out)
        else:
            self._end = world.loop.after(hours, self._succeed)
        world.busy_hours.update(range(self._start_hour + 1, self._end.hour))
        world.begin_long_step()

    def _take_effect(self, phase: str) -> str:
        return self.world.outside.execute(f"{self.number} {phase}", f"{self.label} {phase}", "ok", None)

    def _succeed(self) -> None:
        self._end = None
        self.end("succeeded", self._take_effect("ended"))

    def _time_out(self) -> None:
        self._end = None
        self._take_effect("stopped")
        self.world.note("step timeout")
        self.end("failed", TimeoutError())

    def cancel(self) -> None:
        if self._end is None or self.world.is_over:
            super().cancel()
            return
        assert self.parent is not None
        if self.must_finish and self.parent.call.outcome is None:
            self.is_unwanted = True
            if self.world.loop.hour == self._start_hour:
                self.world.reject("a long step is cancelled while it may be starting or ending")
            return
        if self.world.loop.hour in (self._start_hour, self._end.hour):
            self.world.reject("a long step is cancelled while it may be starting or ending")
        self._end.handle.cancel()
        self._end, self.outcome, self.is_stopping = None, ("cancelled", None), True
        self.world.loop.after(0, self._stop)

    def _stop(self) -> None:
        assert self.parent is not None
        self._take_effect("stopped")
        self.is_stopping = False
        self._deliver()
        while self.parent.postponed:
            call = self.parent.postponed.pop(0)
            if call.outcome is None:
                call.schedule(0)


async def _wait(future: "asyncio.Future[Any]") -> None:
    """Wait for a future without cancelling it, and in as many iterations of the event loop as for a plain `await`."""
    if World.current.is_over:
        raise asyncio.CancelledError
    if future.done():
        return
    waiter = World.current.loop.create_future()
    future.add_done_callback(lambda _: None if waiter.done() else waiter.set_result(None))
    await waiter


def _run_to_end(function: Callable[..., Any], arguments: tuple[Any, ...]) -> Any:
    value = function(*arguments)
    if not inspect.iscoroutine(value):
        return value
    try:
        value.send(None)
    except StopIteration as end:
        return end.value
    raise AssertionError("a task of the oracle cannot wait")


# --- Workflows ---


class Cancelled(BaseException):
    pass


class Restarted(BaseException):
    pass


class Run:
    """One execution of a workflow's function, from its start or restart to its end."""

    def __init__(self, call: Call) -> None:
        self.call, self.world = call, call.world
        self.is_async = inspect.iscoroutinefunction(call.function.function)
        self.calls: list[Call] = []
        self.branches: list[Branch] = []
        self.actions = 0
        """The number of calls and waits that the function has begun."""
        self.is_held = False
        self.is_cancelled = False
        self.is_terminated = False
        """Whether a forced cancellation has ended the workflow. Its function then waits forever."""
        self.has_read = False
        self.readers = 0
        """The number of branches that wait for a message."""
        self.postponed: list[Call] = []
        """The calls that wait for a cancelled step to stop."""
        self._cancelled_state = "cancelled"
        self._is_cancellation_due = False
        """Whether a synchronous function was cancelled in a `finally` block, and has not been interrupted yet."""
        self._requests: queue.SimpleQueue[Any] = queue.SimpleQueue()
        self._replies: queue.SimpleQueue[Any] = queue.SimpleQueue()
        self.world.runs.append(self)
        context = contextvars.Context()
        context.run(_RUN.set, self)
        body = call.function.function(*call.arguments) if self.is_async else self._run_in_thread()
        self.main = Branch(-1, body, loop=self.world.loop, context=context)
        self._supervisor = asyncio.Task(self._supervise(), loop=self.world.loop)

    def list_stopping_steps(self) -> list[LongStep]:
        """List the steps that must stop before a new call starts, because the calling code may be undoing them."""
        steps = [call for call in self.calls if isinstance(call, LongStep) and call.is_stopping]
        return [step for step in steps if self.is_cancelled or step.waiter is asyncio.current_task()]

    @property
    def is_deadlocked(self) -> bool:
        """Whether nothing could wake a function that is still waiting when no event remains."""
        return self.is_async and not self.readers and all(call.outcome is not None for call in self.calls)

    def list_long_steps(self) -> list[LongStep]:
        return [call for call in self.calls if isinstance(call, LongStep) and call.is_running]

    def cancel(self, state: str = "cancelled") -> None:
        if self.call.run is not self:
            self.call.cancel()
        elif self.is_held or (self.main.done() and self.call.outcome is None):
            self.world.reject("a workflow is cancelled while it is held or its function has ended")
        elif not self.is_async and self.list_long_steps():
            self.world.reject("a workflow is cancelled while it is in the call of a synchronous step")
        elif not self.is_cancelled:
            self.is_cancelled, self._cancelled_state = not self.main.done(), state
            if not self.main.finally_depth:
                self.main.stop()
            elif self.is_async:
                self._stop_after_cleanup(self.main)
            else:
                self._is_cancellation_due = True
        elif state != self._cancelled_state:
            self.world.reject("a workflow is both cancelled and timed out")

    def intercept(self, branch: Branch) -> bool:
        """Return whether a cancellation of a branch comes from that of the workflow, and waits for a cleanup."""
        if not self.is_cancelled or branch.done() or self.world.is_over:
            return False
        is_deliberate = branch.has_met_cancellation or branch.is_part_of_cleanup or not _is_handling_cancellation()
        if is_deliberate and not Branch.is_stopping:
            return False
        branch.has_met_cancellation = True
        if branch.finally_depth and not branch.is_stopped:
            self._stop_after_cleanup(branch)
        return branch.is_stopped or branch.finally_depth > 0

    def _stop_after_cleanup(self, branch: Branch) -> None:
        branch.is_ending = True
        self.world.begin(Ending([branch], ()))

    def raise_if_due(self) -> None:
        if branch := find_branch():
            branch.raise_if_due()
        elif self._is_cancellation_due and not self.main.finally_depth:
            self._is_cancellation_due = False
            raise Cancelled

    def terminate(self) -> None:
        """End the workflow without its cleanup."""
        if self._cancelled_state != "cancelled":
            self.world.reject("a workflow is both cancelled and timed out")
        self.is_terminated = True
        self.world.loop.drop_events(lambda context: context.get(_RUN) is self)
        self._fail("cancelled", None)

    async def _supervise(self) -> None:
        await _wait(self.main)
        error = asyncio.CancelledError() if self.main.cancelled() else self.main.exception()
        has_returned = (error is None or isinstance(error, Restarted)) and not self.is_cancelled
        calls = [] if has_returned else [call for call in self.calls if not call.compensates]
        await self.world.end(Ending(self.branches, calls, spares_children=has_returned))
        if self.is_cancelled:
            self._fail(self._cancelled_state, None)
        elif isinstance(error, Restarted):
            self._mark_if_order(error.args)
            self.world.note("restart")
            self.world.inbox.end_run()
            self.world.deliver_backlog()
            self.call.arguments = error.args
            self.call.run = Run(self.call)
        elif error is not None:
            self._fail("failed", error)
        else:
            self._mark_if_order([self.main.result()])
            self.call.end("succeeded", self.main.result())

    def _mark_if_order(self, values: Iterable[Any]) -> None:
        if any(hasattr(value, "summary") for value in values):
            self.world.mark_fragile()

    def _fail(self, state: str, error: BaseException | None) -> None:
        self.call.end(state, error)
        # A failure spares the children that were started before a restart.
        runs = [self] if state == "failed" else [run for run in self.world.runs if run.call is self.call]
        for run in runs:
            for call in run.calls:
                call.cancel()

    # A synchronous function runs in a thread, and takes turns with the event loop, which does its waiting.

    def block(self, awaitable: Awaitable[Any]) -> Any:
        self._requests.put(awaitable)
        value, error = self._replies.get()
        if error is not None:
            raise error
        return value

    def _interrupt_if_due(self) -> None:
        if self._is_cancellation_due and not self.main.finally_depth:
            self._is_cancellation_due = False
            self.main.stop()

    async def _run_in_thread(self) -> Any:
        def run() -> None:
            try:
                self._requests.put((self.call.function.function(*self.call.arguments), None))
            except BaseException as error:  # noqa: BLE001 - it is raised in the event loop
                self._requests.put((None, error))

        threading.Thread(target=contextvars.copy_context().run, args=[run], daemon=True).start()
        while not isinstance(request := self._requests.get(), tuple):
            # The callback runs only if the request has to wait.
            interruption = self.world.loop.call_soon(self._interrupt_if_due)
            try:
                self._replies.put((await request, None))
            except asyncio.CancelledError:
                self.main.uncancel()  # In Python 3.11.2, a later `asyncio.timeout` would not raise `TimeoutError`.
                self._replies.put((None, Cancelled()))
            except Exception as error:  # noqa: BLE001 - it is raised in the thread
                self._replies.put((None, error))
            interruption.cancel()
        if request[1] is not None:
            raise request[1]
        return request[0]


def _is_handling_cancellation() -> bool:
    error = sys.exception()
    while error is not None and not isinstance(error, asyncio.CancelledError):
        error = error.__context__
    return error is not None


def _create_branch(loop: asyncio.AbstractEventLoop, coroutine: Any, **options: Any) -> Branch:
    branch = Branch(next(World.current.branch_numbers), coroutine, loop=loop, **options)
    branch.intercept = _RUN.get().intercept
    _RUN.get().branches.append(branch)
    for saga in _SAGAS.get():
        saga.branches.append(branch)
    if creator := find_branch():
        creator.adopt(branch)
    return branch


def sleep(seconds: float) -> None:
    run = _RUN.get()
    run.actions += 1
    run.block(asyncio.sleep(seconds))


def restart(*arguments: Any) -> NoReturn:
    world = World.current
    if not _RUN.get().has_read and any(message.kind in ENDINGS for message in world.burst):
        world.reject("a run that has read nothing restarts before it has seen its cancellation")
    raise Restarted(*arguments)


def gather(calls: list[Call], timeout: float | None = None) -> list[Any]:
    async def collect() -> list[Any]:
        results = []
        async with asyncio.timeout(timeout):
            for call in calls:
                await _wait(call.delivered)
                results.append(call._unwrap())
        return results

    return list(_RUN.get().block(collect()))


def as_completed(items: list["Call | Signal"]) -> Iterator["Call | Signal"]:
    """Yield only the first item, which is all that programs use. The calls have just been submitted."""
    run = _RUN.get()
    futures = [item.delivered if isinstance(item, Call) else item.mailbox.arrival for item in items]
    if not any(future.done() for future in futures):
        run.block(asyncio.wait(futures, return_when=asyncio.FIRST_COMPLETED))
    done = [item for item, future in zip(items, futures, strict=True) if future.done()]
    yield min(done, key=lambda item: -1 if isinstance(item, Call) else item.mailbox.letters[0].position)


# --- Signals ---


@dataclass(frozen=True)
class Signal:
    name: str
    kind: type

    @property
    def mailbox(self) -> Mailbox:
        return World.current.inbox.mailboxes[self.name]

    def get(self, timeout: float | None = None) -> Any:
        return _RUN.get().block(self._receive(timeout))

    def __await__(self) -> Generator[Any, None, Any]:
        return self._receive(None).__await__()

    async def _receive(self, seconds: float | None) -> Any:
        world, run = World.current, _RUN.get()
        run.actions += 1
        run.readers += 1
        try:
            async with asyncio.timeout(seconds):
                while not self.mailbox.letters:
                    await _wait(self.mailbox.arrival)
        finally:
            run.readers -= 1
        letter, run.has_read = world.inbox.take(self.name), True
        if self.kind is not int:
            world.mark_fragile()
        if letter.message.is_update:
            world.note("update")
        return self._open(letter)

    def _open(self, letter: Letter) -> Any:
        World.current.answer(letter.message.value, "replied")  # An update that is read as a signal has an empty reply.
        return letter.payload


@dataclass(frozen=True)
class Update(Signal):
    reply_kind: type

    def _open(self, letter: Letter) -> Any:
        def answer(state: str, reply: Any) -> None:
            _RUN.get().actions += 1
            World.current.answer(letter.message.value, state, reply)

        reply, reject = functools.partial(answer, "replied"), functools.partial(answer, "rejected")
        return SimpleNamespace(value=letter.payload, reply=reply, reject=reject)


class ConflictError(Exception):
    pass


def _signal_root(_address: str, _signal: Signal, value: int) -> Any:
    def deliver() -> None:
        if World.current.calls[0].outcome is None:  # Programs ignore the rejection, whose timing is not defined.
            World.current.inbox.put(Message("number", value), value)

    return _call_external("signal", deliver)


def _call_external(label: str, action: Callable[[], Any]) -> Any:
    """Make a lookup or send a signal. It behaves like a step that runs exactly once."""

    async def perform(_label: str) -> Any:
        return action()

    return Function("step", perform)(label)


# --- Published state ---


@dataclass(frozen=True)
class Published:
    name: str
    kind: type

    def set(self, value: Any) -> None:
        _RUN.get().actions += 1  # A retry does not take back what the failure has published.
        world = World.current
        world.published[None] = world.published[world.loop.hour] = world.published[None] | {self.name: value}
        world.publications.append((self.name, repr(value)))
        world.note("published value")


# --- Sagas ---


class Saga:
    def __init__(self) -> None:
        self.calls: list[Call] = []
        self.branches: list[Branch] = []
        self._run = _RUN.get()

    def __enter__(self) -> Self:
        _SAGAS.set((*_SAGAS.get(), self))
        return self

    async def __aenter__(self) -> Self:
        return self.__enter__()

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        due = self._take_due(error)
        if self._leave(error or due):
            self._run.block(self._compensate())
        if due is not None:
            raise due

    async def __aexit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        due = self._take_due(error)
        if self._leave(error or due):
            await self._compensate()
        if due is not None:
            raise due

    def _take_due(self, error: BaseException | None) -> BaseException | None:
        """Return the cancellation that has waited for a `finally` block at the end of a successful saga."""
        try:
            if error is None:
                self._run.raise_if_due()
        except (Cancelled, asyncio.CancelledError) as cancellation:
            return cancellation
        return None

    def _leave(self, error: BaseException | None) -> bool:
        _SAGAS.set(_SAGAS.get()[:-1])
        has_failed = error is not None and not isinstance(error, Restarted)
        if not has_failed and any(call.is_unwanted and not call.delivered.done() for call in self.calls):
            self._run.world.reject("a successful saga waits for a call that it has cancelled")
        if not has_failed and any(call.is_unwanted and isinstance(call, LongStep) for call in self.calls):
            self._run.world.reject("a successful saga undoes a call that it has cancelled")
        return has_failed and not self._run.world.is_over

    async def _compensate(self) -> None:
        """Undo the block. A cancellation that arrives meanwhile is raised afterwards."""
        undoing = asyncio.Task(self._undo(), loop=self._run.world.loop)
        is_cancelled = False
        while not undoing.done() and not self._run.world.is_over:
            try:
                await _wait(undoing)
            except asyncio.CancelledError:
                is_cancelled = True
        if is_cancelled:
            raise asyncio.CancelledError

    async def _undo(self) -> None:
        await self._run.world.end(Ending(self.branches, self.calls))
        for call in self.calls:
            call.cancel()
        for call in self.calls:
            await _wait(call.delivered)
        for undone in self.calls[::-1]:
            assert undone.outcome is not None
            function, takes_result = vars(undone.function.function).get("compensation", (None, False))
            if function is None or undone.is_undone or (takes_result and undone.outcome[0] != "succeeded"):
                continue
            undone.is_undone = True
            arguments = (undone.outcome[1], *undone.arguments) if takes_result else undone.arguments
            call = Call(function, arguments, self._run, compensates=True)
            self._run.world.note("compensation")
            await _wait(call.delivered)
            if call.has_ignored_error and await self._ask_operator(call) == "repeat":
                call.schedule(0)
                await _wait(call.delivered)
            call.is_observed = True

    async def _ask_operator(self, call: Call) -> str:
        world = self._run.world
        if any(run.is_held for run in world.runs):
            world.reject("several compensations wait for the operator")
        assert call.outcome is not None
        kind: Literal["repeat", "skip"] = "repeat" if isinstance(call.outcome[1], OutageError) else "skip"
        self._run.is_held = True
        await asyncio.sleep(1)
        self._run.is_held = False
        if self._run.list_long_steps():
            world.reject("a workflow cannot be held while a step runs")
        world.outside.repaired.add(call.label)
        world.intervene(Intervention(world.loop.hour, kind, self._run.call.label, call.label))
        return kind


# --- What the source of a program sees ---

_RUN = contextvars.ContextVar[Run]("run")
_SAGAS = contextvars.ContextVar[tuple[Saga, ...]]("sagas", default=())
_CALL_ID = contextvars.ContextVar[str]("call_id")


def _declare(kind: str, name: Any, timeout: int | None = None, **_options: object) -> Any:
    return Function(kind, name) if callable(name) else functools.partial(Function, kind, timeout_s=timeout)


def _execute(label: str, behaviour: Behaviour = "ok", argument: Any = None) -> str:
    return World.current.outside.execute(_CALL_ID.get(), label, behaviour, argument)


async def _pause() -> None:
    pass


_CONTEXT = SimpleNamespace(signal=_signal_root, uuid=int, now=int, random=SimpleNamespace(random=int))
_QUORATE = SimpleNamespace(
    **{kind: functools.partial(_declare, kind) for kind in ("task", "step", "workflow")},
    ConflictError=ConflictError,
    Published=Published,
    Signal=Signal,
    Update=Update,
    as_completed=as_completed,
    current=lambda: _CONTEXT,
    gather=gather,
    restart=restart,
    saga=Saga,
    sleep=sleep,
)
_GLOBALS = {
    "quorate": _QUORATE,
    "execute": _execute,
    "pause": _pause,
    "in_finally": _in_finally,
    "APP": "oracle",
    "RETRY": None,
    "ROOT_ADDRESS": "key=oracle",
    "TIMEOUT": None,
}
