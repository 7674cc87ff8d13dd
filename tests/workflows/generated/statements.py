"""The statements of a generated workflow, and their Python source.

Invariants:
- Every statement is a frozen dataclass whose defaults are its simplest form, which is all that the shrinker knows.
- Labels are unique in a program, and every wait is a whole number of hours.
"""

import dataclasses
from abc import ABC, abstractmethod
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Any, Literal, NamedTuple

from tests.workflows.generated.outside import Behaviour, UndefinedError

Shape = Literal["act", "fetch", "send", "amend"]
"""What a task or step does with an `Order`: nothing, return one, take one, or both."""


@dataclass(frozen=True)
class Undo:
    """The compensation of a call. The operator skips a declined one, and repeats one after an outage."""

    label: str
    is_step: bool = False
    takes_result: bool = False
    behaviour: Behaviour = "ok"
    hours: int = 0


class Function(NamedTuple):
    """A task or step that a program declares."""

    shape: Shape
    is_step: bool
    is_async: bool
    undo: Undo | None = None

    @property
    def name(self) -> str:
        suffix = "" if self.undo is None else f"_{self.undo.label}"
        return self.shape + "_step" * self.is_step + "_async" * self.is_async + suffix

    @property
    def takes_order(self) -> bool:
        return self.shape in ("send", "amend")

    @property
    def returns_order(self) -> bool:
        return self.shape in ("fetch", "amend")

    def render_arguments(self, label: str, behaviour: Behaviour) -> str:
        return ", ".join([f'"{label}"'] + ["order"] * self.takes_order + [f'"{behaviour}"'] * (behaviour != "ok"))


@dataclass(frozen=True)
class Scope:
    """Where a statement stands. `functions` and `declarations` collect what the program has to declare."""

    functions: set[Function]
    declarations: dict[str, list[str]]
    has_laps: bool
    is_async: bool = False
    is_branch: bool = False
    counter: str = ""
    """The variable of the enclosing loop."""

    @property
    def prefix(self) -> str:
        return "await " if self.is_async else ""

    def see(self, label: str, expression: str, *, is_order: bool = False) -> str:
        """Return a statement that reports a value. The main function keeps an order for its later calls."""
        target = "order = " if is_order and not self.is_branch else ""
        return f'{target}see("{label}", {expression}{", lap" * self.has_laps})'


class Statement(ABC):
    @abstractmethod
    def render(self, scope: Scope) -> list[str]: ...


Block = tuple[Statement, ...]


def indent(lines: list[str]) -> list[str]:
    return [f"    {line}" for line in lines or ["pass"]]


def render_block(block: Block, scope: Scope) -> list[str]:
    return [line for statement in block for line in statement.render(scope)]


def render_suite(header: str, block: Block, scope: Scope) -> list[str]:
    return [header, *indent(render_block(block, scope))]


def render_branch(name: str, block: Block, scope: Scope) -> list[str]:
    return render_suite(f"async def {name}():", block, replace(scope, is_branch=True))


def walk(node: Any) -> Iterator[Any]:
    """Yield every dataclass in a tree, parents first."""
    if dataclasses.is_dataclass(node):
        yield node
        node = tuple(vars(node).values())
    if isinstance(node, tuple):
        for child in node:
            yield from walk(child)


@dataclass(frozen=True)
class Workflow:
    name: str
    is_async: bool
    body: Block = ()
    takes_order: bool = False
    """Whether it takes and returns an `Order`."""


