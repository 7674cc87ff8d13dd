"""This peer when it reaches no majority: from when on, with whom, and until when.

Laws:
- An island begins when no majority was heard for `island_after_s`, unless the peers that see each other are one: then
  there is an election. At that moment the session is trusted no more, and every handler that runs is told.
- Nothing is run without the log before that, and nothing is begun once a leader is heard again, or a majority is there
  that could elect one.
- What was done is durable before anybody is told; the log hears it in order (`telling.py`).
"""

from collections.abc import Callable, Iterable, Mapping
from collections.abc import Set as AbstractSet
from typing import Protocol

from quorate.consensus.execution.proctor import Proctor
from quorate.consensus.fsm import StateMachine
from quorate.consensus.islands.continued_attempts import ContinuedAttempts
from quorate.consensus.islands.exchange import IslandExchange
from quorate.consensus.islands.offline_log import OfflineLog
from quorate.consensus.islands.runner import NO_FENCE, OfflineJob, OfflineRunner
from quorate.consensus.islands.view import HEARTBEAT_S, IslandView
from quorate.consensus.protocol.commands.reconciliation import OfflineResult
from quorate.consensus.protocol.members import majority_of
from quorate.consensus.protocol.messages import Message
from quorate.consensus.protocol.ports import PeerId, Ports
from quorate.consensus.raft import Raft
from quorate.consensus.replica.settings import PeerSettings
from quorate.consensus.replica.ticker import Ticker
from quorate.scheduling.model import hlc
from quorate.scheduling.model.task import AttemptOutcome, HlcTimestamp, NewTask, TaskId

NO_TASKS: frozenset[TaskId] = frozenset()
QUORUM_SUSPECT_S = 1.0
"""Without a majority for so long a peer looks around for others like it."""


class Attempting(Protocol):
    """What the log has granted to this peer."""

    slots: int

    @property
    def held(self) -> int: ...

    def requeue_unfinished(self, task: TaskId, fence: int) -> None:
        """Without a result: it is given back."""


class Accepting(Protocol):
    """The outbox of this peer."""

    def waiting_task(self, task: TaskId) -> NewTask | None: ...

    def waiting_tasks(self) -> Iterable[NewTask]: ...


class Surroundings(Protocol):
    """What an island needs of its peer."""

    ticker: Ticker
    settings: PeerSettings
    ports: Ports
    machine: StateMachine
    raft: Raft
    proctor: Proctor

    @property
    def attempts(self) -> Attempting: ...

    @property
    def outbox(self) -> Accepting: ...

    @property
    def serving(self) -> bool: ...

    def now(self) -> float: ...

    def send(self, to: PeerId, message: Message) -> bool: ...


