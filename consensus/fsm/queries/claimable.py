"""The claimable tasks: the ready tasks that lack nothing but a free slot, counted for each pool of slots.

A task is claimable for a peer if the peer has its code and `class_blocking_reason` finds no obstacle. Only these tasks
make a peer plan, keep it from claiming other tasks in advance, and make the leader announce a commit at once. A task
that cannot run therefore costs nothing until its obstacle changes.

A *pool* is one peer's slots for either async or synchronous handlers. A peer *has the code* for a task if it has the
required version of the handler, and that version accepts the task's arguments. A *scope* names a set of ready tasks
that one change can affect, such as those of a namespace. A *class* is a scheduling class.

Invariants:

- The index is not replicated, and applying an entry never reads it.
- A scheduling class is evaluated when it gets its first task, and again only if the store reports a change in one of
  its scopes. The cost of an entry does not depend on the tasks and classes that it leaves alone.
- The counts are never too low. They are exact, except that a task counts for peers that lack its version or reject its
  arguments until `check_code` has examined it.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

from quorate.consensus.fsm.queries.routing import CHECK_BUDGET_BYTES, CHECK_OVERHEAD_BYTES, ArgumentRouter
from quorate.consensus.fsm.records.sort_keys import seq_in, start_key
from quorate.consensus.fsm.records.sorted_index import Counts
from quorate.consensus.fsm.resources import breakers, namespaces, pauses
from quorate.consensus.fsm.store.capacity import NO_FREE_PEER, SlotPool, pool_of
from quorate.consensus.fsm.store.changes import RESOURCES_SCOPE, Scope
from quorate.consensus.fsm.store.ready_queue import ClassSelection, SchedulingClass
from quorate.consensus.fsm.store.store import READY, Store
from quorate.consensus.fsm.store.versions import handler_rollout
from quorate.consensus.fsm.tasks.eligibility import class_blocking_reason
from quorate.scheduling.model.task import NewTask, Task

MIN_CHECK_BYTES = 256
"""Each task uses at least this much of the budget of `check_code`, because it may have to be unpacked."""


@dataclass(slots=True)
class CodeChecks:
    """Which peers lack the code for which tasks, in a class whose tasks can need different code.

    A class can be too large to check at once, so `check_code` scans it in the order of its sort keys, over many calls.
    `next_key` is the position of that scan. A new task can sort before that position, for example because it has a
    higher priority, and the scan never goes back. Such a task is therefore listed in `arrivals`, as is every task that
    arrives after the scan has ended.
    """

    next_key: int | None
    """The tasks from this sort key on are unchecked. It is None once the scan has reached the end of the class."""
    arrivals: dict[int, None] = field(default_factory=dict)
    """The sort keys of the unchecked tasks that the scan will not reach, because it has passed them or has ended."""
    lacking: dict[int, tuple[str, ...]] = field(default_factory=dict)
    """The peers that lack the code for each checked task, if any do."""
    lacking_counts: Counts[str] = field(default_factory=Counts)

    @property
    def is_complete(self) -> bool:
        return self.next_key is None and not self.arrivals

    def add(self, key: int) -> None:
        """Note a new task of the class. It needs an entry in `arrivals` only if the scan will not reach it."""
        if self.next_key is None or key < self.next_key:
            self.arrivals[key] = None

    def remove(self, key: int) -> None:
        self.arrivals.pop(key, None)
        for peer in self.lacking.pop(key, ()):
            self.lacking_counts.adjust(peer, -1)

    def record(self, key: int, lacking: tuple[str, ...]) -> None:
        """Store which peers lack the code for a task that has just been checked."""
        if lacking:
            self.lacking[key] = lacking
        for peer in lacking:
            self.lacking_counts.adjust(peer, 1)

    def take_unchecked(self, task_class: SchedulingClass) -> Iterator[int]:
        """Yield the sort keys of the unchecked tasks: first those that the scan has missed, then the rest of the scan.

        For example, if `next_key` is 50 and tasks with the keys 20 and 70 arrive, 20 comes from `arrivals`, and the
        scan finds 70 in the class. Each key counts as checked once it has been yielded. The caller may stop at any key,
        and the next call continues after it.
        """
        while self.arrivals:
            yield self.arrivals.popitem()[0]
        if self.next_key is not None:
            for key in task_class.keys.irange(self.next_key, None):
                self.next_key = key + 1
                yield key
            self.next_key = None


@dataclass(slots=True)
class ClassStatus:
    """What the index knows about a scheduling class that has tasks."""

    code: CodeChecks | None
    pools: tuple[SlotPool, ...] = ()
    """The pools whose peers have the handler and no obstacle."""
    awaited: frozenset[Scope] = frozenset()
    """The quota or the resources that running attempts must release before the class can start on further peers."""
    scopes: tuple[Scope, ...] = ()
    """The scopes in which a change can alter `pools` or `awaited`."""
    counts: dict[SlotPool, int] = field(default_factory=dict)
    """The share of this class in `ClaimableTasks.counts`."""


class ClaimableTasks:
    """Keeps the counts up to date from the changes that the store and the ready queue have recorded."""

    def __init__(self, store: Store, router: ArgumentRouter) -> None:
        self._store = store
        self._router = router
        self.counts: Counts[SlotPool] = Counts()
        """The number of claimable tasks for each pool that has any. A task counts for every pool that it could use."""
        self.has_news = False
        """Whether the leader must announce the commit of the last entry at once.

        It must if the entry has changed the claimable tasks of a pool that still has some, or if a class has begun to
        wait for a quota or resources that running attempts hold.
        """
        self.check_count = 0
        """The number of calls of `check_code`, which tells a reader that `counts` may have changed without an entry."""
        self.candidates = ClassSelection()
        """The classes that a planner must consider: those that are claimable or wait for resources."""
        self.unchecked: dict[SchedulingClass, CodeChecks] = {}
        """The classes for which `check_code` has work."""
        self._statuses: dict[SchedulingClass, ClassStatus] = {}
        self._by_scope: dict[Scope, dict[SchedulingClass, None]] = {}
        """The classes that a change in each scope can affect."""
        self._awaited: Counts[Scope] = Counts()
        """The number of classes that wait for each namespace's quota, and for resources."""
        self._changed_pools: set[SlotPool] = set()
        """The pools whose claimable tasks have changed, from which `update` computes `has_news`."""
        for task_class in store.ready.list_classes():
            self._evaluate(task_class)
        self._forget_changes()

    def update(self) -> None:
        """Update the counts of claimable tasks for the log entry that has just been applied.

        Also set `has_news`, which says whether the leader must announce the commit of that entry at once.
        """
        store = self._store
        statuses = self._statuses
        added = store.ready.added
        removed = store.ready.removed
        self.has_news = False
        # Every scope in `changes.code` is also in `changes.obstacles`, so it needs no test of its own.
        if not (added or removed or store.changes.obstacles):
            return
        self._changed_pools.clear()
        # A class's `code` records which peers lack the code for each task. It is None if all tasks need the same code.
        for key, task_class in removed.items():
            if (code := statuses[task_class].code) is not None:
                code.remove(key)
        for key, task_class in added.items():
            # A class that was empty has no status yet. `_resize` creates one, whose scan covers all of its tasks.
            if (status := statuses.get(task_class)) is not None and status.code is not None:
                status.code.add(key)
        for task_class in dict.fromkeys([*removed.values(), *added.values()]):
            self._resize(task_class)
        for task_class in self._list_classes_in(store.changes.code):
            # A session or a rollout has changed, so the earlier checks are outdated and the scan starts again.
            statuses[task_class].code = self._begin_code_checks(task_class)
        for task_class in self._list_classes_in(store.changes.obstacles):
            self._evaluate(task_class)
        self.has_news |= not self._changed_pools.isdisjoint(self.counts)
        self._forget_changes()

    def check_code(self) -> None:
        """Examine the versions and arguments of a bounded number of unchecked tasks.

        A task then no longer counts for the peers that lack its code. The peer calls this between log entries, for as
        long as `unchecked` is not empty.
        """
        self.check_count += 1
        budget = CHECK_BUDGET_BYTES
        while self.unchecked and budget > 0:
            task_class, checks = next(iter(self.unchecked.items()))
            # The arguments matter only if the handler's signature differs between peers or versions.
            reads_arguments = self._router.is_mixed(task_class.handler)
            for sort_key in checks.take_unchecked(task_class):
                task = self._store.by_seq[seq_in(sort_key)]
                peers_with_code = self._router.sessions_for(task)
                peers_without_code = [peer for peer in self._store.sessions.records if peer not in peers_with_code]
                checks.record(sort_key, lacking=tuple(peers_without_code))
                # Checking only the version costs the same for every task. Checking the arguments depends on their size.
                argument_bytes = len(task.current_args) if reads_arguments else 0
                budget -= max(MIN_CHECK_BYTES, CHECK_OVERHEAD_BYTES + argument_bytes)
                if budget <= 0:
                    break
            self._count(task_class, self._statuses[task_class])

    def pools_of(self, task: Task) -> Iterable[SlotPool]:
        """Return the pools that can claim an unfinished task. It has none unless it is in the ready queue."""
        task_class = self._store.ready.find_class(task) if task.state is READY else None
        if task_class is None:
            return ()
        status = self._statuses[task_class]
        # `status.code.lacking` maps the sort key of a checked task to the peers that do not have the code for it.
        lacking = () if status.code is None else status.code.lacking.get(start_key(task), ())
        return [pool for pool in status.pools if pool.peer not in lacking] if lacking else status.pools

    def is_held_back(self, task: Task | NewTask) -> bool:
        """Return whether a quota, a circuit breaker or a pause is holding back the tasks that are like `task`.

        A peer must not claim such a task in advance, which means before the task is in the ready queue, for example
        together with its submission. The obstacle may be gone when the claim is applied, and the task would then
        overtake those that have been waiting.
        """
        store = self._store
        # `_awaited` contains a namespace while some of its ready tasks wait for its quota.
        if self._awaited and ("namespace", task.namespace) in self._awaited:
            return True
        if store.breaker_index.tripped and breakers.blocks(store, "handler", task.handler):
            return True
        if not store.pauses.records:
            return False
        scopes = pauses.pause_scopes(task.namespace, task.queue, task.handler)
        return not store.pauses.records.keys().isdisjoint(scopes)

    def is_awaited(self, running: Task) -> bool:
        """Return whether the end of an attempt can make other ready tasks claimable.

        It can if the attempt holds a throttle, uses a namespace's quota or resources for which other tasks wait
        (`_awaited`), or is a trial run of a half-open circuit breaker.
        """
        if running.throttle is not None or ("namespace", running.namespace) in self._awaited:
            return True
        if running.options is not None and running.options.requires and RESOURCES_SCOPE in self._awaited:
            return True
        return breakers.is_probe(self._store, running)

    def _forget_changes(self) -> None:
        self._store.ready.forget_changes()
        self._store.changes.clear()

    def _list_classes_in(self, scopes: Iterable[Scope]) -> Iterable[SchedulingClass]:
        return {task_class: None for scope in scopes for task_class in self._by_scope.get(scope, ())}

    def _resize(self, task_class: SchedulingClass) -> None:
        """Update a class that has gained or lost tasks. A new class is evaluated, and an empty one is forgotten."""
        status = self._statuses.get(task_class)
        if status is None:
            self._evaluate(task_class)
            return
        self._changed_pools.update(status.counts)  # The tasks are different even if their number is the same.
        if not task_class.keys.head:
            # The class is empty. Remove it from the indexes, so that no change has it evaluated again.
            self._set_obstacles(task_class, status, pools=(), awaited=frozenset(), scopes=())
            del self._statuses[task_class]
        elif status.code is None and task_class.may_be_pinned:
            # Until now, all tasks of the class needed the same code. It has gained a started workflow, which keeps its
            # version, so `check_code` must examine the tasks one by one.
            status.code = self._begin_code_checks(task_class)
        self._count(task_class, status)

    def _begin_code_checks(self, task_class: SchedulingClass) -> CodeChecks | None:
        """Return a new `check_code` scan that starts at a class's first task, or None if all tasks need the same code.

        Tasks can need different code if the class has had a started workflow, which keeps its version, if a rollout
        selects a version for each task, or if the handler has several signatures that accept different arguments.
        """
        store = self._store
        handler = task_class.handler
        can_differ = task_class.may_be_pinned or handler_rollout(store, handler) or self._router.is_mixed(handler)
        return CodeChecks(task_class.keys.head[0]) if can_differ else None

    def _evaluate(self, task_class: SchedulingClass) -> None:
        """Find and store the pools in which the tasks of a class can start, and update the counts.

        The tasks of a class have the same obstacles, so the first one stands for all. `awaited` collects the obstacles
        that the end of a running attempt can remove: the namespace's quota, and resources that other tasks are using
        (`NO_FREE_PEER`).
        """
        store = self._store
        handler = task_class.handler
        status = self._statuses.get(task_class)
        if status is None:
            status = self._statuses[task_class] = ClassStatus(self._begin_code_checks(task_class))
        task = store.by_seq[seq_in(task_class.keys.head[0])]
        pools: list[SlotPool] = []
        awaited: set[Scope] = set()
        for session in store.sessions.records.values():
            if handler not in session.info.handlers:
                continue
            reason = class_blocking_reason(store, task, session)
            if not reason:
                pools.append(pool_of(store, session, handler))
            elif reason == namespaces.QUOTA:
                awaited.add(("namespace", task.namespace))
            elif reason == NO_FREE_PEER:
                awaited.add(RESOURCES_SCOPE)
        # A change in any of these scopes causes a new evaluation. They are the same scopes that a pause can name.
        scopes = pauses.pause_scopes(task.namespace, task.queue, handler)
        # Freed resources can unblock a class that waits for them, and taken ones can block a class that can start now.
        if RESOURCES_SCOPE in awaited or (pools and task.options is not None and task.options.requires):
            scopes += (RESOURCES_SCOPE,)
        self._set_obstacles(task_class, status, tuple(pools), frozenset(awaited), scopes)
        self._count(task_class, status)

    def _set_obstacles(
        self,
        task_class: SchedulingClass,
        status: ClassStatus,
        pools: tuple[SlotPool, ...],
        awaited: frozenset[Scope],
        scopes: tuple[Scope, ...],
    ) -> None:
        """Store the result of evaluating a class, and index the class under the scopes that can change it.

        The class can run in `pools`. To run on further peers, it needs running attempts to release the quota or
        resources in `awaited`. A change in one of `scopes` can alter either. Empty values remove the class from
        `_awaited` and `_by_scope`. The caller must then update the counts with `_count`.
        """
        for scope in awaited ^ status.awaited:
            if scope in awaited:
                self._awaited.adjust(scope, 1)
                # The peers must learn at once that the end of a running attempt can now make this class claimable.
                self.has_news = True
            else:
                self._awaited.adjust(scope, -1)
        if scopes != status.scopes:
            for scope in status.scopes:
                del self._by_scope[scope][task_class]
                if not self._by_scope[scope]:
                    del self._by_scope[scope]
            for scope in scopes:
                self._by_scope.setdefault(scope, {})[task_class] = None
        status.pools = pools
        status.awaited = awaited
        status.scopes = scopes

    def _count(self, task_class: SchedulingClass, status: ClassStatus) -> None:
        """Count the claimable tasks of a class for each pool, and apply the difference to the totals in `counts`.

        A pool can claim all tasks of the class, except those for which its peer is known to lack the code. This also
        updates the class's membership in `candidates`, which a peer considers when it plans its claims, and in
        `unchecked`, which `check_code` has yet to examine.
        """
        size = len(task_class.keys)
        code = status.code
        lacking = {} if code is None else code.lacking_counts
        counts = {pool: count for pool in status.pools if (count := size - lacking.get(pool.peer, 0))}
        if counts != status.counts:
            for pool, count in status.counts.items():
                self.counts.adjust(pool, -count)
            for pool, count in counts.items():
                self.counts.adjust(pool, count)
            self._changed_pools.update(status.counts, counts)
            status.counts = counts
        # A class that waits for resources stays a candidate, so that a peer can reserve them for a starved task.
        self.candidates.include(task_class, bool(counts) or RESOURCES_SCOPE in status.awaited)
        # Checking code is pointless while no peer could start the tasks anyway.
        if code is not None and status.pools and not code.is_complete:
            self.unchecked[task_class] = code
        else:
            self.unchecked.pop(task_class, None)
