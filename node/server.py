"""Assemble and run a real peer from a cluster file.

Invariants:
- All validation happens before the first port is opened or the first byte is written.
- A disk error or an exception in `step()` is fatal. The peer logs it and exits with a non-zero code instead of
  retrying.
- A peer that has data takes part in Raft even if no worker can start. It opens its session only when one has.
- Unless handlers run in this process by request, it imports no handler module.
- Shutdown is graceful: the peer stops claiming tasks, lets running ones finish for `timeouts.shutdown_s`, requeues the
  rest and transfers leadership. It takes at most five seconds longer than that.
"""

import asyncio
import os
import sys
from asyncio import FIRST_COMPLETED
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec
import structlog
from prometheus_client import CollectorRegistry

from quorate.consensus.fsm import SeqRange, TaskFilter
from quorate.consensus.peer import Peer
from quorate.consensus.protocol.commands import MAX_SLOTS, Outcome
from quorate.consensus.protocol.handler_rpc import RpcRequest, RpcResponse
from quorate.consensus.protocol.messages import Hello
from quorate.consensus.protocol.ports import Ports
from quorate.consensus.protocol.rejections import expand_message
from quorate.consensus.protocol.revocations import Certificate
from quorate.consensus.raft import StartupRecovery
from quorate.consensus.raft.core.identity import NAME as IDENTITY_FILE
from quorate.consensus.status import PeerStatus, ReadinessCheck
from quorate.node.config import ClusterConfig
from quorate.node.disk import blobs
from quorate.node.disk.backend import resolve_storage
from quorate.node.disk.blobs import BlobDirectory, ThreadedBlobs
from quorate.node.driver import EventLoopDriver
from quorate.node.handlers.registry import Definition, HandlerRegistry, HandlerSources, find_reference
from quorate.node.history import SqliteHistory
from quorate.node.history.database import FILE_NAME as HISTORY_FILE
from quorate.node.history.failures import FailureQuery, FailureSummary
from quorate.node.history.store import LIST_READERS
from quorate.node.http import HttpServer, create_server
from quorate.node.http.settings import HostStatus, RetentionFloor
from quorate.node.security.tokens import ReloadableTokens
from quorate.node.settings import (
    http_settings,
    peer_descriptor,
    peer_settings,
    resolve_placement,
    resolve_policy,
    resolve_recoveries,
    shard_settings,
    transport_settings,
    worker_settings,
)
from quorate.node.startup import CatchUpProgress, StartupReporter
from quorate.node.system import plugins
from quorate.node.system.clock import BootClock, SecureEntropy
from quorate.node.system.host import detect_resources, measure_usage
from quorate.node.system.housekeeping import LAG_WINDOW_S, Housekeeper
from quorate.node.system.logs import DEFAULT_LOGGING, LogSettings
from quorate.node.system.zones import load_zone
from quorate.node.task_logs.store import TaskLogStore, TelemetryExchange, is_obsolete
from quorate.node.transport import PeerTls, Transport, TransportCallbacks
from quorate.node.transport.handshake import HandshakeRejection
from quorate.node.usage_metrics import UsageMetrics
from quorate.node.workers.ipc import LogFailure, WorkerSettings
from quorate.node.workers.pool import OnDone, WorkerPool
from quorate.scheduling.model import ulid
from quorate.scheduling.model.declaration import Declaration
from quorate.scheduling.model.handler import Handler, HandlerDefinition
from quorate.scheduling.model.hlc import format_rfc3339
from quorate.scheduling.model.task import AttemptOutcome, Stopping, Task, TaskError, TaskId

if TYPE_CHECKING:
    from quorate.node.security.tls import ReloadableTls

log = structlog.get_logger("quorate.peer")

USAGE_INTERVAL_S = 1.0
"""Interval between samples of host CPU and memory usage while the peer is busy."""
MAINTENANCE_INTERVAL_S = 5.0
"""Interval at which the history is pruned, and at which an idle peer samples the host's usage."""
FIRST_WORKER_WAIT_S = 3.0
"""How long a peer that has data waits for its first worker before it serves HTTP without one."""
STOP_HOOKS_S = 2.0
"""Minimum time for the workers' stop hooks at shutdown. They also get what the handlers leave of `shutdown_s`."""
CLOSE_SESSION_S = 3.0
CLOSE_HTTP_S = 1.0
MIB = 1024 * 1024
MAX_READY_LAG_MS = 1_000.0
"""If its event loop repeatedly lags by this much, the peer misses heartbeats and reports that it is not ready."""


