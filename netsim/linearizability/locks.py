"""Sequential model of a non-reentrant lock with fencing tokens.

`acquire` and `release` take null, and the calling process is the holder. `acquire` may return an integer fencing token,
which must increase with every acquisition. Only the holder can release the lock.
"""

from collections.abc import Collection, Sequence
from typing import NamedTuple

from quorate.netsim.linearizability import validators
from quorate.netsim.linearizability.model import IMPOSSIBLE, ModelState, OperationSignature, SequentialModel
from quorate.netsim.linearizability.operation import HistoryOperation

ACQUIRE, RELEASE = "acquire", "release"
NO_FENCE = -1


class LockModelState(NamedTuple):
    """The current holder and the highest fencing token returned so far, or NO_FENCE."""

    holder: int | str | None
    fence: int


class AnyLockState(NamedTuple):
    """A wildcard that matches any holder and any fencing token."""

    holder: str


FREE = LockModelState(None, NO_FENCE)
ANY_STATE = AnyLockState("any")


def step(state: LockModelState | AnyLockState, operation: HistoryOperation) -> ModelState:
    holder, fence = (operation.process, NO_FENCE) if state is ANY_STATE else state  # type: ignore[misc]
    if operation.f == RELEASE:
        return LockModelState(None, fence) if holder == operation.process else IMPOSSIBLE
    if holder is not None and state is not ANY_STATE:
        return IMPOSSIBLE
    result = operation.result
    if not isinstance(result, int):
        return LockModelState(operation.process, fence)
    return LockModelState(operation.process, result) if result > fence else IMPOSSIBLE


def removal_set(chosen: Collection[int], operations: Sequence[HistoryOperation]) -> set[int]:
    """Return the operations to remove together when shrinking a counterexample: each acquire with its release.

    Operations with an unknown outcome are kept, because they cannot be paired.
    """
    removed: set[int] = set()
    last: dict[int | str, HistoryOperation] = {}
    for operation in operations:
        if operation.is_open:
            continue
        if operation.call in chosen:
            removed.add(operation.call)
        acquired = last.get(operation.process)
        last[operation.process] = operation
        if acquired is None or acquired.f == RELEASE or operation.f == ACQUIRE:
            continue
        pair = {acquired.call, operation.call}
        if pair & removed:
            removed |= pair
    return removed


def describe(state: LockModelState) -> str:
    status = "is free" if state.holder is None else f"is held by process {state.holder}"
    return status if state.fence == NO_FENCE else f"{status}, the last fence is {state.fence}"


LOCK = SequentialModel(
    name="lock",
    initial=FREE,
    step=step,
    signatures={
        ACQUIRE: OperationSignature(argument=validators.null, result=validators.fence),
        RELEASE: OperationSignature(argument=validators.null, result=validators.anything),
    },
    wildcard_state=ANY_STATE,
    removal_set=removal_set,
    describe=describe,
)
