"""A scripted model, with which the example needs no network or API key."""

import re
from typing import Any

from pydantic_ai import ModelMessage, ModelResponse, ToolCallPart, ToolReturnPart, UserPromptPart
from pydantic_ai.models.function import AgentInfo


async def respond(messages: list[ModelMessage], info: AgentInfo) -> ModelResponse:
    """Look up each order that the complaint names, and refund it if its parcel is lost."""
    parts = [part for message in messages for part in message.parts]
    complaint = next(part for part in parts if isinstance(part, UserPromptPart))
    orders = {part.tool_call_id: part.args_as_dict()["order"] for part in parts if isinstance(part, ToolCallPart)}
    replies, refunded_cents = [], 0
    for order in re.findall(r"o-\d+", str(complaint.content)):
        returns = [part for part in parts if isinstance(part, ToolReturnPart) and orders[part.tool_call_id] == order]
        results: dict[str, Any] = {part.tool_name: part.content for part in returns}
        if not results:
            return ModelResponse([ToolCallPart(tool, {"order": order}) for tool in ("look_up_price", "track_parcel")])
        if results["track_parcel"] == "lost" and "refund" not in results:
            return ModelResponse([ToolCallPart("refund", {"order": order, "cents": results["look_up_price"]})])
        replies.append(f"The parcel of {order} was {results['track_parcel']}.")
        refunded_cents += results["look_up_price"] if results.get("refund") == "paid" else 0
    resolution = {"reply": " ".join(replies) or "Please name your order.", "refunded_cents": refunded_cents}
    return ModelResponse([ToolCallPart(info.output_tools[0].name, resolution)])
