"""Agents whose model follows a script, on a simulated cluster."""

from collections.abc import Callable, Sequence
from typing import Any

from pydantic_ai import Agent, ModelResponse, TextPart, ToolCallPart
from pydantic_ai.models.function import FunctionModel

import quorate
from quorate.contrib.pydantic_ai import QuorateDurability
from quorate.testing import Cluster

Turn = str | Sequence[tuple[str, dict[str, Any]]]
"""A text, or the names and arguments of parallel tool calls."""


def create_model(cluster: Cluster, *turns: Turn) -> Any:
    """Return a model that repeats its last turn, and records each request as the effect `model`."""

    def respond(messages: list[Any], _info: object) -> Any:
        number = sum(isinstance(message, ModelResponse) for message in messages)
        cluster.effect("model", number=number)
        turn = turns[min(number, len(turns) - 1)]
        return ModelResponse([TextPart(turn)] if isinstance(turn, str) else [ToolCallPart(*call) for call in turn])

    return FunctionModel(respond)


def create_agent(cluster: Cluster, *turns: Turn, **options: Any) -> Any:
    defaults = {"model": create_model(cluster, *turns), "name": "bot", "capabilities": [QuorateDurability()]}
    return Agent(**defaults | options)


def submit(cluster: Cluster, body: Callable[..., Any]) -> quorate.Handle[Any]:
    workflow = quorate.workflow("chat")(body)
    cluster.register(workflow)
    return workflow.submit()


def submit_run(cluster: Cluster, agent: Any, **options: Any) -> quorate.Handle[Any]:
    """Run an agent in a workflow that diverges unless every replay has the same messages and usage."""

    async def body() -> Any:
        result = await agent.run("go", **options)
        await store(result.all_messages_json().decode(), repr(result.usage))
        return result.output

    return submit(cluster, body)


@quorate.step
async def store(*values: Any) -> None:
    """Make the journal compare the values with those of each replay."""


def list_steps(cluster: Cluster, task: str) -> list[str]:
    return [entry.name for entry in cluster.journal(task) if entry.event == "called" and entry.kind == "step"]
