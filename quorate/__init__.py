"""Quorate: a peer-to-peer task cluster with no central coordinator.

This package exports most of the public API, and `quorate docs reference/compatibility` lists the other public modules.
Names are imported on first use. A program that only submits tasks therefore never loads the consensus engine, a
module that only declares handlers never loads the client, and the pytest plugin loads none of Quorate's dependencies.

The marker PYTEST_DONT_REWRITE stops pytest from warning if a program imports this package before it starts pytest.
"""

# The aliases mark the names as exported. The import sorter would give each one a statement of its own.
# ruff: noqa: I001

from quorate import termination as _termination  # noqa: F401 - it must precede the slow imports

import importlib
from typing import TYPE_CHECKING

_LAZY_MODULES = {
    "quorate.client.aio": ["AsyncClient"],
    "quorate.client.aio_handle": ["AsyncHandle"],
    "quorate.client.coordination.grants": ["AsyncGrant", "AsyncLeadership", "Grant", "Leadership"],
    "quorate.client.coordination.holders": ["owner_of"],
    "quorate.client.default": ["configure"],
    "quorate.client.executor": ["Executor"],
    "quorate.client.handle": ["Handle", "as_completed", "gather"],
    "quorate.client.pipelining": ["pipeline"],
    "quorate.client.protocol.sse": ["Event"],
    "quorate.client.standby": ["standby"],
    "quorate.client.sync": ["Client"],
    "quorate.context": ["Context", "current"],
    "quorate.conversion.extensions": ["register_type"],
    "quorate.conversion.plain": ["ConversionError"],
    "quorate.cron": ["Cron"],
    "quorate.errors": [
        "ConflictError",
        "ConnectError",
        "IncompleteListWarning",
        "InvalidResponseError",
        "LeaseLostError",
        "NoQuorumError",
        "NotFoundError",
        "OutcomeUnknownError",
        "PipelineError",
        "QuorateError",
        "RequestRejectedError",
        "TaskCancelledError",
        "TaskFailedError",
        "ThrottleDeadlockError",
        "UpdateRejectedError",
        "UpdateUnansweredError",
        "UpdateUnreadError",
    ],
    "quorate.node.embedded": ["Peer"],
    "quorate.scheduling.model.breaker": ["Breaker"],
    "quorate.scheduling.model.hooks": [
        "OutboxDelivery",
        "attempt_middleware",
        "on_outbox_delivery",
        "on_worker_start",
        "on_worker_stop",
        "submit_middleware",
    ],
    "quorate.scheduling.model.islands": ["Partition"],
    "quorate.scheduling.model.outcomes": ["Cancelled", "Fail", "Interrupted", "RetryAfter", "Snooze"],
    "quorate.scheduling.model.published": ["PublishedValue"],
    "quorate.scheduling.model.task": ["Retry", "State"],
    "quorate.tasks": ["TaskFunction", "task"],
    "quorate.workflows": [
        "Published",
        "Signal",
        "Update",
        "UpdateRequest",
        "patched",
        "restart",
        "saga",
        "sleep",
        "step",
        "workflow",
    ],
}
_LAZY_EXPORTS = {name: module for module, names in _LAZY_MODULES.items() for name in names}
_SUBMODULES = ("context", "errors", "patterns")

if TYPE_CHECKING:
    from quorate.client.aio import AsyncClient as AsyncClient
    from quorate.client.aio_handle import AsyncHandle as AsyncHandle
    from quorate.client.coordination.grants import (
        AsyncGrant as AsyncGrant,
        AsyncLeadership as AsyncLeadership,
        Grant as Grant,
        Leadership as Leadership,
    )
    from quorate.client.coordination.holders import owner_of as owner_of
    from quorate.client.default import configure as configure
    from quorate.client.executor import Executor as Executor
    from quorate.client.handle import Handle as Handle, as_completed as as_completed, gather as gather
    from quorate.client.pipelining import pipeline as pipeline
    from quorate.client.protocol.sse import Event as Event
    from quorate.client.standby import standby as standby
    from quorate.client.sync import Client as Client
    from quorate.context import Context as Context, current as current
    from quorate.conversion.extensions import register_type as register_type
    from quorate.conversion.plain import ConversionError as ConversionError
    from quorate.cron import Cron as Cron
    from quorate.errors import (
        ConflictError as ConflictError,
        ConnectError as ConnectError,
        IncompleteListWarning as IncompleteListWarning,
        InvalidResponseError as InvalidResponseError,
        LeaseLostError as LeaseLostError,
        NoQuorumError as NoQuorumError,
        NotFoundError as NotFoundError,
        OutcomeUnknownError as OutcomeUnknownError,
        PipelineError as PipelineError,
        QuorateError as QuorateError,
        RequestRejectedError as RequestRejectedError,
        TaskCancelledError as TaskCancelledError,
        TaskFailedError as TaskFailedError,
        ThrottleDeadlockError as ThrottleDeadlockError,
        UpdateRejectedError as UpdateRejectedError,
        UpdateUnansweredError as UpdateUnansweredError,
        UpdateUnreadError as UpdateUnreadError,
    )
    from quorate.node.embedded import Peer as Peer
    from quorate.scheduling.model.breaker import Breaker as Breaker
    from quorate.scheduling.model.hooks import (
        OutboxDelivery as OutboxDelivery,
        attempt_middleware as attempt_middleware,
        on_outbox_delivery as on_outbox_delivery,
        on_worker_start as on_worker_start,
        on_worker_stop as on_worker_stop,
        submit_middleware as submit_middleware,
    )
    from quorate.scheduling.model.islands import Partition as Partition
    from quorate.scheduling.model.outcomes import (
        Cancelled as Cancelled,
        Fail as Fail,
        Interrupted as Interrupted,
        RetryAfter as RetryAfter,
        Snooze as Snooze,
    )
    from quorate.scheduling.model.published import PublishedValue as PublishedValue
    from quorate.scheduling.model.task import Retry as Retry, State as State
    from quorate.tasks import TaskFunction as TaskFunction, task as task
    from quorate.workflows import (
        Published as Published,
        Signal as Signal,
        Update as Update,
        UpdateRequest as UpdateRequest,
        patched as patched,
        restart as restart,
        saga as saga,
        sleep as sleep,
        step as step,
        workflow as workflow,
    )

    __version__: str
else:
    # Type checkers read the imports above, and must report every other name as missing.
    __all__ = list(_LAZY_EXPORTS)

    def __getattr__(name: str) -> object:
        if name in _LAZY_EXPORTS:
            value = getattr(importlib.import_module(_LAZY_EXPORTS[name]), name)
        elif name in _SUBMODULES:
            value = importlib.import_module(f"quorate.{name}")
        elif name == "__version__":
            from importlib.metadata import version

            value = version("quorate")
        else:
            raise AttributeError(f"module 'quorate' has no attribute {name!r}")
        globals()[name] = value
        return value

    def __dir__() -> list[str]:
        return sorted({*globals(), *__all__, "__version__"})
