"""Check that peers start handlers correctly and notify them when they must stop.

Invariants:
- A handler starts once each time its task is assigned to a peer. It starts in the process that received the assignment,
  while the peer's session is valid.
- No other attempt of the same task is running on that peer.
- The handler receives the result of every dependency that has succeeded.
- A handler is cancelled as soon as its peer's replica stops showing the attempt as running.
- While a handler runs and its peer keeps its session, its task is not claimed again, no task with its unique key is
  claimed, and it counts against its throttle.
- Handlers are notified when their peer considers its session lost.
- An attempt has a group size if, and only if, its task was requeued as a suspect, and it has the latest such size. A
  workflow is a suspect only until it suspends.
"""

from typing import NamedTuple

import msgspec

from quorate.consensus.fsm.store.throttles import key_of
from quorate.consensus.protocol.events import SessionEvent, TaskEvent
from quorate.conversion.blobs import find_blobs
from quorate.netsim.checkers.core.checker import Checker, TaskEventChecker
from quorate.netsim.checkers.core.invariant import CheckTrigger
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.workers import WORKER_LOST, SimWorkers, StartedAttempt
from quorate.netsim.world.workflows import ASYNC_WORKFLOW
from quorate.scheduling.model.journal import Suspend
from quorate.scheduling.model.lifecycle import RETRIED_HOLDS
from quorate.scheduling.model.task import State, TaskId, unique_key_of


class ObservedGrant(NamedTuple):
    """The assignment of a task attempt to a peer. `at` is the log index of the assignment."""

    at: int
    task: TaskId
    peer: str
    incarnation: int
    after: tuple[TaskId, ...]


class ValidStart(Checker):
    trigger = CheckTrigger.STATE_CHANGE

    _grants: dict[int, ObservedGrant] = {}
    """Task assignments whose handler has not started yet, by fencing token."""
    _highest: int = 0
    _results: dict[TaskId, tuple[int, bytes]] = {}
    """The log index and result of each task that succeeded."""
    _running: dict[tuple[str, int], dict[TaskId, int]] = {}
    """The fencing tokens of running attempts, by peer and boot ID."""
    _finished_unread: set[int] = set()
    """The fencing tokens of attempts that started and finished between two checks.

    A confirmation from the leader starts an attempt without the state change that triggers a check.
    """
    _unconfirmed: list[StartedAttempt] = []
    """Attempts whose peer crashed after starting them but before emitting the event for their assignment.

    They are checked once another peer emits that event.
    """

    def step(self, host: SimHost) -> None:
        for index, event in self.event_log.tasks:
            if event.kind == "running":
                grant = ObservedGrant(index, event.task, event.peer, event.incarnation, event.record.after)
                self._grants[event.fence] = grant
                self._highest = max(self._highest, event.fence)
            elif event.state is State.SUCCEEDED:
                self._results[event.task] = (index, event.record.result or b"")
        if starts := [*self._unconfirmed, *self.unread(self.world.started_attempts)]:
            self._check_new_starts(host, starts)

    def _check_new_starts(self, host: SimHost, starts: list[StartedAttempt]) -> None:
        for finished in self.unread(self.world.finished_attempts):
            running = self._running.get((finished.peer, finished.boot_id), {})
            if running.get(finished.task) == finished.fence:
                del running[finished.task]
            elif finished.fence in self._grants:
                self._finished_unread.add(finished.fence)
        self._unconfirmed = []
        for start in starts:
            if start.attempt.fence > self._highest and (host.id, host.boot_id) != (start.peer, start.boot_id):
                self._unconfirmed.append(start)
            else:
                self._check_start(host, start)

    def _read_span(self, result: bytes) -> bytes:
        """Return the result of a dependency, which the submission may have moved into a blob with other results."""
        for blob in find_blobs(result) if b'"span":' in result else ():
            copies = [host.blobs.flushed[blob] for host in self.world.all_hosts.values() if blob in host.blobs.flushed]
            return max(copies, default=b"")[slice(*msgspec.json.decode(result)["span"])]
        return result

    def _check_start(self, host: SimHost, start: StartedAttempt) -> None:
        attempt = start.attempt
        grant = self._grants.pop(attempt.fence, None)
        if grant is None or (grant.task, grant.peer) != (attempt.task, start.peer):
            raise self.violation(
                f"peer {start.peer} started task {attempt.task} with fencing token {attempt.fence}, but the log never "
                "assigned that attempt to the peer, or the peer had already started it once"
            )
        running = self._running.setdefault((start.peer, start.boot_id), {})
        if attempt.task in running:
            raise self.violation(
                f"peer {start.peer} started task {attempt.task} with fencing token {attempt.fence} while it was still "
                f"running an earlier attempt with fencing token {running[attempt.task]}"
            )
        if attempt.fence in self._finished_unread:
            self._finished_unread.remove(attempt.fence)
        else:
            running[attempt.task] = attempt.fence
        for dependency in grant.after:
            ended = self._results.get(dependency)
            received = attempt.results.get(dependency, b"")
            if ended is not None and ended[0] <= grant.at and self._read_span(received) != ended[1]:
                raise self.violation(
                    f"peer {start.peer} started task {attempt.task} (fencing token {attempt.fence}) without the result "
                    f"of its dependency {dependency}"
                )
        if not start.lease_valid:
            raise self.violation(
                f"peer {start.peer} started task {attempt.task} (fencing token {attempt.fence}) while the peer's "
                "session was not valid"
            )
        if (host.id, host.boot_id) != (start.peer, start.boot_id):
            return  # The process crashed in the same step.
        if grant.incarnation != host.live_peer.replica.proposer.incarnation:
            raise self.violation(
                f"peer {start.peer} started task {attempt.task} (fencing token {attempt.fence}), but the attempt was "
                "assigned to another process of that peer, and an assignment does not survive a restart"
            )

    def end(self) -> None:
        for start in self._unconfirmed:
            raise self.violation(
                f"peer {start.peer} started task {start.attempt.task}, but no event shows that the task was assigned "
                "to it"
            )


