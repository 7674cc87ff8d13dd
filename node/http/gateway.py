"""Adapts the peer's callback interface to asyncio, for use by request handlers.

Invariants:
- Every call completes by its deadline. If the peer does not reply, the gateway times out `GRACE_S` later.
- Cancelling a caller stops the wait, but not the operation.
"""

import asyncio
from collections.abc import Awaitable, Callable, Container, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Final, TypeVar

from quorate.consensus.fsm.resources.join_tokens import REVOKED_DIGEST
from quorate.consensus.peer import Peer
from quorate.consensus.protocol.commands import Command, Done, Outcome, RevokeJoinToken, Unknown
from quorate.consensus.protocol.members import ConfChange
from quorate.consensus.protocol.revocations import Revocation, RevocationChange
from quorate.consensus.replica.proposer import Reply
from quorate.consensus.replica.replica import DISK_HUNG
from quorate.consensus.replica.waiters import WaitResult
from quorate.node.admission.errors import ProblemError, no_quorum, problem_from_outcome
from quorate.node.http.settings import Wake
from quorate.scheduling.model.task import NewTask, Task, TaskId

T = TypeVar("T")

GRACE_S: Final = 1.0
REPLAY_POLL_S: Final = 0.02

_TIMED_OUT: Final[tuple[Outcome, int]] = (Unknown("this peer did not process the request before the timeout"), 0)


