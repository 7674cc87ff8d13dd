"""The only place that wires: one real peer out of a cluster file.

Laws:
- Everything that can be refused is refused before the first port is opened or byte is written.
- A fatal error of the disk or a bug in a step ends the peer: it says so and leaves with a non-zero exit code; nothing
  is retried in the dark.
- Stopping is graceful within `stop_s`: no new claims, running handlers end or hand their task back, leadership moves
  on.
"""

import asyncio
import sys
from asyncio import FIRST_COMPLETED
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path

import structlog
from prometheus_client import CollectorRegistry

from quorate.consensus.fsm import SeqRange, TaskFilter
from quorate.consensus.peer import Peer
from quorate.consensus.protocol.commands import Outcome, PeerDescriptor
from quorate.consensus.protocol.handler_rpc import RpcRequest, RpcResponse
from quorate.consensus.protocol.messages import Hello
from quorate.consensus.protocol.ports import Ports
from quorate.consensus.raft import StartupRecovery
from quorate.consensus.status import ReadinessCheck
from quorate.node.config import ClusterConfig
from quorate.node.disk.backend import resolve_storage
from quorate.node.driver import EventLoopDriver
from quorate.node.handlers.builtin import builtin_handlers
from quorate.node.handlers.registry import HandlerRegistry
from quorate.node.history import SqliteHistory
from quorate.node.http import HttpServer, create_server
from quorate.node.http.ports import HistoryFloor
from quorate.node.security.tls import ReloadableTls, principal_of
from quorate.node.security.tokens import ReloadableTokens
from quorate.node.settings import (
    http_settings,
    peer_settings,
    resolve_placement,
    resolve_policy,
    resolve_recoveries,
    session_info,
    staging_settings,
    transport_settings,
)
from quorate.node.startup import POLL_INTERVAL_S, CatchUpProgress, StartupReporter
from quorate.node.system import plugins
from quorate.node.system.clock import BootClock, seeded_entropy
from quorate.node.system.host import default_max_threads, detect_resources, measure_usage
from quorate.node.system.loop_lag import LoopLag
from quorate.node.system.zones import load_zone
from quorate.node.transport import PeerTls, Transport, TransportCallbacks
from quorate.node.workers import WorkerPool
from quorate.scheduling.model.handler import Handler, HandlerDefinition
from quorate.scheduling.model.task import AttemptOutcome, Task, TaskId

log = structlog.get_logger("quorate.peer")

USAGE_INTERVAL_S = 1.0
"""How often it is looked at how busy the machine is."""
SLOTS_INTERVAL_S = 0.2
"""How often the workers' appetite is told to the planner."""
PRUNE_INTERVAL_S = 5.0
JOIN_POLL_INTERVAL_S = 0.5
"""How soon newcomers may ask after there is an invitation."""
MIB = 1024 * 1024
LAG_WINDOW_S = 5.0
MAX_READY_LAG_MS = 1_000.0
"""A loop this late cannot keep heartbeats: the peer says so before the others notice."""


