"""Pydantic AI's conformance suite for durable engines, on an embedded peer that caches no workflow."""

import asyncio
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

import pytest
from pydantic_ai.durable_exec.conformance import DurableEngineSuite, EngineRun

import quorate
from quorate.contrib.pydantic_ai import QuorateDurability
from tests.live.processes import LiveCluster
from tests.polling import eventually

pytestmark = pytest.mark.slow

PATIENCE_S = 120
recovery = quorate.Signal("recovery", bool)


@dataclass
class Case:
    agent: Any
    outputs: list[str | Exception] = field(default_factory=list)
    histories: set[str] = field(default_factory=set)


cases: list[Case] = []


@quorate.workflow
async def run_case(number: int, prompt: str) -> None:
    case = cases[number]
    try:
        result = await case.agent.run(prompt)
    except Exception as error:  # noqa: BLE001 - the suite judges it
        case.outputs.append(error)
    else:
        case.outputs.append(result.output)
        case.histories.add(result.all_messages_json())
    await recovery


@dataclass
class Engine:
    client: quorate.Client
    name = "Quorate"

    def durability(self) -> QuorateDurability:
        return QuorateDurability()

    async def run(self, agent: Any, prompt: str) -> EngineRun:
        return await asyncio.to_thread(self._run, agent, prompt)

    async def recover(self, run: EngineRun) -> EngineRun:
        return await asyncio.to_thread(self._recover)

    def _run(self, agent: Any, prompt: str) -> EngineRun:
        cases.append(Case(agent))
        self._handle = self.client.submit(run_case, len(cases) - 1, prompt)
        eventually(lambda: cases[-1].outputs and self._handle.info().state != "running", PATIENCE_S, "the run ends")
        return self._describe()

    def _recover(self) -> EngineRun:
        cases[-1].outputs.clear()
        self._handle.signal(recovery, True)
        self._handle.result(PATIENCE_S)
        assert len(cases[-1].histories) <= 1, "the replay has other messages"
        return self._describe()

    def _describe(self) -> EngineRun:
        entries = list(self.client.journal(self._handle.id))
        outcomes = {entry.call: entry.outcome for entry in entries if entry.outcome}
        steps = [entry for entry in entries if entry.event == "called" and entry.kind == "step"]
        units = [step.name for step in steps if outcomes.get(step.call) == "succeeded"]
        failed = [step.name for step in steps if outcomes.get(step.call) == "failed"]
        assert units or isinstance(cases[-1].outputs[-1], Exception)
        return EngineRun(self._handle.id, cases[-1].outputs[-1], units=units, failed=failed)


@pytest.fixture(scope="module")
def client(tmp_path_factory: pytest.TempPathFactory) -> Iterator[quorate.Client]:
    cluster = LiveCluster(tmp_path_factory.mktemp("conformance"), "a", more="workers: {cached_workflows: 0}\n")
    peer = quorate.Peer(cluster.file_of("a"), "a", handlers=[run_case])
    with peer, quorate.Client(peer.url, timeout=PATIENCE_S) as connected:
        yield connected


class TestConformance(DurableEngineSuite):
    @pytest.fixture
    def anyio_backend(self) -> str:
        return "asyncio"

    @pytest.fixture
    def engine(self, client: quorate.Client) -> Engine:
        return Engine(client)

    @pytest.fixture
    def can_fork_mid_run(self) -> bool:
        """A journal cannot be truncated. The tests on the simulated cluster replay a run after each step instead."""
        return False