class Island:
    def __init__(self, peer: Surroundings, life: int) -> None:
        self.active = False
        """This peer reaches no majority, and acts accordingly."""
        self.members: tuple[PeerId, ...] = ()
        """Then: the peers that see each other, this one included, as of the last look."""
        self._peer = peer
        self._me = peer.settings.me
        self._opened_at = peer.now()
        self.offline_log = OfflineLog(
            peer.ports.disk, peer.raft, lambda: peer.machine.reconciliation.latest_partition_ms(self._me)
        )
        self.continued = ContinuedAttempts(self._me, self)
        self._view = IslandView(self._me)
        self._runner = OfflineRunner(self._me, self, self._on_job_done)
        self.exchange = IslandExchange(self._me, life, self, self._view, self._runner)
        self._stamp: HlcTimestamp = 0
        self._check_at = float("-inf")

    # --- seen from the peer

    @property
    def without_quorum_s(self) -> float:
        """Seconds since a leader was heard or, leading, a majority; or since this life began."""
        return self._peer.now() - max(self._peer.raft.leader_contact, self._opened_at)

    @property
    def has_pending_work(self) -> bool:
        """Something runs that may yet become a deed."""
        return bool(self._runner.jobs or self.continued.running or self.exchange.has_pending_work)

    def tasks(self) -> AbstractSet[TaskId]:
        """Done here, or being done, and not told to the log."""
        deeds, orders = self.offline_log.results, self._runner.jobs
        return deeds.keys() | orders.keys() if deeds or orders else NO_TASKS

    def holds_back(self, tasks: Iterable[TaskId]) -> bool:
        """Whether one of these must not go to the cluster now: it runs on the island, or its deed goes first."""
        now, deeds = self._peer.now(), self.offline_log.results
        return any(task in deeds or self.exchange.assignments.holds_back(task, now) for task in tasks)

    def on_accepted(self, tasks: Iterable[NewTask]) -> None:
        """By the outbox, durably."""
        if self.active:
            self.exchange.assignments.enqueue(tasks)

    def on_lease_lost(self, held: Mapping[TaskId, int]) -> None:
        """What ends from now on is noted in a branch. `held`: attempts that the log had granted, and their fences."""
        self.offline_log.begin(self._peer.ports.clock.wall_ms() - round(self.without_quorum_s * 1000))
        self.continued.on_lease_lost(held)
        self._peer.ticker.request_tick()

    def is_continued(self, task: TaskId, fence: int) -> bool:
        """Whether it may end though its session was lost."""
        return (task, fence) in self.continued.running

    def on_work_done(self, task: TaskId, fence: int, ending: AttemptOutcome) -> bool:
        """Whether the end of this attempt is seen to here."""
        if fence == NO_FENCE:
            self._runner.on_work_done(task, ending)
            return True
        return self.continued.on_work_done(task, fence, ending)

    # --- steps

    def step(self, now: float) -> None:
        if now >= self._check_at or (self.active and self.without_quorum_s < QUORUM_SUSPECT_S):
            self._check_quorum(now)
        if self.active:
            self.exchange.request_assignments(now)
        self._runner.step(now, on_island=self.active)
        if self.active or self._runner.jobs:
            self._peer.ticker.request_tick()

    def wake_at(self) -> float:
        return min(self._check_at, self._runner.wake_at())

    def _check_quorum(self, now: float) -> None:
        """Twice a second while something is wrong, else as soon as it could be."""
        lonely_s, after_s = self.without_quorum_s, self._peer.settings.island_after_s
        if lonely_s < QUORUM_SUSPECT_S or (self.active and self._can_elect(now)):
            self._leave(now)
        elif not self.active and lonely_s >= after_s and not self._can_elect(now):
            self._enter(now)
        if lonely_s < QUORUM_SUSPECT_S and not self.has_pending_work:
            self._check_at = now + QUORUM_SUSPECT_S - lonely_s
            return
        if self.active:
            self.members = tuple(self._view.members(now))
            self.offline_log.record_members(self.members)
        self.exchange.send_heartbeats(now, without_quorum=lonely_s >= QUORUM_SUSPECT_S)
        self._check_at = now + HEARTBEAT_S
        if not self.active and lonely_s < after_s:
            self._check_at = min(self._check_at, now + after_s - lonely_s)

    def _can_elect(self, now: float) -> bool:
        """The peers that see each other could agree on a leader; or this one belongs to no cluster."""
        raft = self._peer.raft
        if not raft.bootstrapped or raft.removed or not raft.voters:
            return True
        return len(raft.voters.keys() & set(self._view.members(now))) >= majority_of(raft.voters)

    def _enter(self, now: float) -> None:
        self.active = True
        self._peer.proctor.distrust(now)
        self.offline_log.begin(self._peer.ports.clock.wall_ms() - round(self.without_quorum_s * 1000))
        self.exchange.assignments.begin(self._peer.outbox.waiting_tasks())

    def _leave(self, now: float) -> None:
        if self.active:
            self.active, self.members = False, ()
            self.exchange.end(now)
        self.offline_log.mark_healed(self._peer.ports.clock.wall_ms())

    # --- what the parts ask

    @property
    def machine(self) -> StateMachine:
        return self._peer.machine

    @property
    def ports(self) -> Ports:
        return self._peer.ports

    def now(self) -> float:
        return self._peer.now()

    def stamp(self) -> HlcTimestamp:
        last = max(self._stamp, self._peer.machine.stamp)
        self._stamp = hlc.next_stamp(last, self._peer.ports.clock.wall_ms())
        return self._stamp

    def send(self, to: PeerId, message: Message) -> bool:
        return self._peer.send(to, message)

    def other_peers(self) -> list[PeerId]:
        return sorted(self._peer.raft.contacts - {self._me})

    def handlers(self) -> tuple[str, ...]:
        info = self._peer.proctor.info
        return () if info is None else info.handlers

    def free_slots(self) -> int:
        """For work without the log."""
        if not self._peer.serving:
            return 0
        return max(0, min(self._peer.attempts.slots - self._peer.attempts.held, self.offline_log.capacity))

    def is_runnable(self, task: NewTask) -> bool:
        if task.id in self.offline_log.results or self._peer.outbox.waiting_task(task.id) is None:
            return False
        if task.deadline_ms and task.deadline_ms <= self._peer.ports.clock.wall_ms():
            return False
        pauses, queue = self._peer.machine.pauses, f"{task.namespace}/{task.queue}"
        keeping = (("cluster", ""), ("namespace", task.namespace), ("queue", queue), ("handler", task.handler))
        return not any(key in pauses for key in keeping)

    def waiting_task(self, task: TaskId) -> NewTask | None:
        return None if task in self.offline_log.results else self._peer.outbox.waiting_task(task)

    def enqueue(self, order: OfflineJob) -> None:
        self._runner.enqueue(order)

    def record_result(self, deed: OfflineResult, durable: Callable[[], None]) -> None:
        reach = self._peer.ports.failpoints.hit
        reach("deed.note")

        def written() -> None:
            reach("deed.kept")
            durable()

        self.offline_log.append(deed, written)
        self._peer.ticker.request_tick()

    def _on_job_done(self, order: OfflineJob, deed: OfflineResult | None) -> None:
        """By the workers of this peer."""
        if order.new is not None:
            self.exchange.report_result(order.owner, order.new, deed)
        elif deed is not None:
            self.record_result(deed, _noop)
        else:
            self._peer.attempts.requeue_unfinished(order.task, order.fence)


def _noop() -> None:
    """Nobody waits for it."""
