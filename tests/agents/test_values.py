"""The outputs and the `deps` of a run in its replays."""

import asyncio
import json
import warnings
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Annotated, Any
from uuid import UUID, uuid4

import pytest
from pydantic import AfterValidator, BaseModel, Field, SecretStr
from pydantic_ai import PromptedOutput, RunContext

import quorate
from quorate.testing import Cluster
from tests.agents.scripts import create_agent, store, submit

pytestmark = pytest.mark.slow


class Ticket(BaseModel):
    title: Annotated[str, AfterValidator(lambda text: f"{text}!")]
    id: UUID = Field(default_factory=uuid4)


class Numbered(BaseModel):
    name: str = Field(alias="title")
    id: UUID = Field(default_factory=lambda: quorate.current().uuid())


@dataclass
class Note:
    title: str
    id: UUID = field(default_factory=uuid4)


class Secret(BaseModel):
    title: SecretStr


class NumberedSecret(Secret):
    id: UUID = Field(default_factory=uuid4)


def file_ticket(ticket: Ticket) -> UUID:
    return ticket.id


def file_title(title: str, number: Annotated[UUID, Field(default_factory=uuid4)]) -> str:
    return f"{title} {number}"


TITLE = {"title": "a"}
ANSWER = [("final_result", TITLE)]


@pytest.mark.parametrize(
    ("output_type", "turn"),
    [
        *[(each, ANSWER) for each in (Ticket, Numbered, Note, Secret, file_ticket, file_title)],
        (list[Ticket], [("final_result", {"response": [TITLE, TITLE]})]),
        (PromptedOutput([Note, Ticket]), json.dumps({"result": {"kind": "Ticket", "data": TITLE}})),
    ],
)
def test_output_keeps_its_first_value(cluster: Cluster, output_type: Any, turn: Any) -> None:
    agent = create_agent(cluster, turn, output_type=output_type)
    seen = []

    async def body() -> None:
        seen.append((await agent.run("go")).output)
        await store()

    submit(cluster, body).result()
    assert len(seen) > 1
    assert all(output == seen[0] for output in seen)


def test_recorded_output_is_validated_once_and_keeps_its_unset_fields(cluster: Cluster) -> None:
    agent = create_agent(cluster, ANSWER, output_type=Ticket)

    async def body() -> Any:
        return (await agent.run("go")).output.model_dump(exclude_unset=True)

    assert submit(cluster, body).result() == {"title": "a!"}


def test_varying_output_that_cannot_be_recorded_holds_the_workflow(cluster: Cluster) -> None:
    cluster.force_replays = False
    agent = create_agent(cluster, ANSWER, output_type=NumberedSecret)

    async def body() -> None:
        await agent.run("go")
        await asyncio.sleep(20)

    handle = submit(cluster, body)
    cluster.run(10)
    cluster.evict_workflows()
    cluster.run(20)
    assert handle.info().reason == "diverged"


@dataclass
class Basket:
    items: list[Any]
    client: object


@pytest.mark.parametrize("deps_type", [Basket, SimpleNamespace])
@pytest.mark.parametrize("added", [[], ["tea"]])
def test_tool_that_changes_deps_gets_a_warning(cluster: Cluster, deps_type: Any, added: list[str]) -> None:
    agent = create_agent(cluster, [("add", {})], "done")
    client = SimpleNamespace(requests=0)

    async def body() -> str:
        deps = deps_type(items=[], client=client)
        deps.items.append(deps)
        return (await agent.run("go", deps=deps)).output

    @agent.tool
    def add(context: RunContext[Any]) -> None:
        context.deps.client.requests += 1
        context.deps.items.extend(added)

    with warnings.catch_warnings(record=True) as shown:
        warnings.simplefilter("error", RuntimeWarning)
        assert submit(cluster, body).result() == "done"
    assert sum("`deps` changed during step bot.tool.add" in str(each.message) for each in shown) == len(added)
