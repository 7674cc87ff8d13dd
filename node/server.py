"""Assemble and run a real peer from its configuration.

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
import gc
import math
import os
import sys
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import structlog
from msgspec.structs import replace
from prometheus_client import CollectorRegistry

from quorate.connections.unix import SOCKET_NAME
from quorate.consensus.compatibility.startup import verify_data_dir
from quorate.consensus.peer import Peer
from quorate.consensus.protocol.commands import MAX_SLOTS
from quorate.consensus.protocol.handler_rpc import RpcRequest, RpcResponse
from quorate.consensus.protocol.messages import Hello
from quorate.consensus.protocol.ports import HistoryPort, Ports
from quorate.consensus.protocol.revocations import Certificate
from quorate.consensus.raft import StartupRecovery
from quorate.consensus.raft.core.identity import NAME as IDENTITY_FILE
from quorate.consensus.raft.core.identity import ForeignDataDirError
from quorate.consensus.raft.core.recovery import DataDirContents
from quorate.consensus.replica.settings import PeerSettings
from quorate.consensus.status import ReadinessCheck
from quorate.node.admin import rollback_copy
from quorate.node.config import ClusterConfig
from quorate.node.damaged_files import DamagedFiles
from quorate.node.disk import blobs
from quorate.node.disk.backend import StorageFactory
from quorate.node.disk.blobs import BlobDirectory, ThreadedBlobs
from quorate.node.disk.directory import DirectoryDisk
from quorate.node.disk.displacement import require_in_place
from quorate.node.driver import EventLoopDriver
from quorate.node.erasure import FileEraser
from quorate.node.handlers.registry import Definition, HandlerRegistry, HandlerSources, find_reference
from quorate.node.history import SqliteHistory
from quorate.node.history.damage import find_unreadable_row
from quorate.node.history.database import FILE_NAME as HISTORY_FILE
from quorate.node.history.database import identify_files
from quorate.node.history.store import LIST_READERS
from quorate.node.http import HttpServer, create_server
from quorate.node.http.cluster.problems import MAX_LISTED_TASKS
from quorate.node.http.settings import HostStatus
from quorate.node.installation import SELF_TEST_RETRY_S, InstallationCheck, SelfTestError
from quorate.node.reloader import Reloader
from quorate.node.settings import (
    http_settings,
    load_plugins,
    peer_descriptor,
    peer_settings,
    shard_settings,
    transport_settings,
    worker_settings,
)
from quorate.node.startup import StartupReporter
from quorate.node.system import plugins
from quorate.node.system.clock import BootClock, SecureEntropy
from quorate.node.system.host import MIB, detect_resources, measure_usage
from quorate.node.system.housekeeping import LAG_WINDOW_S, Housekeeper
from quorate.node.system.import_path import CodeLocator, pin_import_entry
from quorate.node.system.logs import DEFAULT_LOGGING, LogSettings
from quorate.node.system.zones import load_zone
from quorate.node.task_logs.store import LogKeeper, TaskLogStore, TelemetryExchange, is_obsolete
from quorate.node.transport.dialer import Dialer
from quorate.node.transport.handshake import HandshakeRejection
from quorate.node.transport.network import Transport
from quorate.node.usage_metrics import ProcessMetrics, UsageMetrics, WorkflowCacheMetrics
from quorate.node.workers.pool.local_worker import LocalWorker
from quorate.node.workers.pool.pool import OnDone, WorkerPool
from quorate.node.workers.pool.supervisor import wait_until
from quorate.node.workers.pool.surviving_handlers import SurvivingHandlers
from quorate.node.workers.protocol.messages import LogFailure, WorkerSettings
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
SAVE_PROGRESS_S = 0.5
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
        previous = self._previous
        self._previous = sample
        return max(previous, sample) if sample else 0


class BaseNode(ABC):
    """A peer together with its disk and its workers. Permanent and temporary peers differ in the abstract methods."""

    transport: Transport | Dialer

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
        installed = load_plugins(config)
        self.settings = self._peer_settings(installed)
        self._open_storage: StorageFactory = installed[plugins.STORAGES].get(config.storage or "", DirectoryDisk)
        workers = replace(self._worker_settings(logging), interrupt_in_process=interrupt)
        self.pool = _create_pool(config, workers, handlers, self._on_work_done, in_process=in_process)
        self._declarations: dict[str, Declaration] = {}
        """The declarations of this peer's handlers. The HTTP server shares this dictionary."""
        self._bootstrap = bootstrap
        self._installation = InstallationCheck(self.me.data)
        self._reloader: Reloader | None = None
        self._loop = asyncio.get_running_loop()
        self._failure: asyncio.Future[BaseException] = self._loop.create_future()
        self._durable = asyncio.Event()
        self._housekeeper = Housekeeper(self._loop, self._keep_house, self._is_busy)
        self._usage_sampled_at = self._inbox_cleared_at = self._loop.time()
        self._seen_index = 0
        self._slot_filter = SlotFilter()
        self._storage = ExitStack()
        """Closes the disk and the history, which waits for their writes."""
        self._services = AsyncExitStack()
        """Stops everything else except the workers."""
        self._logged_faults: set[str] = set()
        self._snapshots_installed = 0
        self.on_state_replaced: Callable[[], None] = lambda: None
        """Called soon after a snapshot from the leader has replaced the state machine."""

    def _peer_settings(self, installed: plugins.Installed) -> PeerSettings:
        return peer_settings(self.config, self.me.id, installed)

    def _worker_settings(self, logging: LogSettings) -> WorkerSettings:
        return worker_settings(self.config, self.me.id, self.host, logging)

    @abstractmethod
    def _open_history(self) -> HistoryPort: ...

    @abstractmethod
    def _open_transport(self) -> Transport | Dialer: ...

    @abstractmethod
    async def _serve(self, recovery: StartupRecovery, worker_deadline: float) -> None:
        """Connect to the other peers and open the ports."""

    @abstractmethod
    def _check_environment(self, now: float) -> None:
        """Do the periodic work that is specific to this kind of peer."""

    def enable_reloads(self) -> Reloader:
        """Allow reloads, before `start`. An embedded peer does not, because its own process has the application."""
        locator = CodeLocator(_find_module_directory(self.config))
        self._reloader = Reloader(self.pool, locator, self._installation, lambda: self.peer.proctor.is_advertised)
        return self._reloader

    async def start(self, on_loaded: Callable[[], None] = lambda: None, *, require_worker: bool = False) -> None:
        """Recover from disk and start serving. On failure, stop all started components and re-raise.

        Args:
            on_loaded: Called after the data directory has been read and before the ports are opened.
            require_worker: Fail if the first worker fails, as a peer without data always does.
        """
        self._tls = _load_tls(self.config, self.me.id)
        try:
            rollback_copy.check_finished(self.me.data)
            has_data = contains_data(self.me.data)
            contents = self._open_disk() if has_data else None  # An incompatible build must not run any hook.
            await self._installation.verify(has_data=has_data)
            if has_data:
                self._update_rollback_copy()
            self.pool.peer_problem = self._installation.problem
            worker_deadline = self._loop.time() + FIRST_WORKER_WAIT_S
            # A peer that has data loads it and catches up while its first worker starts.
            await self.pool.open(0.0 if has_data and not require_worker else None)
            recovery = self._open_peer(contents if has_data else self._open_disk())
            if self.settings.voters == (self.me.id,):
                self._installation.waive_self_test()
            on_loaded()
            self._connect_components()
            if self._installation.problem:
                self._begin_self_tests()
            await self._serve(recovery, worker_deadline)
        except BaseException:
            await self._services.aclose()
            self._storage.close()
            await self.pool.close(STOP_HOOKS_S)
            raise

    def _open_disk(self) -> DataDirContents | None:
        """Lock and verify the data directory without changing it."""
        self.disk = self._open_storage(self.me.data, self._loop, self._on_flushed, self._on_disk_error)
        self._storage.callback(self.disk.close)
        verify_history = partial(find_unreadable_row, self.me.data / HISTORY_FILE)
        contents = verify_data_dir(self.disk, self.settings, verify_history=verify_history)
        if contents is not None and contents.snapshot is not None:
            gc.collect()  # Free the state of the verification, which has cycles, before it is loaded again.
        return contents

    def _update_rollback_copy(self) -> None:
        if self.config.upgrades_unattended:
            rollback_copy.keep(self.me.data, self.settings.build, self.config.limits.free_disk_bytes)
        elif not self.config.is_lone:
            rollback_copy.discard(self.me.data)  # Rolling back one member would fork its cluster.

    def _open_peer(self, contents: DataDirContents | None) -> StartupRecovery:
        loop = self._loop
        data = self.me.data
        entropy = SecureEntropy()
        history = self._open_history()
        files = BlobDirectory(data / blobs.DIRECTORY_NAME, self.settings.free_space_floor_bytes)
        files.prepare()
        self.blobs = ThreadedBlobs(files, loop, lambda: self.driver.wake())  # noqa: PLW0108 - created later
        self._services.callback(self.blobs.close)
        self.transport = self._open_transport()
        self._services.push_async_callback(self.transport.close)
        ports = Ports(
            clock=BootClock(),
            entropy=entropy,
            network=self.transport,
            disk=self.disk,
            work=self.pool,
            history=history,
            blobs=self.blobs,
            zones=load_zone,
            id_key=entropy.randbytes(ulid.KEY_BYTES),
        )
        self.peer = Peer(self.settings, ports, bootstrap=self._bootstrap)
        self.peer.replica.on_frame_rejected = self.transport.log_rejected_frame
        recovery = self.peer.open(contents)
        self.startup = StartupReporter(recovery.kind, self.peer)
        return recovery

    def _connect_components(self) -> None:
        self.driver = EventLoopDriver(self._loop, self.peer, self._on_step_error)
        self._services.callback(self.driver.stop)
        self.peer.on_waiting = self.driver.wake
        self._damaged_files = DamagedFiles(self.me.data, self.disk)
        self._damaged_files.refresh()
        self.peer.proctor.on_lease_changed = self.pool.supervisor.set_lease
        self.peer.attempts.on_effects_rejected = self._on_effects_rejected
        self.peer.blobs.on_damaged = self._log_damaged_blob
        self.peer.blobs.on_lost = self._log_lost_blob
        self.peer.blobs.on_repaired = lambda blob: log.info("blob_repaired", blob=blob)
        self.peer.cron.on_missed = _log_missed_occurrences
        self.peer.raft.compaction.on_no_room = _log_postponed_snapshot
        self.peer.leader.on_limits_overruled = _log_overruled_limits
        log_store = TaskLogStore(self.pool.settings.task_log_directory, self.config.limits)
        self._services.callback(log_store.close)
        self._telemetry = TelemetryExchange(self.peer, log_store, self.pool.find_progress)
        task_logs = self._open_task_logs(log_store)
        history = self.peer.ports.history
        database = history if isinstance(history, SqliteHistory) else None
        file_eraser = FileEraser(self.peer, database, task_logs, self.blobs.files, self._damaged_files, self.me.data)
        self._services.callback(file_eraser.close)
        self.peer.eraser.erase_other_files = file_eraser.start
        self.peer.on_telemetry = self._telemetry.on_message
        self.pool.log_size_listener = task_logs.record_size
        self.peer.outbox.on_delivery = self.pool.report_outbox_delivery
        self.pool.request_listener = self._on_handler_request
        self._surviving_handlers = SurvivingHandlers(self.me.data)
        self.pool.has_surviving_handler = self._surviving_handlers.is_running
        self.pool.manifest_listener = self._advertise_handlers
        self.pool.supervisor.find_next_schedule_s = self._find_next_schedule_s
        self._advertise_handlers()
        self._update_slots()
        self.metrics.register(ProcessMetrics(self.pool.supervisor))
        self.metrics.register(WorkflowCacheMetrics(self.pool.workflows))

    def _open_task_logs(self, store: TaskLogStore) -> LogKeeper:
        store.open(partial(is_obsolete, self.peer))
        return store

    def _start_housekeeping(self) -> None:
        self._housekeeper.start()
        self.pool.activity_listener = self._housekeeper.end_idle_period

    def _readiness_checks(self) -> Mapping[str, ReadinessCheck]:
        """Return the readiness checks that the consensus layer cannot perform, such as disk space and loop lag."""
        free = self.disk.free_bytes()
        floor = self.config.limits.free_disk_bytes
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
        return ReadinessCheck(not self.pool.problem, self.pool.problem or "able to run tasks")

    async def _wait_for_durable_incarnation(self) -> None:
        """Wait until the peer's incarnation number, which increases on every start, is on disk.

        Other peers must not see the number earlier, because a crash could then cause it to be used twice.
        """
        self.driver.wake()
        await wait_until(self._durable, lambda: self.peer.raft.can_send_hello or self._failure.done(), None)
        if self._failure.done():
            raise self._failure.result()

    def _advertise_handlers(self) -> None:
        manifest = self.pool.supervisor.manifest
        if not manifest.traits:
            return  # No worker has started. Advertising no handlers would delete the schedules that they declare.
        self._declarations.clear()
        self._declarations.update({declared.name: declared for declared in manifest.declarations})
        slots = min(self.pool.settings.max_threads, MAX_SLOTS)
        self.peer.describe(peer_descriptor(self.config, self.settings, self.host, manifest, slots))
        self._update_slots()
        self.driver.wake()

    # --- Input callbacks. The public ones implement `TransportCallbacks`. ---

    def _on_flushed(self, ticket: int) -> None:
        self.peer.on_flushed(ticket)
        self._durable.set()
        if self._housekeeper.is_idle:  # The new entries may create a join token or revoke a credential.
            self._end_idle_period()
        self.driver.wake()

    def _end_idle_period(self) -> None:
        self._housekeeper.end_idle_period()

    def hello(self) -> Hello:
        return self.peer.hello()

    def on_hello(self, hello: Hello, certificate: Certificate | None) -> str | None:
        self.driver.wake()
        rejection = self.peer.on_hello(hello, certificate)
        is_joining = rejection is None and self._installation.is_untested and not self.startup.is_done
        if is_joining and hello.build != self.settings.build:
            self._installation.require_self_test()
            self._begin_self_tests()
        elif is_joining:
            self._installation.waive_self_test()
        return rejection

    def _begin_self_tests(self) -> None:
        self.pool.peer_problem = self._installation.problem
        self._services.callback(self._loop.create_task(self._repeat_self_test()).cancel)

    async def _repeat_self_test(self) -> None:
        """Try the self-test until it has a result. The peer starts no attempt in the meantime."""
        try:
            while self._installation.problem:
                await self._installation.run_self_test()
                self.pool.peer_problem = self._installation.problem
                await asyncio.sleep(SELF_TEST_RETRY_S)
        except SelfTestError as error:
            log.error("self_test_failed", error=str(error))
            self._fail(error)

    def on_rejected(self, peer: str, rejection: HandshakeRejection, certificate: Certificate | None) -> None:
        self.peer.on_lineage(peer, rejection.lineage, certificate)
        self.peer.on_rejected(peer, rejection.reason, certificate)
        self.driver.wake()

    def on_frames(self, peer: str, frames: Sequence[bytes]) -> None:
        self.driver.on_frames(peer, frames)

    def on_connected(self, peer: str) -> None:
        self.peer.on_connected(peer)
        self._telemetry.on_connected(peer)
        self.driver.wake()

    def on_disconnected(self, peer: str) -> None:
        self.peer.on_disconnected(peer)
        self._telemetry.on_disconnected(peer)
        self.driver.wake()

    def _on_work_done(self, task: TaskId, fence: int, outcome: AttemptOutcome | Stopping) -> None:
        self.peer.on_work_done(task, fence, outcome)
        self.driver.wake()

    def _on_effects_rejected(self, task: Task, error: TaskError) -> None:
        error = error.with_message(error.text)
        self.pool.log_failure(LogFailure(task.id, task.handler, task.attempt, error, task.trace))

    def _on_handler_request(self, request: RpcRequest, reply: Callable[[RpcResponse], None]) -> None:
        self.peer.handler_rpc.handle(request, reply)
        self.driver.wake()

    def _find_next_schedule_s(self) -> float:
        due_ms = self.peer.machine.schedules.next_ms()
        return math.inf if due_ms is None else (due_ms - self.peer.replica.scheduling_ms()) / 1000

    def _update_slots(self) -> None:
        slots = self._slot_filter.update(min(self.pool.slots, MAX_SLOTS))
        if slots != self.peer.attempts.slots or slots != self.peer.proctor.slots:
            self.peer.set_slots(slots)
            self.driver.wake()

    def _log_damaged_blob(self, blob: str) -> None:
        hint = "this peer's copy of a large value is corrupt, missing or unreadable; check its disk"
        log.warning("blob_damaged", blob=blob, hint=hint)

    def _log_lost_blob(self, blob: str) -> None:
        hint = "no peer has an intact copy of this large value; see `quorate docs operations/monitoring`"
        log.error("blob_lost", blob=blob, tasks=self.peer.machine.blobs.users_of([blob], MAX_LISTED_TASKS), hint=hint)

    def _is_busy(self) -> bool:
        return not (self.pool.is_idle and self.startup.is_done and self.peer.machine.index == self._seen_index)

    def _keep_house(self) -> None:
        now = self._loop.time()
        usage_interval_s = USAGE_INTERVAL_S if self._is_busy() else MAINTENANCE_INTERVAL_S
        self._seen_index = self.peer.machine.index
        self._update_slots()
        self._log_faults()
        if self._damaged_files.names or self.peer.island.offline_log.damaged:
            self._damaged_files.refresh()
        self.startup.poll(self._check_workers())
        if (installed := self.peer.raft.counters.snapshots_installed) > self._snapshots_installed:
            self._snapshots_installed = installed
            self.on_state_replaced()
        if now - self._usage_sampled_at >= usage_interval_s:
            self._usage_sampled_at = now
            used = measure_usage(self.host)
            self.peer.meter.record_host_usage(used.cpu, used.memory)
            self.pool.workflows.on_memory_sampled(used.memory)
        if now - self._inbox_cleared_at >= blobs.ABANDONED_S / 2:
            self._inbox_cleared_at = now
            running = [task.id for task in self.peer.machine.running_on(self.me.id)]
            self.blobs.run(partial(self.blobs.files.clear_inbox, blobs.ABANDONED_S, running), lambda _result: None)
        self._check_environment(now)

    def _log_faults(self) -> None:
        if reason := self.peer.replica.undecodable:
            hint = "the peers run incompatible builds of Quorate"
            self._log_once("entry_undecodable", hint, guide="upgrades", reason=reason)
        elif reason := self.peer.replica.divergence.quarantined:
            hint = "this peer is quarantined and serves no requests"
            self._log_once("state_diverged", hint, reason=reason)
        if witness := self.peer.raft.rollback.witness:
            hint = "this peer has forgotten data that it had flushed, so it will not vote until it has caught up"
            self._log_once("data_directory_reverted", hint, witness=witness)
        if self.peer.raft.is_disk_hung:
            self._log_once("disk_hung", "this peer is not ready until its writes complete")
        elif "disk_hung" in self._logged_faults:
            self._logged_faults.remove("disk_hung")
            log.info("disk_recovered")
        if self.peer.replica.is_disk_full():
            hint = "this peer neither accepts nor starts tasks while less than `limits.free_disk_bytes` is free"
            self._log_once("disk_full", hint, guide="deployment")
        elif "disk_full" in self._logged_faults:
            self._logged_faults.remove("disk_full")
            log.info("disk_space_recovered")

    def _log_once(self, fault: str, hint: str, guide: str = "restarts", **fields: str) -> None:
        if fault not in self._logged_faults:
            self._logged_faults.add(fault)
            log.error(fault, **fields, hint=f"{hint}; see `quorate docs operations/{guide}`")

    # --- Failure and shutdown ---

    def _on_disk_error(self, error: Exception) -> None:
        log.error("disk_failed", error=str(error), hint="this peer is stopping; fix the cause so that it can restart")
        self._fail(error)

    def _on_step_error(self, error: BaseException) -> None:
        log.error("step_failed", exc_info=error, hint="this peer is stopping because of a bug in Quorate")
        self._fail(error)

    def _fail(self, error: BaseException) -> None:
        if hasattr(self, "driver"):  # The disk can fail during a start that has not created the driver.
            self.driver.stop()
        self._durable.set()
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
        local_workers = [worker for worker in self.pool.supervisor.workers if isinstance(worker, LocalWorker)]
        if self._failure.done():
            self.pool.notify_lease_lost()  # Handlers in threads of this process outlive the peer.
            await self.pool.close(0.0)
        else:
            self.peer.replica.stopping = True
            self.peer.journals.check_drain()
            await self.pool.drain(shutdown_s)
            hooks_s = max(STOP_HOOKS_S, ends_at - self._loop.time())
            close_s = min(CLOSE_SESSION_S, shutdown_s)
            if self.peer.attempts.finishing:  # The last task may need more time to store its result than to close.
                close_s += max(0.0, ends_at - self._loop.time())
            await asyncio.gather(self.pool.close(hooks_s), self._close_session(close_s))
        for worker in local_workers:
            self._surviving_handlers.lock_until_stopped(worker.list_tasks_in_threads)
        if self._reloader is not None:
            await self._reloader.wait_until_idle()
        await self._services.aclose()
        if not self.peer.raft.is_disk_hung:  # Closing would wait for the writes. The directory stays locked until exit.
            await self._save_progress()
            self._storage.close()
        log.info("stopped", peer=self.me.id)

    async def _save_progress(self) -> None:
        """Store a digest of the final state, so that the next start can verify every entry that this one applied."""
        await wait_until(self._durable, lambda: self._failure.done() or self.peer.raft.save_progress(), SAVE_PROGRESS_S)

    async def _close_session(self, timeout_s: float) -> None:
        if self.peer.raft.removed or self.peer.replica.retirement:
            return  # Such a peer has no session, and no member would respond.
        closed = asyncio.Event()
        self.peer.stop(self.peer.now() + timeout_s, lambda _outcome, _index: closed.set())
        self.driver.wake()
        await wait_until(closed, closed.is_set, timeout_s)


