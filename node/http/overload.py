"""Admission control, which keeps HTTP requests from starving Raft heartbeats and each other.

All requests share one event loop with Raft. Three mechanisms limit what they can take from it:

- `TimeSlice` limits the time that requests use in one iteration of the loop, and defers the others to later iterations.
- `WorkLimiter` limits the tasks that are being validated and replicated. A submission holds its share until this peer
  has applied it, so a slow leader or a slow quorum reduces what every follower admits.
- `AdmissionControl` also limits the number of requests in progress and the bytes of their bodies.

Invariants:
- A request is rejected only before it has proposed anything, so every 429 is a definite rejection.
- A request is never delayed or rejected if it is the only one.
- The operations in `CRITICAL_OPERATIONS` do not wait for ordinary requests and have reserved capacity.
"""

import asyncio
import math
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from dataclasses import dataclass, field
from typing import Any, Final, Literal, get_args

from quorate.api.endpoint import Endpoint
from quorate.consensus.replica.batch import ENTRY_WORK
from quorate.node.admission.errors import ProblemError
from quorate.node.http.settings import HttpLimits
from quorate.node.system.open_files import open_file_limit

SLICE_S: Final = 0.025
"""The time per loop iteration after which further requests are deferred. It is a quarter of the default heartbeat."""
MAX_QUEUE_S: Final = 2.0
"""The longest that a request waits for admission. Clients fail over to another peer after five seconds."""
BATCH_CAPACITY: Final = 4_096
BULK_CAPACITY: Final = 10_000
BYTES_PER_WORK: Final = 1_024
"""The number of request bytes that count as one unit of work, like one task."""
SMALL_BODY_BYTES: Final = 16 * 1024
"""Bodies up to this size are exempt from the byte and work limits, because the limit on requests bounds their total."""
MIN_REQUESTS: Final = 32
"""The number of requests in progress below which the open-file limit is not consulted."""
CRITICAL_RESERVE: Final = 512
"""The number of requests for critical operations that may be in progress beyond the normal limit."""

CRITICAL_OPERATIONS: Final = frozenset(
    {
        # Monitoring
        *("livez", "readyz", "metrics", "cluster", "peers"),
        # Keepalives, and the read with which a client checks a peer after a keepalive has failed
        *("session", "session_renew", "lock_renew", "election_renew"),
        # Operations that free resources
        *("session_close", "lock_release", "election_resign"),
        "cancel",
        # The workers that could reduce the load
        *("authorities", "join_worker", "worker_link"),
        # Administration
        *("pause", "resume", "peer_pause", "peer_resume", "peer_drain", "schedule_pause"),
    }
)
"""The names of the endpoints that must work during overload. Endpoints that need `admin` are also critical."""
SCAN_OPERATIONS: Final = frozenset(
    {"why", "placement", "timeline", "checkpoints", "bulk", "wait", "statistics", "failure_summary", "health"}
)
"""The names of the expensive reads, other than paginated listings."""

_UNLIMITED: Final = nullcontext()

Cause = Literal["requests", "body_bytes", "work", "event_loop"]
_MESSAGES: Final[dict[Cause, str]] = {
    "requests": "this peer has reached its limit of concurrent requests, which also depends on its open-file limit",
    "body_bytes": "this peer has reached its memory limit for request bodies",
    "work": "the cluster is busy with other large submissions",
    "event_loop": "this peer receives more requests than it can process",
}


@dataclass
class TimeSlice:
    """Limits the time that one class of work takes in each iteration of the event loop.

    The loop runs callbacks in the order in which they were scheduled, so deferred callers keep their order.
    """

    loop: asyncio.AbstractEventLoop
    now: Callable[[], float]
    waiting: int = 0
    _ends_at: float | None = None

    def has_time(self) -> bool:
        """Return whether the caller may run in this iteration. The first caller starts the slice."""
        if self._ends_at is None:
            self._ends_at = self.now() + SLICE_S
            self.loop.call_soon(self._reset)
            return True
        return self.now() < self._ends_at

    def _reset(self) -> None:
        self._ends_at = None

    async def enter(self, timeout_s: float = math.inf) -> bool:
        """Wait for an iteration that has time left. Return False if there was none within `timeout_s`."""
        deadline = self.now() + timeout_s
        self.waiting += 1
        try:
            while not self.has_time():
                if self.now() > deadline:
                    return False
                await asyncio.sleep(0)
        finally:
            self.waiting -= 1
        return True

    async def yield_to_others(self) -> None:
        """Pause between two parts of a long operation."""
        await asyncio.sleep(0)
        await self.enter()


@dataclass
class WorkLimiter:
    """A weighted semaphore that admits callers in arrival order. Work beyond the capacity is admitted alone."""

    loop: asyncio.AbstractEventLoop
    capacity: int
    in_progress: int = 0
    _queue: dict[asyncio.Future[bool], int] = field(default_factory=dict)

    @property
    def waiting(self) -> int:
        return len(self._queue)

    async def acquire(self, work: int, timeout_s: float) -> bool:
        """Reserve capacity for `work`. Return False if it did not become available within `timeout_s`."""
        if not self._queue and self._fits(work):
            self.in_progress += work
            return True
        admitted: asyncio.Future[bool] = self.loop.create_future()
        self._queue[admitted] = work
        timer = self.loop.call_later(timeout_s, lambda: None if admitted.done() else admitted.set_result(False))
        try:
            return await admitted
        except asyncio.CancelledError:
            if not admitted.cancelled() and admitted.result():
                self.in_progress -= work
            raise
        finally:
            timer.cancel()
            self._queue.pop(admitted, None)
            self._admit_next()

    def release(self, work: int) -> None:
        self.in_progress -= work
        self._admit_next()

    def _fits(self, work: int) -> bool:
        return not self.in_progress or self.in_progress + work <= self.capacity

    def _admit_next(self) -> None:
        while self._queue:
            admitted, work = next(iter(self._queue.items()))
            if not admitted.done():
                if not self._fits(work):
                    return
                self.in_progress += work
                admitted.set_result(True)
            del self._queue[admitted]


