"""A lock that one process holds at a time.

Law: `acquire` and `release` are given null; the holder is the process. `acquire` may be told a fence, a whole number:
fences rise from grant to grant. A process that holds the lock cannot acquire it again, and only the holder releases.
"""

from collections.abc import Collection, Sequence
from typing import NamedTuple

from quorate.netsim.linearizability import validators
from quorate.netsim.linearizability.model import IMPOSSIBLE, ModelState, OperationSignature, SequentialModel
from quorate.netsim.linearizability.operation import HistoryOperation

ACQUIRE, RELEASE = "acquire", "release"
NO_FENCE = -1


class LockModelState(NamedTuple):
    """`fence`: the highest given out and told; NO_FENCE: none yet."""

    holder: int | str | None
    fence: int


class AnyLockState(NamedTuple):
    """Free or held, by whomever, under whatever fence."""

    holder: str


FREE = LockModelState(None, NO_FENCE)
ANY_STATE = AnyLockState("anybody")


def step(state: LockModelState | AnyLockState, operation: HistoryOperation) -> ModelState:
    by, fence = (operation.process, NO_FENCE) if state is ANY_STATE else state  # type: ignore[misc]  # then it is Held
    if operation.f == RELEASE:
        return LockModelState(None, fence) if by == operation.process else IMPOSSIBLE
    if by is not None and state is not ANY_STATE:
        return IMPOSSIBLE
    told = operation.result
    if not isinstance(told, int):
        return LockModelState(operation.process, fence)
    return LockModelState(operation.process, told) if told > fence else IMPOSSIBLE


def removal_set(chosen: Collection[int], among: Sequence[HistoryOperation]) -> set[int]:
    """What a process acquired and what it released leave together; an open one may have been either's partner, and
    stays."""
    gone: set[int] = set()
    last: dict[int | str, HistoryOperation] = {}
    for operation in among:
        if operation.is_open:
            continue
        if operation.call in chosen:
            gone.add(operation.call)
        acquired = last.get(operation.process)
        last[operation.process] = operation
        if acquired is None or acquired.f == RELEASE or operation.f == ACQUIRE:
            continue
        pair = {acquired.call, operation.call}
        if pair & gone:
            gone |= pair
    return gone


def describe(state: LockModelState) -> str:
    is_held = "is free" if state.holder is None else f"is held by process {state.holder}"
    return is_held if state.fence == NO_FENCE else f"{is_held}, the last fence is {state.fence}"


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
