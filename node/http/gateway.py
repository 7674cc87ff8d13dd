"""Adapts the peer's callback interface to asyncio, for use by request handlers.

Invariants:
- Every call completes by its deadline. If the peer does not reply, the gateway times out `GRACE_S` later.
- Cancelling a caller stops the wait, but not the operation.
"""

import asyncio
from collections.abc import Awaitable, Callable, Container, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Final, TypeVar

from quorate.consensus.admin.backup import BackupStream
from quorate.consensus.fsm.resources.join_tokens import REVOKED_DIGEST
from quorate.consensus.islands.outbox import RemoteSubmission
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


class PeerGateway:
    """Awaitable access to the peer's proposals and linearizable reads.

    Methods that return an `Outcome` leave error handling to the caller. The others raise `ProblemError` if the
    operation is rejected or its outcome is unknown.
    """

    def __init__(self, peer: Peer, wake: Wake, loop: asyncio.AbstractEventLoop) -> None:
        self._peer = peer
        self._wake = wake
        self._loop = loop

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
        deadline = self._peer.now() + timeout_s
        return self._await_outcome(
            lambda reply: self._peer.submit(tasks, deadline, reply, is_awaited=is_awaited), timeout_s
        )

    def submit_to_outbox(
        self, tasks: Sequence[NewTask], timeout_s: float, remote: RemoteSubmission | None, *, was_sent: bool
    ) -> Awaitable[tuple[Outcome, int]]:
        """Store tasks in this peer's local outbox, from which they are submitted once their shard is available."""
        return self._await_outcome(
            lambda reply: self._peer.outbox.accept(tasks, reply, remote, was_sent=was_sent), timeout_s
        )

    async def flush(self, timeout_s: float) -> None:
        """Wait until everything that this peer has written so far is on its own disk."""
        raft = self._peer.raft
        await self.await_done(lambda _, reply: raft.write_durably([], lambda: reply(Done(), 0)), timeout_s)

    def wake(self) -> None:
        """Schedule a call to `Peer.step()`, so that the peer processes its new input."""
        self._wake()

    async def propose(self, command: Command, timeout_s: float) -> int:
        """Propose a command and return the log index at which it was applied."""
        return (await self.await_done(partial(self._peer.propose, command), timeout_s))[1]

    async def commit(self, command: Command, timeout_s: float) -> Done:
        """Propose a command and return its successful outcome."""
        return (await self.await_done(partial(self._peer.propose, command), timeout_s))[0]

    async def try_propose(self, command: Command, timeout_s: float) -> Outcome:
        """Propose a command and return its outcome, even if it was rejected."""
        deadline = self._peer.now() + timeout_s
        outcome, _ = await self._await_outcome(lambda reply: self._peer.propose(command, deadline, reply), timeout_s)
        return outcome

    async def propose_many(
        self, commands: Sequence[Command], on_outcome: Callable[[int, Outcome], None], timeout_s: float
    ) -> None:
        """Propose several commands and call `on_outcome` with the list index and the outcome of each.

        The callback runs in the same `Peer.step()` call that applies the command, so it can subscribe to later changes
        without missing any.
        """
        remaining = dict.fromkeys(range(len(commands)))
        done: asyncio.Future[None] = self._loop.create_future()

        def complete(position: int, outcome: Outcome, _index: int = 0) -> None:
            if position in remaining:
                del remaining[position]
                on_outcome(position, outcome)
                if not remaining:
                    _resolve(done, None)

        deadline = self._peer.now() + timeout_s
        try:
            for position, command in enumerate(commands):
                self._peer.propose(command, deadline, partial(complete, position))
            if remaining:
                self._wake()
                await self._await_or_default(done, timeout_s, None)
            for position in list(remaining):
                complete(position, _TIMED_OUT[0])
        finally:
            remaining.clear()  # Suppress callbacks after cancellation.

    def propose_nowait(self, command: Command, timeout_s: float) -> None:
        """Propose a command without waiting for its outcome."""
        self._peer.propose(command, self._peer.now() + timeout_s, lambda _outcome, _index: None)
        self._wake()

    async def renew_session(self, session: str, timeout_s: float) -> int:
        """Renew a client session and return the log index."""
        return (await self.await_done(partial(self._peer.client_keepalives.renew, session), timeout_s))[1]

    async def change_config(self, change: ConfChange | RevocationChange, timeout_s: float) -> tuple[list[str], int]:
        """Commit a membership change or revocation.

        Return the members that have not stored a removal or revocation yet, and the log index.
        """
        outcome, index = await self.await_done(partial(self._peer.membership.change, change), timeout_s)
        return outcome.value, index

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
            for token in self._peer.machine.join_tokens.values()
            for peer, secret in token.joined.items()
            if secret != REVOKED_DIGEST and (peers is None or peer in peers)
        ]
        for command in commands:
            await self.propose(command, timeout_s)

    async def retry(self, task: TaskId, timeout_s: float, key: str = "") -> int:
        return (await self.await_done(partial(self._peer.retry, task, key=key), timeout_s))[1]

    async def transfer_leadership(self, to: str, timeout_s: float) -> tuple[str, int]:
        """Transfer leadership to the peer `to`, or to the healthiest voter if `to` is empty.

        Return the new leader and the log index.
        """
        outcome, index = await self.await_done(partial(self._peer.transfers.request, to), timeout_s)
        return outcome.value[0], index

    async def raise_level(self, to: int, timeout_s: float) -> tuple[int, int]:
        """Raise the cluster's feature level to `to`. If `to` is 0, use the highest level that all voters support.

        Return the new feature level and the log index.
        """
        outcome, index = await self.await_done(partial(self._peer.upgrades.raise_level, to), timeout_s)
        return int(outcome.value[0]), index

    async def open_backup(self, timeout_s: float) -> BackupStream | None:
        """Open a backup of the cluster, which the caller must close. Return None if no backup is available now."""
        future: asyncio.Future[BackupStream | None] = self._loop.create_future()

        def on_ready(backup: BackupStream | None) -> None:
            if backup is not None and future.done():
                backup.close()
            else:
                _resolve(future, backup)

        self._peer.backups.request(self._peer.now() + timeout_s, on_ready)
        self._wake()
        return await self._await_or_default(future, timeout_s, None)

    async def read_index(self, timeout_s: float) -> int:
        """Wait until the local replica can serve a linearizable read, and return the read index."""
        if self._peer.replica.is_stalled_follower:
            raise problem_from_outcome(DISK_HUNG)
        future: asyncio.Future[int | None] = self._loop.create_future()
        self._peer.read(self._peer.now() + timeout_s, lambda index: _resolve(future, index))
        self._wake()
        index = await self._await_or_default(future, timeout_s, None)
        if index is None:
            raise no_quorum()
        return index

    async def wait_for_replay(self, timeout_s: float) -> None:
        """Wait until a restarted peer has the state that it had before, or raise `ProblemError` (503)."""
        deadline = self._loop.time() + timeout_s
        while self._peer.raft.is_replaying:
            if self._loop.time() >= deadline:
                detail = "this peer is still replaying its log after a restart; retry shortly or use another peer"
                raise ProblemError(503, "starting", detail, retry_after_s=1)
            await asyncio.sleep(REPLAY_POLL_S)

    async def await_done(self, start: Callable[[float, Reply], None], timeout_s: float) -> tuple[Done, int]:
        """Call `start` with a deadline and a callback. Return its outcome and log index, or raise `ProblemError`."""
        outcome, index = await self._await_outcome(partial(start, self._peer.now() + timeout_s), timeout_s)
        if not isinstance(outcome, Done):
            raise problem_from_outcome(outcome)
        return outcome, index

    async def _await_outcome(self, start: Callable[[Reply], None], timeout_s: float) -> tuple[Outcome, int]:
        future: asyncio.Future[tuple[Outcome, int]] = self._loop.create_future()
        start(lambda outcome, index: _resolve(future, (outcome, index)))
        self._wake()
        return await self._await_or_default(future, timeout_s, _TIMED_OUT)

    async def _await_or_default(self, future: asyncio.Future[T], timeout_s: float, default: T) -> T:
        if future.done():
            return future.result()
        timer = self._loop.call_later(timeout_s + GRACE_S, _resolve, future, default)
        try:
            return await future
        finally:
            timer.cancel()


