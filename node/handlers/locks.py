"""Locks and semaphores held by a running handler.

Invariants:
- The attempt owns its locks. The cluster releases them when the attempt ends, whatever the outcome.
- A staged release commits atomically with the result. If the lock was revoked earlier, neither commits.
"""

import asyncio
import contextlib
import itertools
import threading
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Protocol, Required, TypedDict

import msgspec

from quorate.consensus.protocol.commands import Acquire, Refused, Release, Withdraw
from quorate.consensus.protocol.handler_rpc import AwaitGrant
from quorate.conversion.durations import Duration
from quorate.node.handlers.effects import parse_primitive
from quorate.node.handlers.rpc import OperationFailedError, OperationTimeoutError, RpcLink, expect_success
from quorate.scheduling.model.effects import StagedRelease
from quorate.scheduling.model.limits import PrimitiveKind
from quorate.scheduling.model.task import Attempt

UNLIMITED_WAIT_S = 365 * 24 * 3600
_request_numbers = itertools.count(1)


class LockOwner(Protocol):
    """The part of `Context` that the locks of its attempt use."""

    @property
    def link(self) -> RpcLink: ...
    @property
    def lost(self) -> object: ...
    def find_stop_reason(self) -> str: ...


class LockOptions(TypedDict, total=False):
    """Options of `Context.lock`.

    Attributes:
        wait: Maximum seconds to wait. By default, waits for as long as the attempt may run.
        shared: Acquire the lock in shared (read) mode.
        priority: Waiters with a higher priority are served first.
        delay: Seconds for which the lock stays unavailable if the attempt is lost while holding it.
    """

    wait: Duration | None
    shared: bool
    priority: int
    delay: Duration


class SemaphoreOptions(TypedDict, total=False):
    """Options of `Context.semaphore`.

    Attributes:
        limit: Total number of permits. All users of the semaphore must pass the same value.
        permits: Number of permits to acquire. Defaults to 1.
        wait: Maximum seconds to wait. By default, waits for as long as the attempt may run.
        priority: Waiters with a higher priority are served first.
    """

    limit: Required[int]
    permits: int
    wait: Duration | None
    priority: int


@dataclass(eq=False)
class HeldLock:
    """A lock or semaphore that the current attempt holds.

    Attributes:
        fences: Fencing token for each lock name. Pass the token to the protected resource, which should reject any
            token lower than the highest it has seen.
    """

    _context: LockOwner
    command: Acquire
    fences: Mapping[str, int]
    _is_released = False
    _is_staged = False

    @property
    def fence(self) -> int:
        """The fencing token of the lock.

        If several locks were acquired together, this is the token of the lock whose name sorts first.
        """
        return self.fences[self.command.names[0]]

    @property
    def lost(self) -> bool:
        """Whether the lock was released or the peer's lease expired, so that another holder may exist."""
        return self._is_released or bool(self._context.lost)

    def release(self) -> None:
        """Release the lock now, regardless of the attempt's outcome.

        Does nothing if the lock is already released or its release is staged.

        Raises:
            OperationFailedError: The lock had been revoked.
        """
        if self._is_released or self._is_staged:
            return
        self._is_released = True
        command = self.command
        revoked: OperationFailedError | None = None
        for name, fence in self.fences.items():
            release = Release(command.kind, command.namespace, name, command.lease, command.owner, fence, command.key)
            try:
                expect_success(self._context.link.call(release))
            except OperationTimeoutError:
                continue  # The cluster releases the lock when the attempt ends.
            except OperationFailedError as error:
                revoked = error  # Release the remaining locks first.
        if revoked is not None:
            raise revoked

    def stage_release(self) -> list[StagedRelease]:
        """Return the operations that release the lock when the handler's result is committed.

        This method is internal. Handlers call `Context.release`.
        """
        self._is_staged = True
        return [StagedRelease(self.command.kind, self.command.namespace, *held) for held in self.fences.items()]

    def __repr__(self) -> str:
        return f"<{self.command.kind} {', '.join(map(repr, self.fences))}, fence {self.fence}>"


