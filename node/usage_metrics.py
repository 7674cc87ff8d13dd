"""Prometheus metrics for a peer's local resources: memory, disk space, worker processes, logs and certificates."""

import os
from collections.abc import Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric, SummaryMetricFamily
from prometheus_client.registry import Collector

from quorate.consensus.peer import Peer
from quorate.node.history import SqliteHistory
from quorate.node.http.cluster.metrics import build_counter, build_gauge
from quorate.node.system.host import process_memory_bytes
from quorate.node.system.logs import embedded_log_queue
from quorate.node.workers.pool.supervisor import WorkerSupervisor
from quorate.node.workers.pool.workflow_cache import CachedWorkflows
from quorate.platforms.streams import count_dropped_lines

if TYPE_CHECKING:
    from quorate.node.security.tls import ReloadableTls


@dataclass(eq=False)
class UsageMetrics(Collector):
    peer: Peer
    history: SqliteHistory
    tls: "ReloadableTls | None"

    def collect(self) -> Iterator[Metric]:
        yield from self._sizes()
        yield GaugeMetricFamily(
            "quorate_blobs_missing",
            "Large values of which this peer has no copy; a voter fetches them all",
            value=len(self.peer.machine.blobs.records.keys() - self.peer.blobs.local),
        )
        yield GaugeMetricFamily(
            "quorate_blobs_lost",
            "Large values that are in use although no peer has an intact copy",
            value=len(self.peer.blobs.list_lost()),
        )
        yield GaugeMetricFamily(
            "quorate_blobs_damaged",
            "Large values whose damaged copy this peer has not replaced yet",
            value=len(self.peer.blobs.damaged),
        )
        yield CounterMetricFamily(
            "quorate_blobs_corrupt",
            "Copies of large values that this peer found to be corrupt, missing or unreadable",
            value=self.peer.blobs.corrupt_copies,
        )
        expiry = {name: at.timestamp() for name, at in self.tls.expiry_times().items()} if self.tls else {}
        description = "Unix time at which the `peer` certificate in use or its `ca` expires; absent without TLS"
        yield build_gauge("quorate_certificate_expiry_timestamp_seconds", description, ["certificate"], expiry)

    def _sizes(self) -> Iterator[Metric]:
        peer = self.peer
        machine = self.peer.machine
        limits = self.peer.machine.limits
        usage = {
            "live": (machine.live_bytes, limits.live_bytes),
            "tombstones": (machine.tombstone_bytes, limits.tombstone_bytes),
            "kv": (machine.kv_bytes, limits.kv_total_bytes),
            "checkpoints": (machine.checkpoint_bytes, limits.checkpoint_total_bytes),
            "history": (machine.history.ordinary.size_bytes, limits.history_bytes),
            "failures": (machine.history.failures.size_bytes, limits.failure_bytes),
            "blobs": (machine.blobs.size_bytes, limits.blob_bytes),
        }
        description = f"Bytes that count towards each cluster-wide limit: {', '.join(usage)}"
        yield build_gauge("quorate_state_bytes", description, ["kind"], {kind: usage[kind][0] for kind in usage})
        description = "The limit for each kind of `quorate_state_bytes`"
        yield build_gauge("quorate_state_limit_bytes", description, ["kind"], {kind: usage[kind][1] for kind in usage})
        for name, description, size in (
            ("event_buffer", "Large payloads in the buffer of recent events", peer.replica.reactor.buffered_bytes),
            ("history_backlog", "Finished tasks that are not yet written to disk", self.history.backlog_bytes()),
            ("history_disk", "Size of the history database and its write-ahead log", self.history.disk_bytes()),
            ("snapshot", "Size of the newest Raft snapshot", peer.raft.compaction.newest[2]),
            ("disk_free", "Free space on the data disk", peer.ports.disk.free_bytes()),
            ("disk_reserved", "Free space below which this peer rejects tasks", peer.settings.free_space_floor_bytes),
        ):
            yield GaugeMetricFamily(f"quorate_{name}_bytes", description, value=size)


@dataclass(eq=False)
class ProcessMetrics(Collector):
    workers: WorkerSupervisor

    def collect(self) -> Iterator[Metric]:
        description = "Worker processes that this peer replaced, by reason: crashed, killed, start_failed or recycled"
        yield build_counter("quorate_worker_restarts", description, "reason", self.workers.restarts)
        yield GaugeMetricFamily(
            "quorate_workers_draining",
            "Shared workers that are replaced after their attempts because a handler was interrupted or is stuck",
            value=self.workers.draining,
        )
        yield CounterMetricFamily(
            "quorate_log_lines_dropped",
            "Lines of this peer and its workers that were dropped because the log collector had stalled or gone away",
            value=count_dropped_lines() + embedded_log_queue.dropped_lines,
        )
        description = "Resident memory of the peer process, without its workers"
        yield GaugeMetricFamily("quorate_resident_memory_bytes", description, value=process_memory_bytes(os.getpid()))


@dataclass(eq=False)
class WorkflowCacheMetrics(Collector):
    workflows: CachedWorkflows

    def collect(self) -> Iterator[Metric]:
        workflows = self.workflows
        cache = self.workflows.cache
        yield GaugeMetricFamily("quorate_workflows_cached", "Waiting workflows in this peer's memory", value=len(cache))
        yield GaugeMetricFamily(
            "quorate_workflow_cache_bytes", "Estimated memory of the cached workflows", value=cache.size_bytes
        )
        yield CounterMetricFamily(
            "quorate_workflow_cache_hits", "Attempts that continued a cached workflow", value=workflows.hits
        )
        description = f"Workflows that left the cache without being continued, by reason: {', '.join(cache.evictions)}"
        evictions = {str(reason): count for reason, count in cache.evictions.items()}
        yield build_counter("quorate_workflow_cache_evictions", description, "reason", evictions)
        yield SummaryMetricFamily(
            "quorate_workflow_replay_seconds",
            "Time that attempts spent on replaying a workflow that was not cached",
            count_value=workflows.replays,
            sum_value=workflows.replay_s,
        )
