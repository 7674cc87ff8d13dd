"""Check the values that scripted workflows publish, each of which grows with the index of their actions.

Invariants:
- No value disappears, and one decreases only when a retry has rewound a saga or the whole workflow. One that changes
  gets a higher version than any value of its workflow had before, and one that does not change keeps its version.
  Only a restore or a recovery raises the version of an unchanged value.
- A value is committed before a later step starts, and no later than a later reply or the workflow's success.
- Code that has diverged publishes nothing. It sets a value that is lower than all others.
"""

from collections import Counter
from itertools import pairwise

import msgspec

from quorate.consensus.replica.keys import find_update
from quorate.netsim.checkers.core.checker import Checker
from quorate.netsim.checkers.core.invariant import CheckTrigger
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.workflows import PUBLISHED, PUBLISHED_SERVED, Published, read_published
from quorate.scheduling.model.journal import Replied
from quorate.scheduling.model.task import State, Task, TaskId


class PublishedInOrder(Checker):
    trigger = CheckTrigger.STATE_CHANGE

    _applied: int = 0
    _seen: dict[TaskId, list[dict[str, Published]]] = {}
    """The values and versions of each workflow. They are judged at the end, after the checkers for their causes."""
    _recovered_index: int = 0
    _before_recovery: set[tuple[TaskId, int]] = set()
    """The position in `_seen` of each workflow's last values before a restore or a recovery."""

    def step(self, host: SimHost) -> None:
        peer = host.live_peer
        log = self.world.workflows
        if peer.machine.index > self._applied:
            self._applied = peer.machine.index
            if (recovered_index := peer.machine._store.now.recovered_index) != self._recovered_index:
                self._recovered_index = recovered_index
                self._before_recovery.update((task, len(seen) - 1) for task, seen in self._seen.items())
            for task in filter(None, map(peer.machine.tasks.get, log.journals)):
                self._observe(task)
        for task_id, _, event in self.unread(log.appended) if peer.machine.index >= log.applied else ():
            if isinstance(event, Replied):
                self._check_reply(host, task_id, event.update_key)

    def _check_reply(self, host: SimHost, task_id: TaskId, key: str) -> None:
        """Read a reply and then the published values, as the caller of the update could at this moment."""
        task = host.live_peer.find(task_id)
        update = find_update(host.live_peer.replica, task_id, key)
        if task is None or update is None or update.state != "replied":
            return
        index = int(msgspec.json.decode(update.result, type=str).rpartition("/")[2])
        served = read_published(task).get(PUBLISHED_SERVED)
        if served is None or served.value < index:
            raise self.violation(f"workflow {task.id} replied in action {index}, but had only published {served}")

    def _observe(self, task: Task) -> None:
        seen = self._seen.setdefault(task.id, [{}])
        current = read_published(task)
        if current != seen[-1]:
            seen.append(current)

    def end(self) -> None:
        log = self.world.workflows
        for label in log.early_steps:
            raise self.violation(f"the step {label} started before the latest value of its workflow was committed")
        for execution in log.executions:
            task = self.world.find_on_leader(execution.task)
            if task is None:
                continue
            self._observe(task)
            final = read_published(task).get(PUBLISHED, Published(0, 0))
            if task.state is State.SUCCEEDED and final.value < execution.published:
                raise self.violation(f"workflow {task.id} succeeded without publishing {execution.published}")
        for task_id, seen in self._seen.items():
            if task_id in self.record.purge_requested:
                continue  # The retry of its parent may have given its ID to a new workflow.
            decreases = Counter[str]()
            for position, (old, new) in enumerate(pairwise(seen)):
                decreases.update([name for name in old.keys() & new.keys() if new[name].value < old[name].value])
                may_follow = _may_follow(old, new, is_recovered=(task_id, position) in self._before_recovery)
                if not may_follow or max(decreases.values(), default=0) > self._count_rewinds(task_id):
                    raise self.violation(f"workflow {task_id} published {old}, and then {new}")

    def _count_rewinds(self, task: TaskId) -> int:
        log = self.world.workflows
        sagas = [each.first for each in log.executions if each.task == task and each.script.is_saga]
        starts = max([key.starts for key in log.journals[task]], default=0)
        return starts + len({(each.started, each.rewinds) for each in sagas if each.rewinds})


def _may_follow(old: dict[str, Published], new: dict[str, Published], *, is_recovered: bool) -> bool:
    latest = max([each.version for each in old.values()], default=0)
    changed = {name: each for name, each in new.items() if each != old.get(name)}
    return old.keys() <= new.keys() and all(
        each.version > latest and (is_recovered or name not in old or each.value != old[name].value)
        for name, each in changed.items()
    )
