"""In each example that waits for a person, a repeated or late decision decides nothing else."""

import re
import runpy
from collections.abc import Callable
from datetime import timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest

import quorate
from quorate.testing import Cluster
from tests.live.processes import ROOT

pytestmark = pytest.mark.slow


def load_checkout(cluster: Cluster) -> Callable[[], quorate.Handle[Any]]:
    shop = runpy.run_path(str(ROOT / "examples/quickstart/shop.py"), run_name="shop")
    cluster.register(*[each for each in shop.values() if isinstance(each, quorate.TaskFunction)])
    return lambda: shop["checkout"].submit(Decimal(500), 3)


def load_inbox(cluster: Cluster) -> Callable[[], quorate.Handle[Any]]:
    expenses = runpy.run_path(str(ROOT / "examples/fastapi_app/expenses.py"), run_name="expenses")
    cluster.register(expenses["reimburse"])
    return lambda: expenses["reimburse"].submit("Train", 1_250)


@pytest.mark.parametrize("load", [load_checkout, load_inbox])
def test_workflow_with_one_decision_ignores_repeated_and_late_ones(cluster: Cluster, load: Any) -> None:
    start = load(cluster)
    expired = start()
    cluster.run(timedelta(days=8))
    approved, waiting = start(), start()
    with pytest.raises(quorate.ConflictError):
        expired.signal("approval", True)
    cluster.pause("handler", approved.info().handler)
    for _ in range(2):
        approved.signal("approval", True)
    cluster.resume("handler", approved.info().handler)
    cluster.run(3600)
    assert (approved.state, waiting.state) == ("succeeded", "scheduled")


def test_agent_guide_pays_only_the_refund_that_a_decision_names(cluster: Cluster, tmp_path: Path) -> None:
    library = pytest.importorskip("pydantic_ai")
    blocks = re.findall(r"^```python\n(.*?)^```", (ROOT / "docs/guide/agents.md").read_text("utf-8"), re.M | re.S)

    def respond(messages: list[Any], _info: object) -> Any:
        parts = [part for message in messages for part in message.parts]
        results = [part.content for part in parts if isinstance(part, library.ToolReturnPart)]
        call = library.ToolCallPart("refund", {"order": f"o-{len(results)}"}, tool_call_id="reused")
        return library.ModelResponse([call if len(results) < 2 else library.TextPart(" ".join(results))])

    model = pytest.importorskip("pydantic_ai.models.function").FunctionModel(respond)
    (path := tmp_path / "guide.py").write_text("\n".join(blocks[:2]).replace('"openai:gpt-5"', "model"), "utf-8")
    guide = runpy.run_path(str(path), {"model": model}, "guide")
    cluster.register(guide["resolve"])
    handle = guide["resolve"].submit("Two parcels are lost.")
    for decisions in ([True, True], [False]):
        cluster.run(60)
        proposal = handle.read(guide["pending"]).value["proposal"]
        for is_approved in decisions:
            handle.signal(guide["decision"], guide["Decision"](proposal, is_approved))
    assert handle.result() == "paid The tool call was denied."
