"""The scenario: a complete description of a run's environment, faults and client operations.

Invariant: a scenario contains everything that determines a run, so it can be saved, edited, shrunk and replayed.
"""

# ruff: noqa: RUF012 - msgspec copies mutable defaults

from typing import TypeVar

from quorate.consensus.protocol.levels import NEWEST
from quorate.netsim.scenario.operations import (
    HandlerScript,
    NonNegative,
    OperationParams,
    Priority,
    Seconds,
    StrictSpec,
    TaskOptionsSpec,
)
from quorate.scheduling.model.breaker import BreakerRule

ParamsT = TypeVar("ParamsT", bound=StrictSpec)

PEER_NAMES = "abcdefghi"
MAX_PEERS = len(PEER_NAMES)
MAX_SECONDS = 3_600.0
MAX_FAULTS = 10_000
MAX_OPERATIONS = 200_000
LOCAL_SHARD = "office"
"""The name of the simulated Raft group if `Conditions.sharded` is set."""
OTHER_SHARDS = ("north", "south")


class Conditions(StrictSpec, frozen=True):
    """The environment for the whole run. Each pair is the (minimum, maximum) of a uniform distribution."""

    peers: int = 3
    spares: int = 0
    """Number of peers that start outside the cluster and wait to be added. They are the peers with the last IDs."""
    delay_s: tuple[float, float] = (0.0001, 0.002)
    flush_s: tuple[float, float] = (0.0002, 0.001)
    run_s: tuple[float, float] = (0.001, 0.2)
    step_delay_s: float = 0.0
    """Time for which an idle peer waits after receiving input, so that it processes several inputs together."""
    history_flush_s: float = 0.02
    deadline_s: float = 5.0
    """The timeout of every request."""
    drift: float = 0.0
    """How much faster or slower than simulation time a peer's clock may run, as a fraction (0.01 means 1%)."""
    heartbeat_s: float = 0.1
    election_s: tuple[float, float] = (0.6, 1.2)
    session_ttl_s: float = 5.0
    """The TTL of the peers' own sessions. They renew it every second or, if it is shorter, just before it ends."""
    snapshot_entries: int = 400
    keep_entries: int = 100
    pending_ops: int = 6_000
    segment_bytes: int = 65_536
    events_kept: int = 10_000
    """Number of events that each peer buffers for subscribers that resume."""
    tombstone_bytes: int = 16 << 20
    """The total payload of recently finished tasks above which the oldest leave the replicated state early."""
    regions: dict[str, tuple[str, ...]] = {}
    """The peers in each region."""
    region_delay_s: dict[str, float] = {}
    """One-way latency between regions. Each key joins two region names in alphabetical order, as in `east-west`."""
    resources: dict[str, dict[str, int]] = {}
    """The resources of each peer, in thousandths of a unit."""
    versions: dict[str, tuple[str, ...]] = {}
    """The handler versions installed on each peer. The default is version 1."""
    outdated: tuple[str, ...] = ()
    """The peers that run older code, as during a rolling deploy. Their handler accepts only tasks without arguments."""
    leader_min_tenure_s: float = 30.0
    """Minimum time for which a peer leads before an automatic leadership transfer."""
    leader_regions: tuple[str, ...] = ()
    """The preferred regions for the leader, in order of preference."""
    breaker: BreakerRule | None = None
    """The circuit breaker policy for all handlers."""
    initial_level: int = NEWEST
    """The highest feature level (protocol version) that peers support at the start.

    All peers are upgraded to the newest level when the faults end.
    """
    datagrams: bool = False
    """Whether to lose, duplicate and reorder individual frames, which TCP never does."""
    sharded: bool = False
    """Whether the peers form the default shard of a sharded cluster. The workload plays the other shards."""
    workflows: bool = False
    """Whether the peers have the handler of scripted workflows."""
    large_share: float = 0.0
    """Fraction of submissions with large arguments. Their results, checkpoints and workflow steps are large too."""
    raft_only: bool = False
    """Whether to check only Raft and leases, but after every step and message. The scenario cannot contain tasks."""


class Fault(StrictSpec, frozen=True):
    """A fault to inject.

    Attributes:
        at: Start time, in virtual seconds.
        do: A name from `FAULT_KINDS`.
        on: The target peers or roles.
        to: The peers or roles on the other side of a network fault.
        for_s: Duration. None means until the cluster is healed.
        amount: A parameter whose meaning and unit depend on the kind.
        when: A failpoint. If set, the fault starts as soon as any peer has passed that failpoint after the time `at`.
            The role `trigger` then selects that peer.
    """

    at: float
    do: str
    on: tuple[str, ...] = ()
    to: tuple[str, ...] = ()
    for_s: float | None = None
    amount: float | str | None = None
    when: str = ""


