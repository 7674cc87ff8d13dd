"""Quorate: a peer-to-peer task cluster with no central coordinator.

This package exports the public API. Most names are imported on first use, so a program that only submits tasks never
loads the consensus engine, and a module that only declares handlers never loads the client.
"""

from typing import TYPE_CHECKING, Any

from quorate.conversion.extensions import register_type
from quorate.conversion.plain import ConversionError
from quorate.cron import Cron
from quorate.errors import (
    ConflictError,
    ConnectError,
    IncompleteListWarning,
    InvalidResponseError,
    LeaseLostError,
    NoQuorumError,
    NotFoundError,
    OutcomeUnknownError,
    PipelineError,
    QuorateError,
    RequestRejectedError,
    TaskCancelledError,
    TaskFailedError,
)
from quorate.scheduling.model.breaker import BreakerRule as Breaker
from quorate.scheduling.model.hooks import (
    OutboxDelivery,
    attempt_middleware,
    on_outbox_delivery,
    on_worker_start,
    on_worker_stop,
    submit_middleware,
)
from quorate.scheduling.model.islands import Partition
from quorate.scheduling.model.outcomes import Cancelled, Fail, Interrupted, RetryAfter, Snooze
from quorate.scheduling.model.task import Retry, State
from quorate.tasks import TaskFunction, task
from quorate.workflows import Signal, patched, restart, saga, sleep, step, workflow

if TYPE_CHECKING:
    from quorate.api.barriers import BarrierInfo, GenerationInfo, VoteInfo
    from quorate.api.cluster import ClusterInfo
    from quorate.api.explain import AttemptLogInfo, LogLineInfo, ProgressInfo
    from quorate.api.kv import KeyValueInfo
    from quorate.api.locks import HolderInfo, PrimitiveInfo
    from quorate.api.namespaces import NamespaceInfo
    from quorate.api.pauses import BreakerInfo, PauseInfo
    from quorate.api.rollouts import RolloutInfo
    from quorate.api.schedules import OccurrenceInfo, ScheduleInfo
    from quorate.api.tasks import CheckpointInfo, TaskInfo
    from quorate.client.aio import AsyncClient
    from quorate.client.aio_handle import AsyncHandle
    from quorate.client.coordination.grants import AsyncGrant, AsyncLeadership, Grant, Leadership
    from quorate.client.coordination.holders import owner_of
    from quorate.client.default import configure
    from quorate.client.executor import Executor
    from quorate.client.handle import Handle, as_completed, gather
    from quorate.client.pipelining import pipeline
    from quorate.client.protocol.sse import Event
    from quorate.client.standby import standby
    from quorate.client.sync import Client
    from quorate.context import Context, current
    from quorate.node.embedded import Peer

__all__ = [
    "AsyncClient",
    "AsyncGrant",
    "AsyncHandle",
    "AsyncLeadership",
    "AttemptLogInfo",
    "BarrierInfo",
    "Breaker",
    "BreakerInfo",
    "Cancelled",
    "CheckpointInfo",
    "Client",
    "ClusterInfo",
    "ConflictError",
    "ConnectError",
    "Context",
    "ConversionError",
    "Cron",
    "Event",
    "Executor",
    "Fail",
    "GenerationInfo",
    "Grant",
    "Handle",
    "HolderInfo",
    "IncompleteListWarning",
    "Interrupted",
    "InvalidResponseError",
    "KeyValueInfo",
    "Leadership",
    "LeaseLostError",
    "LogLineInfo",
    "NamespaceInfo",
    "NoQuorumError",
    "NotFoundError",
    "OccurrenceInfo",
    "OutboxDelivery",
    "OutcomeUnknownError",
    "Partition",
    "PauseInfo",
    "Peer",
    "PipelineError",
    "PrimitiveInfo",
    "ProgressInfo",
    "QuorateError",
    "RequestRejectedError",
    "Retry",
    "RetryAfter",
    "RolloutInfo",
    "ScheduleInfo",
    "Signal",
    "Snooze",
    "State",
    "TaskCancelledError",
    "TaskFailedError",
    "TaskFunction",
    "TaskInfo",
    "VoteInfo",
    "as_completed",
    "attempt_middleware",
    "configure",
    "current",
    "gather",
    "on_outbox_delivery",
    "on_worker_start",
    "on_worker_stop",
    "owner_of",
    "patched",
    "pipeline",
    "register_type",
    "restart",
    "saga",
    "sleep",
    "standby",
    "step",
    "submit_middleware",
    "task",
    "workflow",
]

_LAZY_EXPORTS = {
    "AsyncClient": "quorate.client.aio",
    "AsyncGrant": "quorate.client.coordination.grants",
    "AsyncHandle": "quorate.client.aio_handle",
    "AsyncLeadership": "quorate.client.coordination.grants",
    "BarrierInfo": "quorate.api.barriers",
    "BreakerInfo": "quorate.api.pauses",
    "CheckpointInfo": "quorate.api.tasks",
    "AttemptLogInfo": "quorate.api.explain",
    "LogLineInfo": "quorate.api.explain",
    "ProgressInfo": "quorate.api.explain",
    "Client": "quorate.client.sync",
    "ClusterInfo": "quorate.api.cluster",
    "Context": "quorate.context",
    "Event": "quorate.client.protocol.sse",
    "Executor": "quorate.client.executor",
    "GenerationInfo": "quorate.api.barriers",
    "Grant": "quorate.client.coordination.grants",
    "Handle": "quorate.client.handle",
    "HolderInfo": "quorate.api.locks",
    "KeyValueInfo": "quorate.api.kv",
    "Leadership": "quorate.client.coordination.grants",
    "NamespaceInfo": "quorate.api.namespaces",
    "OccurrenceInfo": "quorate.api.schedules",
    "PauseInfo": "quorate.api.pauses",
    "Peer": "quorate.node.embedded",
    "PrimitiveInfo": "quorate.api.locks",
    "RolloutInfo": "quorate.api.rollouts",
    "ScheduleInfo": "quorate.api.schedules",
    "TaskInfo": "quorate.api.tasks",
    "VoteInfo": "quorate.api.barriers",
    "as_completed": "quorate.client.handle",
    "pipeline": "quorate.client.pipelining",
    "configure": "quorate.client.default",
    "current": "quorate.context",
    "gather": "quorate.client.handle",
    "owner_of": "quorate.client.coordination.holders",
    "standby": "quorate.client.standby",
}


def __getattr__(name: str) -> Any:
    if name not in _LAZY_EXPORTS:
        raise AttributeError(f"module 'quorate' has no attribute {name!r}")
    import importlib

    value = getattr(importlib.import_module(_LAZY_EXPORTS[name]), name)
    globals()[name] = value
    return value


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
