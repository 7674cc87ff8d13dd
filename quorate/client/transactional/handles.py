"""The handles of transactional submissions, which work before and after the delivery.

Invariants:
- A handle reads the row before it asks the cluster. A row is deleted only after its delivery, so one of them answers.
- A wait that the caller's own transaction would make endless raises an error.
- A coroutine that waits for a delivery holds no thread. In Django, it reads the row on the caller's own connection.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable, Coroutine, Generator, Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime
from functools import partial
from typing import Any, Protocol, TypeVar

import msgspec

from quorate.api.tasks import GET, ErrorInfo, TaskInfo
from quorate.client.core import ClientCore
from quorate.client.default_handles import CheckedHandle, ThreadedHandle, check_handler
from quorate.client.handle import Handle
from quorate.client.protocol.filters import Consistency
from quorate.client.protocol.messages import namespace_of
from quorate.client.protocol.tasks import HasId, TypedSignal, V_contra, build_signal
from quorate.client.runner import BlockingRunner, Run
from quorate.client.threads import call_cancellably, call_in_thread
from quorate.client.transactional.relay import Relay, Transaction, list_relays
from quorate.client.transactional.rows import Row, name_stream
from quorate.conversion.converter import Converter
from quorate.conversion.requests import find_converter
from quorate.errors import ConnectError
from quorate.scheduling.model.addresses import is_submission_id, parse_address
from quorate.scheduling.model.hooks import Hook
from quorate.scheduling.model.task import State

R = TypeVar("R")
T = TypeVar("T")

FIRST_POLL_S = 0.005
SLOWEST_POLL_S = 0.5
SIMULATED_WAIT_S = 600.0
"""Virtual seconds after which a test stops waiting for a delivery, instead of hanging."""


class ImplicitTransactions(Protocol):
    """A framework that knows the caller's transaction without being given it, as Django does."""

    def locate(self) -> tuple[Relay, Transaction]:
        """Return where the calling thread writes its submissions."""

    def takes_handler_submission(self) -> bool:
        """Return whether a task that the calling handler submits now belongs to a transaction, and is not staged."""

    def call_async(self, function: Callable[[], T], /) -> Awaitable[T]:
        """Call a function in the thread that has the transaction of the calling coroutine."""


class _Polls:
    """The deadline of one wait for a row's delivery, and the growing pauses between its reads of the row.

    Without a timeout, the wait is unlimited, except that a simulated cluster gives up after `SIMULATED_WAIT_S`.
    """

    def __init__(self, runner: BlockingRunner, submission_id: str, timeout_s: float | None) -> None:
        self._now = runner.core.backend.now
        self._submission_id = submission_id
        self._has_timeout = timeout_s is not None
        """Whether the caller has set a timeout. If not, `remaining_s` is None even if `SIMULATED_WAIT_S` applies."""
        default_s = SIMULATED_WAIT_S if runner.is_simulated else math.inf
        self._limit_s = default_s if timeout_s is None else timeout_s
        self._deadline = self._now() + self._limit_s
        self._pause_s = FIRST_POLL_S

    @property
    def remaining_s(self) -> float | None:
        return max(0.0, self._deadline - self._now()) if self._has_timeout else None

    def plan_pause_s(self) -> float:
        """Return the seconds until the next poll, or raise `TimeoutError`."""
        if (left_s := self._deadline - self._now()) <= 0:
            raise TimeoutError(f"the submission {self._submission_id} was not delivered within {self._limit_s:g} s")
        pause_s = self._pause_s
        self._pause_s = min(2 * self._pause_s, SLOWEST_POLL_S)
        return min(pause_s, left_s)


