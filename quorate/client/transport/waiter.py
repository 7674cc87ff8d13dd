"""Wait for many tasks to finish, using only a few long-poll HTTP requests.

Waits that begin at about the same time share one *stream*, a background task that repeats a long poll. Once
`MAX_STREAMS` are open, the one with the fewest tasks is merged into the next new stream, unless that would exceed
`MAX_IDS` tasks. If a peer fails, its requests are repeated on another peer. A task whose result a peer has pushed needs
no request.
"""

from collections.abc import Iterable
from functools import partial
from typing import Protocol

from quorate.api import tasks as tasks_api
from quorate.api.tasks import TaskInfo, WaitRequest
from quorate.client.protocol.messages import build_request
from quorate.client.protocol.responses import decode_wait_line
from quorate.client.transport.backend import BackgroundTask
from quorate.client.transport.deadlocks import DeadlockGuard, WaitInHandlerError
from quorate.client.transport.http import LONG_POLL_S, HttpTransport
from quorate.errors import ConnectError, QuorateError

MAX_STREAMS = 8
MAX_IDS = 10_000
"""The server's limit on task IDs per request."""
NO_PROGRESS_PAUSE_S = 0.1

WaitOutcome = TaskInfo | QuorateError


class CompletionListener(Protocol):
    """A callback that receives the finished task, or the error that ended the wait.

    It is called once and must not raise.
    """

    @property
    def is_active(self) -> bool:
        """Whether a caller is still waiting for the task to finish."""

    @property
    def is_submitter(self) -> bool:
        """Whether the caller has submitted the task, and therefore accepts a result that is not linearizable."""

    def __call__(self, outcome: WaitOutcome) -> None: ...