def _resolve(future: asyncio.Future[T], value: T) -> None:
    if not future.done():
        future.set_result(value)


class ShutdownSignal:
    """Wakes long polls and streams at shutdown, so that they respond with the current state."""

    def __init__(self) -> None:
        self.is_set = False
        self._callbacks: set[Callable[[], None]] = set()

    def trigger(self) -> None:
        self.is_set = True
        for callback in list(self._callbacks):
            callback()

    @contextmanager
    def subscribe(self, callback: Callable[[], None]) -> Iterator[None]:
        """Call `callback` if shutdown has already begun or begins inside the `with` block."""
        if self.is_set:
            callback()
        self._callbacks.add(callback)
        try:
            yield
        finally:
            self._callbacks.discard(callback)


class WaiterPool:
    """Lets HTTP requests wait for tasks, locks, barriers and votes, and limits how many waits are in progress.

    The `wait_for_*` methods never reject a request, because its write may already be applied, and 429 means that
    nothing was. Handlers call `require_capacity` before they write.
    """

    def __init__(self, peer: Peer, limit: int, shutdown: ShutdownSignal, loop: asyncio.AbstractEventLoop) -> None:
        self._peer = peer
        self._shutdown = shutdown
        self._limit = limit
        self._loop = loop
        self.waiting = 0

    def require_capacity(self, count: int) -> None:
        """Raise `ProblemError` (429) if `count` more waiters would exceed the limit."""
        if self.waiting + count > self._limit:
            detail = (
                f"clients of this peer are waiting for too many tasks and locks ({self.waiting:,} now, limit "
                f"{self._limit:,}); use another peer"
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
        done: asyncio.Future[None] = self._loop.create_future()

        def on_ended(_task: Task | None) -> None:
            nonlocal remaining
            remaining -= 1
            if not remaining:
                _resolve(done, None)

        await self._wait(done, [self._peer.wait(task, on_ended) for task in tasks], seconds)

    async def wait_for_result(self, request: int, seconds: float) -> WaitResult | None:
        """Wait for the result of a lock request, barrier or vote. Return None on timeout or shutdown."""
        future: asyncio.Future[WaitResult | None] = self._loop.create_future()
        unsubscribe = self._peer.replica.waiters.wait(request, partial(_resolve, future))
        return await self._wait(future, [unsubscribe], max(0.0, seconds))

    async def _wait(
        self, future: asyncio.Future[T | None], unsubscribers: Sequence[Callable[[], None]], seconds: float
    ) -> T | None:
        """Return the future's result, or None on timeout or shutdown. Each subscription counts as a waiter."""
        expire = partial(_resolve, future, None)
        timer = self._loop.call_later(seconds, expire)
        self.waiting += len(unsubscribers)
        try:
            with self._shutdown.subscribe(expire):
                return await future
        finally:
            self.waiting -= len(unsubscribers)
            timer.cancel()
            for unsubscribe in unsubscribers:
                unsubscribe()
