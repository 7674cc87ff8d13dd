"""The record of which ready tasks the current log entry may have blocked or unblocked."""

from quorate.consensus.fsm.records.core import PeerSession, ShardRecord
from quorate.consensus.fsm.records.resources import NamespaceRecord, PauseRecord, RolloutRecord

Scope = tuple[str, str]
"""The kind and name of a set of ready tasks: those that a pause can apply to, or `RESOURCES_SCOPE`."""
CLUSTER_SCOPE: Scope = ("cluster", "")
RESOURCES_SCOPE: Scope = ("resources", "")
"""The tasks that compete for the resources of peers."""


class ScopeChanges:
    """The scopes that `ClaimableTasks` must evaluate again after the current log entry.

    The `note` methods that take a record serve as the index of its table, so that no change to it is missed.

    Invariant: a scope may be listed without need, but none is missing. Nothing here is replicated.
    """

    def __init__(self) -> None:
        self.obstacles: dict[Scope, None] = {}
        """The scopes in which an obstacle to starting tasks may have been added or removed."""
        self.code: dict[Scope, None] = {}
        """The scopes in which the code that tasks need, or that peers have, may have changed."""

    def note_obstacle(self, kind: str, name: str) -> None:
        """Note a change of a pause, circuit breaker or quota. That of a peer can concern any task."""
        self.obstacles[CLUSTER_SCOPE if kind == "peer" else (kind, name)] = None

    def note_resources(self) -> None:
        self.obstacles[RESOURCES_SCOPE] = None

    def note_pause(self, pause: PauseRecord, _change: int) -> None:
        self.note_obstacle(pause.kind, pause.name)

    def note_namespace(self, namespace: NamespaceRecord, _change: int) -> None:
        self.note_obstacle("namespace", namespace.name)

    def note_shard(self, _shard: ShardRecord, _change: int) -> None:
        self.obstacles[CLUSTER_SCOPE] = None

    def note_session(self, _session: PeerSession, _change: int) -> None:
        self.obstacles[CLUSTER_SCOPE] = None
        self.code[CLUSTER_SCOPE] = None

    def note_rollout(self, rollout: RolloutRecord, _change: int) -> None:
        self.obstacles["handler", rollout.name] = None
        self.code["handler", rollout.name] = None

    def clear(self) -> None:
        self.obstacles.clear()
        self.code.clear()
