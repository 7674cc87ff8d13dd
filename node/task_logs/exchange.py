"""Fetch logs and progress from the peer that ran an attempt, and answer such requests from other peers.

Invariants:
- Every fetch ends by its timeout.
- Few requests to one peer are in flight at a time, so their replies cannot crowd out Raft's messages.
- The peer that received the HTTP request has authorized it. Peers trust each other, as they do for replication.
"""

import asyncio
import itertools
from collections.abc import Callable
from typing import Final, TypeVar

import msgspec

from quorate.consensus.peer import Peer
from quorate.consensus.protocol.messages import (
    ProgressReply,
    ProgressRequest,
    TaskLogReply,
    TaskLogRequest,
    TelemetryMessage,
)
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.protocol.telemetry import Progress
from quorate.node.task_logs.files import OFFLINE, LogId
from quorate.node.task_logs.store import TaskLogStore
from quorate.scheduling.model.task import TaskId

MAX_IN_FLIGHT: Final = 8
SILENT_TIMEOUT_S: Final = 0.1
"""The timeout for a peer that has not answered since a request to it timed out."""

ReplyT = TypeVar("ReplyT", TaskLogReply, ProgressReply)
FindProgress = Callable[[TaskId, int], Progress | None]
"""Returns the progress of a local attempt, given its task and fencing token."""


class TelemetryExchange:
    def __init__(self, peer: Peer, store: TaskLogStore, find_progress: FindProgress) -> None:
        self._peer = peer
        self._store = store
        self._find_progress = find_progress
        self._loop = asyncio.get_running_loop()
        # A late reply to a request from before a restart must not match a new request.
        self._numbers = itertools.count(peer.ports.entropy.getrandbits(62))
        self._waiting: dict[tuple[PeerId, int], asyncio.Future[TaskLogReply | ProgressReply]] = {}
        self._slots: dict[PeerId, asyncio.Semaphore] = {}
        self._silent: set[PeerId] = set()

    async def fetch(
        self, peer: PeerId, request: TaskLogRequest | ProgressRequest, reply_type: type[ReplyT], timeout_s: float
    ) -> ReplyT | None:
        """Send a request, whose `number` is replaced, to any peer. Return None if that peer is unreachable."""
        request = msgspec.structs.replace(request, number=next(self._numbers))
        future = self._waiting[peer, request.number] = self._loop.create_future()
        try:
            async with (
                asyncio.timeout(min(timeout_s, SILENT_TIMEOUT_S) if peer in self._silent else timeout_s),
                self._slots.setdefault(peer, asyncio.Semaphore(MAX_IN_FLIGHT)),
            ):
                reply = await future if self._send(peer, request) else None
        except TimeoutError:
            self._silent.add(peer)
            return None
        finally:
            del self._waiting[peer, request.number]
        return reply if isinstance(reply, reply_type) else None

    def on_connected(self, peer: PeerId) -> None:
        self._silent.discard(peer)

    def on_message(self, sender: PeerId, message: TelemetryMessage) -> None:
        if isinstance(message, TaskLogRequest):
            self._store.read(message, lambda page: self._send(sender, TaskLogReply(message.number, page)))
        elif isinstance(message, ProgressRequest):
            self._send(sender, ProgressReply(message.number, self._find_progress(message.task, message.fence)))
        else:
            self._silent.discard(sender)
            future = self._waiting.get((sender, message.number))
            if future is not None and not future.done():
                future.set_result(message)

    def _send(self, to: PeerId, message: TelemetryMessage) -> bool:
        if to != self._peer.id:
            return self._peer.replica.send(to, message)
        self._loop.call_soon(self.on_message, to, message)
        return True


def is_obsolete(peer: Peer, log: LogId) -> bool:
    """Return whether a log's task was purged or has left the history. If this peer cannot tell, return False."""
    is_current = peer.raft.leader is not None and not peer.raft.unapplied and peer.replica.history_complete
    if not is_current or log.seq == OFFLINE or log.seq > peer.machine.last_seq:
        return False
    task = peer.find(log.task)
    if task is None and (row := peer.ports.history.find(log.task)) is not None:
        # A clock correction may bring back a task that has expired but cannot be deleted yet.
        end_seq, age = peer.machine.deletion_floor(peer.replica.cluster_time.age())
        task = row if row.end_seq > end_seq and row.ended_age > age else None
    return task is None or task.seq != log.seq
