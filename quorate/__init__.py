"""Quorate: a peer-to-peer task cluster with no central coordinator.

This package exports the public API. Most names are imported on first use, so a program that only submits tasks never
loads the consensus engine, and a module that only declares handlers never loads the client.
"""

# The aliases mark the names as exported. The import sorter would give each one a statement of its own.
# ruff: noqa: I001

from quorate import termination as _termination  # noqa: F401 - it must precede the slow imports

import importlib
from typing import TYPE_CHECKING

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
    ReplyExpiredError as ReplyExpiredError,
    UpdateUnreadError as UpdateUnreadError,
    UpdateRejectedError as UpdateRejectedError,
    UpdateUnansweredError as UpdateUnansweredError,
)
from quorate.scheduling.model import breaker as _breaker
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

Breaker = _breaker.BreakerRule

_LAZY_MODULES = {
    "quorate.api.barriers": ["BarrierInfo", "GenerationInfo", "VoteInfo"],
    "quorate.api.cluster": ["ClusterInfo"],
    "quorate.api.explain": ["AttemptLogInfo", "LogLineInfo", "ProgressInfo"],
    "quorate.api.kv": ["KeyValueInfo"],
    "quorate.api.locks": ["HolderInfo", "PrimitiveInfo"],
    "quorate.api.namespaces": ["NamespaceInfo"],
    "quorate.api.pauses": ["BreakerInfo", "PauseInfo"],
    "quorate.api.rollouts": ["RolloutInfo"],
    "quorate.api.schedules": ["OccurrenceInfo", "ScheduleInfo"],
    "quorate.api.tasks": ["CheckpointInfo", "TaskInfo"],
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
    "quorate.node.embedded": ["Peer"],
}
_LAZY_EXPORTS = {name: module for module, names in _LAZY_MODULES.items() for name in names}

if TYPE_CHECKING:
    from quorate.api.barriers import BarrierInfo as BarrierInfo, GenerationInfo as GenerationInfo, VoteInfo as VoteInfo
    from quorate.api.cluster import ClusterInfo as ClusterInfo
    from quorate.api.explain import (
        AttemptLogInfo as AttemptLogInfo,
        LogLineInfo as LogLineInfo,
        ProgressInfo as ProgressInfo,
    )
    from quorate.api.kv import KeyValueInfo as KeyValueInfo
    from quorate.api.locks import HolderInfo as HolderInfo, PrimitiveInfo as PrimitiveInfo
    from quorate.api.namespaces import NamespaceInfo as NamespaceInfo
    from quorate.api.pauses import BreakerInfo as BreakerInfo, PauseInfo as PauseInfo
    from quorate.api.rollouts import RolloutInfo as RolloutInfo
    from quorate.api.schedules import OccurrenceInfo as OccurrenceInfo, ScheduleInfo as ScheduleInfo
    from quorate.api.tasks import CheckpointInfo as CheckpointInfo, TaskInfo as TaskInfo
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
    from quorate.node.embedded import Peer as Peer
else:
    # Type checkers read the imports above, and must report every other name as missing.
    __all__ = [name for name, value in globals().items() if getattr(value, "__module__", "").startswith("quorate.")]
    __all__.extend(_LAZY_EXPORTS)

    def __getattr__(name: str) -> object:
        if name not in _LAZY_EXPORTS:
            raise AttributeError(f"module 'quorate' has no attribute {name!r}")
        value = globals()[name] = getattr(importlib.import_module(_LAZY_EXPORTS[name]), name)
        return value

    def __dir__() -> list[str]:
        return sorted({*globals(), *__all__})