@dataclass(frozen=True)
class Call(Statement):
    """Call a task, a step or a child workflow.

    Attributes:
        how: `submit` waits for the handle, `start` does not wait, and `call` calls the function itself. A `step` is
            async in an async body, unless it is a `blocking step`.
        hours: The delay of a child.
        timeout_hours: The timeout of a synchronous wait for the handle.
        workflow: The child workflow to call instead of a task.
        undo: The compensation of the task or step.
    """

    label: str
    how: Literal["submit", "start", "call", "step", "blocking step"] = "submit"
    shape: Shape = "act"
    behaviour: Behaviour = "ok"
    hours: int = 0
    timeout_hours: int = 0
    workflow: Workflow | None = None
    undo: Undo | None = None

    @property
    def is_step(self) -> bool:
        return self.how in ("step", "blocking step")

    @property
    def takes_order(self) -> bool:
        return self.workflow.takes_order if self.workflow else self.shape in ("send", "amend")

    @property
    def returns_order(self) -> bool:
        return self.workflow.takes_order if self.workflow else self.shape in ("fetch", "amend")

    def render_call(self, scope: Scope, method: str) -> str:
        if self.workflow is not None:
            name = self.workflow.name
            arguments = ", ".join(["order"] * self.takes_order + ["lap"] * scope.has_laps)
        else:
            function = Function(self.shape, self.is_step, scope.is_async and self.how in ("call", "step"), self.undo)
            scope.functions.add(function)
            name, arguments = function.name, function.render_arguments(self.label, self.behaviour)
        options = f".options(delay={self.hours} * HOUR)" if self.hours and not self.is_step else ""
        return f"{name}{options}{method}({arguments})"

    def render(self, scope: Scope) -> list[str]:
        if self.how == "start":
            return [self.render_call(scope, ".submit")]
        is_other_kind = self.workflow is not None and self.workflow.is_async != scope.is_async
        if self.how == "blocking step":
            expression = self.render_call(scope, "")
        elif self.how != "submit" and not is_other_kind:
            expression = scope.prefix + self.render_call(scope, "")
        elif scope.is_async:
            expression = f"await {self.render_call(scope, '.submit')}"
        else:
            expression = f"{self.render_call(scope, '.submit')}.result({_render_timeout(self.timeout_hours)})"
        return [scope.see(self.label, expression, is_order=self.returns_order)]


def _render_timeout(hours: int) -> str:
    return f"timeout={hours} * HOUR" if hours else ""


@dataclass(frozen=True)
class Sleep(Statement):
    hours: int = 1

    def render(self, scope: Scope) -> list[str]:
        return [f"{'await asyncio' if scope.is_async else 'quorate'}.sleep({self.hours} * HOUR)"]


@dataclass(frozen=True)
class Send(Statement):
    """Send a value of the signal `number` to the root workflow, which may be the sender or may have ended."""

    value: int
    finds_first: bool = False

    def render(self, scope: Scope) -> list[str]:
        if not self.finds_first:
            call = f"quorate.current().signal(ROOT_ADDRESS, number, {self.value})"
        elif scope.is_async:
            call = f"(await main.afind(key=APP)).signal(number, {self.value})"
        else:
            call = f"main.find(key=APP).signal(number, {self.value})"
        return ["try:", *indent([scope.prefix + call]), "except quorate.ConflictError:", *indent([])]


@dataclass(frozen=True)
class Receive(Statement):
    """Wait for the signal `number`, or for the signal `payment`, whose values are orders."""

    label: str
    signal: Literal["number", "payment"] = "number"
    timeout_hours: int = 0

    def render(self, scope: Scope) -> list[str]:
        if not scope.is_async:
            expression = f"{self.signal}.get({_render_timeout(self.timeout_hours)})"
        elif self.timeout_hours:
            expression = f"await asyncio.wait_for({self.signal}, {self.timeout_hours} * HOUR)"
        else:
            expression = f"await {self.signal}"
        return [scope.see(self.label, expression, is_order=self.signal == "payment")]


@dataclass(frozen=True)
class Answer(Statement):
    """Read the update `job`, run the body, and answer.

    If it `races` and the signal `number` has arrived first, it reads that signal and runs `otherwise` instead.
    """

    label: str
    body: Block = ()
    how: Literal["reply", "reject", "ignore"] = "reply"
    races: bool = False
    otherwise: Block = ()

    def render(self, scope: Scope) -> list[str]:
        request = self.label
        answers = {
            "reply": [f"{request}.reply({request}.value + 1)"],
            "reject": [f'{request}.reject("{self.label}")'],
            "ignore": [],
        }
        lines = [
            f"{request} = {'await job' if scope.is_async else 'job.get()'}",
            scope.see(self.label, f"{request}.value"),
            *render_block(self.body, scope),
            *answers[self.how],
        ]
        if not self.races:
            return lines
        signalled = [scope.see(self.label, "number.get()"), *render_block(self.otherwise, scope)]
        return ["if next(quorate.as_completed([number, job])) is number:", *indent(signalled), "else:", *indent(lines)]


