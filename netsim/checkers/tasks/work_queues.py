"""Check that each item in a shared work queue is completed exactly once.

Invariants:
- On every replica, the items added equal the items completed plus the items still queued.
- An item is held by at most one attempt, and that attempt is running.
- The completion of an item is permanent and is acknowledged only once.
- If a worker pool (the group of tasks that consume one queue) succeeds, each of its items was fully processed by some
  attempt.
"""

from quorate.consensus.fsm import StateMachine
from quorate.consensus.fsm.records.groups import WorkItem
from quorate.netsim.checkers.core.checker import CheckTrigger
from quorate.netsim.checkers.core.event_log import MergedEventLog
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import State, TaskId


class WorkItemsOnce:
    name = "work_items_once"
    trigger = CheckTrigger.STATE_CHANGE

    def __init__(self, world: World, event_log: MergedEventLog) -> None:
        self._world = world
        self._event_log = event_log
        self._pools: dict[TaskId, TaskId] = {}
        """Maps each worker task to the task group whose work queue it consumes."""
        self._read = 0
        self._acknowledged: set[tuple[TaskId, int]] = set()
        """Items whose completion was acknowledged to a worker."""
        self._held: dict[tuple[str, int, TaskId, int], tuple[TaskId, int]] = {}
        """The worker task and fencing token that last held each queue item, by (peer, boot ID, group, item number)."""

    def step(self, host: SimHost) -> None:
        for _, event in self._event_log.tasks:
            if event.kind != "submitted":
                continue
            options = event.record.options
            if options is not None and options.stage == "worker":
                self._pools[event.task] = TaskId(options.group)
        if self._pools:
            self._check_acknowledgements()
            self._check_state(host)

    def _check_acknowledgements(self) -> None:
        acknowledged = self._world.acknowledged_items
        while self._read < len(acknowledged):
            task, fence, item = acknowledged[self._read]
            self._read += 1
            item_key = (self._pools.get(task, TaskId("")), item)
            if item_key in self._acknowledged:
                raise Violation(
                    self.name,
                    (f"worker {task} (fencing token {fence}) completed item {item}, which was already completed"),
                )
            self._acknowledged.add(item_key)

    def _check_state(self, host: SimHost) -> None:
        if host.peer is None:
            return
        state = host.peer.machine
        for group in dict.fromkeys(self._pools.values()):
            record = state.groups.get(group)
            if record is None or record.phase == "ended":
                continue
            queue = state.groups.work_queue(group)
            if record.items_done + len(queue) != record.items:
                raise Violation(
                    self.name,
                    (
                        f"peer {host.id} reports {record.items_done} completed and {len(queue)} queued "
                        f"items in the work queue of group {group}, but {record.items} were added"
                    ),
                )
            for item in queue:
                self._check_holder(host, state, item)
            holders = [item.worker for item in queue if item.worker]
            if len(holders) != len(set(holders)):
                raise Violation(
                    self.name, f"on peer {host.id}, a worker task of group {group} holds two work queue items at once"
                )

    def _check_holder(self, host: SimHost, state: StateMachine, item: WorkItem) -> None:
        peer, item_key = host.id, (host.id, host.boot_id, item.group, item.number)
        before = self._held.pop(item_key, None)
        if before is not None and before[0] != item.worker:
            task = state.tasks.get(before[0])
            if task is not None and task.state is State.RUNNING and task.fence == before[1]:
                raise Violation(
                    self.name,
                    (
                        f"on peer {peer}, work queue item {item.number} of group {item.group} moved to "
                        f"{item.worker or 'the queue'} while task {task.id} (fencing token {task.fence}) "
                        "was processing it"
                    ),
                )
        if not item.worker:
            return
        task = state.tasks.get(item.worker)
        if task is None or task.state is not State.RUNNING:
            raise Violation(
                self.name,
                (
                    f"on peer {peer}, work queue item {item.number} of group {item.group} is held by task "
                    f"{item.worker}, which is not running"
                ),
            )
        self._held[item_key] = (task.id, task.fence)

    def end(self) -> None:
        self._check_acknowledgements()
        processed = {(self._pools.get(task), item) for task, _, item in self._world.processed_items}
        for host in self._world.live():
            self._check_state(host)
            assert host.peer is not None
            for group in dict.fromkeys(self._pools.values()):
                record = host.peer.machine.groups.get(group)
                if record is None or record.outcome != "done":
                    continue
                unprocessed = [number for number in range(1, record.items + 1) if (group, number) not in processed]
                if unprocessed:
                    raise Violation(
                        self.name,
                        (
                            f"task group {group} succeeded, but item {unprocessed[0]} of its work queue was "
                            "never processed"
                        ),
                    )
