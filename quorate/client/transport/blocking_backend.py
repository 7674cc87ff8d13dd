"""The backend of `Client`, which runs the client's coroutines without an event loop.

A coroutine runs in the thread that called the client. To wait, it yields a blocking function, which `run` calls in the
same thread before it resumes the coroutine. Background work, such as session keepalives, runs in the same way in daemon
threads. All waiting uses `socket` and `threading`, so it becomes cooperative if gevent has patched these modules.

The module implements tasks, timeouts and cancellation itself, because the usual alternatives do not serve:

- An event loop in a hidden thread, as in anyio's `BlockingPortal`, breaks under gevent and after a fork, and costs two
  thread switches per call.
- An event loop in the calling thread stops when the call returns, so it cannot renew a session. It also cannot start
  in a thread that already runs a loop.
- A separate blocking implementation would duplicate the logic for failover, batching and sessions.

Invariants:
- A thread holds the backend's lock while it runs a coroutine, and never while it blocks or runs application code.
- An HTTP operation ends at most `WATCHDOG_S` after its deadline, however slowly the peer sends or receives.
- A task that has been cancelled is resumed with `_Cancelled`, even if the operation that it awaited has succeeded.

The daemon threads must be safe in a process that gevent patches at any time.

A native thread that waits on a patched lock or socket runs a gevent hub of its own. This happens to threads that
predate `patch_all()`, and to all threads after `patch_all(thread=False)`. It has two consequences:

- Greenlets that the thread starts are lost when it ends. A native thread therefore keeps the unpatched primitives.
- The process can crash if the thread is inside its hub during interpreter shutdown. For example, CPython ends it with
  `pthread_exit`, which runs greenlet's C++ destructors without the GIL. An exit handler therefore waits for it.
"""

import _thread
import atexit
import contextlib
import math
import socket
import ssl
import sys
import threading
import time
import types
from collections import defaultdict, deque
from collections.abc import Awaitable, Callable, Coroutine, Generator, Iterable, Sequence
from functools import partial
from types import BuiltinFunctionType
from typing import TYPE_CHECKING, Any, TypeVar, cast
from urllib.parse import urlsplit

from quorate.client.protocol.messages import ClientRequest, ResponseStream
from quorate.client.protocol.settings import ConnectionSettings
from quorate.client.transport.backend import MAX_CONNECTIONS, Backend, BackgroundTask, ByteStream, Signal
from quorate.client.transport.tls import ClientTls
from quorate.connections import CONNECT_S, IDLE_CONNECTION_S
from quorate.connections.callers import RETURN_HOOKS
from quorate.connections.unix import find_socket_path
from quorate.platforms import LAZY_IMPORT_LOCK, register_at_fork

if TYPE_CHECKING:
    from urllib3 import BaseHTTPResponse, HTTPConnectionPool

    from quorate.connections.blocking import Exchange, SocketStream

T = TypeVar("T")

MAX_GATHER_THREADS = 8
WATCHDOG_S = 0.25
TIMER_TOLERANCE_S = 0.05
"""How early the timeout of a socket may expire. The timers of gevent and Windows are coarser than the clock."""

EXIT_WAIT_S = 2 * CONNECT_S + 1
"""Seconds to wait at exit. Closing a client interrupts neither a connection attempt nor its TLS handshake."""

_unpatched = threading.local()
_native_threads: set[object] = set()
register_at_fork(after_in_child=_native_threads.clear)


def create_lock() -> threading.Lock:
    """Create a lock on which the calling thread or greenlet can wait."""
    return getattr(_unpatched, "lock_class", threading.Lock)()


def start_thread(function: Callable[[], None]) -> None:
    """Call a function in a daemon thread, or in a greenlet under gevent. This does not block.

    A native thread is listed in `_native_threads` until it ends, so that the exit handler can wait for it. It also
    stores the current thread starter and lock class in the thread-local `_unpatched`. The threads and locks that it
    creates are therefore native too, even if gevent has patched the process in the meantime.
    """
    # This uses `_thread` instead of `threading`, because under gevent a `threading.Thread` survives a fork and prints
    # a traceback when it ends in the child.
    start = getattr(_unpatched, "start", _thread.start_new_thread)
    lock_class = getattr(_unpatched, "lock_class", threading.Lock)
    if not isinstance(start, BuiltinFunctionType):  # gevent has patched it to start a greenlet.
        start(function, ())
        return

    # The token stands for this thread in `_native_threads`. If `run` put itself there, it would refer to itself, and
    # that reference cycle would keep `function` and its data alive until the next garbage collection.
    token = object()

    def run() -> None:
        # `_unpatched` is thread-local. It lets this thread create native threads and locks even after gevent's patch.
        _unpatched.start = start
        _unpatched.lock_class = lock_class
        try:
            function()
        finally:
            _native_threads.discard(token)

    try:
        _native_threads.add(token)
        start(run, ())
    except BaseException:
        _native_threads.discard(token)
        raise