class AdmissionControl:
    """Decides when a peer starts work on a request. Its methods raise `ProblemError` (429) to reject one.

    Attributes:
        background: The time slice for scans and for rendering long responses, which must not delay short requests.
        requests: The number of requests in progress.
        body_bytes: The total size of the large bodies of the requests in progress.
        rejections: The number of rejected requests, by cause.
    """

    def __init__(self, limits: HttpLimits, loop: asyncio.AbstractEventLoop, now: Callable[[], float]) -> None:
        self._limits = limits
        self._critical = TimeSlice(loop, now)
        self._foreground = TimeSlice(loop, now)
        self.background = TimeSlice(loop, now)
        # Small batches have a limiter of their own, so that they do not queue behind bulk submissions.
        self._batches = WorkLimiter(loop, BATCH_CAPACITY)
        self._bulk = WorkLimiter(loop, BULK_CAPACITY)
        self.requests = 0
        self.body_bytes = 0
        self.rejections: dict[Cause, int] = dict.fromkeys(get_args(Cause), 0)

    @property
    def waiting(self) -> int:
        """The number of requests that are waiting for their turn."""
        queues = (self._critical, self._foreground, self.background, self._batches, self._bulk)
        return sum(queue.waiting for queue in queues)

    @property
    def work(self) -> int:
        """The units of work that are being validated and replicated."""
        return self._batches.in_progress + self._bulk.in_progress

    def admit_request(self, endpoint: Endpoint[Any]) -> "RequestPermit":
        """Count a request as in progress until its permit is released."""
        is_critical = endpoint.name in CRITICAL_OPERATIONS or endpoint.permission == "admin"
        if self.requests >= (self._limits.requests + CRITICAL_RESERVE if is_critical else self._request_limit()):
            raise self.reject("requests")
        self.requests += 1
        return RequestPermit(self, endpoint, self._critical if is_critical else self._foreground)

    def _request_limit(self) -> int:
        """Return the limit for ordinary requests.

        A connection with a request in progress cannot be evicted, so long polls must leave some for critical requests.
        """
        limits = self._limits
        if self.requests < MIN_REQUESTS:
            return limits.requests
        connections = min(limits.connections, limits.files.http_connections(open_file_limit()))
        return min(limits.requests, max(MIN_REQUESTS, connections - connections // 10))

    def reserve_body(self, size_bytes: int) -> None:
        if self.body_bytes + size_bytes > max(self._limits.bodies_bytes, self._limits.request_bytes):
            raise self.reject("body_bytes")
        self.body_bytes += size_bytes

    def admit_submission(self, tasks: int, size_bytes: int, timeout_s: float) -> AbstractAsyncContextManager[None]:
        """Reserve capacity to validate and replicate a submission. `timeout_s` is the timeout of the request."""
        if tasks <= 1 and size_bytes <= SMALL_BODY_BYTES:
            return _UNLIMITED
        return self.admit_work(tasks + size_bytes // BYTES_PER_WORK, min(MAX_QUEUE_S, timeout_s / 2))

    @asynccontextmanager
    async def admit_work(self, work: int, wait_s: float) -> AsyncIterator[None]:
        """Reserve capacity for units of work during the `async with` block, waiting up to `wait_s` for it."""
        limiter = self._bulk if work > ENTRY_WORK else self._batches
        if not await limiter.acquire(work, wait_s):
            raise self.reject("work")
        try:
            yield
        finally:
            limiter.release(work)

    def reject(self, cause: Cause) -> ProblemError:
        """Count a rejection and return its error."""
        self.rejections[cause] += 1
        detail = f"{_MESSAGES[cause]}; the request was not applied; retry later"
        return ProblemError(429, "overloaded", detail, retry_after_s=1)


@dataclass(slots=True)
class RequestPermit:
    """The capacity that one request holds. Its methods raise `ProblemError` (429) to reject the request."""

    control: AdmissionControl
    endpoint: Endpoint[Any]
    time_slice: TimeSlice
    _body_bytes: int = 0
    _cleanups: list[Callable[[], None]] | None = field(default_factory=list)

    async def wait_for_turn(self) -> None:
        """Wait until the event loop has time for the request."""
        if not self.time_slice.has_time() and not await self.time_slice.enter(MAX_QUEUE_S):
            raise self.control.reject("event_loop")

    async def wait_for_read(self) -> None:
        """Wait until the event loop has time for the request's read, if its cost depends on the size of the state."""
        is_scan = self.endpoint.has_parameter("limit") or self.endpoint.name in SCAN_OPERATIONS
        if is_scan and not await self.control.background.enter(MAX_QUEUE_S):
            raise self.control.reject("event_loop")

    def reserve_body(self, total_bytes: int) -> None:
        """Account for the part of the body received so far. A declared length reserves nothing."""
        if total_bytes > max(SMALL_BODY_BYTES, self._body_bytes):
            self.control.reserve_body(total_bytes - self._body_bytes)
            self._body_bytes = total_bytes

    def call_on_release(self, cleanup: Callable[[], None]) -> None:
        """Call a function when the request ends, or at once if it has ended."""
        if self._cleanups is None:
            cleanup()
        else:
            self._cleanups.append(cleanup)

    def release(self) -> None:
        self.control.requests -= 1
        self.control.body_bytes -= self._body_bytes
        cleanups = self._cleanups
        self._cleanups = None
        for cleanup in cleanups or ():
            cleanup()
