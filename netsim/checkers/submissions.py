"""Check the outcomes of submissions, including those with unique keys and debouncing.

Invariants:
- An acknowledged task exists on every peer that has applied its log entry, including after a snapshot install or
  the replay that follows a restart.
- No task of a rejected submission is ever accepted.
- A task is accepted once, and an idempotency key maps to one task, both in the log and in responses.
- After each log entry, at most one unfinished task has a given unique key, apart from a debounced task that waits
  for one that has started, and the next run of a workflow that waits for the failure handler of the previous one.
  A retried task does not count until it starts, and neither does a debounced task that is submitted behind it.
- A submission never returns a task that had finished before the submission was first sent.
- All responses to one idempotency key name the same task, even if that task belongs to another request.
- A debounced task starts with the arguments of the last submission that its client was told of.
"""

from collections.abc import Iterable

from quorate.consensus.peer import Peer
from quorate.consensus.protocol.commands import Done, Refused
from quorate.consensus.protocol.events import TaskEvent
from quorate.netsim.checkers.core.checker import Checker, LedgerChecker, TaskEventChecker
from quorate.netsim.checkers.core.client_record import ObservedRequest
from quorate.netsim.checkers.core.invariant import CheckTrigger
from quorate.netsim.checkers.core.ledger import LedgerEntry
from quorate.netsim.world.host import SimHost
from quorate.scheduling.model.task import TERMINAL_STATES, State, TaskId, TaskOptions


class TaskDurability(Checker):
    trigger = CheckTrigger.STATE_CHANGE

    _accepted: dict[TaskId, int] = {}
    """The log index at which each acknowledged task was accepted."""
    _unconfirmed: list[tuple[TaskId, int, ObservedRequest]] = []
    """Acknowledged tasks whose peer crashed before it emitted their `submitted` event, with the index in the response.

    Another peer must emit the event.
    """
    _hosts_to_check: set[str] = set()

    def step(self, host: SimHost) -> None:
        self._read_responses()
        if self.progress.current.restored and not host.is_temporary:
            self._hosts_to_check.add(host.id)
        if host.id not in self._hosts_to_check or host.peer is None:
            return
        # After a restart, the history can be ahead of the state, and lack a task that a later entry has retried.
        # Linearizable reads wait for that entry, and a proposal meets the retried task or a higher `lookup_floor`.
        has_replayed = host.peer.machine.index >= host.history.readable_index()
        if has_replayed and host.peer.replica.history_complete:
            self._hosts_to_check.discard(host.id)
            self._check_peer(host.peer)

    def _read_responses(self, *, is_final: bool = False) -> None:
        acknowledged = self._unconfirmed
        self._unconfirmed = []
        for request in self.unread(self.record.responses):
            if request.do == "submit" and isinstance(request.outcome, Done):
                acknowledged += [(TaskId(task), request.index, request) for task in request.outcome.value]
        for task, index, request in acknowledged:
            entry = self.event_log.accepted.get(task)
            if entry is None and index > self.event_log.last_index and not is_final:
                self._unconfirmed.append((task, index, request))
            elif entry is None or 0 < index < entry:
                raise self.violation(
                    f"peer {request.peer} acknowledged the submission with key {request.key!r} as task {task} at log "
                    f"index {index}, but the log does not contain the task at that index"
                )
            else:
                self._accepted[task] = entry

    def _check_peer(self, peer: Peer) -> None:
        reached = peer.machine.index
        for task, entry in self._accepted.items():
            if entry <= reached and task not in self.record.purge_requested and peer.find(task) is None:
                raise self.violation(
                    f"acknowledged task {task} is missing on peer {peer.id}, which has applied the log up to index "
                    f"{reached}"
                )

    def end(self) -> None:
        self._read_responses(is_final=True)
        for host in self.world.live():
            self._check_peer(host.live_peer)


class RejectedNeverApplied(Checker):
    trigger = CheckTrigger.EVENTS

    _rejected: dict[TaskId, str] = {}

    def step(self, _host: SimHost) -> None:
        self.end()

    def end(self) -> None:
        changed = [event.task for _, event in self.event_log.tasks]
        for request in self.unread(self.record.responses):
            if isinstance(request.outcome, Refused):
                self._rejected.update(dict.fromkeys(request.ids, request.outcome.reason))
                changed += request.ids
        for task in changed:
            if task in self._rejected and task in self.event_log.accepted:
                raise self.violation(
                    f"the client was told that task {task} was rejected ({self._rejected[task]}), but log entry "
                    f"{self.event_log.accepted[task]} accepts it"
                )