class Node:
    """A running peer. `await start()`, `await stop()`; `await ended()` returns why it ended by itself."""

    def __init__(
        self,
        config: ClusterConfig,
        peer_id: str,
        handlers: Iterable[Handler | HandlerDefinition] = (),
        *,
        bootstrap: bool = False,
    ) -> None:
        """Raises UnusableModule or DuplicateHandler for handlers that cannot be had, BadPlugin for plug-ins, and
        ConfigError for one that this peer does not have."""
        self.config = config
        self.me = config.peer(peer_id)
        self.host = detect_resources()
        strategies = plugins.load(plugins.STRATEGIES)
        policies = plugins.load(plugins.POLICIES)
        order = resolve_policy(config, policies)
        plans = resolve_recoveries(config, plugins.load(plugins.RECOVERIES))
        self.settings = peer_settings(config, peer_id, resolve_placement(config, strategies), order, policies, plans)
        self._open_storage = resolve_storage(config, plugins.load(plugins.STORAGES))
        self.registry = HandlerRegistry((*builtin_handlers(config), *handlers))
        _add_config_directory_to_path(config)
        for module in config.modules:
            self.registry.load(module)
        self._bootstrap = bootstrap
        self._loop = asyncio.get_running_loop()
        self._failure: asyncio.Future[BaseException] = self._loop.create_future()
        self._durable = asyncio.Event()
        self._lag = LoopLag(LAG_WINDOW_S)
        self._cleanups: list[Callable[[], object]] = []
        self._stopping = False
        self._quarantine_logged = False

    async def start(self, loaded: Callable[[], None] = lambda: None) -> StartupRecovery:
        """Raises what names the cause when the folder, a port or a certificate cannot be used; nothing is left running
        then. `loaded` is called when the folder has been read, before anybody waits for this peer's answers."""
        try:
            return await self._start(loaded)
        except BaseException:
            for undo in reversed(self._cleanups):
                result = undo()
                if asyncio.iscoroutine(result):
                    await result
            raise

    async def _start(self, loaded: Callable[[], None]) -> StartupRecovery:
        loop = self._loop
        self._tls = ReloadableTls(self.config, self.me.id) if self.config.tls is not None else None
        self.disk = self._open_storage(self.me.data, loop, self._on_flushed, self._on_disk_error)
        self._cleanups.append(self.disk.close)
        self.history = SqliteHistory(self.me.data, loop, self._on_disk_error)
        self._cleanups.append(self.history.close)
        self.pool = self._create_pool()
        self.pool.channel.listener = self._on_handler_request
        self._cleanups.append(lambda: self.pool.stop(0.0))
        entropy = seeded_entropy()
        self.transport = self._create_transport(entropy.random)
        ports = Ports(
            clock=BootClock(),
            entropy=entropy,
            network=self.transport,
            disk=self.disk,
            work=self.pool,
            history=self.history,
            zones=load_zone,
        )
        self.peer = Peer(self.settings, ports, bootstrap=self._bootstrap)
        recovery = self.peer.open()
        self.startup = StartupReporter(recovery.kind, self.peer.status, self._catch_up_progress, self.peer.now)
        loaded()
        self.driver = EventLoopDriver(loop, self.peer, self._on_step_error)
        self._cleanups.append(self.driver.stop)
        self.peer.describe(self._session_info())
        self._update_slots()
        await self._wait_for_durable_incarnation()
        await self.transport.start()
        self._cleanups.append(self.transport.close)
        self.http = self._create_http_server()
        self._cleanups.append(lambda: self.http.stop(0.0))
        listens = self.me.bind_address(self.me.http)
        await self.http.start(listens.host, listens.port, self._tls.http_server if self._tls else None)
        self._call_every(SLOTS_INTERVAL_S, self._update_slots)
        self._call_every(USAGE_INTERVAL_S, self._sample_host_usage)
        self._call_every(PRUNE_INTERVAL_S, self._prune_history)
        self._call_every(JOIN_POLL_INTERVAL_S, self._update_join_access)
        self._call_every(POLL_INTERVAL_S, self._log_quarantine)
        self._lag.start(loop)
        for warning in self.config.warnings:
            log.warning("config", problem=str(warning))
        log.info(
            "started",
            peer=self.me.id,
            raft=str(self.me.raft),
            http=self.settings.http,
            **_recovery_log_fields(recovery),
        )
        self._call_every(POLL_INTERVAL_S, self.startup.poll)
        return recovery

    def _create_pool(self) -> WorkerPool:
        workers = self.config.workers_of(self.me.id)
        most = workers.effective_max(default_max_threads(self.host))
        return WorkerPool(
            self.registry,
            workers.min,
            most,
            self._on_work_done,
            self._loop,
            max_processes=most,
            result_max_bytes=self.config.limits.result_bytes,
            staging=staging_settings(self.config),
        )

    def _create_transport(self, random: Callable[[], float]) -> Transport:
        tls = self._tls
        return Transport(
            transport_settings(self.config, self.me.id),
            {peer.id: (peer.raft.host, peer.raft.port) for peer in self.config.peers},
            TransportCallbacks(
                hello=self._hello,
                on_hello=self._on_hello,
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

        async def history_list(wanted: TaskFilter, window: SeqRange, limit: int, floor: HistoryFloor) -> Sequence[Task]:
            return await asyncio.to_thread(self.history.list_ended, wanted, window, limit, floor)

        return create_server(
            self.peer,
            http_settings(config, self.settings, tokens, self.registry.declarations()),
            history_list,
            wake=self.driver.wake,
            registry=CollectorRegistry(),
            certificate_principal=self._principal_of,
            extra_checks=self._readiness_checks,
        )

    def _principal_of(self, certificate: Mapping[str, object]) -> str | None:
        """Who was removed from the cluster keeps his certificate, and is nobody any more."""
        who = principal_of(certificate, self.config.cluster)
        members = self.peer.raft.config.members
        role, _, name = (who or "").partition("/")
        return None if role == "peer" and members and name not in members else who

    def _readiness_checks(self) -> Mapping[str, ReadinessCheck]:
        """Readiness that only the shell knows of."""
        free, floor = self.disk.free_bytes(), self.config.limits.free_disk_bytes
        lag_ms = self._lag.max_recent_ms
        return {
            "start": self.startup.check,
            "admitted": check_admitted(self.transport.rejection_reason, is_leader=self.peer.raft.leading),
            "disk": ReadinessCheck(free >= floor, f"{free // MIB:,} MiB free, the floor is {floor // MIB:,}"),
            "loop": ReadinessCheck(
                lag_ms < MAX_READY_LAG_MS, f"late by {lag_ms:.0f} ms at most in the last {LAG_WINDOW_S:g} s"
            ),
        }

    async def _wait_for_durable_incarnation(self) -> None:
        """This life's number is durable before anybody hears of it."""
        self.driver.wake()
        while not self.peer.can_send_hello:
            self._durable.clear()
            durable = asyncio.create_task(self._durable.wait())
            futures: list[asyncio.Future[object]] = [durable, self._failure]  # type: ignore[list-item]  # read only
            await asyncio.wait(futures, return_when=FIRST_COMPLETED)
            durable.cancel()
            if self._failure.done():
                raise self._failure.result()

    def _session_info(self) -> PeerDescriptor:
        strategies = self.settings.placement.plugins
        return session_info(self.config, self.me.id, self.host, self.registry, self.pool.threads_max, strategies)

    # --- the outside tells the peer ---------------------------------------------------------------------------------

    def _on_flushed(self, tickets: list[int]) -> None:
        for ticket in tickets:
            self.peer.on_flushed(ticket)
        self._durable.set()
        self.driver.wake()

    def _hello(self) -> Hello:
        return self.peer.hello()

    def _on_hello(self, hello: Hello) -> str | None:
        return self.peer.on_hello(hello)

    def _on_frames(self, peer: str, frames: Sequence[bytes]) -> None:
        for frame in frames:
            self.peer.on_frame(peer, frame)
        self.driver.wake()

    def _on_connected(self, peer: str) -> None:
        self.peer.on_connected(peer)
        self.driver.wake()

    def _on_disconnected(self, peer: str) -> None:
        self.peer.on_disconnected(peer)
        self.driver.wake()

    def _on_work_done(self, task: TaskId, fence: int, ending: AttemptOutcome) -> None:
        self.peer.on_work_done(task, fence, ending)
        self.driver.wake()

    def _on_handler_request(self, question: RpcRequest, reply: Callable[[RpcResponse], None]) -> None:
        """By a running attempt."""
        self.peer.handler_rpc.handle(question, reply)
        self.driver.wake()

    def _update_slots(self) -> None:
        self.peer.set_slots(self.pool.slots)
        self.driver.wake()

    def _sample_host_usage(self) -> None:
        used = measure_usage(self.host)
        self.peer.meter.record_host_usage(used.cpu, used.memory)

    def _prune_history(self) -> None:
        self.history.prune(self.peer.machine.history_floor())

    def _call_every(self, seconds: float, call: Callable[[], None]) -> None:
        def ring() -> None:
            if self._stopping:
                return
            call()
            self._loop.call_later(seconds, ring)

        self._loop.call_later(seconds, ring)

    def _catch_up_progress(self) -> CatchUpProgress:
        raft = self.peer.raft
        return CatchUpProgress(self.peer.isolated_s if raft.bootstrapped else None, raft.snapshot_download)

    def _log_quarantine(self) -> None:
        why = self.peer.divergence.quarantined
        if why and not self._quarantine_logged:
            self._quarantine_logged = True
            log.error("state_differs", why=why, hint="this peer serves nothing; see docs/operations/restarts.md")

    def _update_join_access(self) -> None:
        if self._tls is not None:
            self._tls.allow_join_requests(self.peer.machine.accepts_joins)

    # --- the end ----------------------------------------------------------------------------------------------------

    def _on_disk_error(self, error: Exception) -> None:
        log.error("disk_failed", error=str(error), hint="the peer stops; free or replace the disk, then start it again")
        self._fail(error)

    def _on_step_error(self, error: BaseException) -> None:
        log.error("step_failed", exc_info=error, hint="this is a bug in Quorate; the peer stops, the others go on")
        self._fail(error)

    def _fail(self, error: BaseException) -> None:
        self.driver.stop()
        if not self._failure.done():
            self._failure.set_result(error)

    async def wait_for_failure(self) -> BaseException:
        """Returns when the peer ended by itself, with the reason."""
        return await asyncio.shield(self._failure)

    async def stop(self) -> None:
        """Within `stop_s`: running handlers end or hand back, the session is closed, leadership moves on."""
        self._stopping = True
        stop_s = self.config.timeouts.stop_s
        if not self._failure.done():
            self.peer.stopping = True
            await self.pool.stop(stop_s * 0.6)
            await self._close_session(stop_s * 0.3)
        self._lag.stop()
        await self.http.stop(stop_s * 0.1)
        self.driver.stop()
        await self.transport.close()
        self.history.close()
        self.disk.close()
        log.info("stopped", peer=self.me.id)

    async def _close_session(self, within_s: float) -> None:
        if self.peer.raft.removed:
            return  # it holds nothing any more, and nobody would answer
        left = self._loop.create_future()

        def reply(_outcome: Outcome, _index: int) -> None:
            if not left.done():
                left.set_result(None)

        self.peer.stop(self.peer.now() + within_s, reply)
        self.driver.wake()
        await asyncio.wait([left], timeout=within_s)


def _add_config_directory_to_path(config: ClusterConfig) -> None:
    """In the folder of the cluster file first, then wherever Python looks."""
    folder = str(Path(config.source.file).absolute().parent)
    if config.modules and folder not in sys.path:
        sys.path.insert(0, folder)


def check_admitted(turned_away: str, *, is_leader: bool) -> ReadinessCheck:
    """Whoever leads has its majority: peers of an older cluster that it was recovered from may say what they like."""
    return ReadinessCheck(is_leader or not turned_away, turned_away or "nobody turns this peer away")


def _recovery_log_fields(recovery: StartupRecovery) -> dict[str, object]:
    told: dict[str, object] = {
        "state": recovery.kind,
        "snapshot_index": recovery.snapshot_index,
        "last_index": recovery.last_index,
    }
    if recovery.warning:
        told["damage_made_good"] = recovery.warning
    return told
