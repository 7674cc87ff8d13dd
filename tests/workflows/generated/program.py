"""A generated program: its workflows, and what clients, operators and faults do to them.

The oracle and the cluster run the same source. Only `quorate` and the names of `Outside` differ between them.
"""

import asyncio
import contextlib
import dataclasses
import enum
import sys
import uuid
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from types import ModuleType
from typing import Any, Literal, NamedTuple

import attrs
import msgspec
import pydantic

from tests.workflows.generated.outside import UndefinedError
from tests.workflows.generated.schemas import Change, Schema
from tests.workflows.generated.statements import (
    Answer,
    Call,
    Function,
    Locked,
    Receive,
    Restart,
    Scope,
    Workflow,
    indent,
    render_block,
    walk,
)

HOUR = 3_600
DAY_HOURS = 24
DEFAULT_TIMEOUT_S = 300
VALUES_PER_HOUR = 10_000
NO_CHANGE = Change()
_IMPORTS = {
    module.__name__: module for module in (asyncio, attrs, contextlib, dataclasses, enum, msgspec, pydantic, uuid)
}


RequestKind = Literal["number", "payment", "job", "cancellation", "forced cancellation", "total timeout"]
ENDINGS: tuple[RequestKind, ...] = ("cancellation", "forced cancellation", "total timeout")


@dataclass(frozen=True)
class Request:
    """A client sends messages to the root workflow or cancels it, or its total timeout expires.

    The requests of one hour are a *burst*. They arrive in order, and before the workflow can react to the first.

    Attributes:
        is_update: Whether a `number` is sent as an update. A `job` always is.
        starts: Whether the message is sent with start.
    """

    hour: int
    kind: RequestKind
    count: int = 1
    is_update: bool = False
    starts: bool = False


class Message(NamedTuple):
    """One item of a burst. Its value is unique in a program."""

    kind: RequestKind
    value: int
    is_update: bool = False
    starts: bool = False


Misconduct = Literal["mutates its arguments", "changes its context", "blocks", "hangs", "shares a semaphore", "crashes"]


@dataclass(frozen=True)
class Hostile:
    """Two hostile workflows run beside the program in an hour."""

    misconduct: Misconduct
    hour: int = 0


@dataclass(frozen=True)
class Crash:
    """A peer crashes `delay_ms` after the run has made the given `Outside.progress`."""

    progress: int
    delay_ms: int = 0
    peer: int = 0
    loses_power: bool = False


@dataclass(frozen=True)
class Upgrade:
    """A compatible release is deployed for good, at a moment that is given as for a crash."""

    progress: int
    change: Change = NO_CHANGE
    delay_ms: int = 0


@dataclass(frozen=True)
class BadDeploy:
    """Incompatible workflows are deployed just before an hour, and are rolled back `seconds` after it.

    The tasks keep their code, as if the deploy had not reached their peers.
    """

    hour: int
    change: Change
    seconds: int = 5


Choice = Literal["failure", "start"] | None


@dataclass(frozen=True)
class Retry:
    """The operator retries the root workflow `delay_s` after a failure, and makes a choice if the cluster needs one.

    Attributes:
        ends_all_outages: Whether the outages that no call has met yet end too.
        tries_calls: Whether the operator first tries to retry the failed call alone.
    """

    delay_s: float = 0
    choice: Choice = None
    ends_all_outages: bool = False
    tries_calls: bool = False