@dataclass
class PeerGateway:
    """Awaitable access to the peer's proposals and linearizable reads.

    Methods that return an `Outcome` leave error handling to the caller. The others raise `ProblemError` if the
    operation is rejected or its outcome is unknown.
    """

    peer: Peer
    wake: Wake
    """Schedules a call to `Peer.step()`, so that the peer processes its new input."""
    loop: asyncio.AbstractEventLoop

    async def submit(
        self, tasks: Sequence[NewTask], timeout_s: float, *, is_awaited: bool = False
    ) -> tuple[list[TaskId], int]:
        """Submit tasks atomically. Return their IDs in order, and the Raft log index of the submission."""
        outcome, index = await self.try_submit(tasks, timeout_s, is_awaited=is_awaited)
        if not isinstance(outcome, Done):
            raise problem_from_outcome(outcome)
        return [TaskId(task) for task in outcome.value], index

    def try_submit(
        self, tasks: Sequence[NewTask], timeout_s: float, *, is_awaited: bool = False
    ) -> Awaitable[tuple[Outcome, int]]:
        return self._await_outcome(partial(self.peer.submit, tasks, is_awaited=is_awaited), timeout_s)

    async def flush(self, timeout_s: float) -> None:
        """Wait until everything that this peer has written so far is on its own disk."""
        raft = self.peer.raft
        await self.await_done(lambda _, reply: raft.write_durably([], lambda: reply(Done(), 0)), timeout_s)

    async def propose(self, command: Command, timeout_s: float) -> list[str]:
        """Propose a command and return the value of its outcome."""
        return (await self.await_done(partial(self.peer.propose, command), timeout_s))[0]

    async def try_propose(self, command: Command, timeout_s: float) -> Outcome:
        """Propose a command and return its outcome, even if it was rejected."""
        return (await self._await_outcome(partial(self.peer.propose, command), timeout_s))[0]

    async def propose_many(
        self, commands: Sequence[Command], on_outcome: Callable[[int, Outcome], None], timeout_s: float
    ) -> None:
        """Propose several commands and call `on_outcome` with the list index and the outcome of each.

        The callback runs in the same `Peer.step()` call that applies the command, so it can subscribe to later changes
        without missing any.
        """
        remaining = dict.fromkeys(range(len(commands)))
        done: asyncio.Future[None] = self.loop.create_future()

        def complete(position: int, outcome: Outcome, _index: int = 0) -> None:
            if position in remaining:
                del remaining[position]
                on_outcome(position, outcome)
                if not remaining:
                    _resolve(done, None)

        deadline = self.peer.now() + timeout_s
        try:
            for position, command in enumerate(commands):
                self.peer.propose(command, deadline, partial(complete, position))
            if remaining:
                await self.await_future(done, timeout_s, None)
            for position in list(remaining):
                complete(position, _TIMED_OUT[0])
        finally:
            remaining.clear()  # Suppress callbacks after cancellation.

    async def renew_session(self, session: str, timeout_s: float) -> None:
        await self.await_done(partial(self.peer.client_keepalives.renew, session), timeout_s)

    async def change_config(self, change: ConfChange | RevocationChange, timeout_s: float) -> tuple[list[str], int]:
        """Commit a membership change or revocation.

        Return the members that have not stored a removal or revocation yet, and the log index.
        """
        return await self.await_done(partial(self.peer.membership.change, change), timeout_s)

    async def revoke(self, entries: Sequence[Revocation], timeout_s: float) -> tuple[list[str], int]:
        """Commit revocations and tombstones. The result is that of `change_config`."""
        holders = {entry.name for entry in entries if entry.kind == "certificate" and not entry.deleted_ms}
        if holders:
            # A serial number alone does not name its holder, so it could belong to any peer.
            peers = None if "" in holders else {name.removeprefix("peer/") for name in holders}
            await self.prevent_rejoin(peers, timeout_s)
        return await self.change_config(RevocationChange(tuple(entries)), timeout_s)

    async def prevent_rejoin(self, peers: Container[str] | None, timeout_s: float) -> None:
        """Stop peers from repeating their join, which would issue a new certificate. None means all that have joined.

        Call this before revoking their certificates, so that no replacement can be issued afterwards.
        """
        await self.read_index(timeout_s)  # A peer may have just joined through another member.
        commands = [
            RevokeJoinToken(token.name, peer)
            for token in self.peer.machine.join_tokens.values()
            for peer, secret in token.joined.items()
            if secret != REVOKED_DIGEST and (peers is None or peer in peers)
        ]
        for command in commands:
            await self.propose(command, timeout_s)

    async def read_index(self, timeout_s: float) -> int:
        """Wait until the local replica can serve a linearizable read, and return the read index."""
        if self.peer.replica.is_stalled_follower:
            raise problem_from_outcome(DISK_HUNG)
        future: asyncio.Future[int | None] = self.loop.create_future()
        self.peer.read(self.peer.now() + timeout_s, partial(_resolve, future))
        index = await self.await_future(future, timeout_s, None)
        if index is None:
            raise no_quorum()
        return index

    async def wait_for_replay(self, timeout_s: float) -> None:
        """Wait until a restarted peer has the state that it had before, or raise `ProblemError` (503)."""
        deadline = self.loop.time() + timeout_s
        while self.peer.raft.is_replaying:
            if self.loop.time() >= deadline:
                detail = "this peer is still replaying its log after a restart; retry shortly or use another peer"
                raise ProblemError(503, "starting", detail, retry_after_s=1)
            await asyncio.sleep(REPLAY_POLL_S)

    async def await_done(self, start: Callable[[float, Reply], None], timeout_s: float) -> tuple[list[str], int]:
        """Call `start` with a deadline and a callback. Return the outcome's value and the log index."""
        outcome, index = await self._await_outcome(start, timeout_s)
        if not isinstance(outcome, Done):
            raise problem_from_outcome(outcome)
        return outcome.value, index

    def _await_outcome(self, start: Callable[[float, Reply], None], timeout_s: float) -> Awaitable[tuple[Outcome, int]]:
        future: asyncio.Future[tuple[Outcome, int]] = self.loop.create_future()
        start(self.peer.now() + timeout_s, lambda outcome, index: _resolve(future, (outcome, index)))
        return self.await_future(future, timeout_s, _TIMED_OUT)

    async def await_future(self, future: asyncio.Future[T], timeout_s: float, default: T) -> T:
        """Wake the peer, and return the result that it gives to `future`, or `default` after the timeout."""
        self.wake()
        if future.done():
            return future.result()
        timer = self.loop.call_later(timeout_s + GRACE_S, _resolve, future, default)
        try:
            return await future
        finally:
            timer.cancel()


def _resolve(future: asyncio.Future[T], value: T) -> None:
    if not future.done():
        future.set_result(value)