@dataclass(frozen=True)
class Work(Statement):
    """Call a step that runs for hours. It has an effect when it starts, and another when it ends or has stopped.

    Attributes:
        timeout_hours: The step's own timeout, where 0 is no limit. With None, it has that of its workflow.
    """

    label: str
    hours: int = 1
    timeout_hours: int | None = None

    def render(self, scope: Scope) -> list[str]:
        name = f"work_{self.label}"
        option = "" if self.timeout_hours is None else f", timeout={self.timeout_hours} * HOUR"
        scope.declarations[name] = [
            f'@quorate.step("{name}"{option})',
            f"{'async ' * scope.is_async}def {name}(label: str, hours: int) -> str:",
            f"    return {'await work_async' if scope.is_async else 'work'}(label, hours)",
        ]
        return [scope.see(self.label, f'{scope.prefix}{name}("{self.label}", {self.hours})')]


@dataclass(frozen=True)
class Inspect(Statement):
    """Read the decimal context and a context variable. If it `meddles`, a step changes its own ones in between."""

    label: str
    meddles: bool = False

    def render(self, scope: Scope) -> list[str]:
        lines = [f'check_context("{self.label}")']
        if not self.meddles:
            return lines
        name = "meddle" + "_async" * scope.is_async
        header = f"{'async ' * scope.is_async}def {name}(label: str) -> None:"
        scope.declarations[name] = ["@quorate.step", header, "    change_context()"]
        return [*lines, f'{scope.prefix}{name}("{self.label}")', *lines]


@dataclass(frozen=True)
class Draw(Statement):
    label: str
    source: Literal["uuid()", "random.random()", "now()"] = "uuid()"

    def render(self, scope: Scope) -> list[str]:
        return [f'draw("{self.label}", quorate.current().{self.source}{", lap" * scope.has_laps})']


@dataclass(frozen=True)
class Publish(Statement):
    label: str
    name: Literal["stage", "note"] = "stage"

    def render(self, scope: Scope) -> list[str]:
        items = ", ".join(filter(None, [f'"{self.label}"', "lap" * scope.has_laps, scope.counter]))
        return [f'quorate.Published("{self.name}", list).set([{items}])']


@dataclass(frozen=True)
class Raise(Statement):
    label: str

    def render(self, scope: Scope) -> list[str]:
        return [f'raise DeclinedError("{self.label}")']


@dataclass(frozen=True)
class Restart(Statement):
    """Restart the root workflow, unless it has already restarted this many times."""

    times: int = 1

    def render(self, scope: Scope) -> list[str]:
        return [f"if lap < {self.times}:", "    quorate.restart(*arguments, lap + 1)"]


@dataclass(frozen=True)
class Loop(Statement):
    label: str
    body: Block = ()
    times: int = 2

    def render(self, scope: Scope) -> list[str]:
        return render_suite(f"for {self.label} in range({self.times}):", self.body, replace(scope, counter=self.label))


@dataclass(frozen=True)
class Try(Statement):
    label: str
    body: Block = ()
    catches: Literal["", "except Exception", "except* ServiceError", "except DeclinedError", "except TimeoutError"] = ""
    handler: Block = ()
    cleanup: Block = ()

    def render(self, scope: Scope) -> list[str]:
        lines = render_suite("try:", self.body, scope)
        if self.catches:
            handler = [scope.see(self.label, "error"), *render_block(self.handler, scope)]
            lines += [f"{self.catches} as error:", *indent(handler)]
        if self.cleanup or not self.catches:
            lines += render_suite("finally:", self.cleanup, scope)
        return lines


@dataclass(frozen=True)
class Saga(Statement):
    label: str
    body: Block = ()

    def render(self, scope: Scope) -> list[str]:
        return render_suite(f"{'async ' * scope.is_async}with quorate.saga():", self.body, scope)


# --- Synchronous bodies only ---


@dataclass(frozen=True)
class FanOut(Statement):
    label: str
    calls: tuple[Call, ...] = ()
    timeout_hours: int = 0

    def render(self, scope: Scope) -> list[str]:
        handles = ", ".join(call.render_call(scope, ".submit") for call in self.calls)
        arguments = ", ".join(filter(None, [f"[{handles}]", _render_timeout(self.timeout_hours)]))
        return [scope.see(self.label, f"quorate.gather({arguments})")]