class TransactionalHandle(CheckedHandle[T]):
    """A handle whose `id` may be that of a transactional submission.

    Args:
        runner: The runner of the client.
        task: A submission ID or a task ID.
        converter: The converter of the handler that the task must have.
        implicit: The framework that knows the caller's transaction, such as Django. If set, a signal is written as a
            row of that transaction instead of being sent at once.
    """

    __slots__ = ("_implicit_transactions", "_public_id", "_relay", "_stream")

    def __init__(
        self,
        runner: BlockingRunner,
        task: str,
        converter: Converter | None,
        implicit: ImplicitTransactions | None = None,
    ) -> None:
        super().__init__(runner, "" if is_submission_id(task) else task, "", converter)
        self._public_id = task
        """The ID that the caller sees, which never changes. `_id` is the task ID, and is empty until it is known."""
        self._implicit_transactions = implicit
        self._relay: Relay | None = None
        """The relay whose database has the row, once that is known."""
        self._stream = ""
        """The stream of the task's row, which signals join so that they are delivered after it. It may be empty."""

    @classmethod
    def submit(
        cls,
        relay: Relay,
        transaction: Transaction,
        request: Mapping[str, Any],
        implicit: ImplicitTransactions | None = None,
        middleware: Sequence[Hook] | None = None,
    ) -> "TransactionalHandle[Any]":
        """Write a task request as a row in the transaction, and return a handle whose `id` is the submission ID.

        A calling handler passes its worker's submit `middleware`, which replaces that of the process. The class
        docstring describes `implicit`.
        """
        row, key = relay.write_task(transaction, request, middleware=middleware)
        handle = cls(relay.find_runner(), row.id, find_converter(request), implicit)
        handle.key = key
        handle._relay = relay
        handle._stream = row.stream
        return handle

    @classmethod
    def from_found(cls, found: Handle[T], implicit: ImplicitTransactions) -> "TransactionalHandle[T]":
        """Return a handle for the same task as `found`, whose signals are transactional."""
        handle = cls(found._runner, found.id, found._converter, implicit)
        handle._address = found._address
        return handle

    @property
    def id(self) -> str:  # type: ignore[override]  # it is read-only
        return self._public_id

    def signal(self, signal: TypedSignal[V_contra] | str, value: V_contra | None = None, *, key: str = "") -> None:
        """Write a signal in the caller's transaction if a framework provides one, and otherwise send it now."""
        if self._implicit_transactions is None:
            super().signal(signal, value, key=key)
        else:
            write_signal(*self._implicit_transactions.locate(), self, build_signal(signal, value), key)

    def __await__(self) -> Generator[Any, None, T]:
        yield from self._await_delivery(None).__await__()
        return (yield from super().__await__())

    def __repr__(self) -> str:
        return f"<handle of task {self._public_id}>"

    def _read(self, consistency: Consistency, run: Run) -> TaskInfo:
        row = self._find_undelivered(with_body=True)
        return self._read_delivered(consistency, run) if row is None else describe_row(row)

    def _read_delivered(self, consistency: Consistency, run: Run) -> TaskInfo:
        self._look_up_id(run, consistency)
        return super()._read(consistency, run)

    def _call(self, operation: Callable[[ClientCore, str], Coroutine[Any, Any, R]], run: Run | None = None) -> R:
        self._require_id(run)
        return super()._call(operation, run)

    def _require_id(self, run: Run | None = None) -> str:
        with self._limit_delivery() as timeout_s:
            self._wait_for_delivery(timeout_s, run or self._runner.run)
        return self._id

    @contextmanager
    def _limit_delivery(self) -> Iterator[float]:
        """Yield the seconds for which a method such as `cancel` may wait for the delivery of the row.

        That is the client's request timeout. A `TimeoutError` in the block becomes a `ConnectError`, which is what the
        same method raises on an ordinary handle while the cluster is unreachable.
        """
        timeout_s = self._runner.core.transport.timeout_s
        try:
            yield timeout_s
        except TimeoutError:
            raise ConnectError(f"the submission {self.id} was not delivered within {timeout_s:g} s") from None

    def _wait(self, timeout: float | None) -> TaskInfo:
        # The base class would report a late delivery as a task that did not finish, so this wait comes first.
        remaining_s = self._wait_for_submission(timeout)
        return super()._wait(remaining_s)

    def _wait_for_submission(self, timeout_s: float | None) -> float | None:
        return self._wait_for_delivery(timeout_s, self._runner.run)

    def _wait_for_delivery(self, timeout_s: float | None, run: Run) -> float | None:
        """Wait until the task ID is known, and return what remains of the timeout.

        The pauses use `run` instead of `time.sleep`, so that they advance the virtual time of a simulated cluster.
        """
        if self._id:
            return timeout_s
        polls = _Polls(self._runner, self.id, timeout_s)
        # `_poll_row` returns True while the row is undelivered, and raises if the cluster has rejected it.
        while self._poll_row():
            run(partial(_sleep, polls.plan_pause_s()))
        self._look_up_id(run)
        return polls.remaining_s

    async def _await_delivery(self, timeout_s: float | None) -> float | None:
        """Wait until the task ID is known, and return the time left. This is the async form of `_wait_for_delivery`."""
        # With a known ID, the blocking form returns at once. A simulated cluster needs the blocking form, because
        # virtual time advances only while a caller blocks.
        if self._id or self._runner.is_simulated:
            return self._wait_for_delivery(timeout_s, self._runner.run)
        polls = _Polls(self._runner, self.id, timeout_s)
        while await self._use_database(self._poll_row):  # noqa: ASYNC110 - another process may deliver the row
            await asyncio.sleep(polls.plan_pause_s())
        await call_cancellably(self._runner, self._look_up_id)
        return polls.remaining_s

    async def _use_database(self, function: Callable[[], R]) -> R:
        """Call a blocking function that may read the row, without blocking the event loop.

        The function runs in the thread of the caller's transaction if a framework provides one, and otherwise in a new
        thread. If the task ID is already known, the function reads no row and is called directly, so it must never wait
        for the cluster.
        """
        if self._id:
            return function()
        has_started = False

        def call() -> R:
            nonlocal has_started
            has_started = True
            return function()

        # Another thread would not see the caller's transaction, and would need a second connection from its pool.
        if self._implicit_transactions is not None:
            try:
                return await self._implicit_transactions.call_async(call)
            except RuntimeError:  # An asyncio task can outlive the thread of its request, and then uses another.
                # If the function has started, the error is its own. Otherwise, the framework could not call it.
                if has_started:
                    raise
        return await call_in_thread(self._runner, function)

    def _poll_row(self) -> bool:
        """Return whether the row still awaits its delivery, and wake the relay if so.

        Raise the cluster's error if it has rejected the row, or `RuntimeError` if the caller's own open transaction
        would keep the wait from ever ending.
        """
        if (row := self._find_undelivered()) is None:
            return False
        if row.state == "rejected":
            raise row.to_error()
        assert self._relay is not None
        self._require_possible_delivery(self._relay)
        self._relay.hurry(self._runner)
        return True

    def _require_possible_delivery(self, relay: Relay) -> None:
        """Raise `RuntimeError` if the wait for a pending row cannot end before the caller's transaction does."""
        if relay.find_uncommitted(self.id) is not None:
            raise RuntimeError(
                f"the task of the submission {self.id} does not exist until its transaction commits; wait for it or "
                "cancel it after the commit"
            )
        # The row is committed, but the caller is inside a later transaction. On SQLite, that transaction can lock the
        # relay out, and with a strict isolation level, it would keep seeing the row as pending.
        if relay.find_table(self._runner).database.hides_delivery():
            raise RuntimeError(
                f"cannot wait for the submission {self.id} inside this transaction, which would never see its "
                "delivery; wait for the task or cancel it after the transaction has ended"
            )

    def _look_up_id(self, run: Run, consistency: Consistency = "linearizable") -> None:
        """Ask the cluster for the task of a submission that has no row, or raise `NotFoundError`."""
        if not self._id and is_submission_id(self._public_id):
            query = {"consistency": consistency}
            self._id = run(lambda core: core.transport.call(GET, self._public_id, query=query)).id

    def _find_undelivered(self, *, with_body: bool = False) -> Row | None:
        """Return the submission's row if it is pending or rejected, and otherwise None.

        If the row is a receipt of a delivery, this stores its task ID in `_id`. If there is no row, `_id` stays empty,
        and the caller must ask the cluster with `_look_up_id`. Raise `NotFoundError` if the row belongs to another
        handler than this handle's.
        """
        # No row is needed once the task ID is known, and none exists for a handle that was created from a task ID.
        if self._id or not is_submission_id(self._public_id):
            return None
        row = self._find_row(with_body)
        if row is None:
            return None
        # `check_handler` reads only the ID and the handler, so the state is a placeholder.
        check_handler(TaskInfo(row.id, State.SCHEDULED, handler=row.handler), self._converter)
        if row.state == "delivered":
            self._id = row.task
        if self._id:  # The task ID comes from this receipt, or another thread has stored it in the meantime.
            return None
        return row

    def _find_row(self, with_body: bool) -> Row | None:
        """Return the row that submits this task, or None if no relay has it in an open transaction or in its table.

        Once a relay is found to have the row, later calls search only that relay.
        """
        for relay in list_relays() if self._relay is None else [self._relay]:
            table = relay.find_table(self._runner)
            row = relay.find_uncommitted(self.id) or table.find(self.id, with_body=with_body)
            if row is not None and not row.target:  # A row with a target is a signal, which creates no task.
                self._relay = relay
                return row
        return None


