"""The API for code that runs inside a handler.

`quorate.current()` returns the context of the running attempt. It works in threaded, async and process-isolated
handlers, and raises an error anywhere else.
"""

# The aliases mark the names as exported. The import sorter would give each one a statement of its own.
# ruff: noqa: I001, PLC0414

from quorate.node.handlers.context import (
    Context as Context,
    NoContextError as NoContextError,
    TimelineEntry as TimelineEntry,
    VersionedValue as VersionedValue,
    current as current,
)
from quorate.node.handlers.effects import InvalidEffectError as InvalidEffectError, StagedHandle as StagedHandle
from quorate.node.handlers.rpc import (
    OperationFailedError as OperationFailedError,
    OperationTimeoutError as OperationTimeoutError,
    StaleFenceError as StaleFenceError,
)
from quorate.node.handlers.signals import CancellationSignal as CancellationSignal, Deadline as Deadline