@dataclass(frozen=True)
class FirstOf(Statement):
    """Race children, and optionally the signal `number`, with `quorate.as_completed`."""

    label: str
    calls: tuple[Call, ...] = ()
    has_signal: bool = False
    cancels_losers: bool = False

    def render(self, scope: Scope) -> list[str]:
        if not self.calls:
            raise UndefinedError("a race has no child")
        handles = ", ".join(call.render_call(scope, ".submit") for call in self.calls)
        lines = [
            f"handles = [{handles}]",
            f"first = next(quorate.as_completed(handles{' + [number]' * self.has_signal}))",
        ]
        if self.cancels_losers:
            lines += ["for handle in handles:", "    handle.cancel()"]
        return [*lines, scope.see(self.label, "number.get() if first is number else first.result()")]


# --- Async bodies only ---


@dataclass(frozen=True)
class Timeout(Statement):
    label: str
    body: Block = ()
    hours: int = 1
    uses_wait_for: bool = False

    def render(self, scope: Scope) -> list[str]:
        if not self.uses_wait_for:
            return render_suite(f"async with asyncio.timeout({self.hours} * HOUR):", self.body, scope)
        wait = f"await asyncio.wait_for({self.label}(), {self.hours} * HOUR)"
        return [*render_branch(self.label, self.body, scope), wait]


@dataclass(frozen=True)
class Interrupt(Statement):
    """Time out a step while it runs. The step would take effect only after a wait that is ten times as long."""

    label: str

    def render(self, scope: Scope) -> list[str]:
        scope.declarations["hang"] = [
            "@quorate.step",
            "async def hang(label: str) -> None:",
            *indent(["await pause(20)", "execute(label)"]),
        ]
        wait = ["async with asyncio.timeout(2):", f'    await hang("{self.label}")']
        return ["with contextlib.suppress(TimeoutError):", *indent(wait)]


@dataclass(frozen=True)
class Parallel(Statement):
    """Run branches concurrently. A `race` leaves its losers running, and a `strict race` cancels them."""

    label: str
    branches: tuple[Block, ...] = ()
    how: Literal["gather", "gather errors", "group", "race", "strict race"] = "gather"

    def render(self, scope: Scope) -> list[str]:
        if not self.branches:
            raise UndefinedError("there is no branch")
        names = [f"{self.label}_{number}" for number in range(len(self.branches))]
        lines = [line for pair in zip(names, self.branches, strict=True) for line in render_branch(*pair, scope)]
        coroutines = ", ".join(f"{name}()" for name in names)
        if self.how == "gather":
            return [*lines, f"await asyncio.gather({coroutines})"]
        if self.how == "gather errors":
            return [*lines, scope.see(self.label, f"await asyncio.gather({coroutines}, return_exceptions=True)")]
        if self.how == "group":
            starts = [f"{self.label}.create_task({name}())" for name in names]
            return [*lines, f"async with asyncio.TaskGroup() as {self.label}:", *indent(starts)]
        lines += [
            f"{self.label} = [asyncio.create_task(each) for each in [{coroutines}]]",
            f"await asyncio.wait({self.label}, return_when=asyncio.FIRST_COMPLETED)",
            scope.see(self.label, f"[task.done() for task in {self.label}]"),
        ]
        return lines + [f"for task in {self.label}:", "    task.cancel()"] * (self.how == "strict race")


@dataclass(frozen=True)
class Background(Statement):
    """Start a branch, run the statements of `meanwhile`, and then leave, cancel or await the branch."""

    label: str
    branch: Block = ()
    meanwhile: Block = ()
    then: Literal["leave", "cancel", "await", "cancel and wait"] = "leave"

    def render(self, scope: Scope) -> list[str]:
        task = f"{self.label}_task"
        endings = {
            "leave": [],
            "cancel": [f"{task}.cancel()"],
            "await": [f"await {task}"],
            "cancel and wait": [f"{task}.cancel()", f"await asyncio.wait([{task}])"],
        }
        return [
            *render_branch(self.label, self.branch, scope),
            f"{task} = asyncio.create_task({self.label}())",
            *render_block(self.meanwhile, scope),
            *endings[self.then],
        ]


@dataclass(frozen=True)
class Locked(Statement):
    """Hold the workflow's one lock."""

    body: Block = ()

    def render(self, scope: Scope) -> list[str]:
        return render_suite("async with lock:", self.body, scope)
