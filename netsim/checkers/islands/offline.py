"""Check the behavior of islands: groups of peers that can reach each other but are too few to form a quorum.

Invariants:
- Every task that a peer accepted into its local outbox eventually finishes in the cluster, or its peer reports why it
  cannot.
- A peer starts a task on its own (offline) only after it has been without a quorum for some time. Such an attempt has
  no fencing token.
- An outbox task starts offline only on the peer that accepted it. During one network partition, that peer starts each
  idempotency key once, apart from retries, unless it restarts.
- A member that cannot reach a quorum notifies its handlers within `NOTIFY_WITHIN_S`.
"""

from collections.abc import Collection

from quorate.consensus.protocol.members import majority_of
from quorate.netsim.checkers.core.checker import Checker, CheckTrigger
from quorate.netsim.checkers.core.client_record import ClientRecord
from quorate.netsim.checkers.core.liveness import LivenessChecker
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.workers import StartedAttempt
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import TERMINAL_STATES

MIN_ISOLATION_S = 2.0
"""Seconds for which a peer must have had no quorum before it may start tasks without the leader."""
NOTIFY_WITHIN_S = 3.0
TOLERANCE_S = 0.5
"""Allowance for clock drift and for the interval between checks."""


class OutboxDelivered(LivenessChecker):
    name = "outbox_delivered"

    def __init__(self, world: World, record: ClientRecord) -> None:
        super().__init__(world)
        self._record = record

    def outstanding(self) -> str:
        for host in self._world.live():
            assert host.peer is not None
            if host.peer.islands.outbox.waiting:
                return f"{host.peer.islands.outbox.waiting} outbox entries are still pending on peer {host.id}"
            if host.peer.islands.island.offline_log.episodes:
                return (
                    f"peer {host.id} has not uploaded the results that it produced without a quorum (last "
                    f"rejection: {host.peer.islands.uploader.last_rejection or 'none'})"
                )
        return ""

    def end(self) -> None:
        super().end()
        for peer_id, disk, number, key in self._record.outbox_receipts:
            if disk != self._world.hosts[peer_id].disk.wipes:
                continue  # The only disk that held the entry was wiped.
            peer = self._world.running(peer_id)
            entry = None if peer is None else peer.islands.outbox.entries.get(number)
            if peer is None or entry is None:
                raise Violation(
                    self.name,
                    (
                        f"peer {peer_id} stored the submission with key {key!r} in its outbox (number {number}) "
                        "and then lost it"
                    ),
                )
            if entry.state == "unreadable" and self._world.injected["bit_rot"]:
                continue  # The peer detected and reported the corruption.
            if entry.state != "delivered":
                raise Violation(
                    self.name,
                    (
                        f"outbox entry {number} of peer {peer_id} (key {key!r}) was not delivered to the "
                        f"cluster; it is {entry.state}: {entry.reason}"
                    ),
                )
            for task in entry.task_ids:
                found = peer.find(task)
                if found is None or found.state not in TERMINAL_STATES or found.key != key:
                    raise Violation(
                        self.name,
                        (
                            f"the outbox submission with key {key!r} was delivered as task {task}, but "
                            "the cluster has no finished task with that ID and key"
                        ),
                    )


class IslandRunsOnce(Checker):
    name = "island_runs_once"
    trigger = CheckTrigger.PERIODIC

    def __init__(self, world: World, record: ClientRecord) -> None:
        self._world = world
        self._record = record
        self._read = 0
        self._started: dict[str, set[tuple[int, str]]] = {}
        """For each peer, the boot ID and idempotency key of the tasks that it has started in its current partition."""

    def step(self, host: SimHost) -> None:
        offline = self._world.offline_attempts[self._read :]
        self._read += len(offline)
        for started_at, start in offline:
            self._check(started_at, start)
        assert host.peer is not None
        if not host.peer.islands.island.active:
            self._started.pop(host.id, None)

    def _check(self, started_at: float, start: StartedAttempt) -> None:
        peer = self._world.running(start.peer)
        # A negative value means that the peer has stopped, or has heard from a leader since the attempt started.
        isolated_s = -1.0 if peer is None else peer.isolated_s - (self._world.now - started_at)
        if 0.0 <= isolated_s < MIN_ISOLATION_S:
            raise Violation(
                self.name,
                (
                    f"peer {start.peer} started task {start.attempt.task} without an assignment from the "
                    "leader, but it had not been cut off from the quorum for long enough to do so"
                ),
            )
        key = self._record.outbox_keys.get(start.attempt.task)
        if key is None:
            return
        task, owner = start.attempt.task, self._record.outbox_owners[start.attempt.task]
        if start.peer != owner:
            raise Violation(self.name, f"peer {start.peer} started task {task}, which peer {owner} had accepted")
        if peer is None or start.attempt.attempt > 1 or self._world.hosts[owner].boot_id != start.boot_id:
            return
        started = self._started.setdefault(owner, set())
        if (start.boot_id, key) in started:
            raise Violation(self.name, f"peer {owner} started the task with key {key!r} twice in one partition")
        started.add((start.boot_id, key))


class PartitionDetected(Checker):
    name = "partition_detected"
    trigger = CheckTrigger.PERIODIC

    def __init__(self, world: World) -> None:
        self._world = world
        links, hosts = world.network.links, world.hosts
        self._links = {
            me: [(hosts[other], links[me, other], links[other, me]) for other in world.ids if other != me]
            for me in world.ids
        }
        """For each peer, the other hosts with the outgoing and incoming link to each."""
        self._quorum_reachable_at: dict[str, float] = {}
        """The last time at which each peer could reach a quorum."""

    def step(self, host: SimHost) -> None:
        peer = host.peer
        if peer is None or peer.raft.removed or self._reaches_majority(host.id, peer.raft.voters):
            self._quorum_reachable_at[host.id] = self._world.now
            return
        partitioned_s = min(peer.isolated_s, self._world.now - self._quorum_reachable_at.get(host.id, 0.0))
        if partitioned_s > NOTIFY_WITHIN_S + TOLERANCE_S and peer.execution.proctor.trusted(peer.now()):
            raise Violation(
                self.name,
                (
                    f"peer {host.id} has been without a quorum for {partitioned_s:.1f} s, but still "
                    "considers its session valid"
                ),
            )

    def _reaches_majority(self, me: str, voters: Collection[str]) -> bool:
        reachable = int(me in voters)
        for other, outgoing, incoming in self._links[me]:
            if other.peer is not None and not (other.freezes or outgoing.blocked or incoming.blocked):
                reachable += other.id in voters
        return reachable >= majority_of(voters)


def island_checkers(world: World, record: ClientRecord) -> tuple[OutboxDelivered, IslandRunsOnce, PartitionDetected]:
    return OutboxDelivered(world, record), IslandRunsOnce(world, record), PartitionDetected(world)
