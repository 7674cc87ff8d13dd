"""Commands that affect scheduling order: namespace weights and quotas, pauses, and task priorities."""

from typing import Annotated, Literal

import msgspec

from quorate.scheduling.model.limits import MAX_WEIGHT
from quorate.scheduling.model.task import Count, Ms, Priority, TaskId

MAX_NAMESPACES = 100_000
MAX_PAUSES = 10_000

Weight = Annotated[int, msgspec.Meta(ge=1, le=MAX_WEIGHT)]
Rate = Annotated[int, msgspec.Meta(ge=0, le=1_000_000)]
PauseKind = Literal["cluster", "namespace", "queue", "handler", "peer"]


class SetNamespace(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="namespace"):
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


class Pause(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="pause"):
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


class Resume(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="resume"):
    kind: PauseKind
    name: str = ""


class SetPriority(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="priority"):
    """Change the priority of an unfinished task.

    If the peer that received the request uses a priority plugin, `priority_offset_ms` holds the plugin's decision: the
    task is queued as if it had already waited that much longer. Otherwise the field is None, and the state machine
    derives the queue position from `priority`.
    """

    task: TaskId
    priority: Priority
    priority_offset_ms: Annotated[int, msgspec.Meta(ge=-(1 << 40), le=1 << 40)] | None = None