class NoDuplicates(TaskEventChecker):
    _ids: set[TaskId] = set()
    _keys: dict[tuple[str, str], TaskId] = {}
    _returned: dict[str, str] = {}

    def step(self, host: SimHost) -> None:
        self.end()
        super().step(host)

    def on_task_event(self, event: TaskEvent) -> None:
        if event.kind != "submitted":
            return
        if event.task in self._ids and event.task not in self.record.purge_requested:
            raise self.bad_entry(f"accepts task {event.task}, which was accepted before")
        self._ids.add(event.task)
        key = event.record.key
        if key and key not in self.record.purged_keys:
            first = self._keys.setdefault((event.namespace, key), event.task)
            if first != event.task:
                raise self.bad_entry(f"accepts task {event.task} with key {key!r}, which already belongs to {first}")

    def end(self) -> None:
        for request in self.unread(self.record.responses):
            key = request.key
            outcome = request.outcome
            if request.do == "submit" and isinstance(outcome, Done) and key not in self.record.purged_keys:
                first = self._returned.setdefault(key, outcome.value[0])
                if first != outcome.value[0]:
                    raise self.violation(f"the idempotency key {key} returned task {first}, then {outcome.value[0]}")


class UniqueWhilePending(LedgerChecker):
    _pending: dict[tuple[str, str, str], dict[TaskId, TaskEvent]] = {}
    _failing: set[TaskId] = set()
    """The tasks whose failure handler has been started."""
    _queued: set[TaskId] = set()
    """The tasks that may wait for their key, because of a retry."""
    _ended_at: dict[TaskId, int] = {}

    def read(self, entry: LedgerEntry) -> None:
        for event in entry.tasks:
            options = event.record.options
            if options is None or not options.unique_key:
                continue
            pending = self._pending.setdefault((event.namespace, event.handler, options.unique_key), {})
            if pending and self._may_queue(event, pending):
                self._queued.add(event.task)
            elif event.kind == "running" or event.state in TERMINAL_STATES:
                self._queued.discard(event.task)
            if event.kind == "failing":
                self._failing.add(event.task)
            if event.state in TERMINAL_STATES:
                self._failing.discard(event.task)
                pending.pop(event.task, None)
                self._ended_at[event.task] = entry.at
            else:
                pending[event.task] = event
                self._ended_at.pop(event.task, None)
        for (_, _, key), pending in self._pending.items():
            holders = [event for task, event in pending.items() if task not in self._queued]
            if len(holders) > 1 and not self._is_waiting_pair(*holders):
                raise self.violation(
                    f"after log entry {entry.at}, tasks {', '.join(pending)} all have the unique key {key!r}"
                )

    def end(self) -> None:
        first: dict[str, TaskId] = {}
        for key, task, sent_at, _, _ in self.record.unique_responses:
            if first.setdefault(key, task) != task and first[key] not in self.record.purge_requested:
                raise self.violation(f"the request {key!r} first returned task {first[key]} and later {task}")
            if self._ended_at.get(task, sent_at + 1) <= sent_at:
                raise self.violation(f"the request {key!r} returned task {task}, which had already finished")

    def _may_queue(self, event: TaskEvent, pending: Iterable[TaskId]) -> bool:
        if event.kind != "submitted":
            return event.kind == "retried"
        is_debounced = event.record.options is not None and event.record.options.debounce_ms > 0
        return is_debounced and not self._queued.isdisjoint(pending)

    def _is_waiting_pair(self, first: TaskEvent, second: TaskEvent, *others: TaskEvent) -> bool:
        """Return whether the second task is debounced or follows a failure handler, and waits for the first."""
        is_debounced = second.record.options is not None and second.record.options.debounce_ms > 0
        may_follow = (is_debounced and first.attempt > 0) or first.task in self._failing
        return may_follow and second.state is State.BLOCKED and not others


class DebounceEnforced(LedgerChecker):
    _starts: dict[TaskId, tuple[int, bytes]] = {}
    """The log index and the arguments of the first attempt of each debounced task."""

    def on_task_event(self, entry: LedgerEntry, event: TaskEvent) -> None:
        task = event.task
        options = event.record.options or TaskOptions()
        if not options.debounce_ms:
            return
        if event.kind == "running":
            self._starts.setdefault(task, (entry.at, event.record.args))
        elif event.kind == "withdrawn" and event.attempt == 1:
            del self._starts[task]

    def end(self) -> None:
        answered_at: dict[tuple[TaskId, bytes], int] = {}
        for response in self.record.unique_responses:
            answered_at.setdefault((response.task, response.args), response.answered_at)
        for key, task, sent_at, _, args in self.record.unique_responses:
            if task not in self._starts:
                continue
            started_at, used = self._starts[task]
            if used != args and min(started_at, answered_at.get((task, used), started_at)) <= sent_at:
                raise self.violation(f"task {task} ran with arguments that are older than the request {key!r}")
