"""What an answer means (promises 1, 6, 7): done is there and stays, refused never happened, repeated is not doubled.

Laws:
- What was acknowledged is found on every peer whose state has come so far: at once, right after a restart or an
  installed snapshot, and at the end.
- Of a refused submission no task is ever accepted.
- A task is accepted once, and a key belongs to one task, in the log as in what clients are told.
"""

from quorate.consensus.peer import Peer
from quorate.consensus.protocol.commands import Done, Refused
from quorate.netsim.checkers.core.checker import CheckTrigger
from quorate.netsim.checkers.core.client_record import ClientRecord
from quorate.netsim.checkers.core.event_log import MergedEventLog
from quorate.netsim.checkers.core.progress import ProgressTracker
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import TaskId


class TaskDurability:
    name = "accepted_kept"
    trigger = CheckTrigger.STATE_CHANGE

    def __init__(self, world: World, progress: ProgressTracker, story: MergedEventLog, record: ClientRecord) -> None:
        self._world = world
        self._progress = progress
        self._event_log = story
        self._record = record
        self._read = 0
        self._accepted: dict[TaskId, int] = {}
        """The entry that accepted it, or the first that is known to have it."""
        self._unconfirmed: list[tuple[TaskId, int, str]] = []
        """Acknowledged by a process that died before it told of the entry: another has to. With that entry, and what
        to say if nobody does."""
        self._hosts_to_check: set[str] = set()

    def step(self, machine: SimHost) -> None:
        self._read_responses()
        if self._progress.current.restored:
            self._hosts_to_check.add(machine.id)
        if machine.id in self._hosts_to_check and machine.peer is not None and machine.peer.history_complete:
            self._hosts_to_check.discard(machine.id)
            self._check_peer(machine.peer)

    def _read_responses(self) -> None:
        told = self._record.responses
        if self._unconfirmed:
            self._recheck_unconfirmed()
        while self._read < len(told):
            asked = told[self._read]
            self._read += 1
            if asked.do == "submit" and isinstance(asked.outcome, Done):
                self._on_acknowledged(asked.key, asked.peer, asked.index, asked.outcome)

    def _on_acknowledged(self, key: str, peer: str, index: int, done: Done) -> None:
        for value in done.value:
            task = TaskId(value)
            entry = self._event_log.accepted.get(task)
            what = f"{peer} acknowledged {key!r} as {task} at {index}; no entry accepts it"
            if entry is None and index > self._event_log.last_index:
                self._unconfirmed.append((task, index, what))
            elif entry is None or 0 < index < entry:
                raise Violation(self.name, what)
            else:
                self._accepted[task] = entry

    def _recheck_unconfirmed(self) -> None:
        untold, self._unconfirmed = self._unconfirmed, []
        for task, index, what in untold:
            entry = self._event_log.accepted.get(task)
            if entry is not None and entry <= index:
                self._accepted[task] = entry
            elif index > self._event_log.last_index:
                self._unconfirmed.append((task, index, what))
            else:
                raise Violation(self.name, what)

    def _check_peer(self, peer: Peer) -> None:
        reached = peer.machine.index
        for task, entry in self._accepted.items():
            if entry <= reached and task not in self._record.purge_requested and peer.find(task) is None:
                raise Violation(self.name, f"task {task} was acknowledged and is gone on {peer.id}, at {reached}")

    def end(self) -> None:
        self._read_responses()
        for _, _, what in self._unconfirmed:
            raise Violation(self.name, what)
        for machine in self._world.live():
            assert machine.peer is not None
            self._check_peer(machine.peer)


class RejectedNeverApplied:
    name = "refused_never_applied"
    trigger = CheckTrigger.EVENTS

    def __init__(self, story: MergedEventLog, record: ClientRecord) -> None:
        self._event_log = story
        self._record = record
        self._read = 0
        self._rejected: dict[TaskId, str] = {}

    def step(self, machine: SimHost) -> None:  # noqa: ARG002 - clients and story are of all
        for at, event in self._event_log.tasks:
            if event.kind == "submitted" and event.task in self._rejected:
                self._raise(event.task, at)
        self._read_responses()

    def _read_responses(self) -> None:
        told = self._record.responses
        while self._read < len(told):
            asked = told[self._read]
            self._read += 1
            if not isinstance(asked.outcome, Refused):
                continue
            for task in asked.ids:
                self._rejected[task] = asked.outcome.reason
                if task in self._event_log.accepted:
                    self._raise(task, self._event_log.accepted[task])

    def _raise(self, task: TaskId, at: int) -> None:
        raise Violation(self.name, f"task {task} was refused ({self._rejected[task]}) and accepted in entry {at}")

    def end(self) -> None:
        self._read_responses()


class NoDuplicates:
    name = "never_doubled"
    trigger = CheckTrigger.EVENTS

    def __init__(self, story: MergedEventLog, record: ClientRecord) -> None:
        self._event_log = story
        self._record = record
        self._read = 0
        self._ids: set[TaskId] = set()
        self._keys: dict[tuple[str, str], TaskId] = {}
        self._returned: dict[str, str] = {}

    def step(self, machine: SimHost) -> None:  # noqa: ARG002 - the story is of all
        self._read_responses()
        for at, event in self._event_log.tasks:
            if event.kind != "submitted":
                continue
            if event.task in self._ids:
                raise Violation(self.name, f"entry {at} accepts task {event.task}, which was accepted before")
            self._ids.add(event.task)
            key = event.record.key
            if key in self._record.purged_keys:
                continue
            if key and self._keys.setdefault((event.namespace, key), event.task) != event.task:
                raise Violation(
                    self.name,
                    f"entry {at} accepts {event.task} under key {key!r} of {self._keys[event.namespace, key]}",
                )

    def _read_responses(self) -> None:
        told = self._record.responses
        while self._read < len(told):
            asked = told[self._read]
            self._read += 1
            if asked.key in self._record.purged_keys:
                continue
            if asked.do == "submit" and isinstance(asked.outcome, Done):
                first = self._returned.setdefault(asked.key, asked.outcome.value[0])
                if first != asked.outcome.value[0]:
                    raise Violation(self.name, f"key {asked.key} gave {first}, and later {asked.outcome.value[0]}")

    def end(self) -> None:
        self._read_responses()