@dataclass(frozen=True)
class Program:
    root: Workflow
    requests: tuple[Request, ...] = ()
    schema: Schema = Schema()  # noqa: RUF009 - it is frozen
    deploy: Upgrade | BadDeploy | None = None
    crashes: tuple[Crash, ...] = ()
    peers: int = 1
    forces_replays: bool = False
    eviction_probability: float = 0
    """The probability that each `Outside.progress` is followed by evictions, both at once and during the next wait."""
    cluster_seed: int = 0
    is_throttled: bool = False
    """Whether the root holds a throttle, for which another workflow and a child that it never awaits have to wait."""
    timeout_s: int = 0
    """The `timeout` of every task and workflow. A limit costs the simulation a wake-up after each attempt."""
    neighbours: tuple["Program", ...] = ()
    """Programs that share the cluster. The faults and the cache mode are those of this program."""
    hostiles: tuple[Hostile, ...] = ()
    retries: tuple[Retry, ...] = ()
    """What the operator does after each failure. With these, `retries.py` checks the run instead of the oracle."""

    @property
    def has_crashes(self) -> bool:
        return bool(self.crashes) or any(each.misconduct == "crashes" for each in self.hostiles)

    def list_bursts(self) -> dict[int, list[Message]]:
        bursts: dict[int, list[Message]] = {}
        for request in self.requests:
            burst = bursts.setdefault(request.hour, [])
            first, is_update = request.hour * VALUES_PER_HOUR + len(burst), request.is_update or request.kind == "job"
            burst += [Message(request.kind, first + each, is_update, request.starts) for each in range(request.count)]
        return bursts

    def list_cache_modes(self) -> list["Program"]:
        """Return this program with the workflow cache on, with evictions, and with the cache off."""
        cached = replace(self, forces_replays=False, eviction_probability=0)
        evicted = replace(cached, eviction_probability=self.eviction_probability or 0.4)
        return [cached, evicted, replace(cached, forces_replays=True)]

    @property
    def workflows(self) -> list[Workflow]:
        return [node for node in walk(self.root) if isinstance(node, Workflow)]

    @property
    def has_generated_default(self) -> bool:
        is_added = self.deploy is not None and self.deploy.change.kind == "new field with a generated default"
        return self.schema.has_token or is_added

    def render(self, change: Change = NO_CHANGE) -> str:
        """Return the source of the first release or, given a change, of the second. `APP` prefixes its handlers."""
        nodes = list(walk(self.root))
        scope = Scope(set(), {}, has_laps=any(isinstance(node, Restart) for node in nodes))
        extra = ["extra: int = 7"] * (change.kind == "new parameter with a default")
        workflows = [line for each in reversed(self.workflows) for line in self._render_workflow(each, scope, extra)]
        lines = [line for each in sorted(scope.functions, key=repr) for line in _render_function(each, extra)]
        lines += [line for declaration in scope.declarations.values() for line in declaration]
        lines.append('number = quorate.Signal("number", int)')
        if any(isinstance(node, Answer) for node in nodes):
            lines.append('job = quorate.Update("job", int, int)')
        if any(isinstance(node, Receive) and node.signal == "payment" for node in nodes):
            lines.append('payment = quorate.Signal("payment", Order)')
        lines += workflows
        uses_types = any("Order" in line or "make(" in line for line in lines)
        return "\n".join(self.schema.render(change) + lines if uses_types else lines)

    def _render_workflow(self, workflow: Workflow, scope: Scope, extra: list[str]) -> list[str]:
        scope = replace(scope, is_async=workflow.is_async)
        nodes = list(walk(workflow.body))
        parameters = ["order: Order"] * workflow.takes_order + ["lap: int = 0"] * scope.has_laps + extra
        body = [f'begin("{workflow.name}"{", lap" * scope.has_laps})']
        if workflow.takes_order:
            body.append(scope.see(workflow.name, "order"))
        elif any(isinstance(node, Call) and node.takes_order for node in nodes):
            if self.has_generated_default:
                raise UndefinedError("a body that creates a generated default is not deterministic")
            body.append("order = make(1)")
        if any(isinstance(node, Locked) for node in nodes):
            body.append("lock = asyncio.Lock()")
        if self.is_throttled and workflow is self.root:
            body.append("submit_with_own_key()")
        body += render_block(workflow.body, scope)
        body.append("return order" if workflow.takes_order else f'return "{workflow.name}"')
        # A restart passes on the latest order.
        body = [line.replace("*arguments, ", "order, " * workflow.takes_order) for line in body]
        result = "Order" if workflow.takes_order else "str"
        return [
            f'@quorate.workflow(APP + ".{workflow.name}", timeout=TIMEOUT)',
            f"{'async ' * workflow.is_async}def {workflow.name}({', '.join(parameters)}) -> {result}:",
            *indent(body),
        ]

    def describe(self) -> str:
        """Return the source, followed by everything else that happens in a run."""
        names = ("peers", "forces_replays", "eviction_probability", "cluster_seed", "is_throttled", "timeout_s")
        settings = ", ".join([f"{name}={getattr(self, name)}" for name in names])
        events = [*self.requests, *self.crashes, *self.hostiles, *self.retries, *filter(None, [self.deploy])]
        neighbours = [f"\n# A neighbour:\n{each.describe()}" for each in self.neighbours]
        return "\n".join([self.render(), "", f"# {settings}", *[f"# {event}" for event in events], *neighbours])


