"""Check that a handler's staged side effects commit atomically with its result.

A handler can stage new tasks, custom events and key-value writes, which must take effect only if its attempt succeeds.

Invariants:
- A log entry that commits a success creates all staged tasks and emits all staged events. Any other entry does neither.
- At the end, every peer stores the value written by a task's last successful attempt, and no value from a task that
  never succeeded.
"""

from quorate.consensus.protocol.commands import Finish, StageTasks
from quorate.consensus.protocol.events import TaskEvent
from quorate.netsim.checkers.core.ledger import Ledger, LedgerChecker, LedgerEntry
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.workers import result_of, value_key
from quorate.netsim.world.world import World
from quorate.scheduling.model.effects import CustomEvent, PutValue
from quorate.scheduling.model.task import State, TaskId, unique_key_of


class AtomicEffects(LedgerChecker):
    name = "atomic_effects"

    def __init__(self, world: World, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._world = world
        self._expected_values: dict[tuple[str, str], bytes | None] = {}
        """The expected value for each (namespace, key)."""

    def read(self, entry: LedgerEntry) -> None:
        for command in entry.commands:
            if isinstance(command, Finish) and len(command.ops) > 1:
                self._check_finish(entry, command)

    def _check_finish(self, entry: LedgerEntry, finish: Finish) -> None:
        succeeded = any(
            event.task == finish.task and event.fence == finish.fence and _is_success(event) for event in entry.tasks
        )
        accepted = {event.task for event in entry.tasks if event.kind == "submitted"}
        emitted = any(event.task == finish.task and event.kind == "event" for event in entry.tasks)
        for op in finish.ops:
            if isinstance(op, StageTasks):
                # A task with a key may be a duplicate, which a success does not create.
                staged = [task.id for task in op.tasks if task.id in accepted or not (task.key or unique_key_of(task))]
                self._check_staged_tasks(entry.at, finish, staged, accepted, succeeded)
            elif isinstance(op, CustomEvent) and emitted is not succeeded:
                raise Violation(
                    self.name,
                    (
                        f"log entry {entry.at} is not atomic: {_describe(finish, succeeded)}, but the "
                        "handler's custom event, which must be emitted if and only if the task succeeds, "
                        f"was {('emitted' if emitted else 'not emitted')}"
                    ),
                )
            elif isinstance(op, PutValue) and op.key == value_key(finish.task):
                key = (op.namespace, op.key)
                self._expected_values[key] = result_of(finish.fence) if succeeded else self._expected_values.get(key)

    def _check_staged_tasks(
        self, index: int, finish: Finish, staged: list[TaskId], accepted: set[TaskId], succeeded: bool
    ) -> None:
        count = len(accepted.intersection(staged))
        if count != (len(staged) if succeeded else 0):
            raise Violation(
                self.name,
                (
                    f"log entry {index} is not atomic: {_describe(finish, succeeded)}, but {count} of the "
                    f"{len(staged)} child tasks were created; a success must create all of them, and a "
                    "failure none"
                ),
            )

    def end(self) -> None:
        for host in self._world.live():
            assert host.peer is not None
            for (namespace, key), value in self._expected_values.items():
                found = host.peer.machine.kv.value(namespace, key)
                if (None if found is None else found.value) != value:
                    raise Violation(
                        self.name,
                        (f"peer {host.id} stores {found} under {key!r}, but the committed value is {value!r}"),
                    )


def _is_success(event: TaskEvent) -> bool:
    """Return whether an attempt succeeded. If it ran the failure handler, its task has failed nevertheless."""
    runtime = event.record.runtime
    is_handled = event.state is State.FAILED and runtime is not None and runtime.handled is not None
    return event.state is State.SUCCEEDED or is_handled


def _describe(finish: Finish, succeeded: bool) -> str:
    return f"task {finish.task} {('succeeds' if succeeded else 'does not succeed')} under fencing token {finish.fence}"
