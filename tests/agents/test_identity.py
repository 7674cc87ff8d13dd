"""A run never receives the response or the tool result of another run."""

import asyncio
import functools
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, replace
from types import SimpleNamespace
from typing import Annotated, Any

import pytest
from pydantic import AfterValidator, create_model
from pydantic_ai import (
    Agent,
    BinaryContent,
    FunctionToolset,
    ImageUrl,
    ModelRequest,
    ModelResponse,
    NativeOutput,
    PromptedOutput,
    RunContext,
    SystemPromptPart,
    TextPart,
    Tool,
    ToolCallPart,
    UserPromptPart,
)
from pydantic_ai.capabilities import AbstractCapability, Capability, durable_operation
from pydantic_ai.models.function import FunctionModel
from pydantic_ai.toolsets import DynamicToolset

import quorate
from quorate.contrib.pydantic_ai import QuorateDurability
from quorate.testing import Cluster
from tests.agents.scripts import create_agent, submit

pytestmark = pytest.mark.slow

NAMES = ["eve", "ada"]
proceed = quorate.Signal("proceed", bool)


def echo(messages: list[Any], info: Any) -> Any:
    """Answer with the name that occurs anywhere in the request. Call the tool `look_up` first, if there is one."""
    if len(messages) == 1 and any(tool.name == "look_up" for tool in info.function_tools):
        return ModelResponse([ToolCallPart("look_up", {}, tool_call_id="1")])
    files = [item.data for item in getattr(messages[-1].parts[-1], "content", ()) if isinstance(item, BinaryContent)]
    request = repr([messages, info, files])
    name = next((name for name in NAMES if f"<{name}>" in request), "nobody")
    if info.output_tools:
        return ModelResponse([ToolCallPart(info.output_tools[0].name, {"text": name})])
    return ModelResponse([TextPart(name)])


def create_bot(*capabilities: Any, **options: Any) -> Any:
    models = {f"<{name}>": FunctionModel(lambda *_, name=name: ModelResponse([TextPart(name)])) for name in NAMES}
    durability = QuorateDurability(models=models)
    return Agent(FunctionModel(echo), name="bot", capabilities=[*capabilities, durability], **options)


def vary_run(options: Callable[[str], dict[str, Any]], *capabilities: Any, **declared: Any) -> Callable[[str], Any]:
    agent = create_bot(*capabilities, **declared)
    return lambda tag: agent.run(**{"user_prompt": "Write."} | options(tag))


def vary_deps(*capabilities: Any, **declared: Any) -> Callable[[str], Any]:
    return vary_run(lambda tag: {"deps": tag}, *capabilities, **declared)


def vary_context(option: str, wrap: Callable[[str], Any]) -> Callable[[str], Any]:
    def look_up(context: RunContext[Any]) -> str:
        return repr(getattr(context, option))

    return vary_run(lambda tag: {option: wrap(tag)}, tools=[look_up])


def vary_system_prompt() -> Callable[[str], Any]:
    agent = create_bot()
    agent.system_prompt(lambda context: context.deps)
    return lambda tag: agent.run("Write.", deps=tag)


def vary_override() -> Callable[[str], Any]:
    agent = create_bot(instructions="Be brief.")

    async def run(tag: str) -> Any:
        with agent.override(instructions=tag):
            return await agent.run("Write.")

    return run


def sign() -> None:
    """Sign the letter."""


def offer_only_to(name: str) -> Any:
    return Tool(
        sign, name=name, description=name.join("<>"), prepare=lambda ctx, tool: tool if name in ctx.deps else None
    )


@dataclass
class Customer:
    tags: list[str]


@dataclass
class Directory(AbstractCapability[Any]):
    @durable_operation("read")
    async def read(self, context: RunContext[Any]) -> str:
        return str(context.deps)

    def get_instructions(self) -> Any:
        return self.read


