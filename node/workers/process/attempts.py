"""The attempts that one worker holds, from their arrival until their outcome is sent.

Invariants:
- `finish` is the only way in which an attempt leaves, and it sends exactly one `AttemptFinished`.
- The peer hears of an interruption before it happens. A worker process starts no attempt afterwards.
"""

import threading
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any, NamedTuple

import msgspec

from quorate.node.disk.blobs import AttemptFiles
from quorate.node.handlers.context import Context
from quorate.node.workers.process.attempt_link import AttemptLink
from quorate.node.workers.process.attribution import wait_forever
from quorate.node.workers.process.event_loop import HandlerLoop
from quorate.node.workers.process.peer_link import PeerLink
from quorate.node.workers.protocol.messages import AttemptFinished, AttemptInterrupted
from quorate.node.workers.protocol.shared_state import ABANDONED, NO_SLOT, ActivityKind, SharedState
from quorate.scheduling.model.handler import Handler
from quorate.scheduling.model.task import Failed, TaskError


class WorkerMode(NamedTuple):
    """How a worker is hosted, which decides how its handlers can be stopped."""

    has_own_process: bool
    """Whether the peer can kill and replace the worker. It cannot if the worker shares its process."""
    isolated: bool
    """Whether the worker runs one attempt at a time, and synchronous handlers on its main thread."""
    may_interrupt: bool
    """Whether the worker may raise `Interrupted` in a handler."""


class ActiveAttempt(NamedTuple):
    slot: int
    handler: Handler
    context: Context
    link: AttemptLink


@dataclass(eq=False, repr=False)
class ActiveAttempts:
    """The queued and running attempts of one worker. Any thread may use it."""

    _mode: WorkerMode
    _state: SharedState
    _peer: PeerLink
    _loop: HandlerLoop
    _is_signalled: Callable[[], bool]
    _gevent: Any
    """That module if it has replaced the threads, and otherwise None."""

    def __post_init__(self) -> None:
        self.is_draining = False
        """Whether the worker starts no more attempts, because an interruption may have damaged its state."""
        self._by_slot: dict[int, ActiveAttempt] = {}
        self._async_slots: set[int] = set()

    def __len__(self) -> int:
        return len(self._by_slot)

    def __contains__(self, active: ActiveAttempt) -> bool:
        """Return whether an attempt has yet to finish. If it has finished, another one may have its slot."""
        return self._by_slot.get(active.slot) is active

    @property
    def async_count(self) -> int:
        return len(self._async_slots)

    def get(self, slot: int) -> ActiveAttempt | None:
        return self._by_slot.get(slot)

    def snapshot(self) -> list[ActiveAttempt]:
        """Return the attempts in a list that other threads do not change."""
        return list(self._by_slot.values())

    def add(self, active: ActiveAttempt) -> None:
        self._by_slot[active.slot] = active
        if active.handler.is_async:
            self._async_slots.add(active.slot)

    def finish(self, message: AttemptFinished, *, batch: bool) -> None:
        """Remove an attempt and send its outcome. If that cannot be encoded, send a failure without retries instead.

        A process that the handler has forked exits instead, so that only the worker sends an outcome.
        """
        self._peer.exit_if_in_forked_child()
        # A stop signal such as SIGTERM may have reached both this process and a subprocess of the handler. The peer is
        # told of the signal, so that a failure that the signal has caused does not use up a retry.
        message.signalled = self._is_signalled()
        active = self._by_slot.pop(message.slot)
        # A background thread or asyncio task may keep the context, but must no longer use the attempt's slot or log.
        active.link.slot = NO_SLOT
        active.context.recorder = None
        active.link.task = None
        active.link.workflow = None
        if isinstance(files := active.context.blob_files, AttemptFiles):
            files.close()
        self._async_slots.discard(message.slot)
        try:
            self._peer.send(message, batch=batch)
        except (msgspec.EncodeError, OverflowError, TypeError, UnicodeError) as error:
            problem = TaskError("ResultNotSerializable", f"cannot send the attempt's outcome: {type(error).__name__}")
            self._peer.send(AttemptFinished(message.slot, Failed(problem, retry_override="fail")), batch=batch)

    def announce_interruption(self, active: ActiveAttempt) -> None:
        """Tell the peer, once, that an attempt is about to be interrupted or is stuck.

        Nothing is sent if the attempt has already finished. After the message, a worker with its own process drains: it
        starts no more attempts and is replaced. A worker in the peer's process cannot be replaced, so it continues.
        """
        if not active.link.is_interruption_announced and active in self:
            active.link.is_interruption_announced = True
            self._peer.send(AttemptInterrupted(active.slot), batch=True)
            self.is_draining = self._mode.has_own_process

    # --- What the threads are executing ---

    def is_abandoned(self, active: ActiveAttempt) -> bool:
        """Return whether the peer has requeued an attempt, which must therefore execute no more code."""
        return self._state.is_abandoned(active.slot)

    def enter_call(self, active: ActiveAttempt) -> int:
        """Record that the calling thread runs a synchronous handler or step.

        The peer sees this as an activity in shared memory. The attempt's `link` stores which thread to interrupt.

        Return the ID to pass to `leave`, or `ABANDONED` if the peer has requeued the attempt and the code must not run.
        """
        link = active.link
        activity_id = self._state.enter(link.slot, ActivityKind.CALL)
        link.thread = threading.get_ident()
        link.activity_id = activity_id
        if self._gevent is not None:
            link.greenlet = self._gevent.getcurrent()
        return activity_id

    def enter_body(self, active: ActiveAttempt) -> int:
        """Record that the calling thread runs the function of a workflow.

        Return the ID to pass to `leave`, or `ABANDONED` if the peer has requeued the attempt and the code must not run.
        """
        link = active.link
        activity_id = self._state.enter(link.slot, ActivityKind.BODY)
        # Under gevent, an interruption finds the running code through `link.greenlet`. That attribute is left alone
        # while a synchronous step owns it (`thread` is set), and after the attempt has ended (`NO_SLOT`).
        if self._gevent is not None and link.thread is None and link.slot != NO_SLOT:
            link.greenlet = self._gevent.getcurrent()
        return activity_id

    def end_step(self, active: ActiveAttempt) -> int:
        """Record that a synchronous step has returned. Return the activity that its thread must still `leave`."""
        self._peer.exit_if_in_forked_child()
        active.link.thread = None
        return active.link.activity_id

    def leave(self, activity_id: int) -> None:
        """Record that a thread has left the code for which it called `enter_call` or `enter_body`."""
        self._state.leave(activity_id)

    def run_on_loop(self, active: ActiveAttempt, awaitable: Awaitable[Any]) -> Any:
        """Await the coroutine that a synchronous handler or step has returned.

        The calling thread only waits meanwhile, so it does not count as executing the attempt.
        """
        self.leave(active.link.activity_id)
        try:
            return self._loop.run(active.link.adopt(awaitable))
        finally:
            if self.enter_call(active) == ABANDONED:  # The peer has requeued the attempt, so its code must not go on.
                wait_forever()