@dataclass(eq=False, repr=False)
class AttemptLock:
    """A lock or semaphore request. Use it in a `with` or `async with` statement, or call `acquire`."""

    _context: LockOwner
    _command: Acquire
    _entered: list[HeldLock] = field(default_factory=list)

    def acquire(self) -> HeldLock:
        """Block until the lock is granted.

        In an `async def` handler, use `async with` instead.

        Returns:
            The held lock.

        Raises:
            OperationFailedError: The lock was not granted. `reason` is "held" if the wait timed out, "deadlock" if
                waiting would deadlock, or the attempt's `stop_reason`.
        """
        return self._acquire(threading.Event())

    def _acquire(self, abandoned: threading.Event) -> HeldLock:
        command = msgspec.structs.replace(self._command, key=f"{next(_request_numbers)}")
        context = self._context
        subject = f"{command.kind} {command.names[0]!r}"
        request = 0
        fences = list[str]()
        while not fences:
            if reason := context.find_stop_reason() or ("cancelled" if abandoned.is_set() else ""):
                # An error can be ignored, because the cluster drops the waiter when the attempt ends.
                context.link.call(
                    Withdraw(command.kind, command.namespace, command.names, command.lease, command.owner, command.key)
                )
                raise OperationFailedError(reason, f"the attempt was stopped while waiting for {subject}")
            response = context.link.call(AwaitGrant(request) if request else command)
            if isinstance(response, Refused) and response.reason == "abandoned":
                raise OperationFailedError("held", f"timed out waiting for {subject}")
            with contextlib.suppress(OperationTimeoutError):  # The request is idempotent, so retry it.
                values = expect_success(response)
                request, fences = (request, values) if request else (int(values[0]), values[1:])
        return HeldLock(context, command, dict(zip(command.names, map(int, fences), strict=True)))

    def __enter__(self) -> HeldLock:
        if asyncio._get_running_loop() is not None:
            raise RuntimeError(
                f"`with` would block the event loop that the holder of {self._command.kind} "
                f"{self._command.names[0]!r} may need; use `async with` in an async handler"
            )
        self._entered.append(self.acquire())
        return self._entered[-1]

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        """Release the lock. Raises OperationFailedError if it was revoked, unless the block already raised."""
        try:
            self._entered.pop().release()
        except OperationFailedError:
            if error is None:
                raise

    async def __aenter__(self) -> HeldLock:
        abandoned = threading.Event()
        # Waiters get threads of their own. In a shared executor, they could keep the holder from releasing the lock.
        executor = ThreadPoolExecutor(1, "quorate-lock")
        acquisition = asyncio.get_running_loop().run_in_executor(executor, self._acquire, abandoned)
        executor.shutdown(wait=False)
        try:
            self._entered.append(await asyncio.shield(acquisition))
        except asyncio.CancelledError:
            abandoned.set()
            acquisition.add_done_callback(_release_if_granted)
            raise
        return self._entered[-1]

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        await asyncio.to_thread(self.__exit__, kind, error, traceback)


def _release_if_granted(acquisition: "asyncio.Future[HeldLock]") -> None:
    """Release a lock that was granted after its waiter had been cancelled."""
    if acquisition.cancelled() or acquisition.exception() is not None:
        return

    def release() -> None:
        with contextlib.suppress(OperationFailedError):
            acquisition.result().release()

    _ = acquisition.get_loop().run_in_executor(None, release)


def build_attempt_acquire(
    kind: PrimitiveKind, names: tuple[str, ...], namespace: str, attempt: Attempt, options: Mapping[str, Any]
) -> Acquire:
    """Build the Raft log command that acquires a lock or semaphore for a running handler.

    The options must satisfy the same rules as in the HTTP API. Otherwise this raises InvalidEffectError.
    """
    # Imported lazily to keep worker startup fast.
    from quorate.node.admission.locks import build_acquire, parse_acquire

    first, *others = sorted(set(names)) or [""]
    fields = {**options, "also": others} if others else dict(options)
    if fields.get("wait") is None:
        fields["wait"] = UNLIMITED_WAIT_S
    request, parsed = parse_primitive("lock or semaphore", first, fields, partial(parse_acquire, kind))
    return build_acquire((kind, namespace, first), request, parsed, (attempt.owner_id, ""), "-", attempt.principal)
