"""Locks, semaphores and elections inside a handler: `quorate.current().lock("door")`.

Laws: what an attempt holds hangs on the attempt, and goes with it however that ends. A release may be staged: it then
comes about with the result, and neither does if the lock was taken away before.
"""

import contextlib
import itertools
from collections.abc import Mapping
from types import TracebackType
from typing import Any, Protocol, Required, TypedDict

import msgspec

from quorate.consensus.protocol.commands import Acquire, Release, Withdraw
from quorate.consensus.protocol.commands.coordination import PrimitiveKind
from quorate.consensus.protocol.handler_rpc import AwaitGrant
from quorate.node.handlers.effects import InvalidEffectError
from quorate.node.handlers.rpc import OperationFailedError, OperationTimeoutError, RpcChannel, expect_success
from quorate.node.handlers.signals import CancellationSignal
from quorate.scheduling.model.effects import StagedRelease
from quorate.scheduling.model.task import Attempt as Granted

UNLIMITED_WAIT_S = 365 * 24 * 3600
_request_numbers = itertools.count(1)


class LockContext(Protocol):
    """What is needed of a context."""

    channel: RpcChannel
    lost: CancellationSignal

    @property
    def stop_reason(self) -> str: ...


class LockOptions(TypedDict, total=False):
    """wait: seconds, None for as long as the attempt may run. shared: beside others who only read. delay: if the
    attempt is lost, nobody gets it for so many seconds more."""

    wait: float | None
    shared: bool
    priority: int
    delay: float


class SemaphoreOptions(TypedDict, total=False):
    limit: Required[int]
    permits: int
    wait: float | None
    priority: int


class HeldLock:
    """`fences`: by name. Greater than all before: hand it to the resource, which refuses whoever comes with a smaller
    one."""

    def __init__(self, attempt: LockContext, asked: Acquire, fences: Mapping[str, int]) -> None:
        self.command = asked
        self.fences = fences
        self._context = attempt
        self._is_released = False
        self._is_staged = False

    @property
    def fence(self) -> int:
        """Of several names that of the first."""
        return self.fences[self.command.names[0]]

    @property
    def lost(self) -> bool:
        """Whether another may have it by now: the peer can no longer vouch for this attempt."""
        return self._is_released or bool(self._context.lost)

    def release(self) -> None:
        """Now, whatever becomes of the attempt. Raises NotDone if it was taken away before. Released again, or staged,
        nothing happens."""
        if self._is_released or self._is_staged:
            return
        self._is_released = True
        asked = self.command
        taken_away: OperationFailedError | None = None
        for name, fence in self.fences.items():
            release = Release(asked.kind, asked.namespace, name, asked.lease, asked.owner, fence, asked.key)
            try:
                expect_success(self._context.channel.call(release))
            except OperationTimeoutError:
                continue  # it goes with the attempt
            except OperationFailedError as error:
                taken_away = error  # the others are still to be let go
        if taken_away is not None:
            raise taken_away

    def stage_release(self) -> list[StagedRelease]:
        """Its release is for the attempt's result."""
        self._is_staged = True
        return [
            StagedRelease(self.command.kind, self.command.namespace, name, fence) for name, fence in self.fences.items()
        ]

    def __repr__(self) -> str:
        return f"<{self.command.kind} {', '.join(map(repr, self.fences))}, fence {self.fence}>"


class AttemptLock:
    """A context manager; nothing is asked before it is entered, or `acquire`d."""

    def __init__(self, attempt: LockContext, wanted: Acquire) -> None:
        self._context = attempt
        self._command = wanted
        self._entered: list[HeldLock] = []

    def acquire(self) -> HeldLock:
        """Blocks until it is held (in `async def` handlers: `await asyncio.to_thread(lock.acquire)`).

        Raises NotDone: `reason` is `held` if it was not free in time, `deadlock` if it never would be, or a notice that
        told the attempt to stop.
        """
        asked = msgspec.structs.replace(self._command, key=f"{next(_request_numbers)}")
        request, fences = 0, list[str]()
        while not fences:
            if self._context.stop_reason:
                self._withdraw(asked)
                detail = f"the attempt is to stop, and waits no longer for {asked.kind} {asked.names[0]!r}"
                raise OperationFailedError(self._context.stop_reason, detail)
            with contextlib.suppress(OperationTimeoutError):  # the same question again is the same request
                if request:
                    fences = self._await_grant(asked, request)
                else:
                    number, *fences = expect_success(self._context.channel.call(asked))
                    request = int(number)
        return HeldLock(self._context, asked, dict(zip(asked.names, map(int, fences), strict=True)))

    def _await_grant(self, asked: Acquire, request: int) -> list[str]:
        """Its fences, [] if it still waits."""
        try:
            return expect_success(self._context.channel.call(AwaitGrant(request)))
        except OperationFailedError as ended:
            if ended.reason == "given_up":
                raise OperationFailedError(
                    "held", f"{asked.kind} {asked.names[0]!r} was not free before the wait was over"
                ) from None
            raise

    def _withdraw(self, asked: Acquire) -> None:
        """Whether or not anybody answers: it goes with the attempt."""
        withdraw = Withdraw(asked.kind, asked.namespace, asked.names, asked.lease, asked.owner, asked.key)
        self._context.channel.call(withdraw)

    def __enter__(self) -> HeldLock:
        self._entered.append(self.acquire())
        return self._entered[-1]

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        """Raises NotDone if it was taken away before, unless something else went wrong already."""
        try:
            self._entered.pop().release()
        except OperationFailedError:
            if error is None:
                raise


def build_acquire(
    kind: PrimitiveKind, names: tuple[str, ...], namespace: str, by: Granted, terms: Mapping[str, Any]
) -> Acquire:
    """By the rules of a request over HTTP. by: the attempt. Raises StagingRefused."""
    # Loaded by the first attempt that locks something: a peer has it already.
    from quorate.node.admission.errors import ProblemError
    from quorate.node.http.coordination.acquire import build_acquire, parse_acquire
    from quorate.node.wire.lock_model import PrimitiveName

    first, *also = sorted(set(names)) or [""]
    said = dict(terms) | ({"also": also} if also else {})
    if said.get("wait") is None:
        said["wait"] = UNLIMITED_WAIT_S
    try:
        msgspec.convert(first, PrimitiveName)
        asked, known = parse_acquire(kind, msgspec.json.encode(said))
    except msgspec.ValidationError:
        raise InvalidEffectError(
            "name", f"got {first[:100]!r}, expected 1 to 256 characters, none of control"
        ) from None
    except ProblemError as problem:
        raise InvalidEffectError(problem.field, problem.detail) from None
    return build_acquire(kind, (kind, namespace, first), asked, known, (by.owner_id, ""), "-", by.principal)