@atexit.register  # This runs after the handler that closes the clients, whose module imports this one.
def _wait_for_native_threads() -> None:
    """Under gevent, wait up to `EXIT_WAIT_S` until the native threads of the closed clients have ended.

    A native thread that is inside its gevent hub during interpreter shutdown can crash the process. Without gevent, no
    thread has a hub, and this returns at once.
    """
    monkey = sys.modules.get("gevent.monkey")
    deadline = time.monotonic() + EXIT_WAIT_S
    while _native_threads and monkey and monkey.is_anything_patched() and time.monotonic() < deadline:
        time.sleep(0.005)


class _Cancelled(BaseException):
    """Unwinds a background task that has been cancelled."""


class _Expired(BaseException):
    """Unwinds a coroutine to the `timeout` block whose deadline has passed."""


class _ApplicationTimeout(BaseException):
    """Carries a `TimeoutError` from the application's signal handler or `gevent.Timeout` to the caller.

    The client would otherwise mistake it for a peer that did not respond, and try again.
    """


class _Task:
    """The state of one running coroutine."""

    def __init__(self) -> None:
        self.deadline = math.inf
        """The earliest deadline of the `timeout` blocks that the coroutine is in."""
        self.expired: _Timeout | None = None
        """The `timeout` block that another task has ended early, until the coroutine has left it."""
        self.is_started = False
        """Whether a thread has begun to run this background task, so that no second thread does."""
        self.is_nested = False
        """Whether a signal handler or a finalizer runs this task while its thread is running another coroutine."""
        self.is_cancelled = False
        self.is_optional = False
        """Whether the operation that started the task can also finish without it."""
        self.exchange: Exchange | None = None
        """The HTTP exchange or channel socket on which the task is blocked."""
        self.wakeup: threading.Lock | None = None
        """The lock on which the task is blocked."""
        self.callbacks: deque[Callable[[], None]] = deque()
        """The callbacks from `notify`, which `_run_deferred` calls once the backend's lock is released."""

    def wake(self) -> None:
        """Resume the task if it is blocked in `_park`."""
        wakeup = self.wakeup
        self.wakeup = None
        if wakeup is not None:
            wakeup.release()

    def cancel(self) -> None:
        """Mark the task as cancelled, and end the wait or the I/O on which it is blocked."""
        self.is_cancelled = True
        self.wake()
        if self.exchange is not None:
            self.exchange.interrupt()


class Cancellation:
    """Lets one thread cancel the operation of another, even before it has started. Use it under the backend's lock."""

    def __init__(self) -> None:
        self._task = _Task()

    async def run(self, backend: Backend, operation: Callable[[], Awaitable[T]]) -> T:
        """Run the operation, and remember the task in which it runs so that `cancel` can interrupt that task.

        Before the first call, `_task` is a placeholder that only records an early `cancel`. Once `cancel` has been
        called, every later operation raises `_Cancelled` without starting.
        """
        if self._task.is_cancelled:
            raise _Cancelled
        self._task = cast(BlockingBackend, backend)._current
        return await operation()

    def cancel(self) -> None:
        self._task.cancel()


@types.coroutine
def _block(function: Callable[[], T]) -> Generator[Callable[[], T], T, T]:
    """Suspend the coroutine, so that `_drive` calls a blocking function without the backend's lock."""
    return (yield function)


