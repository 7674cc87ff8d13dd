"""Serve the requests that running handlers send to their peer.

Invariants:

- Responses come from the log or from a linearizable read. Task defaults, journals and the unfinished task with
  an ID are the exceptions: they come from the local replica.
- A peer that is shutting down still responds, because handlers save checkpoints at that time.
"""

from collections import deque
from collections.abc import Callable
from functools import partial
from math import inf
from typing import NamedTuple

from quorate.consensus.execution.journals import JournalService
from quorate.consensus.fsm.codec import decode_retry
from quorate.consensus.protocol.commands import AppendJournal, Done, Refused
from quorate.consensus.protocol.handler_rpc import (
    GRANT_POLL_S,
    RPC_TIMEOUT_S,
    AwaitGrant,
    DefaultsReply,
    FetchBlob,
    FindTask,
    GetDefaults,
    GetValue,
    ReadJournal,
    RpcRequest,
    RpcResponse,
    TaskReply,
    ValueReply,
)
from quorate.consensus.replica.lookup import HISTORY_INCOMPLETE, find_addressed
from quorate.consensus.replica.replica import Replica
from quorate.consensus.replica.waiters import WaitResult
from quorate.scheduling.model.addresses import Address
from quorate.scheduling.model.types import TaskId


class PendingPoll(NamedTuple):
    """A handler's long poll that waits for a lock to be granted, with the time at which the poll expires."""

    until: float
    stop: Callable[[], None]
    respond: Callable[[RpcResponse], None]


class HandlerRpcService:
    """Translates handler requests into reads and proposals."""

    def __init__(self, replica: Replica, journals: JournalService) -> None:
        self._replica = replica
        self._journals = journals
        self._polls: deque[PendingPoll] = deque()
        """Pending long polls, ordered by expiry time."""

    def handle(self, request: RpcRequest, reply: Callable[[RpcResponse], None]) -> None:
        """Handle a request. `reply` is called exactly once."""
        deadline = self._replica.now() + RPC_TIMEOUT_S
        replica = self._replica
        if isinstance(request, GetValue):
            replica.read(deadline, lambda index: reply(_NO_QUORUM if index is None else self._get_value(request)))
        elif isinstance(request, FindTask) and request.target in replica.machine.tasks:
            reply(self._find_task(request))  # The state machine rejects the signal if the task has ended since.
        elif isinstance(request, FindTask):
            find = partial(self._find_task, request)
            search = partial(replica.lookups.search, find, deadline, reply, partial(reply, HISTORY_INCOMPLETE))
            replica.read(deadline, lambda index: reply(_NO_QUORUM) if index is None else search())
        elif isinstance(request, AwaitGrant):
            self._await_grant(request.request, reply)
        elif isinstance(request, FetchBlob):
            replica.blobs.fetch(request.blob, deadline, lambda outcome, _index: reply(outcome), verify=True)
        elif isinstance(request, GetDefaults):
            reply(self._get_defaults(request))
        elif isinstance(request, ReadJournal):
            reply(self._journals.read(request.task, request.start))
        elif isinstance(request, AppendJournal):
            self._journals.append(request, reply)
        else:
            replica.propose_reserved(request, deadline, lambda outcome, _index: reply(outcome))

    def _await_grant(self, request: int, reply: Callable[[RpcResponse], None]) -> None:
        unanswered = [reply]

        def respond(response: RpcResponse) -> None:
            """Send the first response and ignore later ones."""
            if unanswered:
                unanswered.pop()(response)

        stop = self._replica.waiters.wait(request, lambda result: respond(self._grant_response(request, result)))
        if unanswered:
            self._polls.append(PendingPoll(self._replica.now() + GRANT_POLL_S, stop, respond))
            self._replica.ticker.request_tick()

    def _grant_response(self, request: int, result: WaitResult) -> RpcResponse:
        if result.kind != "granted":
            return Refused(result.kind, result.detail)
        return Done([str(holder.fence) for holder in self._replica.machine.coordination.tickets_of(request)])

    def step(self, now: float) -> None:
        while self._polls and self._polls[0].until <= now:
            _, stop, respond = self._polls.popleft()
            stop()
            respond(_STILL_WAITING)

    def wake_at(self) -> float:
        return self._polls[0].until if self._polls else inf

    def _get_defaults(self, request: GetDefaults) -> DefaultsReply:
        machine = self._replica.machine
        handler = machine.handlers.get(request.handler)
        namespace = machine.namespaces.get(request.namespace)
        retry = decode_retry(namespace.retry) if namespace is not None and namespace.retry else None
        declared = None if handler is None else handler.declared
        return DefaultsReply(declared, retry, machine.configs.get(request.config))

    def _find_task(self, request: FindTask) -> TaskReply | Refused:
        replica = self._replica
        target = request.target
        if self._is_in_other_shard(target):
            return Refused("cross_shard")
        if isinstance(target, str):
            task = replica.find(TaskId(target))
        else:
            task = replica.find(TaskId(target.id)) if target.id else find_addressed(replica, target)
        if not replica.history_complete and (task is None or task.id not in replica.machine.tasks):
            return HISTORY_INCOMPLETE
        if task is None:
            return request.reject_absent()
        return request.check_match(task.namespace, task.handler) or TaskReply(task.id, task.namespace, task.state)

    def _is_in_other_shard(self, target: Address | str) -> bool:
        if isinstance(target, Address):
            rejection = self._replica.machine.shards.check_owned(target.namespace)
            return rejection is not None and rejection.reason == "cross_shard"
        settings = self._replica.settings
        return settings.shard_map is not None and settings.shard_map.shard_of_id(target) not in (None, settings.shard)

    def _get_value(self, request: GetValue) -> ValueReply | Refused:
        if (rejection := self._replica.machine.shards.check_owned(request.namespace)) is not None:
            return rejection
        record = self._replica.machine.kv.value(request.namespace, request.key)
        return ValueReply(None, 0) if record is None else ValueReply(record.value, record.version)


_STILL_WAITING = Done()
_NO_QUORUM = Refused("no_quorum", "no quorum before the timeout; retry the request")