def write_signal(
    relay: Relay, transaction: Transaction, task: HasId | str, signal: Mapping[str, Any], key: str
) -> None:
    """Write a signal, given as the result of `build_signal`, as a row for the workflow of any handle or ID."""
    if isinstance(task, ThreadedHandle):
        task = task._handle
    # A handle from `find` has an `_address`, which its requests use in place of the ID.
    target = task if isinstance(task, str) else (getattr(task, "_address", "") or task.id)
    # The ID in `f.handle(id)` may be untrusted input, so the relay must check that the task belongs to `f`. Such a
    # handle has no idempotency key, unlike the result of a submission. Its `_converter` has the name of `f`.
    required_handler = ""
    if isinstance(task, CheckedHandle) and not task.key and task._converter is not None:
        required_handler = task._converter.name
    # Rows of one stream are delivered in order. The signal joins that of the workflow's unique key, so that it does not
    # overtake an earlier `signal_with_start`.
    stream = task._stream if isinstance(task, TransactionalHandle) else ""
    if (address := parse_address(target)) is not None and address.handler:
        stream = name_stream(address.namespace, address.handler, address.key)
    relay.write_signal(transaction, target, signal, key, required_handler, stream)


async def _sleep(seconds: float, core: ClientCore) -> None:
    await core.backend.sleep(seconds)