def remove_outages(node: Any) -> Any:
    """Return a program or a part of it as it would run without its outages and its total timeout."""
    if isinstance(node, tuple):
        return tuple([remove_outages(each) for each in node if getattr(each, "kind", "") != "total timeout"])
    if dataclasses.is_dataclass(node) and not isinstance(node, type):
        return replace(node, **{name: remove_outages(value) for name, value in vars(node).items()})
    return "ok" if node == "outage" else node


def _render_function(function: Function, extra: list[str]) -> list[str]:
    parameters = ["label: str", *["order: Order"] * function.takes_order, 'behaviour: str = "ok"', *extra]
    execution = f"execute(label, behaviour{', order' * function.takes_order})"
    body = ["await pause()"] * function.is_async
    if function.returns_order:
        body += [execution, f"return make(int(label[1:]){' + int(order.summary()[0])' * function.takes_order})"]
    else:
        body += [f"return {execution}"]
    result = "Order" if function.returns_order else "str"
    kind, options = ("step", "retry=RETRY") if function.is_step else ("task", "retry=RETRY, timeout=TIMEOUT")
    return [
        f'@quorate.{kind}(APP + ".{function.name}", {options})',
        f"{'async ' * function.is_async}def {function.name}({', '.join(parameters)}) -> {result}:",
        *indent(body),
        *_render_compensation(function, parameters, result),
    ]


def _render_compensation(function: Function, parameters: list[str], result: str) -> list[str]:
    if (undo := function.undo) is None:
        return []
    name = f"undo_{undo.label}"
    is_async = undo.is_step and function.is_async
    kind, options = ("step", "retry=RETRY") if undo.is_step else ("task", "retry=RETRY, timeout=TIMEOUT")
    parameters = [f"result: {result}"] * undo.takes_result + parameters
    argument = "result" if undo.takes_result else "order" if function.takes_order else "label"
    delay = f".options(delay={undo.hours} * HOUR)" if undo.hours and not undo.is_step else ""
    return [
        f'@quorate.{kind}(APP + ".{name}", {options})',
        f"{'async ' * is_async}def {name}({', '.join(parameters)}) -> str:",
        *indent(["await pause()"] * is_async + [f'return execute("{undo.label}", "{undo.behaviour}", {argument})']),
        f"{function.name}.compensation{'_with_result' * undo.takes_result}({name}{delay})",
    ]


@contextlib.contextmanager
def load_module(name: str, source: str, names: Mapping[str, Any]) -> Iterator[ModuleType]:
    """Run the source of a release as a module, which can be imported until the block ends."""
    module = sys.modules[name] = ModuleType(name)
    vars(module).update(_IMPORTS, HOUR=HOUR, **names)
    try:
        exec(compile(source, f"{name}.py", "exec"), vars(module))  # noqa: S102 - the generator wrote it
        yield module
    finally:
        del sys.modules[name]