class BlockingBackend(Backend):
    """Runs a client in the threads that call it."""

    def __init__(self, settings: ConnectionSettings) -> None:
        with LAZY_IMPORT_LOCK:
            from quorate.connections import blocking  # only a program with a client needs urllib3

            # The first connection would import this codec without the lock. A fork during an import in another thread
            # leaves the child waiting forever for that module.
            "".encode("idna")

        self._create_pool = blocking.create_pool
        self._create_exchange = blocking.Exchange
        self._create_stream = blocking.SocketStream
        self._tls_files = ClientTls(settings, self.notify)
        self._tls = self._tls_files.current()
        self._watchdog = _Task()
        """The task that runs `_enforce_deadlines`. It is a placeholder until the first HTTP request starts one."""
        self._current = self._idle = _Task()
        """The task of the thread that holds the lock, or the placeholder `_idle` while no coroutine is running."""
        self._reset()

    def _reset(self) -> None:
        """Create the state that a forked child must not share with its parent."""
        # The lock is reentrant because a signal handler or a finalizer may use the client at any point.
        self._lock = threading.RLock()
        self._current = self._idle  # This placeholder task means that no coroutine is running.
        self._request_slots = defaultdict[str, _Semaphore](lambda: _Semaphore(self, MAX_CONNECTIONS))
        """For each shard, the semaphore that limits its concurrent requests other than long polls."""
        self._background: dict[_Task, threading.Lock] = {}
        """The background tasks, each with a lock that is held until the task's thread ends."""
        self._unstarted: dict[_Task, Callable[[], None]] = {}
        """The background tasks that have no thread yet, each with the function that its thread will run."""
        self._exchanges: set[Exchange] = set()
        """The HTTP requests in progress, including those whose response is still being read."""
        self._streams: set[SocketStream] = set()
        """The sockets of the channels."""
        self._pools: dict[str, HTTPConnectionPool] = {}
        """The connection pool of each endpoint. urllib3 closes a pool when it is no longer referenced."""
        self._pools_expire_at = 0.0
        """The time from which the next request discards the pools, and with them their idle connections."""
        self._socket_class = socket.socket
        """The value of `socket.socket` when the pools were last discarded. It differs once gevent has patched it."""

    def run(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine in this thread and return its result. Ctrl-C raises `KeyboardInterrupt` inside it."""
        try:
            return self._drive(coroutine, _Task())
        finally:
            for hook in RETURN_HOOKS:  # A worker uses them to interrupt the handler that has called the client.
                hook()

    def join(self, timeout_s: float) -> None:
        """Wait for the background threads to exit after `close`. Each releases its `running` lock when it ends."""
        deadline = self.now() + timeout_s
        for running in list(self._background.values()):
            if running.acquire(timeout=max(0.0, deadline - self.now())):
                running.release()

    def _drive(self, coroutine: Coroutine[Any, Any, T], task: _Task) -> T:
        """Run a coroutine to its end, by alternately resuming it and performing the wait that it asks for.

        Whenever the coroutine pauses or ends, it releases the backend's lock. `_run_deferred` then starts the threads
        and calls the callbacks that the coroutine has requested.

        An exception from a wait, such as `KeyboardInterrupt`, is thrown into the coroutine so that it can clean up.
        The same `except` clause sees the end of the coroutine, because `_resume` then raises `StopIteration` with the
        return value, or the exception with which the coroutine has failed.
        """
        value: object = None
        error: BaseException | None = None
        try:
            while True:
                try:
                    function = self._resume(coroutine, task, value, error)
                    self._run_deferred(task)
                    value = function()
                    error = None
                except BaseException as raised:
                    if coroutine.cr_frame is not None:  # type: ignore[attr-defined]  # it has not finished
                        value = None
                        error = raised
                    elif isinstance(raised, StopIteration):
                        return cast(T, raised.value)
                    elif isinstance(raised, _ApplicationTimeout):
                        # The error was wrapped so that the client would not retry it as the timeout of a peer.
                        raise raised.args[0] from None
                    else:
                        raise
        finally:
            error = None  # avoids a reference cycle through the traceback
            self._run_deferred(task)

    def _resume(
        self, coroutine: Coroutine[Any, Any, T], task: _Task, value: object, error: BaseException | None
    ) -> Any:
        """Run the coroutine up to its next wait, and return the function that performs that wait.

        The coroutine receives the `value` or the `error` of its previous wait, unless it was cancelled or has timed
        out. If the coroutine returns instead of waiting again, this raises `StopIteration` with its result.
        """
        with self._lock:
            outer = self._current
            self._current = task
            task.is_nested = outer is not self._idle  # A signal handler or a finalizer has interrupted `outer`.
            try:
                if task.is_cancelled:
                    error = _Cancelled()
                elif isinstance(error, OSError) and self.now() >= task.deadline:
                    # A socket's timeout or the watchdog has ended the I/O, on behalf of a `timeout` block.
                    error = _Expired()
                return coroutine.send(value) if error is None else coroutine.throw(error)
            finally:
                self._current = outer

    def _run_deferred(self, task: _Task) -> None:
        """Start a thread for each new background task, and call the callbacks that `task` has passed to `notify`.

        Both are deferred until the coroutine of `task` has paused and released the backend's lock. If a thread cannot
        be started, a background task from `spawn_optional` is dropped, and one from `spawn` raises `RuntimeError` here.
        """
        # A background task stays listed until its thread exists, so that a later call starts it after an interruption.
        for unstarted, function in list(self._unstarted.items()):
            try:
                start_thread(function)
            except RuntimeError:  # Python 3.12 starts no threads in exit handlers
                if not unstarted.is_optional:
                    raise
                self._background.pop(unstarted, None)
            self._unstarted.pop(unstarted, None)
        while task.callbacks:
            task.callbacks.popleft()()

    async def call(self, function: Callable[[], T]) -> T:
        return await _block(function)

    def notify(self, callback: Callable[[], None]) -> None:
        self._current.callbacks.append(callback)

    async def sleep(self, seconds: float) -> None:
        until = self.now() + seconds
        while self.now() < until:
            await self._park(until)

    async def _park(self, until: float = math.inf) -> None:
        """Block the running task until `_Task.wake` is called or the time is `until`.

        It may return earlier, so the caller must check its condition in a loop. It also returns at the deadline of an
        enclosing `timeout` block, and the caller's next call then raises `_Expired`.
        """
        task = self._current
        now = self.now()
        if now >= task.deadline:
            raise _Expired
        wakeup = task.wakeup = create_lock()
        # The lock serves as an event: the second `acquire` below blocks until `_Task.wake` releases this first one.
        wakeup.acquire()
        timeout_s = max(0.0, min(until, task.deadline) - now)
        if timeout_s >= threading.TIMEOUT_MAX:
            timeout_s = -1  # `acquire` then has no timeout.
        try:
            await _block(partial(wakeup.acquire, timeout=timeout_s))
        except TimeoutError as error:  # `acquire` never raises this itself, so it comes from the application.
            # Wrap the error, or the client would mistake it for a peer that did not respond, and try again.
            raise _ApplicationTimeout(error) from None

    async def open(self, endpoint: str, request: ClientRequest) -> ResponseStream:
        """Send a request once a slot of its shard is free, and return the response with its body unread."""
        # Long polls have no limit.
        slot = contextlib.nullcontext() if request.wait_s else self._request_slots[request.shard]
        async with slot:
            pool = self._choose_pool(endpoint)
            exchange = self._create_exchange()
            try:
                self._exchanges.add(exchange)
                path_prefix = "" if find_socket_path(endpoint) else urlsplit(endpoint).path
                target = path_prefix + request.target
                send = partial(exchange.send, pool, request.method, target, request.headers, request.body)
                head = await self._perform_io(exchange, send)
            except BaseException:
                self._close_exchange(exchange)
                raise
            return _Response(self, exchange, head)

    def _choose_pool(self, endpoint: str) -> "HTTPConnectionPool":
        """Return the endpoint's shared connection pool, or a pool for one request if the shared one is unsuitable."""
        self._expire_pools()
        # The shared pool is unsuitable in two cases. If it is full, urllib3 logs a warning for each additional
        # connection. And if a signal handler has interrupted a request in this thread, that request may hold the pool's
        # lock, which is not reentrant, so the handler could deadlock.
        if len(self._exchanges) >= MAX_CONNECTIONS or self._is_reentered():
            return self._create_pool(endpoint, self._tls, 1)
        pool = self._pools.get(endpoint) or self._create_pool(endpoint, self._tls, MAX_CONNECTIONS)
        self._pools[endpoint] = pool
        return pool

    async def connect(self, endpoint: str) -> ByteStream:
        """Open a connection for a channel. Its stream joins `_streams` first, so that `close` can interrupt this."""
        self._expire_pools()  # This also brings `_tls` up to date.
        socket_stream = self._create_stream()
        stream = _Stream(self, socket_stream)
        try:
            self._streams.add(socket_stream)
            # The temporary pool only supplies the connection settings, such as the host and the TLS context.
            await self._perform_io(
                socket_stream, partial(socket_stream.connect, self._create_pool(endpoint, self._tls, 1))
            )
        except BaseException:
            stream.close()
            raise
        return stream

    def retire_connections(self, endpoint: str) -> None:
        self._pools.pop(endpoint, None)

    def _expire_pools(self) -> None:
        """Discard all connection pools if their connections are outdated, so that later requests open new ones.

        This happens every `IDLE_CONNECTION_S`, after the TLS files have changed, and after gevent has patched the
        `socket` module. In the last two cases, this method also replaces the TLS context. Requests in progress
        continue.
        """
        if self._tls is not None:
            if type(self._tls) is not ssl.SSLContext:  # gevent has replaced the class since the context was created.
                self._tls_files = ClientTls(self._tls_files.settings, self.notify)
            tls = self._tls_files.current()
            if tls is not self._tls:
                self._tls = tls
                self._pools = {}
        is_newly_patched = self._socket_class is not socket.socket
        if is_newly_patched and (gevent := sys.modules.get("gevent")):
            # Reading these settings makes gevent import the modules that they name. That must happen here, under the
            # backend's lock, because gevent raises `LoopExit` if two native threads import them at the same time.
            _ = gevent.config.loop, gevent.config.resolver, gevent.config.threadpool
        if is_newly_patched or self.now() >= self._pools_expire_at:
            self._pools = {}
            self._pools_expire_at = self.now() + IDLE_CONNECTION_S
            self._socket_class = socket.socket

    def can_delegate(self) -> bool:
        """Return whether the caller can safely wait for a background task, instead of sending its request itself."""
        monkey = sys.modules.get("gevent.monkey")
        if monkey and monkey.is_module_patched("socket") and not monkey.is_module_patched("threading"):
            return False  # Waiting for a native thread would block all other greenlets.
        # The caller may be a signal handler or a finalizer that has interrupted another coroutine (`is_nested`) or
        # urllib3 (`_is_reentered`). The interrupted code may hold a lock that the background task needs.
        return not (self._current.is_nested or self._is_reentered())

    def _is_reentered(self) -> bool:
        """Return whether the caller, such as a signal handler, has interrupted urllib3, which may hold a lock."""
        return bool(self._exchanges) and threading.get_ident() in [other.thread for other in list(self._exchanges)]

    async def _perform_io(self, exchange: "Exchange", operation: Callable[[], T]) -> T:
        """Run a blocking operation on `exchange`, which is an HTTP request or the socket of a channel.

        For the duration of the operation, the exchange has the task's deadline and the task refers to the exchange, so
        that a cancellation or an expired timeout can interrupt the I/O. If the client is already closed or the task
        cancelled, the exchange is interrupted first, which makes the operation fail at once.
        """
        task = self._current
        exchange.thread = threading.get_ident()
        exchange.deadline = task.deadline
        task.exchange = exchange
        if self.is_closed or task.is_cancelled:
            exchange.interrupt()
        elif exchange in self._exchanges and (self._watchdog.is_cancelled or self._watchdog not in self._background):
            # No watchdog is running, so start one. It is needed because a socket's timeout restarts whenever some data
            # arrives, so a very slow HTTP response could outlast its deadline. The socket of a channel is not in
            # `_exchanges` and needs no watchdog, because each of its operations reads only once.
            self._watchdog = self.spawn_optional(self._enforce_deadlines)
        try:
            return await _block(operation)
        except TimeoutError as error:
            # The application, for example a signal handler, can raise this error too, and then no retry must follow.
            # Its error has no `errno`, unlike the operating system's, and precedes the deadline, unlike the socket's.
            if error.errno is None and self.now() < exchange.deadline - TIMER_TOLERANCE_S:
                raise _ApplicationTimeout(error) from None
            raise
        finally:
            task.exchange = None
            exchange.deadline = math.inf
            exchange.thread = 0

    async def _enforce_deadlines(self) -> None:
        """Interrupt overdue exchanges. A socket's timeout does not expire while data keeps arriving."""
        while not self._current.is_cancelled:
            await self.sleep(WATCHDOG_S)
            for exchange in list(self._exchanges):
                if self.now() >= exchange.deadline:
                    exchange.interrupt()
            # Cancelling itself ends this loop, and tells `_perform_io` to start a new watchdog for the next exchange.
            if not self._exchanges:
                self._current.cancel()

    def _close_exchange(self, exchange: "Exchange") -> None:
        with self._lock:  # The garbage collector may finalize an abandoned stream in any thread.
            self._exchanges.discard(exchange)
            exchange.close()

    async def resolve(self, host: str) -> set[str]:
        found = await _block(partial(socket.getaddrinfo, host, None, type=socket.SOCK_STREAM))
        return {str(address[0]) for *_, address in found}

    def timeout(self, seconds: float | None) -> "_Timeout":
        return _Timeout(self, math.inf if seconds is None else self.now() + seconds)

    def expire(self, timeout: "_Timeout") -> None:
        """Make the `timeout` block of another task time out now, and end the wait or the I/O that blocks that task.

        That task may be inside a nested `timeout` block, whose exit would restore the old deadline. `task.expired`
        tells `_Timeout.__aexit__` to keep the new one instead.
        """
        task = timeout._task
        task.deadline = timeout._deadline = min(task.deadline, self.now())
        task.expired = timeout
        task.wake()
        if task.exchange is not None:
            task.exchange.interrupt()

    def signal(self) -> Signal:
        return _Signal(self)

    def mutex(self) -> "_Semaphore":
        return _Semaphore(self, 1)

    def spawn(self, operation: Callable[[], Coroutine[Any, Any, None]]) -> _Task:
        """Register a task. Its thread starts in `_run_deferred`, after the caller has released the backend's lock."""
        task = _Task()
        running = create_lock()

        def run() -> None:
            """Run the operation at most once, and then release `running` to show that the task has ended."""
            with self._lock:
                was_started = task.is_started
                task.is_started = True
            if was_started:  # `_run_deferred` can start a task twice, after an interruption or from two threads.
                return
            try:
                with contextlib.suppress(_Cancelled):
                    self._drive(operation(), task)
            finally:
                self._background.pop(task, None)
                running.release()

        running.acquire()
        self._background[task] = running
        self._unstarted[task] = run
        return task

    def spawn_optional(self, operation: Callable[[], Coroutine[Any, Any, None]]) -> _Task:
        task = self.spawn(operation)
        task.is_optional = True
        return task

    async def cancel(self, tasks: Iterable[BackgroundTask]) -> None:
        for task in list(tasks):
            task.cancel()

    async def gather(self, operations: Sequence[Callable[[], Awaitable[T]]]) -> list[T]:
        """Run the operations in the calling thread and a few helper threads, which take them from one queue."""
        pending = deque(enumerate(operations))
        results: dict[int, T] = {}
        errors: list[Exception] = []
        finished = self.signal()

        async def work() -> None:
            while pending:
                position, operation = pending.popleft()
                try:
                    results[position] = await operation()
                except Exception as error:  # noqa: BLE001  # the caller raises it
                    errors.append(error)
                    pending.clear()
            # An empty queue is not enough, because other threads may still be running their last operations.
            if errors or len(results) == len(operations):
                finished.set()

        # The caller takes part, so the operations finish even if no helper thread can start.
        helpers = [self.spawn_optional(work) for _ in range(min(len(operations), MAX_GATHER_THREADS) - 1)]
        try:
            await work()
            await finished.wait()
        finally:
            await self.cancel(helpers)
        if errors:
            raise errors[0]
        return [results[position] for position in range(len(operations))]

    async def shield(self, operation: Coroutine[Any, Any, T]) -> T:
        return await operation  # The application cannot cancel a blocking call as it can an asyncio task.

    async def close(self) -> None:
        """Cancel the background tasks, interrupt the I/O in progress and close the idle connections."""
        # A task is optional if the operation that started it can finish without it, like a helper thread of `gather`.
        # These are not cancelled, because a cancelled helper would never report its result, and the caller of `gather`
        # would wait forever. The helpers end anyway, because their requests fail below.
        await self.cancel(task for task in list(self._background) if not task.is_optional)
        self._watchdog.cancel()
        for exchange in list(self._exchanges):
            exchange.interrupt()
        self._close_streams(lambda stream: stream.interrupt())
        pools = self._pools
        self._pools = {}
        if not self._is_reentered():  # A signal handler may have interrupted urllib3 while it holds a pool's lock.
            for pool in pools.values():
                pool.close()

    def _close_streams(self, abort: Callable[["SocketStream"], None]) -> None:
        """Close the idle streams, and pass those on which a thread is blocked to `abort`. That thread closes them."""
        streams = self._streams
        self._streams = set()
        for stream in streams:
            if stream.thread:
                abort(stream)
            else:
                stream.close()

    def after_fork(self) -> None:
        """Drop the parent's connections and tasks in a forked child, without any effect on the parent."""
        self._close_streams(lambda stream: stream.disown())
        for exchange in list(self._exchanges):
            exchange.disown()
        for task in list(self._background):
            task.is_cancelled = True  # threads do not survive a fork, but gevent's greenlets do
        self._reset()


class _Response:
    """A `ResponseStream` whose reads block the calling thread."""

    def __init__(self, backend: BlockingBackend, exchange: "Exchange", head: "BaseHTTPResponse") -> None:
        self._backend = backend
        self._exchange = exchange
        self._head = head
        self.status = head.status
        self.headers = head.headers

    async def read(self) -> bytes:
        return b"" if self._head.closed else await self._backend._perform_io(self._exchange, self._exchange.read)

    def close(self) -> None:
        self._backend._close_exchange(self._exchange)


class _Stream:
    """A `ByteStream` whose operations block the calling thread."""

    def __init__(self, backend: BlockingBackend, stream: "SocketStream") -> None:
        self._backend = backend
        self._stream = stream
        self.poll = stream.poll

    async def exchange(self, data: bytes) -> bytes:
        """Send `data` and read once.

        `BlockingBackend.close` interrupts a socket that is in use, but leaves it to this method to close that socket.
        """
        try:
            return await self._backend._perform_io(self._stream, partial(self._stream.exchange, data))
        finally:
            if self._stream not in self._backend._streams:  # The backend was closed during the operation.
                self._stream.close()

    def close(self) -> None:
        self._backend._streams.discard(self._stream)
        self._stream.close()


class _Timeout:
    """The counterpart of `asyncio.timeout`. It shortens the deadline of the current task for one block."""

    def __init__(self, backend: BlockingBackend, deadline: float) -> None:
        self._task = backend._current
        self._deadline = deadline
        self._outer_deadline = self._task.deadline

    async def __aenter__(self) -> "_Timeout":
        self._task.deadline = min(self._outer_deadline, self._deadline)
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        """Restore the deadline from before the block, and turn `_Expired` into `TimeoutError` if it was this block's.

        `task.expired` is the block, if any, that another task has ended early with `BlockingBackend.expire`.
        """
        if self._task.expired is self:
            self._task.expired = None
        elif self._task.expired is not None:
            # An enclosing block was ended early. Restoring its original deadline would undo that.
            self._outer_deadline = self._task.expired._deadline
        self._task.deadline = self._outer_deadline
        # `_Expired` belongs to the block with the earliest deadline. If that is an enclosing block, it propagates.
        if kind is _Expired and self._deadline < self._outer_deadline:
            raise TimeoutError from None


class _Signal:
    """The counterpart of `asyncio.Event`."""

    def __init__(self, backend: BlockingBackend) -> None:
        self._backend = backend
        self._is_set = False
        self._waiters: list[_Task] = []

    def set(self) -> None:
        self._is_set = True
        for task in self._waiters:
            task.wake()

    def clear(self) -> None:
        self._is_set = False

    async def wait(self) -> None:
        task = self._backend._current
        self._waiters.append(task)
        try:
            while not self._is_set:
                await self._backend._park()
        finally:
            self._waiters.remove(task)


class _Semaphore:
    """A semaphore that serves its waiters in order of arrival."""

    def __init__(self, backend: BlockingBackend, permits: int) -> None:
        self._backend = backend
        self._permits = permits
        self._waiters: deque[_Task] = deque()

    async def __aenter__(self) -> None:
        """Wait until this task is the first in line and a permit is free, and take that permit."""
        task = self._backend._current
        self._waiters.append(task)
        try:
            while not self._permits or self._waiters[0] is not task:
                await self._backend._park()
            self._permits -= 1
        finally:
            self._waiters.remove(task)
            self._wake_next()

    async def __aexit__(self, *_: object) -> None:
        self._permits += 1
        self._wake_next()

    def _wake_next(self) -> None:
        if self._permits and self._waiters:
            self._waiters[0].wake()
