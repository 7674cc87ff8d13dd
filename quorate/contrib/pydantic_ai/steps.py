"""Run the durable operations of an agent, such as model requests and tool calls, as steps.

Invariant: a step receives copies of the run's messages and usage, and changes the run only through the journal.
"""

import asyncio
import contextlib
import copy
import re
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any

from pydantic_ai import FallbackExceptionGroup, ModelAPIError, ModelResponse, RunUsage, _utils, durable_exec
from pydantic_ai._genai_prices import fill_response_cost

from quorate.context import current
from quorate.contrib.pydantic_ai.determinism import ENVIRONMENT
from quorate.contrib.pydantic_ai.identity import TOOL_CALLS, find_context
from quorate.contrib.pydantic_ai.retries import classify_error
from quorate.contrib.pydantic_ai.snapshots import warn_of_changed_deps
from quorate.contrib.pydantic_ai.usage import Ledger, attach_usage, find_ledger, take_usage
from quorate.scheduling.model.declaration import NAME_MAX
from quorate.scheduling.model.handler import Handler
from quorate.scheduling.model.outcomes import Snooze
from quorate.scheduling.model.task import Retry
from quorate.scheduling.workflows.replay import Call
from quorate.tasks import ConfiguredTask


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
        executor, environment = _utils._thread_executor.get(), ENVIRONMENT.get()
        body, context = environment.body, find_context(params)
        ledger = find_ledger(body, RunUsage() if context is None else context.usage)

        async def execute(**_identity: Any) -> Any:
            # The event loop of the `cluster` fixture runs in virtual time, and cannot wait for a thread.
            threads = contextlib.nullcontext() if current().loop_factory is None else _utils.disable_threads()
            # Unlike the threads of anyio, those of the worker's executor are stopped and awaited with the step.
            pool = executor or getattr(asyncio.get_running_loop(), "_default_executor", None)
            with threads, _utils.using_thread_executor(pool), durable_exec.durable_unit_scope():
                return await self._run_try(_isolate(params), ledger, handle._call)

        handler = Handler(self._name_step(params), execute, self.retry)
        request = ConfiguredTask[..., Any](handler, {}).request(**environment.identity.identify(params))
        handle = environment.step_variables.run(body.prepare, request, handler)()
        recorded: dict[str, Any] = {}
        if isinstance(params, TOOL_CALLS):
            ledger.open(handle._call)
        try:
            recorded = await handle
        except (ModelAPIError, FallbackExceptionGroup) as error:
            _complete_error(error)
            raise
        finally:
            if isinstance(params, TOOL_CALLS):
                ledger.close(handle._call, recorded.get("usage", ""))
        return self.operation.result_codec.load(recorded["result"])

    async def _run_try(self, params: Any, ledger: Ledger, call: Call) -> dict[str, Any]:
        try:
            with ledger.run_try():
                if isinstance(params, TOOL_CALLS):
                    return await self._call_tool(params, ledger, call)
                if isinstance(params, durable_exec.ModelRequestParams):
                    ledger.check_request(params.run_context.usage_limits)
                result = await self.operation.handler(params)
        except Exception as error:
            if self.retry is not None:
                classify_error(error, self.retry)
            raise
        response = getattr(result, "response", result)  # A stream has its events too.
        if isinstance(response, ModelResponse):
            fill_response_cost(response)
        return {"result": self.operation.result_codec.dump(result)}

    async def _call_tool(self, params: Any, ledger: Ledger, call: Call) -> dict[str, Any]:
        params = replace(params, ctx=replace(params.ctx, usage=ledger.live))
        try:
            with warn_of_changed_deps(params.ctx.deps):
                result = await self.operation.handler(params)
            recorded = {"result": self.operation.result_codec.dump(result)}
        except Snooze:  # It records no error, so its usage is left to the next try that ends.
            raise
        except BaseException as error:  # A timeout arrives as a cancellation.
            attach_usage(error, take_usage(ledger, call))
            raise
        usage = take_usage(ledger, call)
        return recorded | {"usage": usage} if usage else recorded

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
