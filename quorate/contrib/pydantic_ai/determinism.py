"""Give an agent's run the clock and the random values of its workflow.

Pydantic AI has hooks for only some of them, so this module wraps the library's other sources.

Invariants:
- The messages of a run, including their timestamps and IDs, are the same in every replay.
- A wrapper calls the original everywhere except in the part of a run that a workflow's body executes.
"""

import contextlib
import contextvars
import functools
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from datetime import timedelta
from random import Random
from typing import Any
from uuid import UUID

from pydantic_ai import _agent_graph, _enqueue, _state_parts, _utils, messages
from pydantic_ai._model_request_attempts import AttemptStart
from pydantic_ai.durable_exec import replay_scope

from quorate.context import current
from quorate.node.workers.workflows.body import Body
from quorate.node.workers.workflows.loop import ALLOWS_ANYIO


@dataclass(frozen=True)
class RunEnvironment:
    generator: Random
    """The source of the library's IDs. It is separate, so that their number does not shift the body's own values."""
    step_variables: contextvars.Context
    """The context variables from before the outermost run. The library's own would let a step change the run."""


ENVIRONMENT = contextvars.ContextVar[RunEnvironment]("quorate_agent_run")


@contextlib.contextmanager
def run_deterministically(body: Body) -> Iterator[None]:
    """Set up the environment of one run. Synchronous callbacks, such as output validators, run without a thread."""
    context = current()
    outer = ENVIRONMENT.get(None)
    step_variables = contextvars.copy_context() if outer is None else outer.step_variables
    environment = RunEnvironment(Random(context.uuid().int), step_variables)
    with contextlib.ExitStack() as stack:
        stack.callback(ENVIRONMENT.reset, ENVIRONMENT.set(environment))
        stack.callback(ALLOWS_ANYIO.reset, ALLOWS_ANYIO.set(True))
        stack.enter_context(_utils.disable_threads())
        stack.enter_context(_utils.override_now_utc(context.now))
        stack.enter_context(replay_scope(is_replaying=lambda: body.is_replaying))
        yield


class _AttemptStart(AttemptStart):
    """Times a failed or rejected model request, which the next response lists."""

    def elapsed(self) -> timedelta:
        duration: timedelta = current().now() - self.timestamp
        return duration


def _generate_id() -> UUID:
    return UUID(int=ENVIRONMENT.get().generator.getrandbits(128), version=4)


def _replace_in_runs(owner: object, name: str, replacement: Callable[..., Any]) -> None:
    original = getattr(owner, name)

    @functools.wraps(original, updated=())
    def select(*args: Any, **kwargs: Any) -> Any:
        # A step that the application calls during a run inherits the environment.
        is_in_run = ENVIRONMENT.get(None) is not None and current().workflow is not None
        return (replacement if is_in_run else original)(*args, **kwargs)

    setattr(owner, name, select)


def replace_sources() -> None:
    """Wrap the functions with which the library generates IDs and measures time."""
    for module in (_agent_graph, _enqueue, _state_parts, messages):
        _replace_in_runs(module, "uuid7", _generate_id)
    _replace_in_runs(_agent_graph, "AttemptStart", lambda: _AttemptStart(current().now()))
    # A recorded response arrives at once, so debouncing its events would only depend on the speed of the host.
    group = _utils.group_by_temporal
    _replace_in_runs(_utils, "group_by_temporal", lambda events, _interval_s: group(events, None))
