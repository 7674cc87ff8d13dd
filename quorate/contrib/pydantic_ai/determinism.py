"""Give an agent's run the clock and the random values of its workflow.

Pydantic AI has hooks for only some of them, so this module wraps the library's other sources.

Invariants:
- The messages of a run, including their timestamps and IDs, are the same in every replay.
- A wrapper calls the original everywhere except in the body of a workflow.
"""

import contextlib
import contextvars
import functools
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from datetime import datetime, timedelta
from random import Random
from types import SimpleNamespace
from typing import Any
from uuid import UUID

from pydantic_ai import _agent_graph, _enqueue, _state_parts, _utils, conversation, conversation_store, messages
from pydantic_ai._model_request_attempts import AttemptStart
from pydantic_ai.durable_exec import replay_scope

from quorate.context import current
from quorate.contrib.pydantic_ai.identity import RunIdentity
from quorate.node.workers.workflows.body import Body
from quorate.node.workers.workflows.loop import ALLOWS_ANYIO
from quorate.tasks import find_workflow


@dataclass(frozen=True)
class RunEnvironment:
    body: Body
    identity: RunIdentity
    generator: Random
    """The source of the library's IDs. It is separate, so that their number does not shift the body's own values."""
    step_variables: contextvars.Context
    """The context variables from before the outermost run. The library's own would let a step change the run."""


ENVIRONMENT = contextvars.ContextVar[RunEnvironment]("quorate_agent_run")


@contextlib.contextmanager
def run_deterministically(body: Body, identity: RunIdentity) -> Iterator[None]:
    """Set up the environment of one run. Synchronous callbacks, such as output validators, run without a thread."""
    context = current()
    outer = ENVIRONMENT.get(None)
    step_variables = contextvars.copy_context() if outer is None else outer.step_variables
    environment = RunEnvironment(body, identity, Random(context.uuid().int), step_variables)
    with contextlib.ExitStack() as stack:
        stack.callback(ENVIRONMENT.reset, ENVIRONMENT.set(environment))
        stack.callback(ALLOWS_ANYIO.reset, ALLOWS_ANYIO.set(True))
        stack.enter_context(_utils.disable_threads())
        stack.enter_context(replay_scope(is_replaying=lambda: body.is_replaying))
        yield


class _AttemptStart(AttemptStart):
    """Times a failed or rejected model request, which the next response lists."""

    def elapsed(self) -> timedelta:
        duration: timedelta = current().now() - self.timestamp
        return duration


class _ClockVariable:
    """Replaces the context variable of the library's clock, so that a body needs no run to get the workflow's."""

    def __init__(self, variable: contextvars.ContextVar[Any]) -> None:
        self._get, self.set, self.reset = variable.get, variable.set, variable.reset

    def get(self) -> Callable[[], datetime] | None:
        clock: Callable[[], datetime] | None = self._get() if find_workflow() is None else current().now
        return clock


def _generate_id() -> UUID:
    environment = ENVIRONMENT.get(None)
    return current().uuid() if environment is None else UUID(int=environment.generator.getrandbits(128), version=4)


def _is_in_body() -> bool:
    return find_workflow() is not None


def _is_in_run() -> bool:
    # A step that the application calls during a run inherits the environment.
    return ENVIRONMENT.get(None) is not None and _is_in_body()


def _replace(owner: object, name: str, replacement: Callable[..., Any], applies: Callable[[], bool]) -> None:
    original = getattr(owner, name)

    @functools.wraps(original, updated=())
    def select(*args: Any, **kwargs: Any) -> Any:
        return (replacement if applies() else original)(*args, **kwargs)

    setattr(owner, name, select)


def replace_sources() -> None:
    """Wrap the functions with which the library generates IDs, measures time and looks up prices."""
    for module in (_agent_graph, _enqueue, _state_parts, conversation, conversation_store, messages):
        _replace(module, "uuid7", _generate_id, _is_in_body)
    _utils.uuid = SimpleNamespace(**vars(_utils.uuid))  # Only the library may get the wrapper.
    _replace(_utils.uuid, "uuid4", _generate_id, _is_in_body)
    _utils._now_utc_clock = _ClockVariable(_utils._now_utc_clock)
    _replace(_agent_graph, "AttemptStart", lambda: _AttemptStart(current().now()), _is_in_run)
    # The step of a request has recorded its cost. A replay may have other prices.
    _replace(_agent_graph, "fill_response_cost", lambda _response: None, _is_in_run)
    # A recorded response arrives at once, so debouncing its events would only depend on the speed of the host.
    group = _utils.group_by_temporal
    _replace(_utils, "group_by_temporal", lambda events, _interval_s: group(events, None), _is_in_run)
