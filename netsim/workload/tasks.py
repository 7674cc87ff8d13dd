"""A simulated client that submits, cancels, retries or reads tasks, and keeps a history of its requests.

A submission with an unknown outcome is resent with the same idempotency key.
"""

from functools import partial
from typing import Literal

from quorate.consensus.protocol.commands import Cancel, Done, Outcome, Refused
from quorate.netsim.checkers.core.client_record import ClientHistoryEntry, HistoryValue, ObservedRead
from quorate.netsim.linearizability.history import EventType
from quorate.netsim.scenario.scenario import TaskFlow
from quorate.netsim.workload.base import Connection, SimClient
from quorate.netsim.workload.dags import build_tasks
from quorate.scheduling.model.task import TaskId

SLACK_S = 1.0
"""How long a client waits beyond the request deadline, to allow for clock drift."""
MAX_TRIES = 100
"""Maximum number of times that a client sends one submission. The limit applies only after the workload has ended."""
PERMANENT_REJECTIONS = ("key_reused", "unknown_dependency", "too_large")
UNANSWERED = "requests are unanswered"


class TaskClient(SimClient):
    _resends = 0
    _awaited = 0
    """The number of the request whose response the client is waiting for, or 0."""

    def start(self) -> None:
        do = self.operation.do
        task = self.shared.accepted.get(self.key)
        if do == "submit":
            self.shared.submitted.setdefault(self.key, self.operation)
        if (task and self._resends) or (not task and do in ("cancel", "retry", "get")):
            return  # Another copy of the submission was acknowledged, or the task to act on never was.
        if (connection := self.connect()) is None:
            self._resend_later()
            return
        self._peer_id = connection.host.id
        self._awaited = number = self.shared.next_number("request")
        self.shared.pending[UNANSWERED] += 1
        self.world.after(self.world.conditions.deadline_s + SLACK_S, self._on_timeout, number)
        if do == "submit":
            self._submit(connection, number)
        elif task and do in ("cancel", "retry"):
            self._log(number, "invoke", task, do=do, key=self.key)
            if do == "cancel":
                connection.propose(Cancel(task), partial(self._on_outcome, number))
            else:
                connection.peer.retry(task, connection.deadline, connection.track(partial(self._on_outcome, number)))
        else:
            self._read(connection, number, task or TaskId(""))

    def _submit(self, connection: Connection, number: int) -> None:
        peer = connection.peer
        reply = connection.track(partial(self._on_outcome, number))
        at_ms = self.world.wall_start_ms + self.operation.at * 1000
        tasks = build_tasks(self.operation.flow or TaskFlow(), self.key, peer.new_id, at_ms)
        self._log(number, "invoke", tasks[0].id, do="submit", key=self.key)
        connection.request.ids = tuple(task.id for task in tasks)
        options = tasks[0].options
        if options is not None and (options.at_deadline == "cancel" or options.expires_in_ms or options.expires_at_ms):
            self.record.unmodelled_keys.add(self.key)
        peer.submit(connection.upload_arguments(tasks), connection.deadline, reply)

    def _read(self, connection: Connection, number: int, task: TaskId) -> None:
        peer = connection.peer
        do = self.operation.do
        self._log(number, "invoke", None, do=do, key=self.key)
        responses_before = len(self.record.responses)

        def find() -> HistoryValue:
            if do == "list":
                return tuple(peer.machine.tasks)
            return (task, "", 0) if (found := peer.find(task)) is None else (task, str(found.state), found.fence)

        def on_index(index: int | None) -> None:
            if index is None:
                self._finish(number, "fail", None, "no_quorum")
            elif self._finish(number, "ok", index if do == "read" else find(), "ok"):
                self.record.reads.append(ObservedRead(peer.id, responses_before, index, peer.machine.index))

        connection.read(on_index)

    def _on_outcome(self, number: int, outcome: Outcome, _index: int) -> None:
        if isinstance(outcome, Done):
            task = TaskId(outcome.value[0]) if self.operation.do == "submit" else None
            if self._finish(number, "ok", task, "done") and task:
                self.shared.accepted.setdefault(self.key, task)
        elif not isinstance(outcome, Refused):
            if self._finish(number, "info", None, "unknown"):
                self._resend_later()
        elif self._finish(number, "fail", outcome.reason, "refused"):
            if outcome.reason in PERMANENT_REJECTIONS:
                self.shared.rejected.add(self.key)
            else:
                self._resend_later()

    def _on_timeout(self, number: int) -> None:
        """Abandon a request whose peer crashed, froze or missed the deadline."""
        if self._finish(number, "info", None, "gone"):
            self._resend_later()

    def _resend_later(self) -> None:
        if self.operation.do == "submit" and (self.shared.is_running or self._resends < MAX_TRIES):
            self._resends += 1
            self.world.after(0.2 + self.rng.random() * 0.3, self.start)

    def _finish(self, number: int, kind: Literal["ok", "fail", "info"], value: HistoryValue, outcome: str) -> bool:
        """Record how a request ended. Return False instead if the client has stopped waiting for it."""
        if number != self._awaited:
            return False
        self._awaited = 0
        self.shared.pending[UNANSWERED] -= 1
        self._log(number, kind, value, outcome=outcome, detail=value if isinstance(value, str) else "")
        return True

    def _log(self, number: int, kind: EventType, value: HistoryValue, **fields: str) -> None:
        """Add an event to the client history, and to the trace with the given fields."""
        self.record.history.append(ClientHistoryEntry(number, kind, self.operation.do, self.key, value))
        event = "invoke" if kind == "invoke" else "response"
        self.world.record(event, self._peer_id, n=number, client=self.key, **fields)
