"""Types for annotations: the keyword options that the public API accepts, and the objects that it returns.

Quorate creates these objects, so their constructors are private.
"""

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
    "AutoRollback",
    "Backlog",
    "Barrier",
    "Bulk",
    "BulkFilters",
    "Checkpoints",
    "ClientOptions",
    "ConfigFields",
    "Configs",
    "ConfiguredTask",
    "ConflictFilters",
    "Coordination",
    "Diagnostics",
    "Election",
    "EventFilters",
    "FindOptions",
    "HandlerOptions",
    "HeldLock",
    "KeyValues",
    "Lock",
    "LockOptions",
    "Membership",
    "NamespaceSettings",
    "Namespaces",
    "Operations",
    "OutboxEntries",
    "Reconciliations",
    "RecordFilters",
    "RolloutFields",
    "Rollouts",
    "ScheduleOptions",
    "Schedules",
    "SemaphoreOptions",
    "SharedOptions",
    "StreamFilters",
    "SubmissionInfo",
    "Submitter",
    "TaskFilters",
    "TaskOptions",
    "VoteHandle",
]
