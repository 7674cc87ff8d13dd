"""The peer's answers as something to await.

Law: every question has a deadline and is answered by it: by the peer, or, should the peer not get to it, by us, a
grace later. Whoever goes away stops waiting; what he asked for goes on.

Awaiting groups: one subscription to what happens, shared by all that wait here.

Law: a wait ends when the group has ended or needs a person, or its time is over; whoever waits looks at the group
afterwards, so a moment that was missed (an installed snapshot) costs time and never an answer.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Final, TypeVar

from quorate.consensus.admin.backup import BackupStream
from quorate.consensus.protocol.commands import Command, Done, Outcome, Unknown
from quorate.consensus.protocol.events import GroupEvent
from quorate.consensus.protocol.members import ConfChange
from quorate.consensus.replica.reactor import IndexedEvent
from quorate.consensus.replica.waiters import WaitResult
from quorate.node.admission.errors import ProblemError, no_quorum, problem_from_outcome
from quorate.node.http.ports import PeerPort, Wake
from quorate.scheduling.model.group import NewGroup
from quorate.scheduling.model.task import NewTask, Task, TaskId

T = TypeVar("T")

GRACE_S: Final = 1.0


class PeerGateway:
    def __init__(self, peer: PeerPort, wake: Wake, loop: asyncio.AbstractEventLoop) -> None:
        self._peer = peer
        self._wake = wake
        self._loop = loop

    async def submit(self, tasks: Sequence[NewTask], timeout_s: float) -> tuple[list[TaskId], int]:
        """(ids in order, log index). Raises Problem."""
        outcome, index = await self.try_submit(tasks, timeout_s)
        if not isinstance(outcome, Done):
            raise problem_from_outcome(outcome)
        return [TaskId(task) for task in outcome.value], index

    def try_submit(self, tasks: Sequence[NewTask], timeout_s: float) -> Awaitable[tuple[Outcome, int]]:
        deadline = self._peer.now() + timeout_s
        return self._await_outcome(lambda reply: self._peer.submit(tasks, deadline, reply), timeout_s)

    def submit_to_outbox(self, tasks: Sequence[NewTask], timeout_s: float) -> Awaitable[tuple[Outcome, int]]:
        """In this peer's outbox."""
        return self._await_outcome(lambda reply: self._peer.outbox.accept(tasks, reply), timeout_s)

    def wake(self) -> None:
        """The peer has something to do."""
        self._wake()

    async def propose(self, command: Command, timeout_s: float) -> int:
        """The log index at which it was done. Raises Problem."""
        deadline = self._peer.now() + timeout_s
        return await self._await_index(lambda reply: self._peer.propose(command, deadline, reply), timeout_s)

    async def try_propose(self, command: Command, timeout_s: float) -> Outcome:
        """For a command whose refusal is not the caller's last word."""
        deadline = self._peer.now() + timeout_s
        outcome, _ = await self._await_outcome(lambda reply: self._peer.propose(command, deadline, reply), timeout_s)
        return outcome

    async def propose_many(
        self, commands: Sequence[Command], take: Callable[[int, Outcome], None], timeout_s: float
    ) -> None:
        """Of many at once: `take` is called with the place of each in the row and its outcome, in the very step in
        which the peer has carried it out, so that nothing can happen between that and what `take` does."""
        left = dict.fromkeys(range(len(commands)))
        done: asyncio.Future[None] = self._loop.create_future()

        def answered(number: int, outcome: Outcome) -> None:
            if number in left:
                del left[number]
                take(number, outcome)
                if not left:
                    _resolve(done, None)

        deadline = self._peer.now() + timeout_s
        try:
            for number, command in enumerate(commands):
                self._peer.propose(command, deadline, lambda outcome, _index, number=number: answered(number, outcome))  # type: ignore[misc]  # mypy: default of a lambda
            if left:
                self._wake()
                await self._await_or_default(done, timeout_s, None)
            for number in list(left):
                answered(number, _TIMED_OUT[0])
        finally:
            left.clear()  # who has gone is told nothing more

    def propose_nowait(self, command: Command, timeout_s: float) -> None:
        """For what nobody waits for."""
        self._peer.propose(command, self._peer.now() + timeout_s, lambda _outcome, _index: None)
        self._wake()

    async def renew_session(self, session: str, timeout_s: float) -> int:
        """Of an outside client. The log index at which it was done. Raises Problem."""
        deadline = self._peer.now() + timeout_s
        return await self._await_index(lambda reply: self._peer.keepalives.renew(session, deadline, reply), timeout_s)

    async def change_member(self, change: ConfChange, timeout_s: float) -> int:
        """The log index with which it is so. Raises Problem."""
        deadline = self._peer.now() + timeout_s
        return await self._await_index(lambda reply: self._peer.membership.change(change, deadline, reply), timeout_s)

    async def retry(self, task: TaskId, timeout_s: float, key: str = "") -> int:
        deadline = self._peer.now() + timeout_s
        return await self._await_index(lambda reply: self._peer.retry(task, deadline, reply, key), timeout_s)

    async def submit_group(
        self, group: NewGroup, tasks: Sequence[NewTask], items: Sequence[bytes], timeout_s: float
    ) -> tuple[TaskId, int]:
        """(id of the group, log index). Raises Problem."""
        deadline = self._peer.now() + timeout_s
        outcome, index = await self._await_outcome(
            lambda reply: self._peer.groups.submit(group, tasks, items, deadline, reply), timeout_s
        )
        if not isinstance(outcome, Done):
            raise problem_from_outcome(outcome)
        return TaskId(outcome.value[0]), index

    async def retry_group(self, group: TaskId, timeout_s: float) -> int:
        deadline = self._peer.now() + timeout_s
        return await self._await_index(lambda reply: self._peer.groups.retry(group, deadline, reply), timeout_s)

    async def transfer_leadership(self, to: str, timeout_s: float) -> tuple[str, int]:
        """(who leads then, log index); `to`: "" for whoever is fittest. Raises Problem."""
        deadline = self._peer.now() + timeout_s
        outcome, index = await self._await_outcome(
            lambda reply: self._peer.transfers.request(to, deadline, reply), timeout_s
        )
        if not isinstance(outcome, Done):
            raise problem_from_outcome(outcome)
        return outcome.value[0], index

    async def raise_level(self, to: int, timeout_s: float) -> tuple[int, int]:
        """(feature level of the cluster then, log index); `to`: 0 for the highest there can be. Raises Problem."""
        deadline = self._peer.now() + timeout_s
        outcome, index = await self._await_outcome(
            lambda reply: self._peer.upgrades.raise_level(to, deadline, reply), timeout_s
        )
        if not isinstance(outcome, Done):
            raise problem_from_outcome(outcome)
        return int(outcome.value[0]), index

    async def open_backup(self, timeout_s: float) -> BackupStream | None:
        """Of the whole cluster; to be closed. None: not now."""
        answer: asyncio.Future[BackupStream | None] = self._loop.create_future()

        def take(copy: BackupStream | None) -> None:
            if copy is not None and answer.done():
                copy.close()
            else:
                _resolve(answer, copy)

        self._peer.backups.request(self._peer.now() + timeout_s, take)
        self._wake()
        return await self._await_or_default(answer, timeout_s, None)

    async def read_index(self, timeout_s: float) -> int:
        """The log index from which the own replica answers linearizably. Raises Problem without a quorum."""
        answer: asyncio.Future[int | None] = self._loop.create_future()
        self._peer.read(self._peer.now() + timeout_s, lambda index: _resolve(answer, index))
        self._wake()
        index = await self._await_or_default(answer, timeout_s, None)
        if index is None:
            raise no_quorum()
        return index

    async def _await_index(self, start: Callable[[Callable[[Outcome, int], None]], None], timeout_s: float) -> int:
        outcome, index = await self._await_outcome(start, timeout_s)
        if not isinstance(outcome, Done):
            raise problem_from_outcome(outcome)
        return index

    async def _await_outcome(
        self, start: Callable[[Callable[[Outcome, int], None]], None], timeout_s: float
    ) -> tuple[Outcome, int]:
        answer: asyncio.Future[tuple[Outcome, int]] = self._loop.create_future()
        start(lambda outcome, index: _resolve(answer, (outcome, index)))
        self._wake()
        return await self._await_or_default(answer, timeout_s, _TIMED_OUT)

    async def _await_or_default(self, answer: asyncio.Future[T], timeout_s: float, otherwise: T) -> T:
        if answer.done():
            return answer.result()
        guard = self._loop.call_later(timeout_s + GRACE_S, _resolve, answer, otherwise)
        try:
            return await answer
        finally:
            guard.cancel()


