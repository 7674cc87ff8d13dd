"""What all simulated clients share. Each operation of a scenario starts one client.

Invariant: the clients record only what a real client could observe, and leave all verification to the checkers.
"""

from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from msgspec.structs import replace

from quorate.consensus.protocol.commands import Command, Outcome, OwnerRecord
from quorate.consensus.replica.proposer import Reply, ignore
from quorate.netsim.checkers.core.client_record import ClientRecord, ObservedRequest, PrimitiveKey
from quorate.netsim.scenario.scenario import Operation
from quorate.netsim.world.blobs import attach_blob
from quorate.netsim.world.clock import SeededEntropy
from quorate.netsim.world.faults.base import resolve_peers
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import NewTask, TaskId

SHARED_CONTENTS = 3
"""The number of large contents that several tasks use."""
SHARED_PROBABILITY = 0.4
ABANDON_PROBABILITY = 0.2


@dataclass(eq=False)
class SharedState:
    """The state that the clients of one simulation share.

    Attributes:
        is_running: Whether the workload is still active. Afterwards, the clients only finish what they have begun.
        pending: The number of things that must still happen before the run can end, by description.
        numbers: The counters from which requests and sessions get their numbers.
        submitted: The first submission with each idempotency key.
        accepted: The first task of each acknowledged submission, by idempotency key.
        rejected: The idempotency keys of the submissions that were rejected permanently.
        known_values: The last version and value that was read or written, by (peer, key).
        first_sent_at: The applied log index when a submission with a unique key was first sent, by idempotency key.
        highest_fences: The highest fencing token that the resource behind each lock has seen.
        disturbed_roots: The root of each task on which the operation `intervene` has acted.
        purged_unique_keys: The unique keys of the tasks that a client tried to purge.
        remote_owners: The latest record of each namespace that the other shards have.
        owner_records: Every record that the other shards have seen or created, for sending it again later.
    """

    world: World
    record: ClientRecord = field(default_factory=ClientRecord)
    is_running: bool = True
    pending: Counter[str] = field(default_factory=Counter)
    numbers: Counter[str] = field(default_factory=Counter)
    submitted: dict[str, Operation] = field(default_factory=dict)
    accepted: dict[str, TaskId] = field(default_factory=dict)
    rejected: set[str] = field(default_factory=set)
    known_values: dict[tuple[str, str], tuple[int, int | None]] = field(default_factory=dict)
    first_sent_at: dict[str, int] = field(default_factory=dict)
    highest_fences: dict[PrimitiveKey, int] = field(default_factory=dict)
    disturbed_roots: set[TaskId] = field(default_factory=set)
    purged_unique_keys: set[str] = field(default_factory=set)
    remote_owners: dict[str, OwnerRecord] = field(default_factory=dict)
    owner_records: list[OwnerRecord] = field(default_factory=list)

    def next_number(self, counter: str) -> int:
        self.numbers[counter] += 1
        return self.numbers[counter]


class Connection:
    """A connection to a running peer, which wakes up to process what the client sends in the current step.

    `label` is the operation and key under which the requests are recorded.
    """

    request: ObservedRequest
    """The record of the latest request."""

    def __init__(self, shared: SharedState, host: SimHost, label: tuple[str, str]) -> None:
        self._world = shared.world
        self._record = shared.record
        self.host = host
        self.boot_id = host.boot_id
        self.peer = host.live_peer
        self.deadline = self.peer.now() + self._world.conditions.deadline_s
        self.label = label
        self._world.wake(host.id)

    @property
    def is_open(self) -> bool:
        return self.host.boot_id == self.boot_id

    def track(self, on_reply: Reply = ignore) -> Reply:
        """Record a request, and return a callback that records each response and passes it to `on_reply`."""
        request = self.request = self._record.add_request(self.host.id, self.boot_id, *self.label, self.deadline)

        def reply(outcome: Outcome, index: int) -> None:
            self._record.add_response(request, outcome, index)
            on_reply(outcome, index)

        return reply

    def propose(self, command: Command, on_reply: Reply = ignore) -> None:
        self.peer.propose(command, self.deadline, self.track(on_reply))

    def read(self, on_index: Callable[[int | None], None]) -> None:
        """Request a read index, which is None if there is no quorum."""
        request = self._record.add_request(self.host.id, self.boot_id, *self.label, self.deadline)

        def reply(index: int | None) -> None:
            self._record.add_response(request, None, 0)
            on_index(index)

        self.peer.read(self.deadline, reply)

    def upload_arguments(self, tasks: Sequence[NewTask]) -> Sequence[NewTask]:
        """Give some submissions large arguments (`Conditions.large_share`), and return the tasks that refer to them.

        The content depends only on the idempotency key, so a repeated submission uploads the same blob again. Sometimes
        the client also uploads a value that it never uses.
        """
        key = self.label[1]
        files = self.host.blobs
        share = self._world.conditions.large_share
        rng = self._world.stream(f"large values {key}")
        if not share or not rng.with_probability(share):
            return tasks
        if rng.with_probability(ABANDON_PROBABILITY):
            self.peer.blobs.store([files.write("default", f"abandoned by {key}".encode())], self.deadline, ignore)

        def upload(task: NewTask) -> NewTask:
            is_shared = rng.with_probability(SHARED_PROBABILITY)
            label = f"shared {rng.below(SHARED_CONTENTS)}" if is_shared else f"{key} {rng.below(2)}"
            return replace(task, args=attach_blob(task.args, files, task.namespace, label))

        return [task if task.args == b"{}" else upload(task) for task in tasks]


class SimClient(ABC):
    """The client that performs one operation. `via` is the peer or role that its next request goes to."""

    def __init__(self, shared: SharedState, operation: Operation, rng: SeededEntropy) -> None:
        self.shared = shared
        self.world = shared.world
        self.record = shared.record
        self.operation = operation
        self.key = operation.key
        self.via = operation.via
        self.rng = rng

    @abstractmethod
    def start(self) -> None: ...

    def pick_host(self) -> SimHost | None:
        """Return the host `via` if it is running, otherwise a random running host. Later requests go to any peer."""
        via = self.via
        self.via = "any"
        live = self.world.live()
        named = () if via == "any" else resolve_peers(self.world, (via,))
        return next((host for host in live if host.id in named), None) or (self.rng.choice(live) if live else None)

    def connect(self) -> Connection | None:
        """Connect to a peer, or return None if none is running."""
        host = self.pick_host()
        return None if host is None else Connection(self.shared, host, (self.operation.do, self.key))


class SingleRequestClient(SimClient):
    """A client that does not retry, so an unanswered request may or may not have been applied."""

    def start(self) -> None:
        if connection := self.connect():
            self.world.record("control", connection.host.id, do=self.operation.do, key=self.key)
            self.send(connection)

    @abstractmethod
    def send(self, connection: Connection) -> None: ...

    def retry_once(self, task: TaskId) -> None:
        """Request a manual retry of a task, and ignore the response."""
        if connection := self.connect():
            connection.peer.retry(task, connection.deadline, ignore)
