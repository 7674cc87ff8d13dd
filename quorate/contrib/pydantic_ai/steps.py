"""Run the durable operations of an agent, such as model requests and tool calls, as steps.

Invariants:
- The arguments of a step only identify it. They omit the history, so the journal grows linearly with a conversation.
- A step receives copies of the run's messages and usage, and changes the run only through its recorded result.
"""

import contextlib
import copy
import re
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any

from pydantic_ai import FallbackExceptionGroup, ModelAPIError, RunUsage, _utils, durable_exec
from pydantic_ai.durable_exec import JSON_CODEC

from quorate.context import current
from quorate.contrib.pydantic_ai.determinism import ENVIRONMENT
from quorate.contrib.pydantic_ai.snapshots import warn_of_changed_deps
from quorate.scheduling.model.declaration import NAME_MAX
from quorate.scheduling.model.handler import Handler
from quorate.scheduling.model.task import Retry
from quorate.workflows import Step

_TOOL_CALLS = (durable_exec.ToolsetCallToolParams, durable_exec.DynamicToolsetCallToolParams)


class _StepTransport(durable_exec.ParameterTransport[Any, Any]):
    """Passes parameters unchanged. With the library's own such class, the body would close what a step has opened."""

    def dump(self, params: Any) -> Any:
        return params

    def load(self, payload: Any, **_runtime: object) -> Any:
        return payload


class _StepTransports(durable_exec.ParameterTransports):
    def dynamic_get_tools(self, _toolset: object) -> _StepTransport:
        return _StepTransport()


@dataclass(frozen=True)
class StepBackend(durable_exec.DurableOperationBackend[Any]):
    """Binds the operations of one agent. `retries` has the retry policy of each of the library's roles."""

    agent_name: str
    retries: dict[str, Retry | None]
    parameter_transports = _StepTransports()

    def bind(self, operation: Any) -> "_StepOperation":
        return _StepOperation(operation, self.agent_name, self.retries.get(operation.config_role))

    def config_for_tool(self, _operation: object, **_tool: object) -> dict[str, Any]:
        return {}

    def registrations(self) -> Sequence[Any]:
        return ()

    def execution_attempt(self) -> int:
        return current().attempt


@dataclass(frozen=True)
class _StepOperation:
    operation: Any
    agent_name: str
    retry: Retry | None

    async def __call__(self, params: Any, **_config: object) -> Any:
        executor = _utils._thread_executor.get()

        async def execute(**_identity: Any) -> Any:
            # The event loop of the `cluster` fixture runs in virtual time, and cannot wait for a thread.
            threads = contextlib.nullcontext() if current().loop_factory is None else _utils.disable_threads()
            with threads, _utils.using_thread_executor(executor), durable_exec.durable_unit_scope():
                return await self._execute(_isolate(params))

        step = Step[..., Any](Handler(self._name_step(params), execute, self.retry))
        try:
            recorded = await ENVIRONMENT.get().step_variables.run(step, **_identify(params))
        except (ModelAPIError, FallbackExceptionGroup) as error:
            _complete_error(error)
            raise
        if "usage" in recorded:
            params.ctx.usage.incr(JSON_CODEC.load(RunUsage, recorded["usage"]))
        return self.operation.result_codec.load(recorded["result"])

    async def _execute(self, params: Any) -> dict[str, Any]:
        usage = params.ctx.usage if isinstance(params, _TOOL_CALLS) else RunUsage()
        usage_before = copy.deepcopy(usage)
        deps = params.ctx.deps if isinstance(params, _TOOL_CALLS) else None
        with warn_of_changed_deps(deps):
            result = await self.operation.handler(params)
        recorded = {"result": self.operation.result_codec.dump(result)}
        if usage != usage_before:  # The tool has delegated to another agent.
            recorded["usage"] = JSON_CODEC.dump(RunUsage, usage - usage_before)
        return recorded

    def _name_step(self, params: Any) -> str:
        """Omit the model and the toolset from the common names, so that a deploy can change them."""
        operation_id = self.operation.operation_id
        if isinstance(operation_id, durable_exec.ModelRequestId):
            suffix = "model_stream" if operation_id.streaming else "model"
        elif isinstance(operation_id, durable_exec.ToolsetCallToolId):
            suffix = f"tool.{params.name}"
        else:
            suffix = durable_exec.JournalOperationNamer("").operation_name(operation_id).removeprefix("__")
        return name_step(self.agent_name, suffix)


def name_step(agent_name: str, suffix: str) -> str:
    return re.sub(r"^\W|[^\w.:/-]", "_", f"{agent_name}.{suffix}", flags=re.ASCII)[:NAME_MAX]


def _isolate(params: Any) -> Any:
    """Copy the parts of an operation's parameters that the run goes on to use."""
    changes = {}
    for name, value in vars(params).items():
        if name in ("messages", "tool_args"):
            changes[name] = copy.deepcopy(value)
        elif name in ("ctx", "run_context") and value is not None:
            changes[name] = replace(value, usage=copy.deepcopy(value.usage), messages=list(value.messages))
    return replace(params, **changes)


def _complete_error(error: Exception) -> None:
    """Fill in the attributes that the library reads. A recorded error has only those that are small and plain."""
    defaults: dict[str, Any] = {"body": None, "headers": None, "message": str(error)}
    if isinstance(error, ExceptionGroup):
        defaults = {"attempts": []}
        for member in error.exceptions:
            _complete_error(member)
    for name, default in defaults.items():
        if not hasattr(error, name):
            setattr(error, name, default)


def _identify(params: Any) -> dict[str, Any]:
    """Return what a replay must repeat in order to receive the recorded result of an operation."""
    if isinstance(params, _TOOL_CALLS):
        call = params.ctx._tool_call  # Unlike the validated arguments, it has no defaults that could vary.
        return {"args": None if call is None else call.args_as_json_str(), "call": params.ctx.tool_call_id}
    if not isinstance(params, durable_exec.ModelRequestParams):
        return {}
    prompt = params.run_context.prompt
    if prompt is not None and not isinstance(prompt, str):
        prompt = [part for part in prompt if isinstance(part, str)]
    return {"prompt": prompt, "request": params.run_context.run_step}
