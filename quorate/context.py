"""The API for code that runs inside a handler.

`quorate.current()` returns the context of the running attempt. It works in threaded, async and process-isolated
handlers, and raises an error anywhere else.
"""

from quorate.node.handlers.context import (
    Context,
    NoContextError,
    TimelineEntry,
    VersionedValue,
    current,
)
from quorate.node.handlers.effects import InvalidEffectError, StagedHandle
from quorate.node.handlers.rpc import (
    OperationFailedError,
    OperationTimeoutError,
    StaleFenceError,
)
from quorate.node.handlers.signals import CancellationSignal, Deadline

__all__ = [
    "CancellationSignal",
    "Context",
    "Deadline",
    "InvalidEffectError",
    "NoContextError",
    "OperationFailedError",
    "OperationTimeoutError",
    "StagedHandle",
    "StaleFenceError",
    "TimelineEntry",
    "VersionedValue",
    "current",
]
