"""An agent that investigates a complaint, and waits for a person's approval before it refunds the order."""

import asyncio
import os
from dataclasses import dataclass
from datetime import timedelta

from pydantic import BaseModel
from pydantic_ai import Agent, DeferredToolRequests, DeferredToolResults, ToolCallPart
from pydantic_ai.models.function import FunctionModel

import quorate
from examples.agent import offline, shop
from quorate.contrib.pydantic_ai import QuorateDurability

APPROVAL_TIMEOUT = timedelta(days=3)


class Resolution(BaseModel):
    reply: str
    refunded_cents: int


@dataclass
class Proposal:
    id: str
    call: str


@dataclass
class Decision:
    proposal: str
    approved: bool


decision = quorate.Signal("decision", Decision)
pending = quorate.Published("pending", Proposal | None)
"""The tool call that waits for a decision."""

agent = Agent(
    os.environ.get("SUPPORT_MODEL") or FunctionModel(offline.respond),
    name="support",
    instructions="Check the price and the parcel of the customer's order. Refund it only if the parcel is lost.",
    output_type=[Resolution, DeferredToolRequests],
    capabilities=[QuorateDurability(model_retry=quorate.Retry(max=5))],
)


@agent.tool_plain
def look_up_price(order: str) -> int:
    """Return the price of an order in cents."""
    return shop.read_price(order)


@agent.tool_plain
def track_parcel(order: str) -> str:
    """Return the state of an order's delivery."""
    return shop.read_delivery(order)


@agent.tool_plain(requires_approval=True)
def refund(order: str, cents: int) -> str:
    """Pay money back to the customer."""
    shop.pay(order, cents, key=quorate.current().call_id)
    return "paid"


async def ask_for_approval(call: ToolCallPart) -> bool:
    # The model chooses the ID of a call, and may use it again.
    proposal = Proposal(str(quorate.current().uuid()), f"{call.tool_name} {call.args_as_json_str()}")
    pending.set(proposal)
    try:
        async with asyncio.timeout(APPROVAL_TIMEOUT.total_seconds()):
            while (answer := await decision).proposal != proposal.id:
                quorate.current().log.warning("ignored a repeated or late decision", proposal=answer.proposal)
            return answer.approved
    except TimeoutError:
        return False


@quorate.workflow("support.resolve")
async def resolve(complaint: str) -> Resolution:
    result = await agent.run(complaint)
    while isinstance(result.output, DeferredToolRequests):
        decisions = DeferredToolResults()
        for call in result.output.approvals:
            decisions.approvals[call.tool_call_id] = await ask_for_approval(call)
        pending.set(None)
        result = await agent.run(message_history=result.all_messages(), deferred_tool_results=decisions)
    return result.output
