"""The capability that makes an agent durable, and the checks of each run in a workflow's body.

Invariant: a run in a body is either recorded or rejected before its first model request.
"""

import contextlib
import functools
from collections.abc import AsyncIterator, Callable, Mapping
from datetime import datetime
from typing import Any

from pydantic_ai import AbstractConcurrencyLimiter, Agent, UserError, external_events
from pydantic_ai.durable_exec import JSON_CODEC, BaseDurabilityCapability, DurabilityEngineSpec
from pydantic_ai.models import Model

from quorate.context import current
from quorate.contrib.pydantic_ai.cancellation import order_cancellations
from quorate.contrib.pydantic_ai.determinism import ENVIRONMENT, replace_sources, run_deterministically
from quorate.contrib.pydantic_ai.identity import RunIdentity, find_constants
from quorate.contrib.pydantic_ai.outputs import record_output
from quorate.contrib.pydantic_ai.steps import StepBackend, name_step
from quorate.node.workers.workflows.body import Body
from quorate.scheduling.model.outcomes import Fail
from quorate.scheduling.model.task import Retry
from quorate.tasks import find_workflow, parse_retry
from quorate.workflows import patched


class QuorateDurability(BaseDurabilityCapability[Any]):
    """A capability that records each model request and tool call of an agent as a step of the calling workflow.

    Pass it in the `capabilities` of an `Agent`. Outside the body of a workflow, the agent runs as it does without it.

    Args:
        name: The prefix of the steps' names. Defaults to the name of the agent.
        models: Further models by ID, which a run can select with `model=`.
        model_retry: The retry policy of each model request. By default, the first error is raised in the workflow.
            A retry waits at least as long as `Retry-After` asks. Unless the policy has `on`, a permanent error, such
            as HTTP 400, is not retried.
        tool_retry: The retry policy of each tool call, with the same rules. It does not apply to `ModelRetry`, which
            goes to the model.
    """

    engine_spec = DurabilityEngineSpec(
        engine_name="Quorate",
        durable_unit_noun="step",
        durable_container_noun="workflow",
        codec=JSON_CODEC,
        serialization_failure=lambda error: Fail(
            f"the result cannot be recorded: {error!s:.200}; return JSON or a model"
        ),
        toolset_lifecycles={
            "function": "enter-outside-durable",
            "mcp": "enter-outside-durable",
            "dynamic": "enter-never",
        },
        unsupported_runtime_toolset_kinds=frozenset({"function", "mcp", "dynamic"}),
        thread_wakeable_loop=False,
        _records_unit_failures=True,
    )
    _records_wrapper_toolset_leaves = True

    def __init__(
        self,
        *,
        name: str | None = None,
        models: Mapping[str, Model] | None = None,
        model_retry: Retry | None = None,
        tool_retry: Retry | None = None,
    ) -> None:
        super().__init__(name=name, models=models)
        retries = {"model": model_retry, "tool": tool_retry}
        self._retries = {role: None if retry is None else parse_retry(retry) for role, retry in retries.items()}

    def _bind_for_agent(self, agent: Any) -> Any:
        bound = super()._bind_for_agent(agent)
        bound._is_created_in_body = self.in_durable_context
        return bound

    @property
    def in_durable_context(self) -> bool:
        return find_workflow() is not None

    def get_durable_operation_backend(self) -> StepBackend:
        return StepBackend(self.name, self._retries)

    def get_run_clock(self) -> Callable[[], datetime] | None:
        return current().now if self.in_durable_context else None

    def get_wrapper_toolset(self, toolset: Any) -> Any:
        if self.in_durable_context:
            toolset.apply(self._check_toolset)
        return super().get_wrapper_toolset(toolset)

    async def wrap_model_request(self, ctx: Any, *, request_context: Any, handler: Any) -> Any:
        if self.in_durable_context:
            ENVIRONMENT.get().identity.request_context = request_context
        return await super().wrap_model_request(ctx, request_context=request_context, handler=handler)

    async def wrap_output_validate(self, ctx: Any, *, output_context: Any, output: Any, handler: Any) -> Any:
        validated = await handler(output)
        if not self.in_durable_context:
            return validated
        return await record_output(name_step(self.name, "output"), ctx, output, validated, output_context.output_type)

    def _realtime_uncalled_hooks(self) -> Any:
        """Keep a realtime session in a task from warning about the hooks of this class, which only a body needs."""
        return self._realtime_uncalled_hooks_overriding(QuorateDurability)

    def _check_toolset(self, toolset: Any) -> None:
        is_custom = not type(toolset).call_tool.__module__.startswith("pydantic_ai.")
        if is_custom and toolset.id not in self._toolsets_by_id:
            raise UserError(
                f"a workflow cannot record the calls of the toolset {type(toolset).__name__}; "
                "pass `DynamicToolset(lambda ctx: toolset, id=...)` to the agent instead"
            )

    async def _patched(self, patch_id: str) -> bool:
        return patched(patch_id)


def _check_run(agent: Any, body: Body) -> None:
    if body.loop is None:
        raise UserError(f"the workflow {body.handler.name} must be an `async def` function to run an agent")
    if QuorateDurability.from_agent(agent) is None:
        raise UserError(
            f"every replay would repeat the model requests of the agent {agent.name}; "
            "create it with `capabilities=[QuorateDurability()]`, or run it in a step"
        )
    if agent._concurrency_limiter is not None or isinstance(agent._max_tool_concurrency, AbstractConcurrencyLimiter):
        raise UserError(
            f"the agent {agent.name} cannot have `max_concurrency` or a shared limiter, because a replay would "
            "depend on other workflows; use the workflow's `throttle`, or a `ConcurrencyLimitedModel`"
        )


def _wrap_runs() -> None:
    """Wrap `Agent.iter`, which starts every run. A run uses task groups before any hook of a capability encloses it."""
    original = Agent.iter

    @contextlib.asynccontextmanager
    async def run_in_body(agent: Any, body: Body, manager: Any) -> AsyncIterator[Any]:
        _check_run(agent, body)
        constants = find_constants(agent, QuorateDurability.from_agent(agent), body)
        with run_deterministically(body, RunIdentity(constants)):
            async with manager as run:
                yield run

    @functools.wraps(original)
    def iterate(agent: Any, /, *args: Any, **kwargs: Any) -> Any:
        manager = original(agent, *args, **kwargs)
        body = find_workflow()
        return manager if body is None else run_in_body(agent, body, manager)

    Agent.iter = iterate


def _reject_external_events() -> None:
    """Reject a wait between the runs of a body, which would never end. The library rejects one during a run."""
    original = external_events._InProcessWaiter.wait

    @functools.wraps(original)
    def wait(*args: Any, **kwargs: Any) -> Any:
        if find_workflow() is not None:
            raise UserError("a workflow cannot record `wait_for_external_event`; await a `quorate.Signal` instead")
        return original(*args, **kwargs)

    external_events._InProcessWaiter.wait = wait


order_cancellations()
replace_sources()
_wrap_runs()
_reject_external_events()