class TaskWaiter:
    """Notifies listeners when their tasks, which must belong to one shard, finish. Not thread-safe.

    A waiter with a `guard` is used from inside handlers. A handler that waits for a task of its own cluster could cause
    a deadlock, so such a wait fails with `WaitInHandlerError` unless the task has already finished.
    """

    def __init__(self, transport: HttpTransport, guard: DeadlockGuard | None = None) -> None:
        self._guard = guard
        self._transport = transport
        self._listeners: dict[str, list[CompletionListener]] = {}
        """The listeners of each awaited task, by task ID."""
        self._pending: list[str] = []
        """The tasks for which no stream polls yet."""
        self._streams: dict[BackgroundTask, dict[str, None]] = {}
        """The background tasks that poll, each with the ordered set of its unfinished task IDs."""
        self._next_stream: BackgroundTask | None = None
        """The stream that will take the pending tasks when it starts."""

    def watch(self, task: str, listener: CompletionListener) -> None:
        if task not in self._listeners:
            self._pending.append(task)
        self._listeners.setdefault(task, []).append(listener)
        self._flush()

    async def close(self) -> None:
        """Cancel the polls, and pass an error to all listeners."""
        streams = [*self._streams, *filter(None, [self._next_stream])]
        self._pending = []
        self._next_stream = None
        await self._transport.backend.cancel(streams)
        self._notify(self._listeners, ConnectError("the client was closed while waiting for this task"))

    def _flush(self) -> None:
        """Start a stream for the pending tasks, unless one is about to start."""
        if self._pending and self._next_stream is None:
            self._next_stream = self._transport.backend.spawn(self._run)

    async def _run(self) -> None:
        """Run one stream: take the pending task IDs, and poll until each task has finished or is no longer awaited.

        `_flush` starts this coroutine as a background task, and stores that task in `_next_stream`. If more than
        `MAX_IDS` IDs are pending, this stream calls `_flush` to start another for the rest. An error that ends the poll
        is passed to the listeners of all the remaining IDs.
        """
        stream = self._next_stream
        self._next_stream = None
        if stream is None:
            return  # Ctrl-C interrupted the `_flush` call that started this task
        ids = dict.fromkeys(self._pending[:MAX_IDS])
        del self._pending[:MAX_IDS]
        self._flush()
        if len(self._streams) >= MAX_STREAMS:
            ids = self._merge_smallest_stream(ids)
        self._streams[stream] = ids
        try:
            if self._guard is None:  # Taking a pushed result can wait, which a handler must not do.
                await self._take_pushed(ids)
            await self._poll(ids)
        except QuorateError as error:
            self._notify(ids, error)
        finally:
            self._streams.pop(stream, None)

    def _merge_smallest_stream(self, ids: dict[str, None]) -> dict[str, None]:
        """Cancel the stream with the fewest tasks, and return its task IDs together with `ids`.

        A new stream calls this method when `MAX_STREAMS` are running, to take the place of one of them. If the IDs
        would not fit in one request, no stream is cancelled and `ids` is returned.
        """
        smallest = min(self._streams, key=lambda stream: len(self._streams[stream]))
        if len(self._streams[smallest]) + len(ids) > MAX_IDS:
            return ids
        merged = self._streams.pop(smallest) | ids
        smallest.cancel()
        return merged

    async def _take_pushed(self, ids: dict[str, None]) -> None:
        """Notify the listeners of the tasks whose results a peer has pushed, and remove those tasks from `ids`.

        A pushed result is not linearizable, so it is used only if every listener of the task accepts that.
        """
        may_wait = len(ids) == 1  # Waiting for one of several tasks would delay the others.
        for task in list(ids):
            if not self._accepts_pushed(task):
                continue
            pushed = await self._transport.channels.take_result(task, may_wait=may_wait)
            info = None if pushed is None else tasks_api.GET.decode(pushed)
            # A peer omits large arguments from a pushed result, but listeners expect the complete task, so such a task
            # is left to the poll. `_accepts_pushed` is checked again, because another listener may have joined during
            # the `await`.
            if info is not None and info.args is not None and self._accepts_pushed(task):
                del ids[task]
                self._notify([task], info)

    def _accepts_pushed(self, task: str) -> bool:
        """Return whether every listener of a task accepts a result that is not linearizable."""
        return all(listener.is_submitter for listener in self._listeners.get(task, ()))

    async def _poll(self, ids: dict[str, None]) -> None:
        """Repeat long polls for the tasks in `ids`. Notify the listeners of each finished task, and remove it.

        A handler must not wait for tasks of its own cluster, so it gets a single poll that returns at once and reports
        the finished tasks. This method then always raises `WaitInHandlerError`, which `_run` passes only to the
        listeners of the unfinished tasks, if there are any.
        """

        def on_lines(lines: list[bytes]) -> None:
            """Pass each ended task to its listeners, or a `NotFoundError` if the cluster does not know the task."""
            for outcome in filter(None, map(decode_wait_line, lines)):
                if isinstance(outcome, TaskInfo):
                    if not outcome.has_ended:
                        continue
                    task = outcome.id
                else:  # The outcome is a `NotFoundError`, whose problem details name the task.
                    task = str(outcome.problem["task"])
                ids.pop(task, None)
                self._notify([task], outcome)

        while self._drop_inactive(ids):
            could_deadlock = self._guard is not None and await self._guard.is_own_cluster()
            wait_s = 0 if could_deadlock else LONG_POLL_S
            body = WaitRequest(list(ids), wait_s)
            request = build_request(tasks_api.WAIT, body=body, wait_s=wait_s, identifier=body.ids[0])
            try:
                await self._transport.long_poll(request, on_lines)
            except QuorateError as error:
                if could_deadlock:
                    raise
                await self._transport.tolerate_outage(error)
            if could_deadlock:
                raise WaitInHandlerError
            if len(ids) == len(body.ids):  # A response that ends at once must not cause a busy loop.
                await self._transport.backend.sleep(NO_PROGRESS_PAUSE_S)

    def _drop_inactive(self, ids: dict[str, None]) -> bool:
        """Stop polling for the tasks that no caller awaits, and return whether any remain."""
        for task in list(ids):
            self._listeners[task] = [listener for listener in self._listeners.get(task, ()) if listener.is_active]
            if not self._listeners[task]:
                del self._listeners[task]
                del ids[task]
        return bool(ids)

    def _notify(self, tasks: Iterable[str], outcome: WaitOutcome) -> None:
        for task in list(tasks):
            for listener in self._listeners.pop(task, ()):
                self._transport.backend.notify(partial(listener, outcome))
