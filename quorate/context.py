"""Inside a handler: the attempt that is running.

Law: `quorate.current()` works wherever a handler's code runs, in a thread, in `async def` and in a child process, and
nowhere else.
"""

from quorate.node.handlers.context import Context, NoContextError, VersionedValue, current
from quorate.node.handlers.effects import InvalidEffectError, StagedHandle
from quorate.node.handlers.rpc import OperationFailedError, OperationTimeoutError, StaleFenceError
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
    "VersionedValue",
    "current",
]