_TIMED_OUT: Final[tuple[Outcome, int]] = (Unknown("this peer did not get to it within the deadline"), 0)


def _resolve(answer: asyncio.Future[T], value: T) -> None:
    if not answer.done():
        answer.set_result(value)


class ShutdownSignal:
    """Ends what would otherwise wait on: a server that stops answers its waiters as things stand."""

    def __init__(self) -> None:
        self.is_set = False
        self._callbacks: set[Callable[[], None]] = set()

    def trigger(self) -> None:
        self.is_set = True
        for call in list(self._callbacks):
            call()

    @contextmanager
    def subscribe(self, call: Callable[[], None]) -> Iterator[None]:
        """`call` is called when stopping begins while this is open, at once if it has begun."""
        if self.is_set:
            call()
        self._callbacks.add(call)
        try:
            yield
        finally:
            self._callbacks.discard(call)


class WaiterPool:
    """Awaited ends of tasks, and turns at locks, all requests together, up to a limit."""

    def __init__(self, peer: PeerPort, limit: int, stopping: ShutdownSignal, loop: asyncio.AbstractEventLoop) -> None:
        self._peer = peer
        self._shutdown = stopping
        self._limit = limit
        self._loop = loop
        self.waiting = 0

    @contextmanager
    def reserve(self, count: int) -> Iterator[None]:
        """Raises Problem (429) when so many more would be too many."""
        if self.waiting + count > self._limit:
            detail = f"{self.waiting:,} things of {self._limit:,} are awaited here already; ask another peer"
            raise ProblemError(429, "too_many", detail, retry_after_s=1)
        self.waiting += count
        try:
            yield
        finally:
            self.waiting -= count

    async def wait_for_tasks(self, tasks: Sequence[TaskId], seconds: float) -> None:
        """Until every task has ended or the time is over."""
        if seconds <= 0:
            return
        with self.reserve(len(tasks)):
            left = len(tasks)
            done: asyncio.Future[None] = self._loop.create_future()

            def woken(_task: Task) -> None:
                nonlocal left
                left -= 1
                if not left:
                    _resolve(done, None)

            stops = [self._peer.wait(task, woken) for task in tasks]
            guard = self._loop.call_later(seconds, _resolve, done, None)
            try:
                with self._shutdown.subscribe(lambda: _resolve(done, None)):
                    await done
            finally:
                guard.cancel()
                for stop in stops:
                    stop()

    async def wait_for_result(self, request: int, seconds: float) -> WaitResult | None:
        """What became of a request for a lock; None: it still waits when the time is over."""
        with self.reserve(1):
            turned: asyncio.Future[WaitResult | None] = self._loop.create_future()
            stop = self._peer.waiters.wait(request, lambda turn: _resolve(turned, turn))
            guard = self._loop.call_later(max(0.0, seconds), _resolve, turned, None)
            try:
                with self._shutdown.subscribe(lambda: _resolve(turned, None)):
                    return await turned
            finally:
                guard.cancel()
                stop()


