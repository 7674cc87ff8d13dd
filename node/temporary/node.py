"""A real temporary peer, for the duration of one membership.

Invariants:
- It listens on nothing, and keeps no history.
- It fails with `RemovedError` if a new membership could continue its work, and with `RejectedError` if none could.
- A graceful shutdown ends with its removal from the cluster.
"""

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial

import structlog
from msgspec.structs import replace
from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from quorate.consensus.protocol.members import ConfChange
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.raft import StartupRecovery
from quorate.consensus.replica.remote_history import RemoteHistory
from quorate.consensus.replica.settings import PeerSettings
from quorate.consensus.status import ReadinessCheck
from quorate.node.admin.join import Admission
from quorate.node.config import ClusterConfig
from quorate.node.http.cluster.metrics import TaskMetrics, collect_identity
from quorate.node.security.tls import identify_certificate
from quorate.node.server import BaseNode
from quorate.node.system import plugins
from quorate.node.system.logs import LogSettings
from quorate.node.task_logs.copier import LogCopier
from quorate.node.task_logs.store import TaskLogStore
from quorate.node.temporary.probes import Probes
from quorate.node.transport.dialer import INVALID_TOKEN, Dialer, DialerSettings
from quorate.node.workers.pool.supervisor import wait_until
from quorate.node.workers.protocol.messages import WorkerSettings

LEAVE_S = 1.5

log = structlog.get_logger("quorate.peer")


class RemovedError(Exception):
    """The cluster has removed this worker, or was replaced by a restore or a recovery."""


class RejectedError(Exception):
    """This worker cannot be a member. `hint` suggests a fix."""

    def __init__(self, reason: str, hint: str) -> None:
        super().__init__(reason)
        self.hint = hint


VERSION_HINT = "Install the version of Quorate that the voters run."


class TemporaryNode(BaseNode):
    def __init__(self, config: ClusterConfig, admission: Admission, probes: Probes, logging: LogSettings) -> None:
        self._admission = admission
        self._probes = probes
        super().__init__(config, config.peers[0].id, logging=logging)

    def _peer_settings(self, installed: plugins.Installed) -> PeerSettings:
        return replace(super()._peer_settings(installed), voters=tuple(self._admission.info.peers), http="")

    def _worker_settings(self, logging: LogSettings) -> WorkerSettings:
        ca = self._admission.ca
        return replace(super()._worker_settings(logging), endpoints=self._admission.endpoints, ca=ca and str(ca))

    def _open_history(self) -> RemoteHistory:
        return RemoteHistory()

    def _open_transport(self) -> Dialer:
        identify = partial(identify_certificate, cluster=self.config.cluster)
        admission = self._admission
        shard = admission.info.shard
        return Dialer(
            DialerSettings(admission.token, shard, admission.tls, identify, self._list_endpoints, self._on_refused),
            self,
        )

    def _open_task_logs(self, store: TaskLogStore) -> LogCopier:
        store.open(None)
        self._log_copier = LogCopier(self.peer, store, self._telemetry, self.pool.settings.task_log_directory)
        self._services.callback(self._log_copier.close)
        return self._log_copier

    def _list_endpoints(self, peer: PeerId) -> Sequence[str]:
        """Return the address that a peer announces, and those from the options that may lead to it."""
        announced = dict(self._admission.info.peers)
        announced.update({name: session.info.http for name, session in self.peer.machine.sessions.items()})
        others = {url for name, url in announced.items() if name != peer}
        given = [endpoint for endpoint in self._admission.endpoints if endpoint not in others]
        own = announced.get(peer, "")
        # A lone peer announces a socket or a loopback address, which may mean something else on this host.
        ordered = [*given, own] if self._admission.info.peers.keys() == {peer} else [own, *given]
        return list(filter(None, dict.fromkeys(ordered)))

    async def _serve(self, _recovery: StartupRecovery, _worker_deadline: float) -> None:
        peer = self.peer
        task_metrics = TaskMetrics(peer.id, lambda: peer.machine, None)
        self._services.callback(peer.subscribe(None, task_metrics.on_events).close)
        self.metrics.register(task_metrics)
        self.metrics.register(_StatusMetrics(self))
        await self._wait_for_durable_incarnation()
        await self.transport.start()
        self._start_housekeeping()
        self._probes.check_readiness = self.check_readiness
        self._probes.metrics = self.metrics
        self._services.callback(self._probes.reset)
        log.info("started", peer=self.me.id, modules=list(self.config.modules))

    def check_readiness(self) -> Mapping[str, ReadinessCheck]:
        stopping = ReadinessCheck(not self.peer.replica.stopping, "this worker is finishing its tasks")
        return {**self.peer.status().checks, **self._readiness_checks(), "running": stopping}

    # --- The end of the membership ---

    def _on_refused(self, code: str, reason: str) -> None:
        if code == "removed":
            self._end(RemovedError(reason))
        elif code == INVALID_TOKEN:
            self._end(RejectedError(reason, "Create a new one with `quorate member join-token create --worker`."))
        elif code == "incompatible" and not self.peer.raft.connected_peers():  # An upgrade may be in progress.
            self._end(RejectedError(reason, VERSION_HINT))

    def _check_environment(self, _now: float) -> None:
        replica = self.peer.replica
        if self.peer.raft.removed or replica.superseded:
            self._end(RemovedError("the cluster was replaced" if replica.superseded else "this worker was removed"))
        elif reason := replica.undecodable or replica.divergence.quarantined:
            self._end(RejectedError(reason, VERSION_HINT))
        elif not self.peer.upgrades.supports_cluster_level:
            self._end(RejectedError(self.peer.upgrades.describe(), VERSION_HINT))

    def _end(self, error: Exception) -> None:
        if not self.peer.replica.stopping:
            self._fail(error)

    async def stop(self) -> None:
        # The other peers would otherwise leave tasks to this one for as long as it finishes its own.
        self.peer.set_slots(0)
        await super().stop()

    async def _close_session(self, timeout_s: float) -> None:
        peer = self.peer
        if not peer.raft.bootstrapped:
            return  # It has never connected.
        await asyncio.gather(super()._close_session(timeout_s), self._log_copier.flush())
        if peer.replica.own_session() is None:
            left = asyncio.Event()
            peer.membership.change(ConfChange(peer.id, None), peer.now() + LEAVE_S, lambda _outcome, _index: left.set())
            self.driver.wake()
            await wait_until(left, left.is_set, LEAVE_S)


@dataclass(eq=False)
class _StatusMetrics(Collector):
    node: TemporaryNode

    def collect(self) -> Iterator[Metric]:
        peer = self.node.peer
        yield from collect_identity(peer.cluster, peer.id, "worker", self.node.check_readiness())
        session = peer.replica.own_session()
        description = "Attempts that this worker is running or has prefetched"
        yield GaugeMetricFamily("quorate_worker_attempts", description, value=session.running if session else 0)
