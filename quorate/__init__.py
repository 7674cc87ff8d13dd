"""Quorate: a peer-to-peer task cluster with no central coordinator.

This package exports the public API. Most names are imported on first use, so a program that only submits tasks never
loads the consensus engine, and a module that only declares handlers never loads the client.
"""

from typing import TYPE_CHECKING, Any

from quorate.errors import (
    ConflictError,
    ConnectError,
    LeaseLostError,
    NoQuorumError,
    NotFoundError,
    OutcomeUnknownError,
    QuorateError,
    RequestRejectedError,
    TaskCancelledError,
    TaskFailedError,
)
from quorate.scheduling.model.breaker import BreakerRule as Breaker
from quorate.scheduling.model.outcomes import Fail, RetryAfter, Snooze
from quorate.scheduling.model.task import Retry, State
from quorate.tasks import TaskFunction, task

if TYPE_CHECKING:
    from quorate.client.aio import AsyncClient, AsyncHandle
    from quorate.client.coordination.arrivals import GatheringInfo, RoundInfo
    from quorate.client.coordination.ballots import VoteInfo
    from quorate.client.coordination.grants import AsyncGrant, AsyncLeadership, Grant, Leadership
    from quorate.client.coordination.holders import PartyInfo, PrimitiveInfo
    from quorate.client.coordination.membership import owner_of
    from quorate.client.executor import Executor
    from quorate.client.handle import Handle, as_completed, gather
    from quorate.client.protocol.groups import GroupFailedError, GroupInfo, step
    from quorate.client.protocol.responses import Event, TaskInfo
    from quorate.client.resources.breakers import BreakerInfo
    from quorate.client.resources.groups import AsyncGroupHandle, GroupHandle
    from quorate.client.resources.kv import CheckpointInfo, ValueInfo
    from quorate.client.resources.namespaces import NamespaceInfo, PauseInfo
    from quorate.client.resources.rollouts import RolloutInfo
    from quorate.client.resources.schedules import OccasionInfo, ScheduleInfo
    from quorate.client.standby import standby
    from quorate.client.sync import Client
    from quorate.context import Context, current
    from quorate.node.embedded import Peer

__all__ = [
    "AsyncClient",
    "AsyncGrant",
    "AsyncGroupHandle",
    "AsyncHandle",
    "AsyncLeadership",
    "Breaker",
    "BreakerInfo",
    "CheckpointInfo",
    "Client",
    "ConflictError",
    "ConnectError",
    "Context",
    "Event",
    "Executor",
    "Fail",
    "GatheringInfo",
    "Grant",
    "GroupFailedError",
    "GroupHandle",
    "GroupInfo",
    "Handle",
    "Leadership",
    "LeaseLostError",
    "NamespaceInfo",
    "NoQuorumError",
    "NotFoundError",
    "OccasionInfo",
    "OutcomeUnknownError",
    "PartyInfo",
    "PauseInfo",
    "Peer",
    "PrimitiveInfo",
    "QuorateError",
    "RequestRejectedError",
    "Retry",
    "RetryAfter",
    "RolloutInfo",
    "RoundInfo",
    "ScheduleInfo",
    "Snooze",
    "State",
    "TaskCancelledError",
    "TaskFailedError",
    "TaskFunction",
    "TaskInfo",
    "ValueInfo",
    "VoteInfo",
    "as_completed",
    "current",
    "gather",
    "owner_of",
    "standby",
    "step",
    "task",
]

_LAZY_EXPORTS = {
    "AsyncClient": "quorate.client.aio",
    "AsyncGrant": "quorate.client.coordination.grants",
    "AsyncGroupHandle": "quorate.client.resources.groups",
    "AsyncHandle": "quorate.client.aio",
    "AsyncLeadership": "quorate.client.coordination.grants",
    "BreakerInfo": "quorate.client.resources.breakers",
    "CheckpointInfo": "quorate.client.resources.kv",
    "Client": "quorate.client.sync",
    "Context": "quorate.context",
    "Event": "quorate.client.protocol.responses",
    "Executor": "quorate.client.executor",
    "GatheringInfo": "quorate.client.coordination.arrivals",
    "Grant": "quorate.client.coordination.grants",
    "GroupFailedError": "quorate.client.protocol.groups",
    "GroupHandle": "quorate.client.resources.groups",
    "GroupInfo": "quorate.client.protocol.groups",
    "Handle": "quorate.client.handle",
    "Leadership": "quorate.client.coordination.grants",
    "OccasionInfo": "quorate.client.resources.schedules",
    "PartyInfo": "quorate.client.coordination.holders",
    "Peer": "quorate.node.embedded",
    "PrimitiveInfo": "quorate.client.coordination.holders",
    "RolloutInfo": "quorate.client.resources.rollouts",
    "RoundInfo": "quorate.client.coordination.arrivals",
    "ScheduleInfo": "quorate.client.resources.schedules",
    "TaskInfo": "quorate.client.protocol.responses",
    "NamespaceInfo": "quorate.client.resources.namespaces",
    "PauseInfo": "quorate.client.resources.namespaces",
    "ValueInfo": "quorate.client.resources.kv",
    "VoteInfo": "quorate.client.coordination.ballots",
    "as_completed": "quorate.client.handle",
    "current": "quorate.context",
    "gather": "quorate.client.handle",
    "owner_of": "quorate.client.coordination.membership",
    "standby": "quorate.client.standby",
    "step": "quorate.client.protocol.groups",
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
