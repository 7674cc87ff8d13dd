"""Types for annotations: the keyword options that the public API accepts, and the objects that it returns.

Quorate creates these objects, so their constructors are private.
"""

from quorate.api.barriers import BarrierInfo, GenerationInfo, VoteInfo
from quorate.api.cluster import ClusterInfo
from quorate.api.explain import AttemptLogInfo, LogLineInfo, ProgressInfo
from quorate.api.kv import KeyValueInfo
from quorate.api.locks import HolderInfo, PrimitiveInfo
from quorate.api.namespaces import NamespaceInfo
from quorate.api.pauses import BreakerInfo, PauseInfo
from quorate.api.rollouts import RolloutInfo
from quorate.api.schedules import OccurrenceInfo, ScheduleInfo
from quorate.api.tasks import CheckpointInfo, TaskInfo, TaskListInfo
from quorate.client.blocking import (
    Barrier,
    Bulk,
    Checkpoints,
    Configs,
    Coordination,
    Diagnostics,
    KeyValues,
    Namespaces,
    Operations,
    OutboxEntries,
    Reconciliations,
    Rollouts,
    Schedules,
    VoteHandle,
)
from quorate.client.coordination.locks import Election, Lock, Membership
from quorate.client.default import ClientOptions
from quorate.client.protocol.bulk import BulkFilters
from quorate.client.protocol.filters import EventFilters, RecordFilters, StreamFilters, TaskFilters
from quorate.client.protocol.tasks import FindOptions, SharedOptions, TaskOptions
from quorate.client.resources.namespaces import ConfigFields, NamespaceSettings
from quorate.client.resources.reconciliation import ConflictFilters
from quorate.client.resources.rollouts import AutoRollback, RolloutFields
from quorate.client.resources.schedules import ScheduleOptions
from quorate.client.sync import Submitter
from quorate.client.transactional.backlog import Backlog, SubmissionInfo
from quorate.node.handlers.locks import AttemptLock, HeldLock, LockOptions, SemaphoreOptions
from quorate.tasks import ConfiguredTask, HandlerOptions

__all__ = [
    "AttemptLock",
    "AttemptLogInfo",
    "AutoRollback",
    "Backlog",
    "Barrier",
    "BarrierInfo",
    "BreakerInfo",
    "Bulk",
    "BulkFilters",
    "CheckpointInfo",
    "Checkpoints",
    "ClientOptions",
    "ClusterInfo",
    "ConfigFields",
    "Configs",
    "ConfiguredTask",
    "ConflictFilters",
    "Coordination",
    "Diagnostics",
    "Election",
    "EventFilters",
    "FindOptions",
    "GenerationInfo",
    "HandlerOptions",
    "HeldLock",
    "HolderInfo",
    "KeyValueInfo",
    "KeyValues",
    "Lock",
    "LockOptions",
    "LogLineInfo",
    "Membership",
    "NamespaceInfo",
    "NamespaceSettings",
    "Namespaces",
    "OccurrenceInfo",
    "Operations",
    "OutboxEntries",
    "PauseInfo",
    "PrimitiveInfo",
    "ProgressInfo",
    "Reconciliations",
    "RecordFilters",
    "RolloutFields",
    "RolloutInfo",
    "Rollouts",
    "ScheduleInfo",
    "ScheduleOptions",
    "Schedules",
    "SemaphoreOptions",
    "SharedOptions",
    "StreamFilters",
    "SubmissionInfo",
    "Submitter",
    "TaskFilters",
    "TaskInfo",
    "TaskListInfo",
    "TaskOptions",
    "VoteHandle",
    "VoteInfo",
]
