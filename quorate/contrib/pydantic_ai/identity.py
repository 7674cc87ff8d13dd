"""Identify the steps of a run, so that a replay never gives a run the result of another one.

An agent is treated like the function of a step. What it declares as a constant is code, which its name identifies and
which a deploy may change. Everything else that reaches a request or a tool is an argument, which a replay must repeat.

Invariants:
- Two operations have the same identity only if they differ in nothing but the constants of one agent.
- An identity has digests instead of the history, so the journal grows linearly with a conversation.
"""

import weakref
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from pydantic_ai import FunctionToolset, SystemPromptPart, ToolDefinition, durable_exec
from pydantic_ai.durable_exec._capability_operation import ModelRequestContextProjection
from pydantic_ai.models import ModelRequestContext

from quorate.contrib.pydantic_ai.snapshots import digest, list_data, snapshot_deps
from quorate.node.workers.workflows.body import Body

TOOL_CALLS = (durable_exec.ToolsetCallToolParams, durable_exec.DynamicToolsetCallToolParams)
_UNSENT_FIELDS = frozenset({"timestamp", "record_id"})
_UNCOMPARED_PARAMETERS = frozenset({"ctx", "run_context", "model_id", "event", "rest", "response", "create_token"})
"""The parameters that follow from the run's context and from its recorded responses."""

_first_agents = weakref.WeakKeyDictionary[Body, dict[str, Any]]()
"""The agent for which each name stands in a workflow."""


@dataclass(frozen=True)
class Constants:
    """The parts of a request that an agent declares for all its runs."""

    model_ids: Sequence[str | None] = ()
    instructions: Sequence[str] = ()
    system_prompts: Sequence[str] = ()
    settings: Mapping[str, Any] = field(default_factory=dict)
    tools: Sequence[Any] = ()
    native_tools: Sequence[Any] = ()
    output_tools: Sequence[Any] = ()
    output_schema: Any = None


def find_constants(agent: Any, durability: Any, body: Body) -> Constants:
    """Return the constants of an agent. It has none if the body has created it, or has run another of the same name."""
    if durability._is_created_in_body:
        return Constants()
    if _first_agents.setdefault(body, {}).setdefault(durability.name, agent) is not agent:
        return Constants()
    leaves: list[Any] = []
    for toolset in (agent._function_toolset, *agent._user_toolsets, *agent._cap_toolsets):
        toolset.apply(leaves.append)
    toolsets = [leaf for leaf in leaves if isinstance(leaf, FunctionToolset)]
    instructions = [each.instruction for each in (*agent._instructions, *agent._cap_instructions)]
    instructions += [each for toolset in toolsets for each in toolset._instructions]
    texts = [getattr(each, "content", each) for each in instructions]
    layers = (getattr(agent.model, "settings", None), agent.model_settings, agent._cap_model_settings)
    return Constants(
        model_ids=(None, durability.default_model_id),
        instructions=[text.strip() for text in texts if isinstance(text, str)],
        system_prompts=agent._system_prompts,
        settings={name: value for layer in layers if isinstance(layer, Mapping) for name, value in layer.items()},
        tools=[tool.tool_def for toolset in toolsets for tool in toolset.tools.values()],
        native_tools=agent._cap_native_tools,
        output_tools=() if agent._output_toolset is None else agent._output_toolset._tool_defs,
        output_schema=agent._output_schema,
    )


def find_context(params: Any) -> Any:
    """Return the `RunContext` in the parameters of an operation, or None if it has none."""
    return params.ctx if hasattr(params, "ctx") else params.run_context


