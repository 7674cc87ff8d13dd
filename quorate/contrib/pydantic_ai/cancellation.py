"""Make the cancel scopes of anyio deterministic on the event loop of a workflow.

Invariants:
- A scope cancels its tasks and inner scopes in the order of their arrival. anyio uses the order of memory addresses.
- A cancelled scope lets the loop become idle, because only an idle loop receives the next entry of the journal.
- The scopes of other event loops are not affected.
"""

import asyncio
from importlib.metadata import version
from typing import Any

from anyio._backends._asyncio import CancelScope

from quorate.node.workers.workflows.loop import WorkflowLoop

DELIVERIES_MAX = 1_000
"""How often in a row a scope cancels the tasks that resist, such as one whose saga waits for its compensations."""
_ORDERED_SETS = frozenset({"_child_scopes", "_tasks"})


class _OrderedSet(dict[object, None]):
    def add(self, member: object) -> None:
        self[member] = None

    def remove(self, member: object) -> None:
        del self[member]

    def discard(self, member: object) -> None:
        self.pop(member, None)


class _OrderedScope(CancelScope):
    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._deliveries = 0
        for name in _ORDERED_SETS:
            setattr(self, name, _OrderedSet())

    def _deliver_cancellation(self, origin: CancelScope) -> bool:
        if origin is self:
            self._deliveries += 1
        if self._deliveries <= DELIVERIES_MAX:
            return super()._deliver_cancellation(origin)
        self._deliveries = 0
        self._cancel_handle = None  # anyio starts to deliver again when a task leaves an inner scope.
        return False


def _allocate_scope(cls: type[CancelScope], **_options: object) -> CancelScope:
    is_in_body = isinstance(asyncio._get_running_loop(), WorkflowLoop)
    return object.__new__(_OrderedScope if is_in_body else cls)


def order_cancellations() -> None:
    """Give workflows ordered scopes. Raise an error if this version of anyio has other unordered state."""
    scope = object.__new__(CancelScope)
    CancelScope.__init__(scope)
    sets = {name for name in dir(scope) if isinstance(getattr(scope, name, None), set)}
    if sets != _ORDERED_SETS or not {"_deliver_cancellation", "_cancel_handle"}.issubset(dir(scope)):
        raise RuntimeError(
            f"Quorate cannot make the cancellations of anyio {version('anyio')} deterministic; install anyio 4.16"
        )
    CancelScope.__new__ = staticmethod(_allocate_scope)  # type: ignore[assignment]