def describe_row(row: Row) -> TaskInfo:
    """Return the details of a task whose row has not reached the cluster. A rejected row counts as a failed task."""
    request = msgspec.json.decode(row.body or "{}")
    shown = ("args", "queue", "priority", "key", "unique_key", "labels")
    info = TaskInfo(
        id=row.id,
        state=State.SCHEDULED,
        reason="awaiting delivery",
        handler=row.handler,
        namespace=namespace_of(request),
        submitted_at=datetime.fromtimestamp(row.created_ms / 1000, UTC),
        **{name: request[name] for name in shown if name in request},
    )
    if row.state == "rejected":
        error = row.to_error()
        info.state = State.FAILED
        info.reason = "rejected"
        info.error = ErrorInfo(
            "RequestRejectedError", str(error), error.kind, classes=("quorate.errors:RequestRejectedError",)
        )
    elif row.error:
        info.reason = f"awaiting delivery: {row.to_error()}"
    return info


class AsyncTransactionalHandle(ThreadedHandle[T]):
    """The async form of a `TransactionalHandle`. It reads the database in threads."""

    __slots__ = ()
    _handle: TransactionalHandle[T]

    @property
    def id(self) -> str:  # type: ignore[override]  # it is read-only
        return self._handle.id

    async def signal(
        self, signal: TypedSignal[V_contra] | str, value: V_contra | None = None, *, key: str = ""
    ) -> None:
        """Write a signal in the caller's transaction if a framework provides one, and otherwise send it now.

        The row is written in the thread that has the transaction, and a relay delivers it after the commit.
        """
        if (implicit := self._handle._implicit_transactions) is None:
            await super().signal(signal, value, key=key)
        else:
            await implicit.call_async(lambda: self._handle.signal(signal, value, key=key))

    async def info(self, consistency: Consistency = "linearizable") -> TaskInfo:
        """Return the details of the task. Until the submission is delivered, they come from its row."""
        handle = self._handle
        if (row := await handle._use_database(partial(handle._find_undelivered, with_body=True))) is not None:
            return describe_row(row)
        return await call_cancellably(handle._runner, partial(handle._read_delivered, consistency))

    def future(self) -> "asyncio.Future[TaskInfo]":
        return super().future() if self._handle._id else asyncio.ensure_future(self._wait(None))

    def __repr__(self) -> str:
        return repr(self._handle)

    async def _call(self, operation: Callable[[ClientCore, str], Coroutine[Any, Any, R]]) -> R:
        with self._handle._limit_delivery() as timeout_s:
            await self._wait_for_delivery(timeout_s)
        return await super()._call(operation)

    async def _await_id(self) -> str:
        await self._wait_for_delivery(None)
        return self._id

    async def _wait(self, timeout: float | None) -> TaskInfo:
        return await super()._wait(await self._wait_for_delivery(timeout))

    async def _wait_for_delivery(self, timeout_s: float | None) -> float | None:
        timeout_s = await self._handle._await_delivery(timeout_s)
        self._id = self._handle._id
        return timeout_s