class TaskFlow(StrictSpec, frozen=True, tag="task"):
    """A task graph (flow) that consists of one task.

    Attributes:
        run_s: Run time of the handler.
        failures: Number of attempts that fail before one succeeds.
        needs_success: Whether the dependencies must succeed. Otherwise they only have to end.
    """

    run_s: Seconds = 0.01
    failures: NonNegative = 0
    needs_success: bool = False
    namespace: str = "default"
    priority: Priority = 0
    options: TaskOptionsSpec | None = None
    script: HandlerScript | None = None


class SequentialFlow(StrictSpec, frozen=True, tag="sequence"):
    """A task graph (flow) in which each part depends on the previous part."""

    parts: tuple["Flow", ...]


class ParallelFlow(StrictSpec, frozen=True, tag="parallel"):
    """A task graph (flow) whose parts run concurrently."""

    parts: tuple["Flow", ...]


Flow = TaskFlow | SequentialFlow | ParallelFlow
"""A recursively defined task graph."""


class Operation(StrictSpec, frozen=True):
    """One client operation.

    Attributes:
        at: Start time, in virtual seconds.
        do: `submit`, `cancel`, `retry`, `read` (a read index), `get` (one task), `list`, `wait` (for a task to end),
            `subscribe` (to events), or a control, outbox, coordination or session operation.
        via: The peer that receives the request, or `any`.
        key: The idempotency key of the task, or the name of the object that the operation targets.
        flow: The tasks to submit.
        params: Parameters that depend on the operation.
    """

    at: float
    do: str
    via: str = "any"
    key: str = ""
    flow: Flow | None = None
    params: OperationParams | None = None

    def params_as(self, kind: type[ParamsT]) -> ParamsT:
        """Return the parameters, or the defaults of their type if the operation has none."""
        return self.params if isinstance(self.params, kind) else kind()


SHARD_OPERATIONS = (
    "write_namespace", "empty_namespace", "transfer_namespace",
    "receive_namespace", "return_namespace", "replay_owners",
)  # fmt: skip
"""Operations on a namespace that moves between shards. The key is the namespace."""
CONTROL_OPERATIONS = (
    "set_schedule", "delete_schedule", "pause_schedule", "resume_schedule", "trigger", "deploy",
    "submit_unique", "run_workflow",
    "set_namespace", "pause", "resume", "prioritize",
    "kv_put", "kv_get", "purge",
    "roll_out", "promote", "roll_back",
    *SHARD_OPERATIONS,
)  # fmt: skip
"""The names of the administrative operations, which `ControlClient` sends.

For a pause, `Operation.key` names what to pause, such as `peer a`. For a rollout, it is the handler's name.
"""


OUTBOX_OPERATIONS = ("submit_outbox",)
"""Operations that a peer accepts even without a quorum."""
COORDINATION_OPERATIONS = ("acquire", "arrive", "vote", "increment")
"""Operations on locks, barriers, votes and counters. The key is the primitive's name."""
SESSION_OPERATIONS = ("open_session", "open_and_lock", "keepalive", "close_session", "reopen_peer_session")
"""Single requests that are never retried. The key names a client session, or is an optional version label."""


class Load(StrictSpec, frozen=True):
    """A random workload that is generated from the seed.

    Attributes:
        rate: Operations per virtual second.
        reads: Fraction of operations that only read. Defaults to 0.45.
        until_s: Time at which the workload stops. Defaults to the scenario's duration.
    """

    rate: float = 20.0
    reads: float | None = None
    until_s: float | None = None
    option_share: float = 0.0
    """Fraction of tasks that get random task options or random handler behavior, such as saving checkpoints."""
    controls: dict[str, float] = {}
    """Additional workloads, such as schedules or locks.

    Each key is a name from `GENERATORS`, and its value is how often that workload starts per virtual second.
    """


class Scenario(StrictSpec, frozen=True):
    """A complete description of a run.

    Attributes:
        seconds: Duration of the faults and the workload. Afterwards, all faults end and the cluster is given time to
            recover.
        expect: `ok`, or the name of the checker that is expected to fail.
    """

    name: str = ""
    seed: int = 0
    seconds: float = 15.0
    conditions: Conditions = Conditions()
    load: Load | None = None
    faults: tuple[Fault, ...] = ()
    operations: tuple[Operation, ...] = ()
    expect: str = "ok"


def peer_names(count: int) -> tuple[str, ...]:
    """Return the first `count` peer IDs: a, b, c and so on."""
    return tuple(PEER_NAMES[:count])
