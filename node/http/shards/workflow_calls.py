"""Forwards the lookups and signals of this peer's running workflows to other shards.

Invariants:
- A signal is sent as the workflow's principal, and every try has the same idempotency key.
- Only a definite and permanent rejection reaches the workflow. Any other failure delays its call.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

import msgspec
import structlog

from quorate.api import tasks as api
from quorate.api.endpoint import JSON
from quorate.api.shards import WORKFLOW_CALL_HEADER
from quorate.api.workflows import SIGNAL
from quorate.consensus.protocol.commands import Done, Refused
from quorate.consensus.protocol.handler_rpc import (
    FindTask,
    ForwardLookup,
    ForwardRequest,
    ForwardSignal,
    ProblemReply,
    RpcResponse,
    TaskReply,
)
from quorate.node.admission.errors import ProblemError, problem_from_outcome
from quorate.node.http.shards.client import ShardClient, ShardRequest
from quorate.node.http.shards.outbox import BYTES_PER_S, RETRY_STATUSES, TIMEOUT_S
from quorate.node.http.shards.ownership import Ownership
from quorate.scheduling.model.addresses import Address
from quorate.scheduling.model.task import State, TaskId

DELAYING_KINDS: Final = ("namespace_closed", "unknown")

log = structlog.get_logger("quorate.peer")


class _RemoteTask(msgspec.Struct):
    """The part of a task's description that a workflow needs."""

    id: TaskId
    state: State
    handler: str = ""
    namespace: str = "default"


@dataclass
class WorkflowCallForwarder:
    ownership: Ownership
    client: ShardClient
    _running: set[asyncio.Task[None]] = field(default_factory=set)
    """The requests in progress. Each attempt has at most one, and the client limits their number and size."""

    def handle(self, request: ForwardRequest, reply: Callable[[RpcResponse], None]) -> None:
        task = asyncio.create_task(self._answer(request, reply), name="workflow call")
        self._running.add(task)
        task.add_done_callback(self._running.discard)

    def stop(self) -> None:
        for task in self._running:
            task.cancel()

    async def _answer(self, request: ForwardRequest, reply: Callable[[RpcResponse], None]) -> None:
        response: RpcResponse = Refused("delayed", "the request to the other shard was interrupted")
        try:
            response = await self._forward(request)
        except Exception:
            log.exception("shards.internal_error", operation="workflow call")
        finally:
            reply(response)

    async def _forward(self, request: ForwardRequest) -> RpcResponse:
        target = request.lookup.target if isinstance(request, ForwardLookup) else request.target
        shard = self._find_shard(target)
        if shard is None or shard == self.ownership.local:
            return Refused("delayed", "the namespace of the recipient is moving to another shard")
        if self.client.is_failing(shard):  # Otherwise every waiting workflow would hold a slot until its timeout.
            return Refused("delayed", f"cannot reach shard {shard!r}")
        try:
            if isinstance(request, ForwardLookup):
                return await self._look_up(shard, request.lookup)
            return await self._signal(shard, request)
        except ProblemError as problem:
            if problem.kind == "wrong_shard":
                self.ownership.suspect(shard)
            # An earlier try with other contents has overtaken this one. The next try is recognized as a repetition.
            is_overtaken = problem.kind == "key_reused" and isinstance(request, ForwardSignal) and bool(request.key)
            if is_overtaken or problem.status in RETRY_STATUSES or problem.kind in DELAYING_KINDS:
                return Refused("delayed", problem.detail)
            return ProblemReply(problem.status, problem.kind, problem.detail, problem.field)

    def _find_shard(self, target: Address | str) -> str | None:
        if isinstance(target, Address):
            return self.ownership.find(target.namespace)
        return self.ownership.map.shard_of_id(target)

    async def _look_up(self, shard: str, lookup: FindTask) -> TaskReply:
        """Read a task as this peer, because a principal needs no `read` permission to signal an ID."""
        headers = {**self.client.credentials(None), api.LINKS_HEADER: "link"}
        path = api.GET.format_path(str(lookup.target))
        request = ShardRequest(method=api.GET.method, target=path, headers=headers, timeout_s=TIMEOUT_S)
        try:
            task = (await self.client.send(shard, request)).decode(_RemoteTask)
        except ProblemError as problem:
            if problem.kind != "not_found":
                raise
            raise problem_from_outcome(lookup.reject_absent()) from None  # A hidden task has the same message.
        rejection = lookup.check_match(task.namespace, task.handler)
        if rejection is not None:
            raise problem_from_outcome(rejection)
        return TaskReply(task.id, task.namespace, task.state)

    async def _signal(self, shard: str, signal: ForwardSignal) -> Done:
        endpoint = api.SUBMIT if signal.is_start else SIGNAL
        headers = self.client.assert_principal(signal.principal)
        headers |= {"Content-Type": JSON, api.LINKS_HEADER: "link", WORKFLOW_CALL_HEADER: "true"}
        optional = {"Idempotency-Key": signal.key, "traceparent": signal.trace}
        request = ShardRequest(
            method=endpoint.method,
            target=api.SUBMIT.path if signal.is_start else SIGNAL.format_path((str(signal.target), signal.name)),
            headers=headers | {name: value for name, value in optional.items() if value},
            body=signal.body,
            timeout_s=TIMEOUT_S + len(signal.body) / BYTES_PER_S,
        )
        task = (await self.client.send(shard, request, endpoint.status)).decode(_RemoteTask)
        return Done([task.id])
