"""Answers to what running attempts ask.

Law: an answer is one of the log's or of a linearizable read, but for the defaults of a task, which are those of the
replica as for a request over HTTP; also a peer that is about to stop answers, because that is when handlers save what
they have.
"""

from collections import deque
from collections.abc import Callable
from typing import NamedTuple, Protocol

import msgspec

from quorate.consensus.fsm import StateMachine
from quorate.consensus.protocol.commands import Done, Outcome, Refused, TakeItem
from quorate.consensus.protocol.handler_rpc import (
    GRANT_POLL_S,
    RPC_TIMEOUT_S,
    AwaitGrant,
    DefaultsReply,
    GetDefaults,
    GetValue,
    RpcRequest,
    RpcResponse,
    ValueReply,
)
from quorate.consensus.replica.proposer import Proposer
from quorate.consensus.replica.reads import ReadReply
from quorate.consensus.replica.ticker import Ticker
from quorate.consensus.replica.waiters import CoordinationWaiters, WaitResult
from quorate.scheduling.model.task import Retry


class Surroundings(Protocol):
    ticker: Ticker
    machine: StateMachine
    proposer: Proposer
    waiters: CoordinationWaiters

    def now(self) -> float: ...

    def read(self, deadline: float, reply: ReadReply) -> None: ...


class PendingPoll(NamedTuple):
    until: float
    stop: Callable[[], None]
    respond: Callable[[RpcResponse], None]


class HandlerRpcService:
    def __init__(self, peer: Surroundings) -> None:
        self._peer = peer
        self._polls: deque[PendingPoll] = deque()
        """Those who wait for their turn, in the order in which they are to look up."""

    def handle(self, question: RpcRequest, reply: Callable[[RpcResponse], None]) -> None:
        """`reply` is called once, within a step of the peer."""
        deadline = self._peer.now() + RPC_TIMEOUT_S
        if isinstance(question, GetValue):
            self._peer.read(deadline, lambda index: reply(_NO_QUORUM if index is None else self._get_value(question)))
            return

        if isinstance(question, AwaitGrant):
            self._await_grant(question.request, reply)
            return

        if isinstance(question, GetDefaults):
            reply(self._get_defaults(question))
            return

        if isinstance(question, TakeItem) and self._is_idle(question):
            reply(Done(["", "wait"]))  # nothing to be done or given: no need to trouble the log
            return

        def answered(outcome: Outcome, _index: int) -> None:
            reply(outcome)

        self._peer.proposer.propose_reserved(question, deadline, answered)

    def _await_grant(self, request: int, reply: Callable[[RpcResponse], None]) -> None:
        answers = [reply]

        def answer(told: RpcResponse) -> None:
            """The first counts."""
            if answers:
                answers.pop()(told)

        stop = self._peer.waiters.wait(request, lambda turn: answer(self._grant_response(request, turn)))
        if answers:
            self._polls.append(PendingPoll(self._peer.now() + GRANT_POLL_S, stop, answer))
            self._peer.ticker.request_tick()

    def _grant_response(self, request: int, turn: WaitResult) -> RpcResponse:
        if turn.kind != "granted":
            return Refused(turn.kind, turn.detail)
        return Done([str(place.fence) for place in self._peer.machine.coordination.tickets_of(request)])

    def step(self, now: float) -> None:
        while self._polls and self._polls[0].until <= now:
            _, stop, answer = self._polls.popleft()
            stop()
            answer(_STILL_WAITING)

    def wake_at(self) -> float:
        return self._polls[0].until if self._polls else float("inf")

    def _is_idle(self, question: TakeItem) -> bool:
        return not question.done and self._peer.machine.groups.work_queue_is_idle(question.task)

    def _get_defaults(self, question: GetDefaults) -> DefaultsReply:
        machine = self._peer.machine
        handler, namespace = machine.handlers.get(question.handler), machine.namespaces.get(question.namespace)
        retry = _retry(namespace.retry) if namespace is not None and namespace.retry else None
        declared = None if handler is None else handler.declared
        return DefaultsReply(declared, retry, machine.configs.get(question.config))

    def _get_value(self, question: GetValue) -> ValueReply:
        record = self._peer.machine.kv.value(question.namespace, question.key)
        return ValueReply(None, 0) if record is None else ValueReply(record.value, record.version)


_retry = msgspec.msgpack.Decoder(Retry).decode
_STILL_WAITING = Done()
_NO_QUORUM = Refused("no_quorum", "this peer reached no majority of the cluster in time; ask again")
