"""The resource methods and accessors that are available directly on a client."""

from quorate.client.resources.cluster import AsyncClusterMethods, AsyncOperations
from quorate.client.resources.coordination import AsyncCoordination
from quorate.client.resources.kv import AsyncKeyValues
from quorate.client.resources.namespaces import AsyncConfigs, AsyncNamespaces
from quorate.client.resources.reconciliation import AsyncOutboxEntries, AsyncReconciliations
from quorate.client.resources.rollouts import AsyncRollouts
from quorate.client.resources.schedules import AsyncSchedules
from quorate.client.resources.tasks import AsyncBulk, AsyncCheckpoints, AsyncDiagnostics, AsyncTaskMethods


class AsyncResources(AsyncTaskMethods, AsyncClusterMethods):
    """The client methods for inspecting and managing tasks, the cluster and its resources."""

    @property
    def bulk(self) -> AsyncBulk:
        """Actions on all tasks that match a filter."""
        return AsyncBulk(self._core)

    @property
    def checkpoints(self) -> AsyncCheckpoints:
        """The checkpoints that tasks have saved."""
        return AsyncCheckpoints(self._core)

    @property
    def configs(self) -> AsyncConfigs:
        """Task configs, which are named sets of default options."""
        return AsyncConfigs(self._core)

    @property
    def coordination(self) -> AsyncCoordination:
        """Lists of the locks, barriers and votes that are in use."""
        return AsyncCoordination(self._core)

    @property
    def diagnostics(self) -> AsyncDiagnostics:
        """The timeline, progress and placement of a task."""
        return AsyncDiagnostics(self._core)

    @property
    def kv(self) -> AsyncKeyValues:
        """The key-value store."""
        return AsyncKeyValues(self._core)

    @property
    def namespaces(self) -> AsyncNamespaces:
        """The weights and quotas of namespaces."""
        return AsyncNamespaces(self._core)

    @property
    def operations(self) -> AsyncOperations:
        """Cluster administration: members, shards, circuit breakers, draining, backups and credentials."""
        return AsyncOperations(self._core)

    @property
    def outbox(self) -> AsyncOutboxEntries:
        """A peer's outbox, which stores submissions while the peer has no quorum."""
        return AsyncOutboxEntries(self._core)

    @property
    def reconciliations(self) -> AsyncReconciliations:
        """The results and conflicts of work that was done on the minority side of a network partition."""
        return AsyncReconciliations(self._core)

    @property
    def rollouts(self) -> AsyncRollouts:
        """Canary rollouts."""
        return AsyncRollouts(self._core)

    @property
    def schedules(self) -> AsyncSchedules:
        """Cron and interval schedules."""
        return AsyncSchedules(self._core)