class Node(BaseNode):
    """A permanent peer, which also has a history, a Raft port and an HTTP server."""

    transport: Transport

    def _open_history(self) -> SqliteHistory:
        data = self.me.data
        self.history = SqliteHistory(
            data, self._loop, self._on_disk_error, has_other_copies=len(self.settings.voters) > 1
        )
        self._storage.callback(self.history.close)
        self._history_files = identify_files(data / HISTORY_FILE)
        self._pruned_at = self._files_checked_at = self._loop.time()
        return self.history

    def _open_transport(self) -> Transport:
        return Transport(transport_settings(self.config, self.me.id, self._tls), self)

    def _open_peer(self, contents: DataDirContents | None) -> StartupRecovery:
        recovery = super()._open_peer(contents)
        if self.config.is_lone and (others := ", ".join(sorted(set(self.peer.raft.voters) - {self.me.id}))):
            raise ForeignDataDirError(
                f"the data directory belongs to a cluster with other voters ({others}), which a lone peer cannot "
                "reach; start this peer with the file of that cluster"
            )
        return recovery

    def _connect_components(self) -> None:
        super()._connect_components()
        self.history.on_awaited_write = self.driver.wake
        self.history.on_repaired = self._on_history_repaired
        self.metrics.register(UsageMetrics(self.peer, self.history, self._tls))

    async def _serve(self, recovery: StartupRecovery, worker_deadline: float) -> None:
        # The server's statistics and timeline need the events that the peer replays from its first step onward.
        self.http = self._create_http_server()
        self._services.push_async_callback(self.http.stop, min(CLOSE_HTTP_S, self.config.timeouts.shutdown_s / 10))
        await self._wait_for_durable_incarnation()
        await self.transport.start()
        self.peer.on_retired = self._on_retired
        if self.peer.replica.retirement:
            self._on_retired()
        if self.config.tls is not None or self.config.tokens is not None:
            self.http.revocation_sync.start(is_new_peer=recovery.kind in ("fresh", "learner"))
        await self.pool.supervisor.wait_for_first_start(worker_deadline - self._loop.time())
        await self._listen()
        self.http.start()
        self._start_housekeeping()
        for warning in self.config.warnings:
            log.warning("config_warning", problem=str(warning))
        found = {"state": recovery.kind, "snapshot_index": recovery.snapshot_index, "last_index": recovery.last_index}
        repairs = {"repairs": recovery.warning} if recovery.warning else {}
        addresses = {"raft": self.me.raft, "http": self.me.http and self.settings.http, "socket": self.me.socket_path}
        listening = {name: str(address) for name, address in addresses.items() if address}
        log.info("started", peer=self.me.id, **listening, **found, **repairs)

    async def _listen(self) -> None:
        if self.me.http is not None:
            address = self.me.bind_address(self.me.http)
            await self.http.listen(address.host, address.port, self._tls.http_server if self._tls else None)
        if (path := self.me.socket_path) is not None:
            self._listen_on_socket(path)

    def _listen_on_socket(self, path: Path) -> None:
        self.http.listen_on_socket(path, is_locked=path.parent == self.me.data)
        link = self.me.data / SOCKET_NAME
        if os.path.realpath(link) != os.path.realpath(path):
            # The link lets clients find the socket from the data directory. Some file systems have no links.
            with suppress(OSError):
                link.unlink(missing_ok=True)
                link.symlink_to(path.absolute())

    def _create_http_server(self) -> HttpServer:
        tls = None if self._tls is None else self._tls.http_client
        shards = shard_settings(self.config, self.me.id, tls, bootstrap=self._bootstrap)
        # Listings must not queue in the default executor, which the transport needs to resolve host names.
        threads = ThreadPoolExecutor(LIST_READERS, "quorate-history-list")
        self._services.callback(threads.shutdown, wait=False, cancel_futures=True)
        return create_server(
            self.peer,
            http_settings(self.config, self.settings, self._declarations, shards),
            lambda *query: self._loop.run_in_executor(threads, self.history.list_ended, *query),
            wake=self.driver.wake,
            registry=self.metrics,
            identify_certificate=lambda presented: None if self._tls is None else self._tls.identify(presented),
            extra_checks=self._readiness_checks,
            telemetry=self._telemetry,
            count_ended=lambda query: self._loop.run_in_executor(threads, self.history.count_ended, query),
            failures=lambda query: self._loop.run_in_executor(threads, self.history.summarize_failures, query),
            host_status=self._host_status,
            reload=None if self._reloader is None else self._reloader.request,
            worker_links=self.transport.worker_links,
        )

    def _host_status(self) -> HostStatus:
        restarts = self.pool.supervisor.restarts
        expires_at = min(self._tls.expiry_times().values()) if self._tls is not None else None
        lost_workers = sum(restarts.values()) - restarts["recycled"]
        return HostStatus(lost_workers, expires_at, self._damaged_files.names, self.pool.supervisor.isolation_problem)

    def _end_idle_period(self) -> None:
        super()._end_idle_period()
        self.http.sweeper.end_idle_period()

    def _on_history_repaired(self) -> None:
        self._damaged_files.refresh()
        self.peer.replica.backfill.refresh()
        self.peer.replica.ticker.request_tick()
        self.driver.wake()

    def _on_retired(self) -> None:
        if reason := self.peer.replica.superseded:
            hint = "this peer no longer serves requests; see `quorate docs operations/recovery`"
            log.error("cluster_superseded", reason=reason, outbox_waiting=self.peer.outbox.waiting, hint=hint)
        elif reason := self.peer.clones.verdict:
            self._log_once("peer_cloned", "it serves no requests", reason=reason)
        self._log_faults()
        self.http.end_waiting_requests()

    def _check_environment(self, now: float) -> None:
        if self.startup.is_done and self._installation.is_changed:
            self._installation.release_diverged(self.peer)
            self.driver.wake()
        age = self.peer.replica.cluster_time.age()
        if self._tls is not None:  # A joining peer has no certificate yet.
            self._tls.allow_join_requests(self.peer.machine.accepts_joins(age))
        if now - self._pruned_at >= MAINTENANCE_INTERVAL_S and not self.peer.replica.divergence.quarantined:
            self._pruned_at = now
            self.history.shrink(self.peer.machine.deletion_floor())
        if now - self._files_checked_at >= MAINTENANCE_INTERVAL_S and not self._failure.done():
            self._files_checked_at = now
            self._check_files()

    def _check_files(self) -> None:
        """Stop if the history or its directory is gone, and replace a deleted socket. Each write checks the log."""
        try:
            for file, opened in self._history_files.items():
                require_in_place(file, opened)
        except OSError as error:
            self._on_disk_error(error)
            return
        if (path := self.me.socket_path) is not None and not os.path.lexists(path):
            try:
                self._listen_on_socket(path)
            except OSError as error:
                self._log_once("socket_lost", "the socket was deleted, and the peer keeps trying", error=str(error))
            else:
                self._logged_faults.discard("socket_lost")
                log.warning("socket_recreated", socket=str(path), hint="another program has deleted the socket")


