"""The blocking forms of the async resource classes. Each method has the signature and docstring of its async form."""

from typing import Any

from quorate.client.coordination.aio_barriers import AsyncBarrier
from quorate.client.coordination.votes import AsyncVoteHandle
from quorate.client.handle import Handle
from quorate.client.protocol.filters import DEFAULT_NAMESPACE
from quorate.client.resources.cluster import AsyncOperations
from quorate.client.resources.coordination import AsyncCoordination
from quorate.client.resources.kv import AsyncKeyValues
from quorate.client.resources.namespaces import AsyncConfigs, AsyncNamespaces
from quorate.client.resources.reconciliation import AsyncOutboxEntries, AsyncReconciliations
from quorate.client.resources.rollouts import AsyncRollouts
from quorate.client.resources.root import AsyncResources
from quorate.client.resources.schedules import AsyncSchedules
from quorate.client.resources.tasks import AsyncBulk, AsyncCheckpoints, AsyncDiagnostics
from quorate.client.runner import BlockingRunner, BlockingWrapper, blocking, iterating


class Barrier(BlockingWrapper[AsyncBarrier]):
    """A barrier, created by `client.barrier`. It is reusable, and several threads or asyncio tasks may share it.

    With `style="double"`, use it as a context manager: the participants wait for each other both when they enter the
    block and when they leave it. If the block raises an error, this participant leaves without waiting for the others.
    """

    wait = blocking(AsyncBarrier.wait)
    leave = blocking(AsyncBarrier.leave)
    __enter__ = blocking(AsyncBarrier.__aenter__)
    __exit__ = blocking(AsyncBarrier.__aexit__)
    info = blocking(AsyncBarrier.info)
    release = blocking(AsyncBarrier.release)


class VoteHandle(BlockingWrapper[AsyncVoteHandle]):
    """A reference to a named vote, created by `client.vote` (provisional)."""

    propose = blocking(AsyncVoteHandle.propose)
    cast = blocking(AsyncVoteHandle.cast)
    result = blocking(AsyncVoteHandle.result)
    info = blocking(AsyncVoteHandle.info)
    close = blocking(AsyncVoteHandle.close)


class Bulk(BlockingWrapper[AsyncBulk]):
    """Bulk actions, available as `client.bulk`.

    An action is not atomic: it succeeds or fails for each task separately. If a peer fails, the action resumes on
    another peer after the last reported task.
    """

    preview = blocking(AsyncBulk.preview)
    cancel = blocking(AsyncBulk.cancel)
    retry = blocking(AsyncBulk.retry)
    ready = blocking(AsyncBulk.ready)
    set_priority = blocking(AsyncBulk.set_priority)
    purge = blocking(AsyncBulk.purge)


class Checkpoints(BlockingWrapper[AsyncCheckpoints]):
    """The checkpoints of tasks, available as `client.checkpoints`."""

    list = blocking(AsyncCheckpoints.list)
    restore = blocking(AsyncCheckpoints.restore)


class Configs(BlockingWrapper[AsyncConfigs]):
    """Task configs, available as `client.configs` (provisional). Changes affect only later submissions."""

    set = blocking(AsyncConfigs.set)
    get = blocking(AsyncConfigs.get)
    delete = blocking(AsyncConfigs.delete)
    list = blocking(AsyncConfigs.list)


class Coordination(BlockingWrapper[AsyncCoordination]):
    """Lists of the locks, barriers and votes that are in use, available as `client.coordination`."""

    locks = iterating(AsyncCoordination.locks)
    barriers = iterating(AsyncCoordination.barriers)
    votes = iterating(AsyncCoordination.votes)


class Diagnostics(BlockingWrapper[AsyncDiagnostics]):
    """Details of how tasks run and fail, available as `client.diagnostics`."""

    timeline = blocking(AsyncDiagnostics.timeline)
    progress = blocking(AsyncDiagnostics.progress)
    placement = blocking(AsyncDiagnostics.placement)
    open_failures = blocking(AsyncDiagnostics.open_failures)


class KeyValues(BlockingWrapper[AsyncKeyValues]):
    """The key-value store for small shared JSON values, available as `client.kv`."""

    get = blocking(AsyncKeyValues.get)
    put = blocking(AsyncKeyValues.put)
    increment = blocking(AsyncKeyValues.increment)
    delete = blocking(AsyncKeyValues.delete)
    list = iterating(AsyncKeyValues.list)


class Namespaces(BlockingWrapper[AsyncNamespaces]):
    """Namespace (tenant) settings, available as `client.namespaces`."""

    get = blocking(AsyncNamespaces.get)
    set = blocking(AsyncNamespaces.set)
    reset = blocking(AsyncNamespaces.reset)
    list = iterating(AsyncNamespaces.list)


class Operations(BlockingWrapper[AsyncOperations]):
    """Cluster administration, available as `client.operations`."""

    shards = blocking(AsyncOperations.shards)
    add_member = blocking(AsyncOperations.add_member)
    remove_member = blocking(AsyncOperations.remove_member)
    pauses = blocking(AsyncOperations.pauses)
    breakers = blocking(AsyncOperations.breakers)
    reset_breaker = blocking(AsyncOperations.reset_breaker)
    transfer_leadership = blocking(AsyncOperations.transfer_leadership)
    raise_level = blocking(AsyncOperations.raise_level)
    erase = blocking(AsyncOperations.erase)
    erasure = blocking(AsyncOperations.erasure)
    drain = blocking(AsyncOperations.drain)
    reload = blocking(AsyncOperations.reload)
    backup = blocking(AsyncOperations.backup)
    create_join_token = blocking(AsyncOperations.create_join_token)
    join_tokens = blocking(AsyncOperations.join_tokens)
    revoke_join_token = blocking(AsyncOperations.revoke_join_token)
    revoke = blocking(AsyncOperations.revoke)
    revocations = blocking(AsyncOperations.revocations)
    delete_revocation = blocking(AsyncOperations.delete_revocation)
    failures = blocking(AsyncOperations.failures)


