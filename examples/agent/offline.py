"""A scripted model, with which the example needs no network or API key."""

from pydantic_ai import ModelMessage, ModelResponse, ToolCallPart, ToolReturnPart, UserPromptPart
from pydantic_ai.models.function import AgentInfo


def respond(messages: list[ModelMessage], info: AgentInfo) -> ModelResponse:
    """Look up the order that the complaint names last, and refund it if its parcel is lost."""
    parts = [part for message in messages for part in message.parts]
    complaint = next(part for part in parts if isinstance(part, UserPromptPart))
    order = str(complaint.content).split()[-1]
    results = {part.tool_name: part.content for part in parts if isinstance(part, ToolReturnPart)}
    if not results:
        return ModelResponse([ToolCallPart(tool, {"order": order}) for tool in ("look_up_price", "track_parcel")])
    if results["track_parcel"] == "lost" and "refund" not in results:
        return ModelResponse([ToolCallPart("refund", {"order": order, "cents": results["look_up_price"]})])
    cents = results["look_up_price"] if results.get("refund") == "paid" else 0
    resolution = {"reply": f"Your parcel was {results['track_parcel']}.", "refunded_cents": cents}
    return ModelResponse([ToolCallPart(info.output_tools[0].name, resolution)])