@dataclass
class RunIdentity:
    """Computes the arguments of the steps of one run."""

    constants: Constants
    request_context: Any = None
    """The `ModelRequestContext` of the run's latest request."""
    _deps: str | None = None
    _last_request: Mapping[str, str] | None = None

    def identify(self, params: Any) -> dict[str, Any]:
        """Return what a replay must repeat in order to receive the recorded result of an operation."""
        context = find_context(params)
        if context is None:
            return {}
        if self._deps is None:  # A tool may change `deps` later in the run, which a replay would not repeat.
            self._deps = snapshot_deps(context.deps)
        if isinstance(params, durable_exec.ModelRequestParams):
            text = context.prompt if isinstance(context.prompt, str) else None
            self._last_request = _digest_each(self._describe_request(params))
            return {"prompt": text, "request": context.run_step, **self._last_request}
        if isinstance(params, TOOL_CALLS):
            call = context._tool_call  # Unlike the validated arguments, it has no defaults that could vary.
            args = None if call is None else call.args_as_json_str()
            return {"args": args, "call": context.tool_call_id} | self._identify_context(context)
        inputs = {name: value for name, value in vars(params).items() if name not in _UNCOMPARED_PARAMETERS}
        return _digest_each({"inputs": self._describe_input(inputs)}) | self._identify_context(context)

    def identify_output(self, context: Any) -> dict[str, str]:
        """Identify what the validation of a response depends on, apart from the response itself."""
        validation = None if context.validation_context is None else snapshot_deps(context.validation_context)
        return _digest_each({"request": self._last_request, "validation_context": validation})

    def _identify_context(self, context: Any) -> dict[str, str]:
        """Identify what the application's code can read from a `RunContext`."""
        return self.identify_output(context) | _digest_each(
            {
                "deps": self._deps,
                "messages": [context.prompt, self._describe_messages(context.messages)],
                "metadata": [context.metadata, context.tool_call_metadata],
                "run": [context.run_id, context.conversation_id, context.user_id],
            }
        )

    def _describe_input(self, value: Any) -> Any:
        if isinstance(value, dict):
            return {name: self._describe_input(item) for name, item in value.items()}
        if isinstance(value, ModelRequestContextProjection | ModelRequestContext):
            return self._describe_request(value)
        return _describe_tool(value) if isinstance(value, ToolDefinition) else value

    def _describe_request(self, request: Any) -> dict[str, Any]:
        constants, parameters = self.constants, request.model_request_parameters
        settings = _list_changes(request.model_settings or {}, constants.settings)
        settings.pop("timeout", None)
        return {
            "instructions": self._describe_instructions(request),
            "messages": self._describe_messages(self._find_history(request.messages)),
            "model": self._describe_model(request),
            "output": self._describe_output(parameters),
            "settings": settings,
            "tools": _compare_tools(parameters.function_tools, constants.tools),
            "native_tools": [tool for tool in parameters.native_tools if tool not in constants.native_tools],
        }

    def _find_history(self, sent: Sequence[Any]) -> Sequence[Any]:
        """Return messages as they were before the library has adapted them to the model, which a deploy may change."""
        context = self.request_context
        is_current = context is not None and context.messages and sent and context.messages[-1] is sent[-1]
        return (context._hooked_messages or sent) if is_current else sent

    def _describe_model(self, request: Any) -> list[Any]:
        if request.model_id in self.constants.model_ids:
            return []
        model = request.run_context.model if hasattr(request, "run_context") else None
        return [request.model_id or getattr(model, "model_id", None)]

    def _describe_instructions(self, request: Any) -> list[str]:
        """A model reads the instructions from the parameters or, if a hook has removed those, from the last message."""
        parts = request.model_request_parameters.instruction_parts or ()
        last = getattr(request.messages[-1], "instructions", None) if request.messages else None
        texts = []
        for text in ("\n\n".join([part.content.strip() for part in parts]), last or ""):
            rest = f"\n{text}\n"
            for constant in self.constants.instructions:
                rest = rest.replace(f"\n{constant}\n", "\n", 1)
            texts += [line for line in rest.splitlines() if line.strip()]
        return texts

    def _describe_messages(self, messages: Iterable[Any]) -> list[Any]:
        parts = [part for message in messages for part in message.parts if not self._is_constant(part)]
        return [
            {name: value for name, value in (list_data(part) or {}).items() if name not in _UNSENT_FIELDS}
            | {"kind": part.part_kind}
            for part in parts
        ]

    def _is_constant(self, part: Any) -> bool:
        # An equal prompt in a history that the workflow has received is data, because it stays the same in a deploy.
        return isinstance(part, SystemPromptPart) and any(
            part.content is text for text in self.constants.system_prompts
        )

    def _describe_output(self, parameters: Any) -> list[Any]:
        changes = _compare_tools(parameters.output_tools, self.constants.output_tools)
        schema, declared = self.constants.output_schema, None
        if schema is not None:
            template = getattr(schema, "template", None)
            declared = (schema.object_def or schema.allows_text, schema.allows_image, template)
        # If there is an object, the model decides whether it may arrive as text.
        shape = parameters.output_object or parameters.allow_text_output
        requested = (shape, parameters.allow_image_output, parameters.prompted_output_template)
        return [changes, requested] if changes or requested != declared else []


def _describe_tool(tool: Any) -> tuple[Any, ...]:
    return tool.name, tool.description, tool.parameters_json_schema


def _compare_tools(offered: Iterable[Any], declared: Iterable[Any]) -> dict[str, Any]:
    offered_by_name = {tool.name: _describe_tool(tool) for tool in offered}
    declared_by_name = {tool.name: _describe_tool(tool) for tool in declared}
    return _list_changes(dict.fromkeys(declared_by_name) | offered_by_name, declared_by_name)


def _list_changes(actual: Mapping[str, Any], declared: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in actual.items() if name not in declared or value != declared[name]}


def _digest_each(values: Mapping[str, Any]) -> dict[str, str]:
    return {name: digest(value) for name, value in values.items() if value}