class SlotFilter:
    """Ignores a single low sample of the worker slots, unless there are no slots at all.

    A busy event loop makes the workers look stalled for a moment. Overstating the slots until the next sample is
    harmless, because the planner asks the pool for its current capacity before each claim.
    """

    def __init__(self) -> None:
        self._previous = 0

    def update(self, sample: int) -> int:
        """Record a sample, and return the number of slots to advertise."""
        previous, self._previous = self._previous, sample
        return max(previous, sample) if sample else 0


class Node:
    """A peer together with its disk, history, workers, transport and HTTP server."""

    def __init__(
        self,
        config: ClusterConfig,
        peer_id: str,
        handlers: Sequence[Definition] = (),
        *,
        in_process: bool = False,
        interrupt: bool = False,
        logging: LogSettings = DEFAULT_LOGGING,
        bootstrap: bool = False,
    ) -> None:
        """Load plugins without opening ports or files.

        Raises:
            DuplicateHandlerError: Two of the `handlers` have the same name and version.
            ValueError: A handler or hook is needed in a worker process, which cannot import it.
            PluginError: An installed plugin is invalid.
            ConfigError: The cluster file names a plugin that is not installed.
        """
        self.config = config
        self.metrics = CollectorRegistry()
        self.me = config.peer(peer_id)
        self.host = detect_resources()
        strategies = plugins.load(plugins.STRATEGIES)
        policies = plugins.load(plugins.POLICIES)
        priority_policy = resolve_policy(config, policies)
        recoveries = resolve_recoveries(config, plugins.load(plugins.RECOVERIES))
        self.settings = peer_settings(
            config, peer_id, resolve_placement(config, strategies), priority_policy, policies, recoveries
        )
        self._open_storage = resolve_storage(config, plugins.load(plugins.STORAGES))
        self.pool = _create_pool(
            config,
            msgspec.structs.replace(
                worker_settings(config, peer_id, self.host, logging), interrupt_in_process=interrupt
            ),
            handlers,
            self._on_work_done,
            in_process=in_process,
        )
        self._declarations: dict[str, Declaration] = {}
        """The declarations of this peer's handlers. The HTTP server shares this dictionary."""
        self._bootstrap = bootstrap
        self._loop = asyncio.get_running_loop()
        self._failure: asyncio.Future[BaseException] = self._loop.create_future()
        self._durable = asyncio.Event()
        # Listings must not queue in the default executor, which the transport needs to resolve host names.
        self._list_threads = ThreadPoolExecutor(LIST_READERS, "quorate-history-list")
        self._housekeeper = Housekeeper(self._loop, self._keep_house, self._is_busy)
        self._usage_sampled_at = self._pruned_at = self._loop.time()
        self._seen_index = 0
        self._slot_filter = SlotFilter()
        self._cleanups: list[Callable[[], object]] = []
        self._quarantine_logged = False
        self._is_disk_hung = False
        self._rollback_logged = False
        self._snapshots_installed = 0
        self.on_state_replaced: Callable[[], None] = lambda: None
        """Called soon after a snapshot from the leader has replaced the state machine."""

    async def start(
        self, on_loaded: Callable[[], None] = lambda: None, *, require_worker: bool = False
    ) -> StartupRecovery:
        """Recover from disk and start serving. On failure, stop all started components and re-raise.

        Args:
            on_loaded: Called after the data directory has been read and before the ports are opened.
            require_worker: Fail if the first worker fails, as a peer without data always does.
        """
        try:
            return await self._start(on_loaded, require_worker=require_worker)
        except BaseException:
            for cleanup in reversed(self._cleanups):
                result = cleanup()
                if asyncio.iscoroutine(result):
                    await result
            raise

    async def _start(self, on_loaded: Callable[[], None], *, require_worker: bool) -> StartupRecovery:
        loop = self._loop
        self._tls = _load_tls(self.config, self.me.id)
        self._cleanups.append(lambda: self.pool.close(STOP_HOOKS_S))
        worker_deadline = loop.time() + FIRST_WORKER_WAIT_S
        # A peer that has data loads it and catches up while its first worker starts.
        await self.pool.open(0.0 if _has_data(self.me.data) and not require_worker else None)
        self.disk = self._open_storage(self.me.data, loop, self._on_flushed, self._on_disk_error)
        self._cleanups.append(self.disk.close)
        self._open_history()
        self._open_blobs()
        entropy = SecureEntropy()
        self.transport = self._create_transport(entropy.random)
        ports = Ports(
            clock=BootClock(),
            entropy=entropy,
            network=self.transport,
            disk=self.disk,
            work=self.pool,
            history=self.history,
            blobs=self.blobs,
            zones=load_zone,
            id_key=entropy.randbytes(ulid.KEY_BYTES),
        )
        self.peer = Peer(self.settings, ports, bootstrap=self._bootstrap)
        self.peer.replica.on_frame_rejected = self.transport.log_rejected_frame
        recovery = self.peer.open()
        self.startup = StartupReporter(recovery.kind, self._startup_status, self._catch_up_progress, self.peer.now)
        on_loaded()
        self.driver = EventLoopDriver(loop, self.peer, self._on_step_error)
        self._cleanups.append(self.driver.stop)
        self.peer.on_waiting = self.driver.wake
        self.history.on_repaired = self._on_history_repaired
        self.peer.proctor.on_lease_changed = self.pool.supervisor.set_lease
        self.peer.attempts.on_effects_rejected = self._on_effects_rejected
        self.peer.cron.on_missed = _log_missed_occurrences
        self._open_task_logs()
        self.peer.outbox.on_delivery = self.pool.report_outbox_delivery
        self.pool.request_listener = self._on_handler_request
        self.pool.manifest_listener = self._advertise_handlers
        self._advertise_handlers()
        self._update_slots()
        # The server's statistics and timeline need the events that the peer replays from its first step onward.
        self.http = self._create_http_server()
        await self._wait_for_durable_incarnation()
        await self.transport.start()
        self._cleanups.append(self.transport.close)
        self.metrics.register(UsageMetrics(self.peer, self.history, self.pool.supervisor, self._tls))
        self._cleanups.append(lambda: self.http.stop(0.0))
        self.peer.on_retired = self._on_retired
        if self.peer.replica.retirement:
            self._on_retired()
        if self.config.tls is not None or self.config.tokens is not None:
            self.http.revocation_sync.start(is_new_peer=recovery.kind in ("fresh", "learner"))
        await self.pool.supervisor.wait_for_first_start(worker_deadline - loop.time())
        address = self.me.bind_address(self.me.http)
        await self.http.start(address.host, address.port, self._tls.http_server if self._tls else None)
        self._housekeeper.start()
        self.pool.activity_listener = self._housekeeper.end_idle_period
        for warning in self.config.warnings:
            log.warning("config_warning", problem=str(warning))
        log.info(
            "started",
            peer=self.me.id,
            raft=str(self.me.raft),
            http=self.settings.http,
            **_recovery_log_fields(recovery),
        )
        return recovery

    def _open_history(self) -> None:
        self.history = SqliteHistory(
            self.me.data, self._loop, self._on_disk_error, has_other_copies=len(self.config.group_of(self.me.id)) > 1
        )
        self._cleanups.append(self.history.close)

    def _open_blobs(self) -> None:
        files = BlobDirectory(self.me.data / blobs.DIRECTORY_NAME, self.settings.free_space_floor_bytes)
        files.prepare()
        self._inbox_cleared_at = self._loop.time()
        self.blobs = ThreadedBlobs(files, self._loop, lambda: self.driver.wake())  # noqa: PLW0108 - created later
        self._cleanups.append(self.blobs.close)

    def _clear_blob_inbox(self) -> None:
        running = [task.id for task in self.peer.machine.running_on(self.me.id)]
        self.blobs.run(partial(self.blobs.files.clear_inbox, blobs.ABANDONED_S, running), lambda _result: None)

    def _open_task_logs(self) -> None:
        self._task_logs = TaskLogStore(self.pool.settings.task_log_directory, self.config.limits)
        self._cleanups.append(self._task_logs.close)
        self._task_logs.open(partial(is_obsolete, self.peer))
        self._telemetry = TelemetryExchange(self.peer, self._task_logs, self.pool.find_progress)
        self.peer.on_telemetry = self._telemetry.on_message
        self.pool.log_size_listener = self._task_logs.record_size

    def _create_transport(self, random: Callable[[], float]) -> Transport:
        tls = self._tls
        return Transport(
            transport_settings(self.config, self.me.id),
            {peer.id: (peer.raft.host, peer.raft.port) for peer in self.config.group_of(self.me.id)},
            TransportCallbacks(
                hello=self._hello,
                on_hello=self._on_hello,
                on_rejected=self._on_rejected,
                on_frames=self._on_frames,
                on_connected=self._on_connected,
                on_disconnected=self._on_disconnected,
            ),
            PeerTls(tls.raft_server, tls.raft_client, tls.peer_of) if tls is not None else None,
            random,
        )

    def _create_http_server(self) -> HttpServer:
        config = self.config
        tokens = ReloadableTokens(config.tokens.file) if config.tokens is not None else {}

        tls = None if self._tls is None else self._tls.http_client
        shards = shard_settings(config, self.me.id, tls, bootstrap=self._bootstrap)

        async def history_list(
            task_filter: TaskFilter, window: SeqRange, limit: int, floor: RetentionFloor
        ) -> Sequence[Task]:
            return await self._loop.run_in_executor(
                self._list_threads, self.history.list_ended, task_filter, window, limit, floor
            )

        async def summarize_failures(query: FailureQuery) -> FailureSummary:
            return await self._loop.run_in_executor(self._list_threads, self.history.summarize_failures, query)

        return create_server(
            self.peer,
            http_settings(config, self.settings, tokens, self._declarations, shards),
            history_list,
            wake=self.driver.wake,
            registry=self.metrics,
            identify_certificate=lambda presented: None if self._tls is None else self._tls.identify(presented),
            extra_checks=self._readiness_checks,
            telemetry=self._telemetry,
            failures=summarize_failures,
            host_status=self._host_status,
        )

    def _host_status(self) -> HostStatus:
        restarts = self.pool.supervisor.restarts
        expires_at = min(self._tls.expiry_times().values()) if self._tls is not None else None
        return HostStatus(sum(restarts.values()) - restarts["recycled"], expires_at)

    def _readiness_checks(self) -> Mapping[str, ReadinessCheck]:
        """Return the readiness checks that the consensus layer cannot perform, such as disk space and loop lag."""
        free, floor = self.disk.free_bytes(), self.config.limits.free_disk_bytes
        lag_ms = self._housekeeper.repeated_lag_ms
        rejection = self.peer.clones.verdict or self.transport.rejection_reason
        return {
            "start": self.startup.check,
            "admitted": check_admitted(rejection, is_leader=self.peer.raft.leading),
            "disk": ReadinessCheck(free >= floor, f"{free // MIB:,} MiB free (minimum {floor // MIB:,} MiB)"),
            "workers": self._check_workers(),
            "loop": ReadinessCheck(
                lag_ms < MAX_READY_LAG_MS, f"repeated event-loop lag {lag_ms:.0f} ms in the last {LAG_WINDOW_S:g} s"
            ),
        }

    def _check_workers(self) -> ReadinessCheck:
        problem = self.pool.problem
        return ReadinessCheck(not problem, problem or "able to run tasks")

    def _startup_status(self) -> PeerStatus:
        status = self.peer.status()
        return msgspec.structs.replace(status, checks={**status.checks, "workers": self._check_workers()})

    async def _wait_for_durable_incarnation(self) -> None:
        """Wait until the peer's incarnation number, which increases on every start, is on disk.

        Other peers must not see the number earlier, because a crash could then cause it to be used twice.
        """
        self.driver.wake()
        while not self.peer.raft.can_send_hello:
            self._durable.clear()
            durable = asyncio.create_task(self._durable.wait())
            futures: list[asyncio.Future[object]] = [durable, self._failure]  # type: ignore[list-item]  # read only
            await asyncio.wait(futures, return_when=FIRST_COMPLETED)
            durable.cancel()
            if self._failure.done():
                raise self._failure.result()

    def _advertise_handlers(self) -> None:
        manifest, strategies = self.pool.manifest, self.settings.placement.plugins
        if not manifest.traits:
            return  # No worker has started. Advertising no handlers would delete the schedules that they declare.
        self._declarations.clear()
        self._declarations.update({declared.name: declared for declared in manifest.declarations})
        slots = min(self.pool.settings.max_threads, MAX_SLOTS)
        self.peer.describe(peer_descriptor(self.config, self.me.id, self.host, manifest, slots, strategies))
        self._update_slots()
        self.driver.wake()

    # --- Input callbacks ---

    def _on_flushed(self, ticket: int) -> None:
        self.peer.on_flushed(ticket)
        self._durable.set()
        if self._housekeeper.is_idle:  # The new entries may create a join token or revoke a credential.
            self._housekeeper.end_idle_period()
            self.http.sweeper.end_idle_period()
        self.driver.wake()

    def _hello(self) -> Hello:
        return self.peer.hello()

    def _on_hello(self, hello: Hello, certificate: Certificate | None) -> str | None:
        self.driver.wake()
        return self.peer.on_hello(hello, certificate)

    def _on_rejected(self, peer: str, rejection: HandshakeRejection, certificate: Certificate | None) -> None:
        self.peer.on_lineage(peer, rejection.lineage, certificate)
        self.peer.on_rejected(peer, rejection.reason, certificate)
        self.driver.wake()

    def _on_frames(self, peer: str, frames: Sequence[bytes]) -> None:
        self.driver.on_frames(peer, frames)

    def _on_connected(self, peer: str) -> None:
        self.peer.on_connected(peer)
        self._telemetry.on_connected(peer)
        self.driver.wake()

    def _on_disconnected(self, peer: str) -> None:
        self.peer.on_disconnected(peer)
        self.driver.wake()

    def _on_work_done(self, task: TaskId, fence: int, outcome: AttemptOutcome | Stopping) -> None:
        self.peer.on_work_done(task, fence, outcome)
        self.driver.wake()

    def _on_effects_rejected(self, task: Task, error: TaskError) -> None:
        error = msgspec.structs.replace(error, message=expand_message(error.message))
        self.pool.log_failure(LogFailure(task.id, task.handler, task.attempt, error, task.trace))

    def _on_handler_request(self, request: RpcRequest, reply: Callable[[RpcResponse], None]) -> None:
        self.peer.handler_rpc.handle(request, reply)
        self.driver.wake()

    def _update_slots(self) -> None:
        slots = self._slot_filter.update(min(self.pool.slots, MAX_SLOTS))
        if slots != self.peer.attempts.slots or slots != self.peer.proctor.slots:
            self.peer.set_slots(slots)
            self.driver.wake()

    def _on_history_repaired(self) -> None:
        self.peer.replica.backfill.refresh()
        self.peer.replica.ticker.request_tick()
        self.driver.wake()

    def _is_busy(self) -> bool:
        return not (self.pool.is_idle and self.startup.is_done and self.peer.machine.index == self._seen_index)

    def _keep_house(self) -> None:
        now, usage_interval_s = self._loop.time(), USAGE_INTERVAL_S if self._is_busy() else MAINTENANCE_INTERVAL_S
        self._seen_index = self.peer.machine.index
        self._update_slots()
        self._update_join_access()
        self._log_quarantine()
        self._log_disk_state()
        self._log_rollback()
        self._report_replaced_state()
        self.startup.poll()
        if now - self._usage_sampled_at >= usage_interval_s:
            self._usage_sampled_at, used = now, measure_usage(self.host)
            self.peer.meter.record_host_usage(used.cpu, used.memory)
        if now - self._inbox_cleared_at >= blobs.ABANDONED_S / 2:
            self._inbox_cleared_at = now
            self._clear_blob_inbox()
        if now - self._pruned_at >= MAINTENANCE_INTERVAL_S:
            self._pruned_at = now
            self.history.shrink(self.peer.machine.deletion_floor(self.peer.replica.cluster_time.age()))

    def _catch_up_progress(self) -> CatchUpProgress:
        raft = self.peer.raft
        return CatchUpProgress(self.peer.isolated_s if raft.bootstrapped else None, raft.snapshot_download)

    def _report_replaced_state(self) -> None:
        installed = self.peer.raft.counters.snapshots_installed
        if installed > self._snapshots_installed:
            self._snapshots_installed = installed
            self.on_state_replaced()

    def _log_quarantine(self) -> None:
        reason = self.peer.replica.divergence.quarantined
        if reason and not self._quarantine_logged:
            self._quarantine_logged = True
            log.error(
                "state_diverged",
                reason=reason,
                hint=(
                    "this peer is quarantined because its state differs from the majority's; see "
                    "docs/operations/restarts.md"
                ),
            )

    def _log_disk_state(self) -> None:
        was_hung, self._is_disk_hung = self._is_disk_hung, self.peer.raft.is_disk_hung
        if self._is_disk_hung and not was_hung:
            log.error(
                "disk_hung", hint="this peer is not ready until its writes complete; see docs/operations/restarts.md"
            )
        elif was_hung and not self._is_disk_hung:
            log.info("disk_recovered")

    def _log_rollback(self) -> None:
        witness = self.peer.raft.rollback.witness
        if witness and not self._rollback_logged:
            self._rollback_logged = True
            log.error(
                "data_directory_reverted",
                witness=witness,
                hint=(
                    "this peer has forgotten data that it had flushed, so it will not vote until it has caught up; "
                    "see docs/operations/restarts.md"
                ),
            )

    def _on_retired(self) -> None:
        if self.peer.replica.superseded:
            log.error(
                "cluster_superseded",
                reason=self.peer.replica.superseded,
                outbox_waiting=self.peer.outbox.waiting,
                hint="this peer no longer serves requests; see docs/operations/recovery.md",
            )
        elif reason := self.peer.clones.verdict:
            log.error("peer_cloned", reason=reason, hint="it serves no requests; see docs/operations/restarts.md")
        self.http.end_waiting_requests()

    def _update_join_access(self) -> None:
        """While a join token exists, accept HTTPS connections without a certificate, which a joining peer lacks."""
        if self._tls is not None:
            self._tls.allow_join_requests(self.peer.machine.accepts_joins(self.peer.replica.cluster_time.age()))

    # --- Failure and shutdown ---

    def _on_disk_error(self, error: Exception) -> None:
        log.error("disk_failed", error=str(error), hint="free up disk space or replace the disk, then restart the peer")
        self._fail(error)

    def _on_step_error(self, error: BaseException) -> None:
        log.error("step_failed", exc_info=error, hint="this peer is stopping because of a bug in Quorate")
        self._fail(error)

    def _fail(self, error: BaseException) -> None:
        self.driver.stop()
        if not self._failure.done():
            self._failure.set_result(error)

    async def wait_for_failure(self) -> BaseException:
        """Wait until the peer hits a fatal error, and return that error."""
        return await asyncio.shield(self._failure)

    async def stop(self) -> None:
        """Finish or requeue running tasks, close the session, transfer leadership and release all resources."""
        self._housekeeper.stop()
        shutdown_s = self.config.timeouts.shutdown_s
        ends_at = self._loop.time() + shutdown_s
        if self._failure.done():
            await self.pool.close(0.0)
        else:
            self.peer.replica.stopping = True
            await self.pool.drain(shutdown_s)
            hooks_s = max(STOP_HOOKS_S, ends_at - self._loop.time())
            await asyncio.gather(self.pool.close(hooks_s), self._close_session(min(CLOSE_SESSION_S, shutdown_s)))
        await self.http.stop(min(CLOSE_HTTP_S, shutdown_s / 10))
        self.driver.stop()
        await self.transport.close()
        self._list_threads.shutdown(wait=False, cancel_futures=True)
        self._task_logs.close()
        self.blobs.close()
        if not self.peer.raft.is_disk_hung:  # Closing would wait for the writes. The directory stays locked until exit.
            self.history.close()
            self.disk.close()
        log.info("stopped", peer=self.me.id)

    async def _close_session(self, timeout_s: float) -> None:
        if self.peer.raft.removed or self.peer.replica.retirement:
            return  # Such a peer has no session, and no member would respond.
        closed = self._loop.create_future()

        def reply(_outcome: Outcome, _index: int) -> None:
            if not closed.done():
                closed.set_result(None)

        self.peer.stop(self.peer.now() + timeout_s, reply)
        self.driver.wake()
        await asyncio.wait([closed], timeout=timeout_s)


