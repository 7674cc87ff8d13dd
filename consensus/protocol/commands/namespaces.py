"""What is asked of the order of tasks: namespaces with their shares and quotas, pauses, priorities."""

from typing import Annotated, Literal

import msgspec

from quorate.scheduling.model.task import Count, Ms, Priority, TaskId

MAX_WEIGHT = 1_000
MAX_QUEUE_WEIGHTS = 1_000
MAX_NAMESPACES = 100_000
MAX_PAUSES = 10_000

Weight = Annotated[int, msgspec.Meta(ge=1, le=MAX_WEIGHT)]
Rate = Annotated[int, msgspec.Meta(ge=0, le=1_000_000)]
PauseKind = Literal["cluster", "namespace", "queue", "handler", "peer"]


class SetNamespace(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="namespace"):
    """All of what a namespace is given, in place of what it had; with the name alone, it has nothing of its own.
    0: no such limit."""

    name: str
    weight: Weight = 1
    """Of its share, beside the other namespaces that have ready tasks."""
    live: Count = 0
    """Tasks that have not ended."""
    running: Count = 0
    """Attempts at once."""
    rate: Rate = 0
    """Submissions per second, in the long run."""
    burst: Rate = 0
    """Submissions at once; 0: as many as `rate`."""
    closed: bool = False
    """It takes no submissions; what it has goes on."""
    queues: dict[str, Weight] = {}
    """Of the shares of its queues; those that are not named have 1."""
    retry: bytes = b""
    """The retry rule of its tasks that have none, as msgpack; empty: none."""


class Pause(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="pause"):
    """Nothing of this kind and name is granted any more; what runs goes on. `name`: empty for the cluster,
    `namespace/queue` for a queue. `drain_ms`: of a peer, that is to hold nothing after that time.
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
    """Of a live task. `head_start_ms`: what a policy of the peer that was asked has decided; None: the built-in
    rule."""

    task: TaskId
    priority: Priority
    head_start_ms: Annotated[int, msgspec.Meta(ge=-(1 << 40), le=1 << 40)] | None = None
