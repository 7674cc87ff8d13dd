"""Check that acknowledged submissions are durable and idempotent, and that rejected ones create no task.

Invariants:
- An acknowledged task exists on every peer that has applied its log entry, including after a restart or a snapshot
  install.
- No task of a rejected submission is ever accepted.
- A task is accepted once, and an idempotency key maps to one task, both in the log and in responses.
"""

from quorate.consensus.peer import Peer
from quorate.consensus.protocol.commands import Done, Refused
from quorate.netsim.checkers.core.checker import Checker, CheckTrigger
from quorate.netsim.checkers.core.client_record import ClientRecord
from quorate.netsim.checkers.core.event_log import MergedEventLog
from quorate.netsim.checkers.core.progress import ProgressTracker
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import TaskId


class TaskDurability(Checker):
    name = "task_durability"
    trigger = CheckTrigger.STATE_CHANGE

    def __init__(
        self, world: World, progress: ProgressTracker, event_log: MergedEventLog, record: ClientRecord
    ) -> None:
        self._world = world
        self._progress = progress
        self._event_log = event_log
        self._record = record
        self._read = 0
        self._accepted: dict[TaskId, int] = {}
        """The log index at which each acknowledged task was accepted."""
        self._unconfirmed: list[tuple[TaskId, int, str]] = []
        """Acknowledged tasks whose peer crashed before it emitted their `submitted` event.

        Each item is (task, log index, message). The message is raised as a violation if no other peer emits the event.
        """
        self._hosts_to_check: set[str] = set()

    def step(self, host: SimHost) -> None:
        self._read_responses()
        if self._progress.current.restored:
            self._hosts_to_check.add(host.id)
        if host.id in self._hosts_to_check and host.peer is not None and host.peer.replica.history_complete:
            self._hosts_to_check.discard(host.id)
            self._check_peer(host.peer)

    def _read_responses(self) -> None:
        responses = self._record.responses
        if self._unconfirmed:
            self._recheck_unconfirmed()
        while self._read < len(responses):
            request = responses[self._read]
            self._read += 1
            if request.do == "submit" and isinstance(request.outcome, Done):
                self._on_acknowledged(request.key, request.peer, request.index, request.outcome)

    def _on_acknowledged(self, key: str, peer: str, index: int, done: Done) -> None:
        for value in done.value:
            task = TaskId(value)
            entry = self._event_log.accepted.get(task)
            message = (
                f"peer {peer} acknowledged the submission with key {key!r} as task {task} at log index "
                f"{index}, but the log does not contain the task at that index"
            )
            if entry is None and index > self._event_log.last_index:
                self._unconfirmed.append((task, index, message))
            elif entry is None or 0 < index < entry:
                raise Violation(self.name, message)
            else:
                self._accepted[task] = entry

    def _recheck_unconfirmed(self) -> None:
        unconfirmed, self._unconfirmed = self._unconfirmed, []
        for task, index, message in unconfirmed:
            entry = self._event_log.accepted.get(task)
            if entry is not None and entry <= index:
                self._accepted[task] = entry
            elif index > self._event_log.last_index:
                self._unconfirmed.append((task, index, message))
            else:
                raise Violation(self.name, message)

    def _check_peer(self, peer: Peer) -> None:
        reached = peer.machine.index
        for task, entry in self._accepted.items():
            if entry <= reached and task not in self._record.purge_requested and peer.find(task) is None:
                raise Violation(
                    self.name,
                    (
                        f"acknowledged task {task} is missing on peer {peer.id}, which has applied the log up to "
                        f"index {reached}"
                    ),
                )

    def end(self) -> None:
        self._read_responses()
        for _, _, message in self._unconfirmed:
            raise Violation(self.name, message)
        for host in self._world.live():
            assert host.peer is not None
            self._check_peer(host.peer)


class RejectedNeverApplied(Checker):
    name = "rejected_never_applied"
    trigger = CheckTrigger.EVENTS

    def __init__(self, event_log: MergedEventLog, record: ClientRecord) -> None:
        self._event_log = event_log
        self._record = record
        self._read = 0
        self._rejected: dict[TaskId, str] = {}

    def step(self, host: SimHost) -> None:  # noqa: ARG002 - the check is cluster-wide
        for index, event in self._event_log.tasks:
            if event.kind == "submitted" and event.task in self._rejected:
                self._raise(event.task, index)
        self._read_responses()

    def _read_responses(self) -> None:
        responses = self._record.responses
        while self._read < len(responses):
            request = responses[self._read]
            self._read += 1
            if not isinstance(request.outcome, Refused):
                continue
            for task in request.ids:
                self._rejected[task] = request.outcome.reason
                if task in self._event_log.accepted:
                    self._raise(task, self._event_log.accepted[task])

    def _raise(self, task: TaskId, index: int) -> None:
        raise Violation(
            self.name,
            (
                f"the client was told that task {task} was rejected ({self._rejected[task]}), but log entry "
                f"{index} accepts it"
            ),
        )

    def end(self) -> None:
        self._read_responses()


class NoDuplicates(Checker):
    name = "no_duplicates"
    trigger = CheckTrigger.EVENTS

    def __init__(self, event_log: MergedEventLog, record: ClientRecord) -> None:
        self._event_log = event_log
        self._record = record
        self._read = 0
        self._ids: set[TaskId] = set()
        self._keys: dict[tuple[str, str], TaskId] = {}
        self._returned: dict[str, str] = {}

    def step(self, host: SimHost) -> None:  # noqa: ARG002 - the check is cluster-wide
        self._read_responses()
        for index, event in self._event_log.tasks:
            if event.kind != "submitted":
                continue
            if event.task in self._ids:
                raise Violation(self.name, f"log entry {index} accepts task {event.task}, which was accepted before")
            self._ids.add(event.task)
            key = event.record.key
            if key in self._record.purged_keys:
                continue
            if key and self._keys.setdefault((event.namespace, key), event.task) != event.task:
                raise Violation(
                    self.name,
                    (
                        f"log entry {index} accepts task {event.task} with key {key!r}, which already "
                        f"belongs to {self._keys[event.namespace, key]}"
                    ),
                )

    def _read_responses(self) -> None:
        responses = self._record.responses
        while self._read < len(responses):
            request = responses[self._read]
            self._read += 1
            if request.key in self._record.purged_keys:
                continue
            if request.do == "submit" and isinstance(request.outcome, Done):
                first = self._returned.setdefault(request.key, request.outcome.value[0])
                if first != request.outcome.value[0]:
                    raise Violation(
                        self.name,
                        (
                            f"submissions with the idempotency key {request.key} first returned task {first} "
                            f"and later task {request.outcome.value[0]}"
                        ),
                    )

    def end(self) -> None:
        self._read_responses()