class OutboxEntries(BlockingWrapper[AsyncOutboxEntries]):
    """A peer's outbox, which stores submitted tasks while the peer has no quorum. Available as `client.outbox`.

    Each peer has its own outbox, so use a client with a single endpoint. A waiting entry is stored only on that peer's
    disk until the cluster accepts it.

    In a sharded cluster, the outbox also stores tasks for a shard that the peer cannot reach. `put` uses a peer of
    the client's `shard`, or else the first endpoint that responds. The other methods then use the peer that stored the
    latest entry.
    """

    put = blocking(AsyncOutboxEntries.put)
    list = blocking(AsyncOutboxEntries.list)
    get = blocking(AsyncOutboxEntries.get)
    delete = blocking(AsyncOutboxEntries.delete)


class Reconciliations(BlockingWrapper[AsyncReconciliations]):
    """Reconciliations and their conflicts, available as `client.reconciliations`.

    A reconciliation is one peer's upload of the task results that it produced on the minority side of a network
    partition. A conflict arises if the majority handled one of those tasks too.
    """

    list = blocking(AsyncReconciliations.list)
    pending_upload = blocking(AsyncReconciliations.pending_upload)
    get = blocking(AsyncReconciliations.get)
    conflicts = blocking(AsyncReconciliations.conflicts)
    conflict = blocking(AsyncReconciliations.conflict)
    resolve = blocking(AsyncReconciliations.resolve)


class Rollouts(BlockingWrapper[AsyncRollouts]):
    """Canary rollouts, available as `client.rollouts`."""

    start = blocking(AsyncRollouts.start)
    promote = blocking(AsyncRollouts.promote)
    rollback = blocking(AsyncRollouts.rollback)
    get = blocking(AsyncRollouts.get)
    delete = blocking(AsyncRollouts.delete)
    list = blocking(AsyncRollouts.list)


class Schedules(BlockingWrapper[AsyncSchedules]):
    """Recurring tasks, available as `client.schedules`."""

    set = blocking(AsyncSchedules.set)
    get = blocking(AsyncSchedules.get)
    list = blocking(AsyncSchedules.list)
    next = blocking(AsyncSchedules.next)
    pause = blocking(AsyncSchedules.pause)
    resume = blocking(AsyncSchedules.resume)

    def trigger(
        self, name: str, *, force: bool = False, key: str = "", namespace: str = DEFAULT_NAMESPACE
    ) -> Handle[Any] | None:
        """Run a schedule once, in addition to its regular occurrences.

        Args:
            name: Schedule name.
            force: Ignore the schedule's overlap policy.
            key: Idempotency key. Generated if omitted.
            namespace: Namespace of the schedule.

        Returns:
            The new task's handle, or None if the run is queued behind an earlier one.

        Raises:
            NotFoundError: The schedule does not exist.
            ConflictError: The overlap policy is "skip" and an earlier run has not finished.
        """
        handle = self._runner.run(lambda _: self._target.trigger(name, force=force, key=key, namespace=namespace))
        return None if handle is None else Handle(self._runner, handle.id, handle.key)

    delete = blocking(AsyncSchedules.delete)


class Resources(BlockingWrapper[AsyncResources]):
    """The client methods for inspecting and managing tasks, the cluster and its resources."""

    def __init__(self, runner: BlockingRunner) -> None:
        super().__init__(runner, target := AsyncResources(runner.core))
        self.bulk = Bulk(runner, target.bulk)
        """Actions on all tasks that match a filter."""
        self.checkpoints = Checkpoints(runner, target.checkpoints)
        """The checkpoints that tasks have saved."""
        self.configs = Configs(runner, target.configs)
        """Task configs, which are named sets of default options (provisional)."""
        self.coordination = Coordination(runner, target.coordination)
        """Lists of the locks, barriers and votes that are in use."""
        self.diagnostics = Diagnostics(runner, target.diagnostics)
        """The timeline, progress and placement of a task, and the open failures."""
        self.kv = KeyValues(runner, target.kv)
        """The key-value store."""
        self.namespaces = Namespaces(runner, target.namespaces)
        """The weights and quotas of namespaces."""
        self.operations = Operations(runner, target.operations)
        """Cluster administration: members, shards, circuit breakers, draining, backups and credentials."""
        self.outbox = OutboxEntries(runner, target.outbox)
        """A peer's outbox, which stores submissions while the peer has no quorum."""
        self.reconciliations = Reconciliations(runner, target.reconciliations)
        """The results and conflicts of work that was done on the minority side of a network partition."""
        self.rollouts = Rollouts(runner, target.rollouts)
        """Canary rollouts."""
        self.schedules = Schedules(runner, target.schedules)
        """Cron and interval schedules."""

    tasks = iterating(AsyncResources.tasks)
    count = blocking(AsyncResources.count)
    logs = iterating(AsyncResources.logs)
    why = blocking(AsyncResources.why)
    signal = blocking(AsyncResources.signal)
    read = blocking(AsyncResources.read)
    read_all = blocking(AsyncResources.read_all)
    update = blocking(AsyncResources.update)
    journal = iterating(AsyncResources.journal)
    ready = blocking(AsyncResources.ready)
    cancel = blocking(AsyncResources.cancel)
    retry = blocking(AsyncResources.retry)
    events = iterating(AsyncResources.events)
    cluster = blocking(AsyncResources.cluster)
    pause = blocking(AsyncResources.pause)
    resume = blocking(AsyncResources.resume)
