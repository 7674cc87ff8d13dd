"""What a process does with what it was granted: handlers begin rightly, and are told when they have to stop.

Laws:
- A handler begins once for each grant, for the peer and the life it was granted to, while that peer trusts its session,
  beside no other attempt of the same task there, and with the result of every dependency that had succeeded by then.
- Who runs a task that the peer's own state does not show as running there, under that fence, has been told to stop in
  the step that changed it; when a peer ceases to trust its session, its handlers are told.
"""

from typing import NamedTuple

from quorate.netsim.checkers.core.checker import CheckTrigger
from quorate.netsim.checkers.core.event_log import MergedEventLog
from quorate.netsim.checkers.core.progress import ProgressTracker
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.workers import SimWorkers, StartedAttempt
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import State, TaskId


class ObservedGrant(NamedTuple):
    """`at`: the entry that says so."""

    at: int
    task: TaskId
    peer: str
    incarnation: int
    after: tuple[TaskId, ...]


class ValidStart:
    name = "begun_rightly"
    trigger = CheckTrigger.STATE_CHANGE

    def __init__(self, world: World, progress: ProgressTracker, story: MergedEventLog) -> None:
        self._world = world
        self._progress = progress
        self._event_log = story
        self._grants: dict[int, ObservedGrant] = {}
        """By fence, those under which nothing has begun."""
        self._highest = 0
        self._results: dict[TaskId, tuple[int, bytes]] = {}
        """Of what has succeeded, with the entry that says so."""
        self._running: dict[tuple[str, int], dict[TaskId, int]] = {}
        """Fences of attempts that have begun and not ended, by peer and life."""
        self._starts_read = self._finishes_read = 0
        self._unconfirmed: list[StartedAttempt] = []
        """By processes that died in the step in which they began: another peer has to tell of the grant."""

    def step(self, machine: SimHost) -> None:
        for at, event in self._event_log.tasks:
            if event.kind == "running":
                grant = ObservedGrant(at, event.task, event.peer, event.incarnation, event.record.after)
                self._grants[event.fence] = grant
                self._highest = max(self._highest, event.fence)
            elif event.state is State.SUCCEEDED:
                self._results[event.task] = (at, event.record.result or b"")
        if self._unconfirmed or len(self._world.started_attempts) > self._starts_read:
            self._check_new_starts(machine)

    def _check_new_starts(self, machine: SimHost) -> None:
        for ran in self._world.finished_attempts[self._finishes_read :]:
            running = self._running.get((ran.peer, ran.boot_id), {})
            if running.get(ran.task) == ran.fence:
                del running[ran.task]
        self._finishes_read = len(self._world.finished_attempts)
        began_now = [*self._unconfirmed, *self._world.started_attempts[self._starts_read :]]
        self._starts_read, self._unconfirmed = len(self._world.started_attempts), []
        for began in began_now:
            if began.attempt.fence > self._highest and (machine.id, machine.boot_id) != (began.peer, began.boot_id):
                self._unconfirmed.append(began)
            else:
                self._check_start(machine, began)

    def _check_start(self, machine: SimHost, began: StartedAttempt) -> None:
        attempt = began.attempt
        what = f"{began.peer} began {attempt.task} under fence {attempt.fence}"
        grant = self._grants.pop(attempt.fence, None)
        if grant is None or (grant.task, grant.peer) != (attempt.task, began.peer):
            raise Violation(self.name, f"{what}, which was not granted to it, or for the second time")
        running = self._running.setdefault((began.peer, began.boot_id), {})
        if attempt.task in running:
            raise Violation(
                self.name, f"{what} beside that under fence {running[attempt.task]}, which still runs there"
            )
        running[attempt.task] = attempt.fence
        for dependency in grant.after:
            ended = self._results.get(dependency)
            if ended is not None and ended[0] <= grant.at and attempt.results.get(dependency) != ended[1]:
                raise Violation(self.name, f"{what} without the result of {dependency}, on which it depends")
        if not began.lease_valid:
            raise Violation(self.name, f"{what} without a session it may trust")
        peer = self._progress.current.peer
        if peer is None or (machine.id, machine.boot_id) != (began.peer, began.boot_id):
            return  # its process died in that very step
        if grant.incarnation != peer.proposer.incarnation:
            raise Violation(self.name, f"{what}, which was granted to another life of it")

    def end(self) -> None:
        for began in self._unconfirmed:
            raise Violation(self.name, f"{began.peer} began {began.attempt.task}, of whose grant nobody tells")


class HandlersStopped:
    name = "handlers_stopped"
    trigger = CheckTrigger.STATE_CHANGE

    def step(self, machine: SimHost) -> None:
        peer, work = machine.peer, machine.work
        if peer is None or not isinstance(work, SimWorkers) or not work.running:
            return
        for (task, fence), attempt in work.running.items():
            if attempt.on_partition != "stop":
                continue  # it may end where it is
            record = peer.machine.tasks.get(task)
            if record is None or record.state is not State.RUNNING or record.fence != fence:
                raise Violation(
                    self.name, f"{machine.id} has seen {task} taken from its fence {fence}; its handler was not told"
                )

    def end(self) -> None:
        """Each change has been judged."""


class HandlersWarned:
    name = "handlers_warned"
    trigger = CheckTrigger.PERIODIC

    def __init__(self) -> None:
        self._trusted: dict[str, tuple[int, int]] = {}
        """By machine that trusted its session when last looked at: its life, and how often it had warned until then."""

    def step(self, machine: SimHost) -> None:
        peer, work = machine.peer, machine.work
        if peer is None or not isinstance(work, SimWorkers):
            return
        if peer.proctor.trusted(machine.clock.monotonic()):
            self._trusted[machine.id] = (machine.boot_id, work.lease_losses)
            return
        before = self._trusted.pop(machine.id, None)
        if before == (machine.boot_id, work.lease_losses):
            raise Violation(self.name, f"{machine.id} trusts its session no more; its handlers were not told")

    def end(self) -> None:
        """Each loss has been judged."""
