"""Each row in the agent guide's table of code changes, in a deploy and in the check before it."""

import contextlib
import re
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from pydantic import create_model
from pydantic_ai import Tool

import quorate
from quorate.testing import Cluster, ReplayError, replay_journals, save_journal
from tests.agents.scripts import create_agent

pytestmark = pytest.mark.slow

GUIDE = Path(__file__).parents[2] / "docs" / "guide" / "agents.md"
proceed = quorate.Signal("proceed", bool)


def price(item: str) -> int:
    return 1


def price_with_default(item: str, currency: str = "EUR") -> int:
    return 2


def price_by_number(number: int) -> int:
    return 3


CHANGES: list[tuple[str, str, dict[str, Any]]] = [
    (
        "Change the agent's constant instructions or system prompt",
        "Safe",
        {"instructions": "Be brief.", "system_prompt": "Hi."},
    ),
    ("Change the agent's model or its settings", "Safe", {"model": "test", "model_settings": {"temperature": 0}}),
    ("Add a tool", "Safe", {"tools": [price, price_by_number]}),
    (
        "Change a tool's code, or add a parameter with a default",
        "Safe",
        {"tools": [Tool(price_with_default, name="price")]},
    ),
    (
        "Rename the output's class, or change its descriptions",
        "Safe",
        {"output_type": create_model("Offer", __doc__="An offer.", cents=int)},
    ),
    ("Add an output field with a default", "Safe", {"output_type": create_model("Quote", cents=int, tax=(int, 0))}),
    (
        "Add a field with a default to `deps`",
        "Safe",
        {"deps": create_model("Shop", city=str, tax=(int, 0))(city="Rome")},
    ),
    ("Remove or rename an output field", "Held", {"output_type": create_model("Quote", euros=(int, 0))}),
    ("Add a required output field", "Held", {"output_type": create_model("Quote", cents=int, tax=int)}),
    ("Change the type of an output field", "Held", {"output_type": create_model("Quote", cents=Decimal)}),
    ("Change the user prompt", "Held", {"prompt": "coffee"}),
    ("Change what an instruction function returns", "Held", {"instructions": lambda: "Be brief."}),
    ("Change the instructions, model or settings that are passed to a run", "Held", {"settings": {"temperature": 0}}),
    ("Change the data in `deps`", "Held", {"deps": {"city": "Oslo"}}),
    ("Remove or rename a tool that was called", "Held", {"tools": []}),
    ("Change a tool so that recorded arguments are invalid", "Held", {"tools": [Tool(price_by_number, name="price")]}),
    ("Rename the agent", "Held", {"name": "clerk"}),
]


def declare(cluster: Cluster, prompt: str = "tea", deps: Any = None, settings: Any = None, **changes: Any) -> Any:
    deps = deps or create_model("Shop", city=str)(city="Rome")
    options = {"tools": [price], "output_type": create_model("Quote", cents=int)} | changes
    agent = create_agent(cluster, [("price", {"item": "tea"})], [("final_result", {"cents": 7})], **options)

    @quorate.workflow("quote")
    async def quote() -> int:
        result = await agent.run(prompt, deps=deps, model_settings=settings)
        await proceed
        return result.output.cents

    return quote


def test_every_row_of_the_guide_is_tested() -> None:
    rows = re.findall(r"^\| ([^|]+) \| (Safe|Held) \|", GUIDE.read_text(), re.MULTILINE)
    assert rows == [change[:2] for change in CHANGES]


@pytest.mark.parametrize(("row", "verdict", "changes"), CHANGES)
def test_deploy_keeps_the_responses_or_holds_the_workflow(
    cluster: Cluster, tmp_path: Path, row: str, verdict: str, changes: dict[str, Any]
) -> None:
    old, new = declare(cluster), declare(cluster, **changes)
    cluster.register(old)
    handle = old.submit()
    cluster.run(10)
    save_journal(cluster, handle.id, tmp_path)
    with pytest.raises(ReplayError) if verdict == "Held" else contextlib.nullcontext():
        replay_journals(tmp_path, new)
    cluster.deploy(new)
    handle.signal(proceed, True)
    if verdict == "Held":
        cluster.run(10)
        assert handle.info().reason == "diverged"
        cluster.deploy(old)
    assert handle.result() == 7
    assert len(cluster.effects("model")) == 2