def _load_tls(config: ClusterConfig, peer_id: str) -> "ReloadableTls | None":
    if config.tls is None:
        return None
    from quorate.node.security.tls import ReloadableTls  # Only TLS needs `cryptography`, which is slow to import.

    return ReloadableTls(config, peer_id)


def _has_data(directory: Path) -> bool:
    """Return whether a quorum may depend on this peer. With a storage plugin, the directory has only the history."""
    return any(os.path.exists(directory / name) for name in (IDENTITY_FILE, HISTORY_FILE))


def _create_pool(
    config: ClusterConfig,
    settings: WorkerSettings,
    definitions: Sequence[Definition],
    on_done: OnDone,
    *,
    in_process: bool,
) -> WorkerPool:
    """Create a pool for the cluster file's modules and the handlers and hooks that an application passed."""
    _add_config_directory_to_path(config)
    sources = HandlerSources(config.modules, (), config.http_allow, config.builtin_shell)
    if not in_process:
        references = tuple(map(find_reference, definitions))
        return WorkerPool(msgspec.structs.replace(sources, references=references), settings, on_done)

    def find_references(registry: HandlerRegistry) -> tuple[tuple[str, str], ...]:
        """Worker processes run only isolated handlers, but need the hooks as well."""
        try:
            return tuple([find_reference(each) for each in definitions if _is_hook_or_isolated(each)])
        except ValueError:
            if any(handler.isolation == "process" for handler in registry):
                raise
            return ()

    def load(on_step: Callable[[str], None]) -> HandlerRegistry:
        registry = HandlerRegistry(definitions)
        registry.load_sources(sources, on_step)
        find_references(registry)  # The modules may have added the first isolated handler.
        return registry

    references = find_references(HandlerRegistry(definitions))
    return WorkerPool(msgspec.structs.replace(sources, references=references), settings, on_done, load)


