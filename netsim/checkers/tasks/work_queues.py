"""Items of a worker pool's bag: done once each, held by one running attempt at a time, none lost.

Laws:
- On every state, what was put into a bag is what is done and what is still in it.
- Who holds an item runs; what is done stays done, and no worker is told twice of the same item that it is done.
- A pool that has ended as done has had every item worked on to its end by some attempt.
"""

from quorate.consensus.fsm import StateMachine as State
from quorate.consensus.fsm.records.groups import WorkItem
from quorate.netsim.checkers.core.checker import CheckTrigger
from quorate.netsim.checkers.core.event_log import MergedEventLog
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import State as TaskState
from quorate.scheduling.model.task import TaskId

RUNNING = TaskState.RUNNING


class WorkItemsOnce:
    name = "bag_once"
    trigger = CheckTrigger.STATE_CHANGE

    def __init__(self, world: World, story: MergedEventLog) -> None:
        self._world = world
        self._event_log = story
        self._pools: dict[TaskId, TaskId] = {}
        """Of each worker."""
        self._read = 0
        self._acknowledged: set[tuple[TaskId, int]] = set()
        """Items of which a worker was told that they are done."""
        self._held: dict[tuple[str, int, TaskId, int], tuple[TaskId, int]] = {}
        """By peer, its life, pool and number: the worker and fence that its state was last seen to give an item to."""

    def step(self, machine: SimHost) -> None:
        for _, event in self._event_log.tasks:
            if event.kind != "submitted":
                continue
            terms = event.record.options
            if terms is not None and terms.stage == "worker":
                self._pools[event.task] = TaskId(terms.group)
        if self._pools:
            self._check_acknowledgements()
            self._check_state(machine)

    def _check_acknowledgements(self) -> None:
        took = self._world.acknowledged_items
        while self._read < len(took):
            task, fence, item = took[self._read]
            self._read += 1
            address = (self._pools.get(task, TaskId("")), item)
            if address in self._acknowledged:
                raise Violation(
                    self.name, f"{task} is told under fence {fence} that item {item} is done, which was done before"
                )
            self._acknowledged.add(address)

    def _check_state(self, machine: SimHost) -> None:
        if machine.peer is None:
            return
        state = machine.peer.machine
        for group in dict.fromkeys(self._pools.values()):
            record = state.groups.get(group)
            if record is None or record.phase == "ended":
                continue
            bag = state.groups.work_queue(group)
            if record.items_done + len(bag) != record.items:
                raise Violation(
                    self.name,
                    f"{machine.id} tells {record.items_done} items of pool {group} done and has {len(bag)} of "
                    f"{record.items} in its bag",
                )
            for item in bag:
                self._check_holder(machine, state, item)
            holders = [item.worker for item in bag if item.worker]
            if len(holders) != len(set(holders)):
                raise Violation(self.name, f"on {machine.id} a worker of {group} holds two items")

    def _check_holder(self, machine: SimHost, state: State, item: WorkItem) -> None:
        peer, address = machine.id, (machine.id, machine.boot_id, item.group, item.number)
        before = self._held.pop(address, None)
        if before is not None and before[0] != item.worker:
            task = state.tasks.get(before[0])
            if task is not None and task.state is RUNNING and task.fence == before[1]:
                raise Violation(
                    self.name,
                    f"on {peer} item {item.number} of {item.group} goes to {item.worker or 'the bag'} while {task.id} "
                    f"works on it under fence {task.fence}",
                )
        if not item.worker:
            return
        task = state.tasks.get(item.worker)
        if task is None or task.state is not RUNNING:
            raise Violation(
                self.name, f"on {peer} item {item.number} of {item.group} is held by {item.worker}, not running"
            )
        self._held[address] = (task.id, task.fence)

    def end(self) -> None:
        self._check_acknowledgements()
        worked = {(self._pools.get(task), item) for task, _, item in self._world.processed_items}
        for machine in self._world.live():
            self._check_state(machine)
            assert machine.peer is not None
            for group in dict.fromkeys(self._pools.values()):
                record = machine.peer.machine.groups.get(group)
                if record is None or record.outcome != "done":
                    continue
                idle = [number for number in range(1, record.items + 1) if (group, number) not in worked]
                if idle:
                    raise Violation(self.name, f"pool {group} is done, and nobody has worked on its item {idle[0]}")