class SuspectsIsolated(TaskEventChecker):
    trigger = CheckTrigger.STATE_CHANGE

    _losses: dict[TaskId, int] = {}
    """How many attempts each task has lost with a shared worker since it last suspended."""
    _losses_before: dict[tuple[TaskId, int], int] = {}
    """That number at the start of each attempt, by task and fencing token."""

    def on_task_event(self, event: TaskEvent) -> None:
        if event.kind == "handed_back" and event.detail == WORKER_LOST:
            self._losses[event.task] = self._losses.get(event.task, 0) + 1
        elif event.kind == "suspended" and self._has_advanced(event.fence):
            self._losses.pop(event.task, None)
        elif event.state is State.RUNNING:
            self._losses_before.setdefault((event.task, event.fence), self._losses.get(event.task, 0))

    def _has_advanced(self, fence: int) -> bool:
        """Return whether a suspended attempt ran as far as it could, instead of being stopped by a deploy."""
        observed = self.world.workflows.attempts.get(fence)
        outcome = None if observed is None else observed.outcome
        return isinstance(outcome, Suspend) and outcome.hold not in (*RETRIED_HOLDS, "changed_call")

    def end(self) -> None:
        for start in self.world.started_attempts:
            attempt = start.attempt
            losses = self._losses_before.get((attempt.task, attempt.fence), 0)
            sizes = (0, 2, 1) if attempt.handler == ASYNC_WORKFLOW else (0, 1)  # See `SimWorkers.start`.
            if attempt.group_size != sizes[min(losses, len(sizes) - 1)]:
                raise self.violation(
                    f"peer {start.peer} ran task {attempt.task} (fencing token {attempt.fence}) with "
                    f"group size {attempt.group_size} after {losses} lost workers"
                )


class HandlersStopped(Checker):
    trigger = CheckTrigger.STATE_CHANGE

    def step(self, host: SimHost) -> None:
        peer = host.peer
        work = host.work
        if peer is None or not isinstance(work, SimWorkers) or not work.running:
            return
        for (task, fence), attempt in work.running.items():
            if attempt.on_partition != "stop":
                continue  # This task is allowed to keep running during a network partition.
            record = peer.machine.tasks.get(task)
            if record is None or record.state is not State.RUNNING or record.fence != fence:
                raise self.violation(
                    f"peer {host.id} did not cancel the handler of task {task} when fencing token {fence} was revoked"
                )


class NoOverlap(Checker):
    trigger = CheckTrigger.STATE_CHANGE

    _claims: dict[int, TaskEvent] = {}
    """The claims of the attempts that have not finished and whose peer still has its session, by fencing token."""
    _started: set[int] = set()
    _limits: dict[tuple[str, str], int] = {}
    """The highest concurrency limit that any task has given to each throttle."""

    def step(self, _host: SimHost) -> None:
        self._started.update([start.attempt.fence for start in self.unread(self.world.started_attempts)])
        self._started.difference_update([end.fence for end in self.unread(self.world.finished_attempts)])
        for _, _, event in self.event_log.new:
            if isinstance(event, SessionEvent) and event.kind in ("closed", "expired", "replaced"):
                self._claims = {fence: claim for fence, claim in self._claims.items() if claim.peer != event.peer}
            elif isinstance(event, TaskEvent):
                self._on_task_event(event)

    def _on_task_event(self, event: TaskEvent) -> None:
        task = event.record
        throttle = key_of(event.record)
        if throttle is not None and task.throttle is not None:
            self._limits[throttle] = max(self._limits.get(throttle, 0), task.throttle.running or 1 << 60)
        if event.kind != "running":
            return
        running = [self._claims[fence].record for fence in self._started if fence in self._claims]
        self._claims[event.fence] = event
        revoked = [other for other in running if other.id == task.id or other.state is not State.RUNNING]
        key = unique_key_of(task)
        if any(other.id == task.id or (key and unique_key_of(other) == key) for other in revoked):
            raise self.violation(f"task {task.id} was claimed while the handler that it replaces was running")
        if throttle is None:
            return
        sharing = [other for other in running if key_of(other) == throttle]
        # `ThrottlesEnforced` reports a limit that the current attempts exceed by themselves.
        current = sum([other.state is State.RUNNING for other in sharing])
        if current < self._limits[throttle] <= len(sharing):
            raise self.violation(f"task {task.id} was claimed while running handlers filled its throttle")


class HandlersWarned(Checker):
    trigger = CheckTrigger.PERIODIC

    _valid_sessions: dict[str, tuple[int, int]] = {}
    """The hosts whose session was valid at the last check.

    Each maps to its process's boot ID and the number of times its handlers had been notified of a lost session.
    """

    def step(self, host: SimHost) -> None:
        peer = host.peer
        work = host.work
        if peer is None or not isinstance(work, SimWorkers):
            return
        if peer.proctor.trusted(host.clock.monotonic()):
            self._valid_sessions[host.id] = (host.boot_id, work.lease_losses)
            return
        before = self._valid_sessions.pop(host.id, None)
        has_stopped = peer.replica.closing and not work.running  # It has ended its handlers and closed its session.
        if before == (host.boot_id, work.lease_losses) and not has_stopped:
            raise self.violation(f"peer {host.id} lost its session, but did not notify its handlers")