def _load_tls(config: ClusterConfig, peer_id: str) -> "ReloadableTls | None":
    if config.tls is None:
        return None
    from quorate.node.security.tls import ReloadableTls  # Only TLS needs `cryptography`, which is slow to import.

    return ReloadableTls(config, peer_id)


def contains_data(directory: Path) -> bool:
    """Return whether a quorum may depend on this peer. With a storage plugin, the directory has only the history."""
    return any(os.path.exists(directory / name) for name in (IDENTITY_FILE, HISTORY_FILE))


def _find_module_directory(config: ClusterConfig) -> Path:
    return Path(config.source.file).absolute().parent


def _create_pool(
    config: ClusterConfig,
    settings: WorkerSettings,
    definitions: Sequence[Definition],
    on_done: OnDone,
    *,
    in_process: bool,
) -> WorkerPool:
    """Create a pool for the cluster file's modules and the handlers and hooks that an application passed."""
    directory = pin_import_entry(str(_find_module_directory(config)))
    if config.modules and directory not in sys.path:
        sys.path.insert(0, directory)  # Modules next to the cluster file take precedence.
    sources = HandlerSources(config.modules, (), config.http_allow, config.builtin_shell)
    if not in_process:
        references = tuple(map(find_reference, definitions))
        return WorkerPool(replace(sources, references=references), settings, on_done)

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
    return WorkerPool(replace(sources, references=references), settings, on_done, load)