VARIATIONS: dict[str, Callable[[], Callable[[str], Any]]] = {
    "instruction function": lambda: vary_deps(instructions=["Be brief.", lambda context: context.deps]),
    "system prompt function": vary_system_prompt,
    "instructions": lambda: vary_run(lambda tag: {"instructions": tag}),
    "override": vary_override,
    "history": lambda: vary_run(lambda tag: {"message_history": [ModelRequest([UserPromptPart(tag)])]}),
    "system prompt": lambda: vary_run(lambda tag: {"message_history": [ModelRequest([SystemPromptPart(tag)])]}),
    "file": lambda: vary_run(lambda tag: {"user_prompt": [BinaryContent(tag.encode(), media_type="image/png")]}),
    "URL": lambda: vary_run(lambda tag: {"user_prompt": [ImageUrl(f"https://example.com/{tag}.png")]}),
    "model": lambda: vary_run(lambda tag: {"model": tag}),
    "settings": lambda: vary_run(lambda tag: {"model_settings": {"stop_sequences": [tag]}}),
    "settings function": lambda: vary_deps(model_settings=lambda context: {"stop_sequences": [context.deps]}),
    "output type": lambda: vary_run(lambda tag: {"output_type": create_model("Letter", __doc__=tag, text=str)}),
    "changed tool": lambda: vary_deps(
        tools=[Tool(sign, prepare=lambda ctx, tool: replace(tool, description=ctx.deps))]
    ),
    "hidden tool": lambda: vary_deps(tools=list(map(offer_only_to, NAMES))),
    "dynamic toolset": lambda: vary_deps(
        toolsets=[DynamicToolset(lambda ctx: FunctionToolset([Tool(sign, description=ctx.deps)]), id="tools")]
    ),
    "capability operation": lambda: vary_deps(Directory(id="directory")),
    "deps in a tool": lambda: vary_context("deps", lambda tag: Customer([tag])),
    "plain deps in a tool": lambda: vary_context("deps", lambda tag: SimpleNamespace(tag=tag)),
    "object in deps": lambda: vary_context("deps", lambda tag: {"row": SimpleNamespace(name=tag, reads=[])}),
    "nested object in deps": lambda: vary_context("deps", lambda tag: [SimpleNamespace(row=SimpleNamespace(name=tag))]),
    "partial in deps": lambda: vary_context("deps", lambda tag: [functools.partial(print, tag)]),
    "metadata in a tool": lambda: vary_context("metadata", lambda tag: {"tag": tag}),
    "conversation in a tool": lambda: vary_context("conversation_id", str),
    "agent of the body": lambda: lambda tag: create_bot(instructions=tag).run("Write."),
}


def declare(run: Callable[[str], Any], names: list[str], schedule: str) -> Any:
    async def write(name: str) -> str:
        output = (await run(f"<{name}>")).output
        if schedule == "interrupted":
            await proceed
        return getattr(output, "text", output)

    @quorate.workflow("letters")
    async def letters() -> dict[str, str]:
        if schedule == "parallel":
            texts = await asyncio.gather(*map(write, names))
        else:
            texts = [await write(name) for name in names]
        await proceed
        return dict(zip(names, texts, strict=True))

    return letters


def check_reordering(cluster: Cluster, run: Callable[[str], Any], schedule: str) -> None:
    old = declare(run, NAMES, schedule)
    cluster.register(old)
    handle = old.submit()
    cluster.run(10)
    cluster.deploy(declare(run, NAMES[::-1], schedule))
    for _ in range(3 if schedule == "interrupted" else 1):
        handle.signal(proceed, True)
    cluster.run(10)
    if handle.info().reason == "diverged":
        cluster.deploy(old)
    assert handle.result() == {"eve": "eve", "ada": "ada"}


@pytest.mark.parametrize("schedule", ["parallel", "interrupted"])
@pytest.mark.parametrize("variation", VARIATIONS)
def test_reordered_runs_keep_their_responses_or_are_held(cluster: Cluster, variation: str, schedule: str) -> None:
    check_reordering(cluster, VARIATIONS[variation](), schedule)