class Wakeup(asyncio.Event):
    """Tells a streaming response that it has something to send, or that its wait has expired."""

    has_expired = False
    """The clock cannot replace this flag, because uvloop rounds timers and may fire them early."""

    def expire(self) -> None:
        self.has_expired = True
        self.set()

    async def consume(self) -> None:
        await self.wait()
        self.clear()


@dataclass
class WaiterPool:
    """Lets HTTP requests wait for tasks, locks, barriers and votes, and limits how many waits are in progress.

    The `wait_for_*` methods never reject a request, because its write may already be applied, and 429 means that
    nothing was. Handlers call `require_capacity` before they write.
    """

    peer: Peer
    limit: int
    loop: asyncio.AbstractEventLoop
    waiting: int = 0
    is_stopping: bool = False
    _expiries: set[Callable[[], None]] = field(default_factory=set)

    def stop(self) -> None:
        """End all present and future waits, so that long polls and streams respond with the current state."""
        self.is_stopping = True
        for expire in list(self._expiries):
            expire()

    @contextmanager
    def time_limit(self, seconds: float, expire: Callable[[], None]) -> Iterator[None]:
        """Call `expire` if the `with` block lasts for `seconds`, or if the server stops."""
        timer = self.loop.call_later(seconds, expire)
        try:
            with self.on_stop(expire):
                yield
        finally:
            timer.cancel()

    @contextmanager
    def on_stop(self, expire: Callable[[], None]) -> Iterator[None]:
        """Call `expire` if the server stops before the `with` block ends."""
        if self.is_stopping:
            expire()
        self._expiries.add(expire)
        try:
            yield
        finally:
            self._expiries.discard(expire)

    def require_capacity(self, count: int) -> None:
        """Raise `ProblemError` (429) if `count` more waiters would exceed the limit."""
        if self.waiting + count > self.limit:
            detail = (
                f"clients of this peer are waiting for too many tasks and locks ({self.waiting:,} now, limit "
                f"{self.limit:,}); use another peer"
            )
            raise ProblemError(429, "too_many", detail, retry_after_s=1)

    @contextmanager
    def reserve(self, count: int) -> Iterator[None]:
        """Reserve capacity for `count` waiters, or raise `ProblemError` (429) if the limit would be exceeded."""
        self.require_capacity(count)
        self.waiting += count
        try:
            yield
        finally:
            self.waiting -= count

    async def wait_for_tasks(self, tasks: Sequence[TaskId], seconds: float) -> None:
        """Wait until all tasks have finished, or for at most `seconds`."""
        if seconds <= 0:
            return
        remaining = len(tasks)
        done: asyncio.Future[None] = self.loop.create_future()

        def on_ended(_task: Task | None) -> None:
            nonlocal remaining
            remaining -= 1
            if not remaining:
                _resolve(done, None)

        await self._wait(done, [self.peer.wait(task, on_ended) for task in tasks], seconds)

    async def wait_for_publication(self, task: TaskId, seconds: float) -> bool:
        """Wait until a workflow has ended or may have published a value. Return False on timeout or shutdown."""
        future: asyncio.Future[bool | None] = self.loop.create_future()

        def wake(_task: Task | None) -> None:
            _resolve(future, True)

        stop_reading = self.peer.replica.reactor.readers.add(task, wake)
        try:
            return bool(await self._wait(future, [self.peer.wait(task, wake)], seconds))
        finally:
            stop_reading()

    async def wait_for_result(self, request: int, seconds: float) -> WaitResult | None:
        """Wait for the result of a lock request, barrier, vote or update. Return None on timeout or shutdown."""
        future: asyncio.Future[WaitResult | None] = self.loop.create_future()
        unsubscribe = self.peer.replica.waiters.wait(request, partial(_resolve, future))
        return await self._wait(future, [unsubscribe], max(0.0, seconds))

    async def _wait(
        self, future: asyncio.Future[T | None], unsubscribers: Sequence[Callable[[], None]], seconds: float
    ) -> T | None:
        """Return the future's result, or None on timeout or shutdown. Each subscription counts as a waiter."""
        self.waiting += len(unsubscribers)
        try:
            with self.time_limit(seconds, partial(_resolve, future, None)):
                return await future
        finally:
            self.waiting -= len(unsubscribers)
            for unsubscribe in unsubscribers:
                unsubscribe()
