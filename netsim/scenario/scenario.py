"""The scenario: a complete description of a run's environment, faults and client operations.

Invariant: a scenario contains everything that determines a run, so it can be saved, edited, shrunk and replayed.
"""

# ruff: noqa: RUF012 - msgspec copies mutable defaults

from typing import Annotated, TypeVar

from msgspec import Meta

from quorate.consensus.protocol.commands import Limits
from quorate.netsim.scenario.operations import (
    RATE_BOUND,
    HandlerScript,
    Lifetime,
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
MAX_WORKERS = 64
MAX_OPERATIONS = 200_000
DEFAULT_LIMITS = Limits()
LOCAL_SHARD = "office"
"""The name of the simulated Raft group if `Conditions.sharded` is set."""
OTHER_SHARDS = ("north", "south")

Delay = Annotated[float, Meta(ge=0.0, le=600.0)]
Timeout = Annotated[float, Meta(ge=0.001, le=600.0)]
Fraction = Annotated[float, Meta(ge=0.0, le=1.0)]
Rate = Annotated[float, Meta(ge=0.001, le=10_000.0)]
Size = Annotated[int, Meta(ge=1, le=1 << 40)]


class Past(StrictSpec, frozen=True):
    """How far an old cluster has come when the run begins.

    Attributes:
        years: How many years later than usual the wall clocks start.
        index: The last log index. The cluster's uptime in milliseconds and its counters are about as high.
        is_recovered: Whether the cluster has the fencing tokens and versions of a recovery.
    """

    years: Annotated[int, Meta(ge=0, le=1_000)] = 0
    index: Annotated[int, Meta(ge=3, le=1 << 47)] = 3
    term: Annotated[int, Meta(ge=1, le=1 << 23)] = 1
    is_recovered: bool = False


class Conditions(StrictSpec, frozen=True):
    """The environment for the whole run. Each pair is the (minimum, maximum) of a uniform distribution."""

    peers: Annotated[int, Meta(ge=1, le=MAX_PEERS)] = 3
    spares: int = 0
    """Number of peers that start outside the cluster and wait to be added. They are the peers with the last IDs."""
    workers: Annotated[int, Meta(ge=0, le=MAX_WORKERS)] = 0
    """Number of workers (temporary peers), which are named w1, w2 and so on. They start once there is a leader."""
    only_workers_run_tasks: bool = False
    """Whether the permanent peers lack the application's handlers. The worker w1 then runs after the faults."""
    delay_s: tuple[Delay, Delay] = (0.0001, 0.002)
    flush_s: tuple[Delay, Delay] = (0.0002, 0.001)
    run_s: tuple[Delay, Delay] = (0.001, 0.2)
    step_delay_s: Delay = 0.0
    """Time for which an idle peer waits after receiving input, so that it processes several inputs together."""
    history_flush_s: Delay = 0.02
    deadline_s: Timeout = 5.0
    """The timeout of every request."""
    drift: Annotated[float, Meta(ge=0.0, le=RATE_BOUND / 2)] = 0.0
    """How much faster or slower than simulation time a peer's clock may run, as a fraction (0.01 means 1%)."""
    heartbeat_s: float = 0.1
    election_s: tuple[Delay, Delay] = (0.6, 1.2)
    session_ttl_s: Lifetime = 5.0
    """The TTL of the peers' own sessions. They renew it every second or, if it is shorter, just before it ends."""
    snapshot_entries: Size = 400
    keep_entries: Size = 100
    pending_ops: Size = 6_000
    atomic_tasks: Size = 10_000
    """Number of staged tasks above which an attempt sends them in batches before its result."""
    segment_bytes: Size = 65_536
    events_kept: Size = 10_000
    """Number of events that each peer buffers for subscribers that resume."""
    tombstone_bytes: Size = 16 << 20
    """The total payload of recently finished tasks above which the oldest leave the replicated state early."""
    history_rows: Size = DEFAULT_LIMITS.history_rows
    """The number of finished tasks that the history retains, without failures."""
    failure_bytes: Size = DEFAULT_LIMITS.failure_bytes
    """The size of the failures that the history retains."""
    history_page_bytes: Size = 1 << 20
    """The size of the pages in which a backup or another peer reads the history."""
    prunes_history: bool = False
    """Whether the histories delete expired rows at once. Otherwise they keep them, and the peers must hide them."""
    regions: dict[str, tuple[str, ...]] = {}
    """The peers in each region."""
    region_delay_s: dict[str, Delay] = {}
    """One-way latency between regions. Each key joins two region names in alphabetical order, as in `east-west`."""
    resources: dict[str, dict[str, int]] = {}
    """The resources of each peer, in thousandths of a unit."""
    versions: dict[str, tuple[str, ...]] = {}
    """The handler versions installed on each peer. The default is version 1."""
    outdated: tuple[str, ...] = ()
    """The peers that run older code, as during a rolling deploy. Their handler accepts only tasks without arguments."""
    leader_min_tenure_s: Seconds = 30.0
    """Minimum time for which a peer leads before an automatic leadership transfer."""
    leader_regions: tuple[str, ...] = ()
    """The preferred regions for the leader, in order of preference."""
    breaker: BreakerRule | None = None
    """The circuit breaker policy for all handlers."""
    sharded: bool = False
    """Whether the peers form the default shard of a sharded cluster. The workload plays the other shards."""
    workflows: bool = False
    """Whether the peers have the handlers of scripted workflows."""
    workflow_cache: bool = True
    """Whether the workers keep waiting workflows in memory. Otherwise they replay them after every step and wait."""
    unknown_write_share: Annotated[float, Meta(ge=0.0, le=0.9)] = 0.0
    """Fraction of journal writes whose outcome is reported as unknown. Such a write arrives late or never."""
    workflows_only: bool = False
    """Whether to check only workflows and what they rely on, but more often. The scenario has no other operations."""
    slow_workers: bool = False
    """Whether a peer sometimes returns a claimed task because no worker has started in time."""
    large_share: Fraction = 0.0
    """Fraction of submissions with large arguments. Their results, checkpoints and workflow steps are large too."""
    raft_only: bool = False
    """Whether to check only Raft and leases, but after every step and message. The scenario cannot contain tasks."""
    past: Past | None = None
    """If set, the peers start with the data directories of an old cluster, and do not bootstrap."""

    @property
    def has_small_history(self) -> bool:
        """Whether tasks can expire early, so that the checkers which expect to find every task do not apply."""
        return self.history_rows < DEFAULT_LIMITS.history_rows or self.failure_bytes < DEFAULT_LIMITS.failure_bytes

    def region_of(self, peer: str) -> str:
        return next((name for name, peers in self.regions.items() if peer in peers), "")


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
    for_s: Seconds | None = None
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
    key: Annotated[str, Meta(max_length=2_000)] = ""
    flow: Flow | None = None
    params: OperationParams | None = None

    def params_as(self, kind: type[ParamsT]) -> ParamsT:
        """Return the parameters, or the defaults of their type if the operation has none."""
        return self.params if isinstance(self.params, kind) else kind()


class Load(StrictSpec, frozen=True):
    """A random workload that is generated from the seed.

    Attributes:
        rate: Operations per virtual second.
        reads: Fraction of operations that only read. Defaults to 0.45.
        until_s: Time at which the workload stops. Defaults to the scenario's duration.
    """

    rate: Rate = 20.0
    reads: Fraction | None = None
    until_s: Seconds | None = None
    option_share: Fraction = 0.0
    """Fraction of tasks that get random task options or random handler behavior, such as saving checkpoints."""
    controls: dict[str, Rate] = {}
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
    seconds: Annotated[float, Meta(ge=0.001, le=3_600.0)] = 15.0
    conditions: Conditions = Conditions()
    load: Load | None = None
    faults: Annotated[tuple[Fault, ...], Meta(max_length=10_000)] = ()
    operations: Annotated[tuple[Operation, ...], Meta(max_length=MAX_OPERATIONS)] = ()
    expect: str = "ok"

    @property
    def load_seconds(self) -> float:
        """The time at which the random workload stops."""
        return self.seconds if self.load is None or self.load.until_s is None else min(self.load.until_s, self.seconds)


def peer_names(count: int) -> tuple[str, ...]:
    """Return the first `count` peer IDs: a, b, c and so on."""
    return tuple(PEER_NAMES[:count])


def worker_names(count: int) -> tuple[str, ...]:
    return tuple(f"w{n + 1}" for n in range(count))
