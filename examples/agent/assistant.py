"""The agent, its tools, and the two steps that run them."""

import os
from dataclasses import dataclass, field
from typing import Any, NoReturn

from pydantic import BaseModel, validate_call
from pydantic_ai import (
    Agent,
    CallDeferred,
    DeferredToolRequests,
    DeferredToolResults,
    FunctionToolset,
    ModelMessagesTypeAdapter,
    ModelRetry,
    WrapperToolset,
)
from pydantic_ai.models.function import FunctionModel
from pydantic_core import to_jsonable_python

import quorate
from examples.agent import offline, shop


async def look_up_price(order: str) -> int:
    """Return the price of an order in cents."""
    return await shop.read_price(order)


async def track_parcel(order: str) -> str:
    """Return the state of an order's delivery."""
    return await shop.read_delivery(order)


async def refund(order: str, cents: int) -> str:
    """Pay money back to the customer."""
    await shop.pay(order, cents, key=quorate.current().call_id)
    return "paid"


TOOLS = {tool.__name__: tool for tool in (look_up_price, track_parcel, refund)}


class DeferringToolset(WrapperToolset):
    """Validates the calls of its tools, and leaves them to the workflow."""

    async def call_tool(self, *_args: object, **_kwargs: object) -> NoReturn:
        raise CallDeferred


class Resolution(BaseModel):
    reply: str
    refunded_cents: int


agent = Agent(
    os.environ.get("SUPPORT_MODEL") or FunctionModel(offline.respond),
    instructions="Check the price and the parcel of the customer's order. Refund it only if the parcel is lost.",
    toolsets=[DeferringToolset(FunctionToolset(list(TOOLS.values())))],
    output_type=[Resolution, DeferredToolRequests],
)


@dataclass
class ToolCall:
    id: str
    tool: str
    args: dict[str, Any]


@dataclass
class Turn:
    messages: str
    """The new messages as JSON. Unlike the library's objects, a text stays the same when the library is upgraded."""
    calls: list[ToolCall] = field(default_factory=list)
    output: Resolution | None = None


@quorate.step(retry=quorate.Retry(max=5))
async def take_turn(prompt: str | None, history: list[str], results: dict[str, Any]) -> Turn:
    """Run the agent until it calls tools or answers. `results` has the result of each call of the previous turn."""
    run = await agent.run(
        prompt,
        message_history=[message for text in history for message in ModelMessagesTypeAdapter.validate_json(text)],
        deferred_tool_results=DeferredToolResults(calls=results) if results else None,
    )
    messages = run.new_messages_json().decode()
    if not isinstance(run.output, DeferredToolRequests):
        return Turn(messages, output=run.output)
    args = run.output.validated_args
    calls = [ToolCall(call.tool_call_id, call.tool_name, args[call.tool_call_id]) for call in run.output.calls]
    return Turn(messages, calls)


@quorate.step
async def call_tool(tool: str, args: dict[str, Any]) -> Any:
    """Run a tool. `validate_call` converts the recorded JSON to the types of the tool's parameters."""
    try:
        return to_jsonable_python(await validate_call(TOOLS[tool])(**args))
    except ModelRetry as error:
        return error.message
