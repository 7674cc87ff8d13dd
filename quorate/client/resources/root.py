"""The resource methods and accessors that are available directly on a client."""

from quorate.client.core import ClientCore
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

    def __init__(self, core: ClientCore) -> None:
        super().__init__(core)
        self.bulk = AsyncBulk(core)
        """Actions on all tasks that match a filter."""
        self.checkpoints = AsyncCheckpoints(core)
        """The checkpoints that tasks have saved."""
        self.configs = AsyncConfigs(core)
        """Task configs, which are named sets of default options (provisional)."""
        self.coordination = AsyncCoordination(core)
        """Lists of the locks, barriers and votes that are in use."""
        self.diagnostics = AsyncDiagnostics(core)
        """The timeline, progress and placement of a task, and the open failures."""
        self.kv = AsyncKeyValues(core)
        """The key-value store."""
        self.namespaces = AsyncNamespaces(core)
        """The weights and quotas of namespaces."""
        self.operations = AsyncOperations(core)
        """Cluster administration: members, shards, circuit breakers, draining, backups and credentials."""
        self.outbox = AsyncOutboxEntries(core)
        """A peer's outbox, which stores submissions while the peer has no quorum."""
        self.reconciliations = AsyncReconciliations(core)
        """The results and conflicts of work that was done on the minority side of a network partition."""
        self.rollouts = AsyncRollouts(core)
        """Canary rollouts."""
        self.schedules = AsyncSchedules(core)
        """Cron and interval schedules."""
