"""What an attempt staged comes about with its result, all of it, or not at all (promise 2).

Laws:
- The entry that commits a success accepts all tasks it staged and tells its events; an entry that does not, does none
  of it.
- In the end every peer keeps the value that the last success of a task put, and none of a task that has not succeeded.
"""

from quorate.consensus.protocol.commands import Finish, StageTasks
from quorate.netsim.checkers.core.ledger import Ledger, LedgerChecker, LedgerEntry
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.workers import result_of, value_key
from quorate.netsim.world.world import World
from quorate.scheduling.model.effects import CustomEvent, PutValue
from quorate.scheduling.model.task import State, TaskId


class AtomicEffects(LedgerChecker):
    name = "staged_whole"

    def __init__(self, world: World, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._world = world
        self._expected_values: dict[tuple[str, str], bytes | None] = {}
        """By (namespace, key): what the success of its task left there."""

    def read(self, line: LedgerEntry) -> None:
        for command in line.commands:
            if isinstance(command, Finish) and len(command.ops) > 1:
                self._check_finish(line, command)

    def _check_finish(self, line: LedgerEntry, finish: Finish) -> None:
        succeeded = any(
            event.task == finish.task and event.state is State.SUCCEEDED and event.fence == finish.fence
            for event in line.tasks
        )
        accepted = {event.task for event in line.tasks if event.kind == "submitted"}
        told = any(event.task == finish.task and event.kind == "event" for event in line.tasks)
        for op in finish.ops:
            if isinstance(op, StageTasks):
                self._check_staged_tasks(line.at, finish, [task.id for task in op.tasks], accepted, succeeded)
            elif isinstance(op, CustomEvent) and told is not succeeded:
                raise Violation(
                    self.name, f"entry {line.at}: {_describe(finish, succeeded)}, its event is told: {told}"
                )
            elif isinstance(op, PutValue) and op.key == value_key(finish.task):
                key = (op.namespace, op.key)
                self._expected_values[key] = result_of(finish.fence) if succeeded else self._expected_values.get(key)

    def _check_staged_tasks(
        self, at: int, finish: Finish, staged: list[TaskId], accepted: set[TaskId], succeeded: bool
    ) -> None:
        count = len(accepted.intersection(staged))
        if count != (len(staged) if succeeded else 0):
            raise Violation(
                self.name,
                f"entry {at}: {_describe(finish, succeeded)}, {count} of {len(staged)} staged tasks are accepted",
            )

    def end(self) -> None:
        for machine in self._world.live():
            assert machine.peer is not None
            for (namespace, key), value in self._expected_values.items():
                found = machine.peer.machine.kv.value(namespace, key)
                if (None if found is None else found.value) != value:
                    raise Violation(
                        self.name, f"{machine.id} keeps {found} under {key!r}; what was committed is {value!r}"
                    )


def _describe(finish: Finish, succeeded: bool) -> str:
    return f"{finish.task} {'succeeds' if succeeded else 'does not succeed'} under fence {finish.fence}"