def _is_hook_or_isolated(definition: Definition) -> bool:
    handler = definition.handler if isinstance(definition, HandlerDefinition) else definition
    return not isinstance(handler, Handler) or handler.isolation == "process"


def _add_config_directory_to_path(config: ClusterConfig) -> None:
    """Make modules next to the cluster file importable, ahead of the rest of `sys.path`."""
    directory = str(Path(config.source.file).absolute().parent)
    if config.modules and directory not in sys.path:
        sys.path.insert(0, directory)


def check_admitted(rejection_reason: str, *, is_leader: bool) -> ReadinessCheck:
    """Return the readiness check that fails if other peers reject this peer's connections.

    A leader always passes, because a quorum accepts it. This matters after a forced recovery, when members of the old
    cluster may still be running and reject the new leader.
    """
    return ReadinessCheck(is_leader or not rejection_reason, rejection_reason or "not rejected by other peers")


def _log_missed_occurrences(schedule: str, listed_ms: list[int], count: int) -> None:
    for at_ms in listed_ms:
        log.warning("schedule_occurrence_missed", schedule=schedule, occurrence=format_rfc3339(at_ms))
    if count > len(listed_ms):
        log.warning("schedule_occurrences_missed", schedule=schedule, at_least=count - len(listed_ms))


def _recovery_log_fields(recovery: StartupRecovery) -> dict[str, object]:
    fields: dict[str, object] = {
        "state": recovery.kind,
        "snapshot_index": recovery.snapshot_index,
        "last_index": recovery.last_index,
    }
    if recovery.warning:
        fields["repairs"] = recovery.warning
    return fields
