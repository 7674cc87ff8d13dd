"""Commands for namespaces, pauses, task configs, circuit breakers, rollouts, keys, checkpoints and blobs."""

from typing import Annotated, Literal

import msgspec

from quorate.consensus.protocol.commands.entry import AttemptCommand, LogStruct
from quorate.conversion.blobs import BLOB_PATTERN
from quorate.scheduling.model.breaker import BreakerRule
from quorate.scheduling.model.configs import TaskConfig
from quorate.scheduling.model.effects import Checkpoint, DeleteValue, IncrementValue, PutValue
from quorate.scheduling.model.limits import MAX_ROLLOUT_TARGETS, MAX_WEIGHT
from quorate.scheduling.model.rollout import RolloutKind, Share
from quorate.scheduling.model.task import Count, Ms, Priority, TaskId
from quorate.scheduling.model.types import KvVersion

MAX_NAMESPACES = 100_000
MAX_PAUSES = 10_000

Weight = Annotated[int, msgspec.Meta(ge=1, le=MAX_WEIGHT)]
Rate = Annotated[int, msgspec.Meta(ge=0, le=1_000_000)]
PauseKind = Literal["cluster", "namespace", "queue", "handler", "peer"]


class SetNamespace(LogStruct, frozen=True, tag="namespace"):
    """Replace all settings of a namespace. A limit of 0 means unlimited."""

    name: str
    weight: Weight = 1
    """The fair-share weight relative to other namespaces with ready tasks."""
    live: Count = 0
    """The maximum number of unfinished tasks."""
    running: Count = 0
    """The maximum number of concurrent attempts."""
    rate: Rate = 0
    """The maximum sustained rate of submissions per second."""
    burst: Rate = 0
    """The maximum number of tasks that can be submitted in one burst. If it is 0, the value of `rate` is used."""
    closed: bool = False
    """Whether new submissions are rejected. Existing tasks still run."""
    queues: dict[str, Weight] = {}
    """The fair-share weight of each queue. Unlisted queues have weight 1."""
    retry: bytes = b""
    """The default retry policy, encoded as msgpack, or empty for none."""
    blob_bytes: Count = 0
    """The maximum total size of the namespace's large values."""


class Pause(LogStruct, frozen=True, tag="pause"):
    """Stop starting tasks in the whole cluster or for one namespace, queue, handler or peer.

    Running attempts continue. `name` identifies what is paused: it is empty for the cluster and has the form
    `namespace/queue` for a queue. If a peer is paused with `drain_ms`, the attempts that it is still running after that
    many milliseconds are requeued.
    """

    kind: PauseKind
    name: str = ""
    reason: str = ""
    principal: str = ""
    drain_ms: Ms | None = None


class Resume(LogStruct, frozen=True, tag="resume"):
    kind: PauseKind
    name: str = ""


class SetPriority(LogStruct, frozen=True, tag="priority"):
    """Change the priority of an unfinished task.

    If the peer that received the request uses a priority plugin, `priority_offset_ms` holds the plugin's decision: the
    task is queued as if it had already waited that much longer. Otherwise the field is None, and the state machine
    derives the queue position from `priority`.
    """

    task: TaskId
    priority: Priority
    priority_offset_ms: Annotated[int, msgspec.Meta(ge=-(1 << 40), le=1 << 40)] | None = None


class PutConfig(LogStruct, frozen=True, tag="put_config"):
    """Create or replace a task config. Result: the new version.

    `expect` is the required current version. Use 0 to require that the config does not exist, or None to skip the
    check.
    """

    name: str
    config: TaskConfig
    principal: str = ""
    expect: KvVersion | None = None


class DeleteConfig(LogStruct, frozen=True, tag="drop_config"):
    name: str


class ResetBreaker(LogStruct, frozen=True, tag="breaker_reset"):
    """Close a circuit breaker and clear its failure counts."""

    kind: Literal["handler", "peer"]
    name: Annotated[str, msgspec.Meta(max_length=128)]


MAX_ROLLOUTS = 100

ShortText = Annotated[str, msgspec.Meta(max_length=128)]
ScopeNames = Annotated[tuple[ShortText, ...], msgspec.Meta(max_length=MAX_ROLLOUT_TARGETS)]


class SetRollout(LogStruct, frozen=True, tag="rollout"):
    """Start or update a rollout, which moves a share of tasks from the variant `old` to the variant `new`.

    If a rollout with this name and these two variants already exists, the command updates its share. When the variants
    are handler versions, `name` is the handler's name. The rollout is rolled back automatically if the new variant
    exceeds the failure thresholds in `rule` and fails more often than the old one.
    """

    name: Annotated[str, msgspec.Meta(min_length=1, max_length=128)]
    kind: RolloutKind
    old: ShortText
    new: ShortText
    share: Share
    namespaces: ScopeNames = ()
    peers: ScopeNames = ()
    rule: BreakerRule | None = None
    principal: str = ""


class FinishRollout(LogStruct, frozen=True, tag="finish_rollout"):
    """End a rollout by promoting it (all tasks use the new variant) or rolling it back (all use the old one)."""

    name: str
    state: Literal["promoted", "rolled_back"]
    reason: str = ""
    principal: str = ""


class DeleteRollout(LogStruct, frozen=True, tag="drop_rollout"):
    """Delete a rollout, so that it no longer affects which handler version, strategy or flag tasks use."""

    name: str
    principal: str = ""


class ChangeValue(LogStruct, frozen=True, tag="value"):
    """Put, delete or increment one key. Result: the new version ("" after a delete) and, for a counter, its value."""

    change: PutValue | DeleteValue | IncrementValue
    principal: str = ""


class SaveCheckpoint(AttemptCommand, frozen=True, tag="save"):
    """Save a checkpoint for a running attempt, given its fencing token. Result: the checkpoint number."""

    checkpoint: Checkpoint


class RejectCheckpoint(AttemptCommand, frozen=True, tag="reject"):
    """Mark a checkpoint as unusable. `reason` is "checksum" for corrupt data, or else a validation error message."""

    number: Count
    reason: str


class RestoreCheckpoint(LogStruct, frozen=True, tag="restore"):
    """Make the next attempt resume from checkpoint `number` instead of the latest one."""

    task: TaskId
    number: Count


BlobName = Annotated[str, msgspec.Meta(pattern=rf"^{BLOB_PATTERN}\Z")]


class AddBlobs(LogStruct, frozen=True, tag="add_blobs"):
    """Register blobs that a peer has flushed, and keep them until a command refers to them or the upload expires."""

    peer: str
    disk: str
    blobs: tuple[BlobName, ...]
    voters: dict[str, str] = {}
    """The voters with their disk IDs. No command can refer to a new blob until a majority of them has reported it."""


class ReportBlobs(LogStruct, frozen=True, tag="report_blobs"):
    """State for some registered blobs whether a peer has a flushed copy. Other blobs are ignored."""

    peer: str
    disk: str
    held: dict[BlobName, bool]
