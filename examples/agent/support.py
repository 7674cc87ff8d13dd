"""A workflow in which an agent investigates a complaint, and a person approves each refund."""

import asyncio
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

import quorate
from examples.agent.assistant import Resolution, ToolCall, call_tool, take_turn

APPROVAL_TIMEOUT = timedelta(days=3)
TURNS_MAX = 20


@dataclass
class Proposal:
    id: str
    tool: str
    args: dict[str, Any]


@dataclass
class Decision:
    proposal: str
    approved: bool


decision = quorate.Signal("decision", Decision)
pending = quorate.Published("pending", Proposal | None)
"""The tool call that waits for a decision."""


async def ask_for_approval(call: ToolCall) -> bool:
    # The model chooses the ID of a call, and may use it again.
    proposal = Proposal(str(quorate.current().uuid()), call.tool, call.args)
    pending.set(proposal)
    try:
        async with asyncio.timeout(APPROVAL_TIMEOUT.total_seconds()):
            while (answer := await decision).proposal != proposal.id:
                quorate.current().log.warning("ignored a repeated or late decision", proposal=answer.proposal)
            return answer.approved
    except TimeoutError:
        return False
    finally:
        pending.set(None)


async def call_tools(calls: list[ToolCall]) -> dict[str, Any]:
    """Ask for the approvals one at a time, and then run the permitted calls in parallel."""
    permitted = [call for call in calls if call.tool != "refund" or await ask_for_approval(call)]
    values = await asyncio.gather(*[call_tool(call.tool, call.args) for call in permitted])
    results = {call.id: "The call was denied." for call in calls}
    return results | {call.id: value for call, value in zip(permitted, values, strict=True)}


@quorate.workflow("support.resolve")
async def resolve(complaint: str) -> Resolution:
    turn = await take_turn(complaint, [], {})
    history = [turn.messages]
    while turn.output is None:
        if len(history) == TURNS_MAX:
            raise quorate.Fail(f"the agent has not answered after {TURNS_MAX} turns")
        turn = await take_turn(None, history, await call_tools(turn.calls))
        history.append(turn.messages)
    return turn.output