MAX_GROUP_WAITERS = 10_000
_WAKE_PHASES = frozenset({"ended", "parked"})


class GroupWaiters:
    def __init__(self, peer: PeerPort, stopping: ShutdownSignal, loop: asyncio.AbstractEventLoop) -> None:
        self._peer = peer
        self._shutdown = stopping
        self._loop = loop
        self._waiting: dict[TaskId, list[asyncio.Future[None]]] = {}
        self._count = 0
        self._subscribed = False

    async def wait(self, group: TaskId, wait_s: float) -> None:
        known = self._peer.machine.groups.get(group)
        if known is None or known.phase in _WAKE_PHASES or wait_s <= 0:
            return
        if self._count >= MAX_GROUP_WAITERS:
            detail = f"{self._count:,} requests await groups here already; ask another peer"
            raise ProblemError(429, "too_many", detail, retry_after_s=1)
        if not self._subscribed:
            self._peer.subscribe(None, self._on_events)
            self._subscribed = True
        ended: asyncio.Future[None] = self._loop.create_future()
        self._waiting.setdefault(group, []).append(ended)
        self._count += 1
        guard = self._loop.call_later(wait_s, _wake_waiter, ended)
        try:
            with self._shutdown.subscribe(lambda: _wake_waiter(ended)):
                await ended
        finally:
            guard.cancel()
            self._count -= 1
            waiting = self._waiting[group]
            waiting.remove(ended)
            if not waiting:
                del self._waiting[group]

    def _on_events(self, events: Sequence[IndexedEvent]) -> None:
        if not self._waiting:
            return
        for _, _, event in events:
            if isinstance(event, GroupEvent) and event.phase in _WAKE_PHASES:
                for ended in self._waiting.get(event.group, ()):
                    _wake_waiter(ended)


def _wake_waiter(ended: "asyncio.Future[None]") -> None:
    if not ended.done():
        ended.set_result(None)