@pytest.mark.parametrize("schedule", ["sequential", "parallel"])
def test_agents_with_one_name_are_told_apart(cluster: Cluster, schedule: str) -> None:
    agents = {f"<{name}>": create_bot(instructions=f"<{name}>") for name in NAMES}
    check_reordering(cluster, lambda tag: agents[tag].run("Write."), schedule)


def test_equal_responses_keep_the_output_of_their_own_validation(cluster: Cluster) -> None:
    text = Annotated[str, AfterValidator(lambda _text, info: info.context.strip("<>"))]
    run = vary_deps(output_type=create_model("Letter", text=text), validation_context=lambda context: context.deps)
    check_reordering(cluster, run, "parallel")


@pytest.mark.parametrize(
    "mode", [lambda output: output, NativeOutput, PromptedOutput], ids=["tool", "native", "prompt"]
)
def test_deploy_may_change_all_constants_of_a_conversation(cluster: Cluster, mode: Any) -> None:
    def respond(_messages: object, info: Any) -> Any:
        cluster.effect("model")
        return ModelResponse([ToolCallPart("final_result", {}) if info.output_tools else TextPart("{}")])

    def release(text: str) -> Any:
        agent = Agent(
            FunctionModel(respond, model_name=text, settings={"seed": len(text)}),
            name="bot",
            instructions=[f"{text} one\n", f"{text} two", lambda: "The same."],
            system_prompt=f"{text} three",
            model_settings={"stop_sequences": [text]},
            toolsets=[FunctionToolset([Tool(sign, name=text)], id="tools", instructions=f"{text} four")],
            output_type=mode(create_model("Letter", __doc__=text)),
            capabilities=[Capability(id="extra", instructions=f"{text} five"), QuorateDurability()],
        )

        @quorate.workflow("chat")
        async def chat() -> None:
            first = await agent.run("go")
            await agent.run("more", message_history=first.all_messages())
            await proceed

        return chat

    cluster.register(old := release("old"))
    handle = old.submit()
    cluster.run(10)
    cluster.deploy(release("newer"))
    handle.signal(proceed, True)
    handle.result()
    assert len(cluster.effects("model")) == 2


@pytest.mark.parametrize("is_streamed", [False, True])
def test_deploy_may_switch_to_a_model_that_renders_messages_differently(cluster: Cluster, is_streamed: bool) -> None:
    async def stream(*_request: object) -> AsyncIterator[str]:
        yield "nobody"

    def release(has_inline_prompts: bool) -> Any:
        profile = {"supports_inline_system_prompts": has_inline_prompts}
        agent = create_agent(cluster, model=FunctionModel(echo, stream_function=stream, profile=profile))

        @quorate.workflow("chat")
        async def chat() -> None:
            history = [ModelRequest([UserPromptPart("hi")]), ModelResponse([TextPart("hello")])]
            history.append(ModelRequest([SystemPromptPart("Be brief."), UserPromptPart("go")]))
            if is_streamed:
                async with agent.run_stream(message_history=history) as result:
                    await result.get_output()
            else:
                await agent.run(message_history=history)
            await proceed

        return chat

    cluster.register(old := release(True))
    handle = old.submit()
    cluster.run(10)
    cluster.deploy(release(False))
    handle.signal(proceed, True)
    assert handle.exception(timeout=60) is None


def test_deps_that_reach_neither_a_request_nor_a_tool_may_vary(cluster: Cluster) -> None:
    agent = create_agent(cluster, [("final_result", {"response": 7})], output_type=int)
    replays: list[None] = []

    async def body() -> int:
        replays.append(None)
        return (await agent.run("go", deps=len(replays))).output

    assert submit(cluster, body).result() == 7
    assert len(replays) > 1