def _is_hook_or_isolated(definition: Definition) -> bool:
    handler = definition.handler if isinstance(definition, HandlerDefinition) else definition
    return not isinstance(handler, Handler) or handler.isolation == "process"


def check_admitted(rejection_reason: str, *, is_leader: bool) -> ReadinessCheck:
    """Return the readiness check that fails if other peers reject this peer's connections.

    A leader always passes, because a quorum accepts it. This matters after a forced recovery, when members of the old
    cluster may still be running and reject the new leader.
    """
    return ReadinessCheck(is_leader or not rejection_reason, rejection_reason or "not rejected by other peers")


def _log_postponed_snapshot() -> None:
    log.warning(
        "snapshot_postponed",
        hint="the data disk has no room for a snapshot, so the log keeps growing; free some space or cancel tasks",
    )


def _log_overruled_limits(overruled_by: Mapping[str, str]) -> None:
    log.warning(
        "limits_differ",
        limits=sorted(f"limits.{name.replace('_ms', '_days')}" for name in overruled_by),
        peers=sorted(set(overruled_by.values())),
        hint="a higher value applies, because these voters have it or are offline; start them with the same file",
    )


def _log_missed_occurrences(schedule: str, listed_ms: list[int], count: int) -> None:
    for at_ms in listed_ms:
        log.warning("schedule_occurrence_missed", schedule=schedule, occurrence=format_rfc3339(at_ms))
    if count > len(listed_ms):
        log.warning("schedule_occurrences_missed", schedule=schedule, at_least=count - len(listed_ms))
