"""A simulated operator who acts on any recent task, whoever has submitted it and whatever state it is in."""

from collections.abc import Callable

from quorate.consensus.protocol.commands import Cancel, MakeReady, SendSignal, SetPriority
from quorate.netsim.scenario.operations import Intervention, InterventionParams
from quorate.netsim.workload.base import Connection
from quorate.netsim.workload.controls import ControlClient
from quorate.netsim.world.workflows import SIGNAL, UPDATE, WORKFLOWS
from quorate.scheduling.model.lifecycle import is_held
from quorate.scheduling.model.task import State, Task

RECENT_ENDED = 30
"""The operator chooses among the unfinished tasks, and this many of those that have ended last."""
BLIND_PROBABILITY = 0.2
"""The probability that the operator ignores which tasks suit the action."""
FIRST_SIGNAL = 1_000
"""The operator's signals count from here, so that they differ from those of the clients."""
SUITS: dict[Intervention, Callable[[Task], object]] = {
    "cancel": lambda task: not task.end_seq,
    "force": lambda task: not task.end_seq and task.handler in WORKFLOWS,
    "retry": lambda task: task.state is State.FAILED,
    "release": is_held,
    "prioritize": lambda task: not task.end_seq,
    "signal": lambda task: not task.end_seq and task.handler in WORKFLOWS,
    "purge": lambda task: task.end_seq and (task.archive or task.lineage or task.options),
}


class Operator(ControlClient):
    def start(self) -> None:
        if connection := self.connect():
            self.send(connection)

    def send(self, connection: Connection) -> None:
        peer = connection.peer
        params = self.operation.params_as(InterventionParams)
        ended = list(connection.host.history.latest_rows())[-RECENT_ENDED:]
        recent = [*peer.machine.tasks.values(), *ended]
        suitable = [] if self.rng.with_probability(BLIND_PROBABILITY) else list(filter(SUITS[params.action], recent))
        if recent:
            task = self.rng.choice(suitable or recent)
            self.world.record("control", peer.id, do="intervene", key=f"{params.action} to task {task.id}")
            self.record.unmodelled_keys.add(task.key)
            self.shared.disturbed_roots.add(task.lineage.root if task.lineage else task.id)
            self._act(connection, task, params)

    def _act(self, connection: Connection, task: Task, params: InterventionParams) -> None:
        match params.action:
            case "cancel" | "force":
                connection.propose(Cancel(task.id, force=params.action == "force"))
            case "retry":
                connection.peer.retry(task.id, connection.deadline, connection.track(), choice=params.choice)
            case "release":
                connection.propose(MakeReady(task.id, skip=self.rng.with_probability(0.3)))
            case "prioritize":
                connection.propose(SetPriority(task.id, self.rng.choice((-5, 0, 5, 50))))
            case "signal":
                value = b"%d" % (FIRST_SIGNAL + self.shared.next_number("signal"))
                connection.propose(SendSignal(task.id, self.rng.choice((SIGNAL, UPDATE)), value))
            case "purge":
                self.purge(connection, task.id)
