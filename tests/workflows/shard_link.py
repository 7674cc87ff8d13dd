"""A simulated link to another shard, and the workflows that use it.

The simulated cluster is one Raft group, so the link leads back to it. `tests/live` covers the HTTP requests.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import msgspec

import quorate
from quorate.consensus.execution import handler_rpc
from quorate.consensus.protocol.commands import Done, Refused, SendSignal
from quorate.consensus.protocol.commands.entry import IdempotentCommand
from quorate.consensus.protocol.handler_rpc import ForwardLookup, ForwardRequest, RpcResponse, TaskReply
from quorate.scheduling.model.task import State, TaskId
from quorate.testing import Cluster
from tests.mutation.patch import Patcher

DAY = 86_400
NO_RESPONSE = Refused("delayed", "no response")

event = quorate.Signal("event", int)


@quorate.workflow("shards.receive")
def receive() -> None:
    quorate.sleep(100 * DAY)


@quorate.workflow("shards.send")
def send(task: str) -> None:
    for value in (1, 1, 2):
        receive.handle(task).signal(event, value)


@quorate.workflow("shards.send")
def send_other_value(task: str) -> None:
    """Replace `send` in a deploy."""
    receive.handle(task).signal(event, 7)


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


def open_link(cluster: Cluster, patch: Patcher) -> Link:
    """Start a recipient, and treat it as a workflow of another shard."""
    cluster.register(receive, send, send_briefly)
    link = Link(cluster, TaskId(receive.options(namespace="north").submit().id))
    patch.setattr(handler_rpc.HandlerRpcService, "_find_task", lambda _self, _find: Refused("cross_shard", ""))
    patch.setattr(handler_rpc, "_delay_forwarding", link.forward)
    for host in cluster._world.hosts.values():
        host.live_peer.handler_rpc.forward = link.forward
    return link
