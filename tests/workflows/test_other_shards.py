"""A body signals a workflow in another shard exactly once, however long the link between the shards fails.

The simulated cluster is one Raft group, so the link leads back to it. `tests/live` covers the HTTP requests.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import msgspec
import pytest

import quorate
from quorate.consensus.execution import handler_rpc
from quorate.consensus.protocol.commands import Done, Refused, SendSignal, Submit
from quorate.consensus.protocol.commands.entry import IdempotentCommand
from quorate.consensus.protocol.handler_rpc import ForwardLookup, ForwardRequest, RpcResponse, TaskReply
from quorate.node.workers.workflows import external
from quorate.scheduling.model.options import TaskOptions
from quorate.scheduling.model.task import NewTask, StartSignal, State, TaskId
from quorate.testing import Cluster
from tests.workflows.test_scenarios import DAY
from tests.workflows.test_slots import propose

event = quorate.Signal("event", int)
pytestmark = pytest.mark.slow
NO_RESPONSE = Refused("delayed", "no response")


@quorate.workflow("shards.receive")
def receive() -> None:
    quorate.sleep(100 * DAY)


@quorate.workflow("shards.send")
def send(task: str) -> None:
    for value in (1, 1, 2):
        receive.handle(task).signal(event, value)


@quorate.workflow("shards.send_briefly")
async def send_briefly(task: str) -> None:
    async with asyncio.timeout(5):
        await receive.ahandle(task).signal(event, 1)


@dataclass
class Link:
    cluster: Cluster
    recipient: TaskId
    is_down: bool = False
    loses_responses: bool = False

    def forward(self, request: ForwardRequest, reply: Callable[[RpcResponse], None]) -> None:
        leader = self.cluster._world.leader()
        if self.is_down or leader is None:
            reply(NO_RESPONSE)
        elif isinstance(request, ForwardLookup):
            reply(TaskReply(self.recipient, "north", State.BLOCKED))
        else:
            value = msgspec.json.encode(msgspec.json.decode(request.body)["value"])
            signal = msgspec.msgpack.encode(SendSignal(self.recipient, request.name, value))

            def answer(outcome: Any, _index: int) -> None:
                reply(outcome if isinstance(outcome, Done) and not self.loses_responses else NO_RESPONSE)

            leader.propose(IdempotentCommand(request.key, signal, is_workflow_call=True), leader.now() + 5, answer)
            self.cluster._world.wake(leader.id)

    def list_received(self) -> list[int]:
        return [entry.value for entry in self.cluster.journal(self.recipient) if entry.event == "signalled"]


@pytest.fixture
def link(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> Link:
    cluster.register(receive, send, send_briefly)
    link = Link(cluster, TaskId(receive.options(namespace="north").submit().id))
    monkeypatch.setattr(handler_rpc.HandlerRpcService, "_find_task", lambda _self, _find: Refused("cross_shard", ""))
    monkeypatch.setattr(handler_rpc, "_delay_forwarding", link.forward)
    monkeypatch.setattr("quorate.consensus.fsm.idempotency.RETENTION_MS", 1_000)
    for host in cluster._world.hosts.values():
        host.live_peer.handler_rpc.forward = link.forward
    return link


def test_lost_responses_and_a_crash_repeat_no_signal(cluster: Cluster, link: Link) -> None:
    link.loses_responses = True
    sender = send.submit(link.recipient)
    cluster.run(5)
    cluster.lose_power(*cluster.peers, for_s=1)
    cluster.run(20)
    assert link.list_received() == [1]
    link.loses_responses = False
    sender.result()
    assert link.list_received() == [1, 1, 2]


@pytest.mark.parametrize(("fault", "received"), [("is_down", []), ("loses_responses", [1])])
def test_retry_after_a_timeout_delivers_once(cluster: Cluster, link: Link, fault: str, received: list[int]) -> None:
    setattr(link, fault, True)
    sender = send_briefly.submit(link.recipient)
    assert isinstance(sender.exception(), TimeoutError)
    assert link.list_received() == received
    setattr(link, fault, False)
    cluster.retry(sender.id)
    sender.result()
    assert link.list_received() == [1]


def test_deploy_that_changes_an_unconfirmed_signal_holds_the_sender(cluster: Cluster, link: Link) -> None:
    @quorate.workflow("shards.send")
    def changed(task: str) -> None:
        receive.handle(task).signal(event, 7)

    link.loses_responses = True
    sender = send.submit(link.recipient)
    cluster.run(2)
    cluster.deploy(changed)
    cluster.run_until(lambda: sender.info().reason == "diverged", 60)
    assert link.list_received() == [1]


def test_signal_is_not_sent_after_its_key_may_have_expired(link: Link, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(external, "RESEND_LIMIT_MS", 5_000)
    link.loses_responses = True
    with pytest.raises(quorate.TaskFailedError, match=r"OutcomeUnknownError.*has not confirmed the signal event"):
        send.submit(link.recipient).result()
    assert link.list_received() == [1]


def test_key_of_a_signal_with_start_outlives_the_run_that_it_started(cluster: Cluster) -> None:
    @quorate.workflow("shards.read_one")
    def read_one() -> int:
        return event.get()

    def deliver() -> list[Any]:
        peer, signal = cluster._world.hosts[cluster.leader].live_peer, StartSignal("event", b"1", is_workflow_call=True)
        task = NewTask(peer.new_id(), read_one.name, b"{}", key="k", options=TaskOptions(unique_key="u"), signal=signal)
        propose(cluster, Submit((task,), peer.machine.index))
        cluster.run(1)
        return [run.result for run in cluster.tasks()]

    cluster.register(read_one)
    assert deliver() == [1]
    cluster.run(27 * DAY)
    assert deliver() == []
