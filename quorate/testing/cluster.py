"""A simulated cluster that runs the real peer code and the user's handlers in virtual time.

Invariants:
- Virtual time advances only in calls that wait, such as `run`, `run_until`, `submit` and `Handle.result`.
- Idle time is skipped (see `idle/skipper.py`), so a long delay costs about as much as a short one.
- The same test with the same seed produces the same run and the same hash of its events (`digest`).
- Only the test injects faults and calls `run`. Handlers may use `effect`, `call_external`, `ledger`, `random` and the
  client operations.
"""

import math
import random
from collections.abc import Callable, Collection, Coroutine, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from types import ModuleType
from typing import Any, ParamSpec, Self, TypeVar, overload

import msgspec

from quorate.api import tasks as tasks_api
from quorate.api.tasks import TaskInfo
from quorate.client.default import simulated_clusters
from quorate.client.protocol.tasks import TypedHandler
from quorate.client.sync import Client
from quorate.consensus.peer import Peer
from quorate.consensus.protocol.commands import PeerDescriptor
from quorate.conversion.durations import Duration, to_seconds
from quorate.errors import ConnectError, NotFoundError
from quorate.netsim.scenario.scenario import MAX_PEERS, Conditions
from quorate.netsim.scenario.trace import Trace
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.cluster import SimProcess
from quorate.netsim.world.faults.base import InjectedFault
from quorate.netsim.world.faults.registry import FAULT_KINDS
from quorate.netsim.world.workers import SLOTS
from quorate.netsim.world.world import World
from quorate.node.handlers import builtin
from quorate.node.handlers.builtin_workflows import ready_made_workflows
from quorate.node.handlers.registry import Definition, HandlerRegistry
from quorate.node.handlers.threads import track_handler_threads
from quorate.node.http.serialization import encode
from quorate.node.http.task_info import render_task
from quorate.node.security.authorization import UNRESTRICTED, Caller
from quorate.node.system.logs import configure_embedded_logging
from quorate.node.system.zones import load_zone
from quorate.scheduling.model.handler import Handler
from quorate.scheduling.model.task import Task, TaskId
from quorate.scheduling.placement.constraints import CAPABILITY, LABEL, REGION
from quorate.testing.activity import ActivityLog
from quorate.testing.backend import ClientHost
from quorate.testing.chaos import DEFAULT_KINDS, ChaosInjector
from quorate.testing.client import SimulatedClient
from quorate.testing.crashes import CrashPoints
from quorate.testing.driver import MAX_WAIT_S, WAIT_LIMIT_S, Driver
from quorate.testing.effects import Action, Effect, ExternalSystems
from quorate.testing.guarantees import GuaranteeChecker, are_peers_ready
from quorate.testing.hooks import HookRunner
from quorate.testing.idle.condition import PolledCondition, VisibleClock
from quorate.testing.idle.skipper import IdleSkipper
from quorate.testing.ledger import Ledger
from quorate.testing.server import PRINCIPAL, SimulatedServers
from quorate.testing.transcript import format_transcript
from quorate.testing.workers import LockstepWorkers
from quorate.testing.workflows import WorkflowMonitor

P = ParamSpec("P")
R = TypeVar("R")

DEFAULT_TIMEOUT_S = 60.0
MIN_WAIT_LIMIT_S = 120.0
"""A lower limit could interrupt a client that is still failing over."""
STARTUP_TIMEOUT_S = 15.0
START_YEARS = range(1971, 2200)
CRASH_KINDS = frozenset({"kill", "power"})
BUILTIN_HANDLERS = [Handler(f"builtin.{name}", getattr(builtin, name)) for name in ("echo", "noop", "sleep", "fail")]
"""The built-in handlers that perform no I/O."""


class Cluster(SimulatedClient):
    """A deterministic simulated cluster. The peers start on first use.

    The cluster is also a `quorate.Client` that is connected to its peers, so it has all client operations, and code
    that takes a client accepts it. Timeouts are in virtual seconds. Only `add_member`, `remove_member` and
    `operations.create_join_token` are not available, and raise `UnsupportedOperationError`.

    In pytest, use the `cluster` fixture. Elsewhere, use `with Cluster(seed=7, peers=5) as cluster:`. In both, the
    cluster is the default client, which `f.submit` uses.

    Args:
        seed: Seed for all randomness in the simulation.
        peers: Number of peers, from 1 to 9.
        start: Simulated date and time at which the cluster starts. It must have a time zone. Defaults to
            2025-06-15 15:06:40 UTC.

    Raises:
        ValueError: `peers` or `start` is invalid.
    """

    _checks_guarantees = True

    def __init__(self, seed: int = 0, *, peers: int = 3, start: datetime | None = None) -> None:
        if not 1 <= peers <= MAX_PEERS:
            raise ValueError(f"peers: got {peers}, expected 1 to {MAX_PEERS}")
        configure_embedded_logging()
        track_handler_threads()
        self.seed = seed
        self.random = random.Random(f"{seed} test")
        """A seeded random number generator for tests and handlers."""
        self._world = self._create_world(peers)
        if start is not None:
            self._world.wall_start_ms = _start_ms(start)
        for peer_host in self._world.hosts.values():
            peer_host.zones = load_zone
        self._registry = self._create_registry()
        self._hooks = HookRunner(self._registry.hooks)
        self._workers: dict[str, LockstepWorkers] = {}
        self._world.make_work = self._make_workers
        self._world.stop_watchers.append(lambda host: self._workers[host.id].kill_all())
        self._servers = SimulatedServers(self._world)
        self._advertise_handlers()
        self._crashes = CrashPoints(self._world)
        self._workflows = WorkflowMonitor(self._find, self._find_unregistered, self._find_held)
        self._activity = ActivityLog(self._world)
        self._external = ExternalSystems(self._world, self._crashes, self._activity)
        self._ledgers: dict[str, Ledger] = {}
        self._guarantees = GuaranteeChecker(self._world) if self._checks_guarantees else None
        self._chaos: list[ChaosInjector] = []
        self._is_started = False
        self._peer_clients: dict[str, Client] = {}
        self._clock = VisibleClock(self._world)
        host = ClientHost(self._world, self._servers)
        super().__init__(host, self._create_driver(IdleSkipper(self._world, host.activity)), host.all_peers)

    def _create_world(self, peers: int) -> World:
        return World(self.seed, conditions=Conditions(peers=peers), trace=Trace(keep=True))

    def _create_registry(self) -> HandlerRegistry:
        return HandlerRegistry(list_builtin_handlers())

    def _create_driver(self, skipper: IdleSkipper) -> Driver:
        return Driver(self._world, self._external, self._crashes, self._workflows, skipper, self._ensure_started)

    def register(self, *handlers: Definition | ModuleType) -> None:
        """Register handlers and hooks on every peer. `builtin.echo`, `noop`, `sleep` and `fail` are always available.

        Start hooks run once, when the cluster starts or, if it is already running, in this call. Stop hooks run in
        `close`.

        Args:
            *handlers: Functions decorated with `@quorate.task` or as hooks, or modules that contain them.

        Raises:
            DuplicateHandlerError: Two handlers have the same name and version.
        """
        _add_handlers(self._registry, handlers)
        if self._is_started:
            self._hooks.start()
        self._advertise_handlers()

    def deploy(self, *handlers: Definition | ModuleType) -> None:
        """Register handlers in place of all registered versions with the same names, as a deploy of new code does.

        Running attempts finish on the old code. A waiting workflow replays on the new code when it next wakes.

        Args:
            *handlers: As for `register`.
        """
        for name in _add_handlers(HandlerRegistry(), handlers).names():
            self._registry.remove(name)
        self._workflows.deploys += 1
        self.register(*handlers)

    def _advertise_handlers(self) -> None:
        info = self._world.info = self._describe_peer()
        self._servers.declarations.update((each.name, each) for each in info.declared)
        for host in self._world.hosts.values():
            if host.peer is not None:
                host.peer.describe(info)
                self._world.wake(host.id)

    def _describe_peer(self) -> PeerDescriptor:
        manifest = self._registry.manifest()
        declared = manifest.declarations
        needs = [each.options for each in declared if each.options is not None]
        wanted = [
            (constraint.attribute, constraint.values[0])
            for options in needs
            for constraint in options.where
            if constraint.operator in ("=", "in", "<=", ">=")
        ]
        return PeerDescriptor(
            http="",
            region=dict(wanted).get(REGION, ""),
            capabilities=tuple(sorted({value for name, value in wanted if name == CAPABILITY})),
            labels={name.removeprefix(LABEL): value for name, value in wanted if name.startswith(LABEL)},
            # Sorting puts the largest amount of each resource last.
            resources=dict(sorted(item for options in needs for item in options.requires.items())),
            slots=SLOTS,
            handlers=self._registry.names(),
            declared=declared,
            versions=manifest.versions(),
        )

    def connect(self, *peers: str, **options: Any) -> Client:
        """Create another client of this cluster, with its own sessions and locks.

        Closing that client does not affect the cluster, so pass it to code that closes its client.

        Args:
            *peers: IDs of the peers that the client may use. Defaults to all peers.
            **options: Arguments of `quorate.Client` other than endpoints and credentials, such as `timeout`.

        Returns:
            A client that works in virtual time.
        """
        _check_names("peers", peers or self.peers, self.peers)
        return SimulatedClient(self._host, self._driver, peers or self._host.all_peers, **options)

    def via(self, peer: str) -> Client:
        """Get a client that uses only one peer, as in `cluster.via("a").submit(...)`.

        Args:
            peer: Peer ID.

        Returns:
            The same client on every call for that peer.
        """
        if peer not in self._peer_clients:
            self._peer_clients[peer] = self.connect(peer)
        return self._peer_clients[peer]

    def info(self, task: str) -> TaskInfo:
        """Read a task from the most up-to-date running peer. Unlike `Handle.info`, this needs no time or quorum.

        Args:
            task: Task ID.

        Returns:
            The task's details.

        Raises:
            NotFoundError: No running peer has the task.
        """
        for peer in self._replicas():
            found = peer.find(TaskId(task))
            if found is not None:
                return tasks_api.GET.decode(encode(render_task(found, peer.machine, Caller(PRINCIPAL, UNRESTRICTED))))
        raise NotFoundError(404, {"detail": f"task {task} not found on any running peer"})

    def value(self, key: str, namespace: str = "default") -> Any:
        """Read a key from the most up-to-date running peer. Unlike `kv.get`, this takes no time and needs no quorum.

        Args:
            key: Key to read.
            namespace: Namespace of the key.

        Returns:
            The value, or None if the key does not exist.

        Raises:
            ConnectError: No peer is running.
        """
        replicas = self._replicas()
        if not replicas:
            raise ConnectError("no peer is running")
        found = replicas[0].machine.kv.value(namespace, key)
        return None if found is None else msgspec.json.decode(found.value)

    def _find(self, task: TaskId) -> Task | None:
        return next((peer.find(task) for peer in self._replicas()), None)

    def _find_unregistered(self) -> set[str]:
        needed = {task.handler for peer in self._replicas()[:1] for task in peer.machine.tasks.values()}
        return needed.difference(self._registry.names())

    def _find_held(self, workflow: Task) -> list[Task]:
        return list(self._replicas()[0].machine.holds.descendants(workflow, lambda _namespace: True))

    def _replicas(self) -> list[Peer]:
        """Return the running peers, starting with the one that has applied the most log entries."""
        return sorted(self._world.live_peers(), key=lambda peer: -peer.machine.index)

    @property
    def now(self) -> float:
        """Virtual seconds since the simulation started."""
        return self._clock.read()

    @property
    def wall_time(self) -> datetime:
        """The simulated date and time in UTC. Handlers read it with `quorate.current().now()`."""
        return datetime.fromtimestamp((self._world.wall_start_ms + int(self.now * 1000)) / 1000, UTC)

    @property
    def wait_limit(self) -> float:
        """Virtual seconds after which a client call without a timeout raises `WaitLimitError`.

        The limit makes a test fail instead of waiting forever, for example for the result of a held task. The default
        is 600, and it does not count the idle time that is skipped to reach a timer, such as a task's delay. A limit
        that the test sets counts all virtual time.
        """
        return self._driver.wait_limit_s or WAIT_LIMIT_S

    @wait_limit.setter
    def wait_limit(self, seconds: Duration) -> None:
        seconds = to_seconds(seconds)
        if not MIN_WAIT_LIMIT_S <= seconds < math.inf:
            raise ValueError(f"wait_limit: got {seconds!r}, expected at least {MIN_WAIT_LIMIT_S:g} virtual seconds")
        self._driver.wait_limit_s = seconds

    @overload
    def run(self, seconds: float | timedelta, /) -> None: ...
    @overload
    def run(self, handler: TypedHandler[P, Coroutine[Any, Any, R]], /, *args: P.args, **kwargs: P.kwargs) -> R: ...
    @overload
    def run(self, handler: TypedHandler[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R: ...
    @overload
    def run(self, handler: str | Mapping[str, Any], /, *args: Any, **kwargs: Any) -> Any: ...
    def run(self, target: Any, /, *args: Any, **kwargs: Any) -> Any:
        """Advance virtual time by a duration or, given a handler, run a task as `Client.run` does.

        Args:
            target: Virtual seconds or a `timedelta` to simulate (at most ten years), or a handler or its name.
            *args: Positional arguments for the handler.
            **kwargs: Keyword arguments for the handler.

        Returns:
            The handler's return value, or None for a duration.

        Raises:
            HandlerStuckError: A handler blocked or computed for too long in real time.
            Violation: The cluster broke one of its guarantees.
        """
        if not isinstance(target, int | float | timedelta):
            return super().run(target, *args, **kwargs)
        self._external.require_test_thread("run")
        seconds = target.total_seconds() if isinstance(target, timedelta) else target
        if args or kwargs:
            raise TypeError(f"cluster.run({target!r}) advances time and takes no further arguments")
        if not 0 <= seconds <= MAX_WAIT_S:
            raise ValueError(f"seconds: got {seconds!r}, expected 0 to {MAX_WAIT_S:,.0f} virtual seconds")
        self._driver.wait(lambda: False, seconds)
        return None

    def run_until(self, condition: Callable[[], bool], timeout: float | timedelta | None = None) -> None:
        """Advance virtual time until a condition holds.

        Args:
            condition: A predicate without side effects. It is checked after every simulated event or, if it calls the
                cluster as `handle.done()` does, every 0.1 virtual seconds. If it reads `now` or `wall_time`, it is also
                called with future times, to find out how much idle time can be skipped.
            timeout: Virtual seconds or a `timedelta` to wait. The default is 60 seconds, not counting the idle time
                that is skipped to reach a timer.

        Raises:
            TimeoutError: The condition did not become true in time.
        """
        self._take_control("run_until")
        polled = PolledCondition(self._world, self._clock, condition)
        started = self._world.now
        if timeout is None:
            is_met = self._driver.wait(polled.is_met, MAX_WAIT_S, DEFAULT_TIMEOUT_S, polled.unmet_until)
        else:
            is_met = self._driver.wait(polled.is_met, to_seconds(timeout), unmet_until=polled.unmet_until)
        waited_s = self._world.now - started
        if not is_met and not condition():
            waits = self._workflows.describe_waits()
            raise TimeoutError(f"the condition was not met within {waited_s:g} virtual seconds{waits}")

    def _ensure_started(self) -> None:
        if self._is_started:
            return
        self._hooks.start()
        self._is_started = True
        for peer in self._world.ids:
            self._world.start(peer)
        if not self._world.run_until(lambda: are_peers_ready(self._world), STARTUP_TIMEOUT_S):
            raise Violation("startup", f"the cluster did not start within {STARTUP_TIMEOUT_S:g} s", self.now)

    @property
    def peers(self) -> tuple[str, ...]:
        """The peer IDs: "a", "b", "c" and so on."""
        return self._world.ids

    @property
    def leader(self) -> str:
        """The ID of the current leader.

        Raises:
            LookupError: There is no leader at the moment.
        """
        self._ensure_started()
        leader = self._world.leader()
        if leader is None:
            raise LookupError("there is no leader; wait for an election with cluster.run(2)")
        return leader.id

    def partition(self, *peers: str, for_s: Duration | None = None) -> InjectedFault:
        """Disconnect peers from the rest of the cluster. Their handlers can still reach external systems.

        Args:
            *peers: Peer IDs.
            for_s: Duration in virtual seconds, or None to last until the fault is ended.

        Returns:
            The active fault.
        """
        return self.fault("partition", *peers, for_s=for_s)

    def freeze(self, *peers: str, for_s: Duration | None = None) -> InjectedFault:
        """Suspend peers and their handlers, as SIGSTOP does.

        Args:
            *peers: Peer IDs.
            for_s: Duration in virtual seconds, or None to last until the fault is ended.

        Returns:
            The active fault.
        """
        return self.fault("freeze", *peers, for_s=for_s)

    def kill(self, *peers: str, for_s: Duration | None = None) -> InjectedFault:
        """Crash peers, as `kill -9` does. `PeerDied` is raised inside their running handlers.

        Args:
            *peers: Peer IDs.
            for_s: Virtual seconds until they restart, or None to wait for `restart` or the end of the fault.

        Returns:
            The active fault.
        """
        return self.fault("kill", *peers, for_s=for_s)

    def lose_power(self, *peers: str, for_s: Duration | None = None) -> InjectedFault:
        """Crash peers and discard a random subset of their unflushed disk sectors.

        Args:
            *peers: Peer IDs.
            for_s: Virtual seconds until they restart, or None to wait for `restart` or the end of the fault.

        Returns:
            The active fault.
        """
        return self.fault("power", *peers, for_s=for_s)

    def fault(
        self, kind: str, *peers: str, for_s: Duration | None = None, amount: Duration | str | None = None
    ) -> InjectedFault:
        """Inject any kind of fault that the simulator supports.

        Args:
            kind: Fault name, such as "slow_link" or "clock_jump".
            *peers: Peer IDs.
            for_s: Duration in virtual seconds, or None to last until the fault is ended.
            amount: Parameter of the fault, such as a delay, if the kind takes one.

        Returns:
            The active fault.

        Raises:
            ValueError: The kind, a peer or the amount is invalid. The message lists the valid values.
        """
        _check_names("fault", (kind,), FAULT_KINDS)
        amount = amount if isinstance(amount, str) else to_seconds(amount)
        if expected := FAULT_KINDS[kind].amount.check(amount):
            raise ValueError(f"amount of {kind}: got {amount!r}, expected {expected}")
        self._take_control(kind)
        _check_names("peers", peers, self.peers)
        return self._world.fault(kind, *peers, for_s=to_seconds(for_s), amount=amount)

    def restart(self, *peers: str) -> None:
        """Restart crashed peers.

        Args:
            *peers: Peer IDs.

        Raises:
            ValueError: A peer is unknown or already running.
        """
        self._take_control("restart")
        _check_names("peers", peers, self.peers)
        for peer in peers:
            if self._world.running(peer) is not None:
                raise ValueError(f"peer {peer!r} is already running")
            for fault in [fault for fault in self._world.active_faults if fault.spec.do in CRASH_KINDS]:
                fault.restart(peer)
                if not fault.down:
                    fault.end()
            if self._world.running(peer) is None:
                self._world.try_start(peer)

    def heal(self) -> None:
        """End all faults, stop the random fault injection started by `chaos`, and restart all crashed peers."""
        self._take_control("heal")
        while self._chaos:
            self._chaos.pop().stop()
        self._world.heal_everything()

    def chaos(self, seconds: Duration, *, kinds: Sequence[str] = DEFAULT_KINDS) -> None:
        """Inject random temporary faults in the background. This call returns immediately.

        Args:
            seconds: Virtual seconds for which to keep injecting faults.
            kinds: Fault kinds from which the seed selects a subset.
        """
        self._take_control("chaos")
        _check_names("fault", kinds, FAULT_KINDS)
        self._chaos.append(ChaosInjector(self._world, self._external, to_seconds(seconds), kinds))

    def _take_control(self, operation: str) -> None:
        self._external.require_test_thread(operation)
        self._ensure_started()

    def effect(self, name: str, **data: Any) -> None:
        """Record that a side effect, such as a payment, has happened, so that the test can assert on it.

        When a handler calls this method, it incurs the simulated latency of a call to an external service.

        Args:
            name: Name of the effect, such as "charge".
            **data: Values to record with it.
        """
        self._external.call(name, self._external.effect, name, data)

    def effects(self, name: str | None = None, **data: Any) -> list[Effect]:
        """List the recorded side effects.

        Args:
            name: Include only effects with this name.
            **data: Include only effects with these values.

        Returns:
            The matching effects, oldest first.
        """
        return [
            effect
            for effect in self._external.effects
            if name in (None, effect.name) and data.items() <= effect.data.items()
        ]

    def call_external(self, function: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Call a fake external service from a handler, with simulated latency in both directions.

        The function runs exactly once, even if the caller's peer dies while the call is in flight. Its exceptions
        propagate to the caller. The transcript shows the call, and `crash_everywhere` crashes before and after it.

        Args:
            function: The fake to call. If it is async, await the result. It must not wait for time or I/O.
            *args: Positional arguments for it.
            **kwargs: Keyword arguments for it.

        Returns:
            The function's return value.
        """
        return self._external.call_fake(function, *args, **kwargs)

    def ledger(self, name: str) -> Ledger:
        """Get or create a fake external store that checks fencing tokens.

        Args:
            name: Ledger name.

        Returns:
            The ledger with that name.
        """
        return self._ledgers.setdefault(name, Ledger(name, self._external))

    def when(self, name: str | None, action: Action) -> None:
        """Run an action once, right after a handler records the named side effect and before that handler continues.

        For example, `cluster.when("charge", lambda effect: cluster.freeze(effect.peer, for_s=20))` stalls a peer just
        after it charges a customer. To test crashes, use `@pytest.mark.quorate(crash_everywhere=True)`.

        Args:
            name: Effect name, or None for any effect. `check_actions` reports names that never occur.
            action: Function that receives the effect.
        """
        self._external.when(name, action)

    @property
    def unmet_actions(self) -> list[str]:
        """The names of the side effects that `when` is waiting for and that have never been recorded."""
        return self._external.unmet()

    def check_actions(self) -> None:
        """Check that every action registered with `when` had its triggering side effect occur.

        The `cluster` fixture calls this method after each test.

        A missing effect causes a `MissingEffectWarning`.

        Raises:
            UnknownEffectError: A missing name looks like a misspelling of a recorded effect.
        """
        self._external.check_actions()

    @property
    def latency(self) -> tuple[float, float]:
        """The minimum and maximum one-way latency of calls to fake external services, in virtual seconds.

        Set this property to simulate slower or faster services.
        """
        return self._external.latency_s

    @latency.setter
    def latency(self, bounds: tuple[Duration, Duration]) -> None:
        low = to_seconds(bounds[0])
        high = to_seconds(bounds[1])
        if not 0 <= low <= high:
            raise ValueError(f"latency: got {bounds!r}, expected (min, max) in virtual seconds")
        self._external.latency_s = low, high

    @property
    def force_replays(self) -> bool:
        """Whether workflows are suspended and replayed after their steps and waits. The default is True.

        Forced replays make a body that is not deterministic diverge in an ordinary test. Without them, a waiting
        workflow stays in the cache of its peer, as in production.
        """
        return self._workflows.forces_replays

    @force_replays.setter
    def force_replays(self, value: bool) -> None:
        self._workflows.forces_replays = value

    def evict_workflows(self) -> None:
        """Empty the workflow cache of every peer, so that each waiting workflow is replayed when it wakes.

        The cache is used only if `force_replays` is False.
        """
        for workers in self._workers.values():
            workers.evict_workflows()

    def check(self, timeout: Duration = DEFAULT_TIMEOUT_S) -> None:
        """Heal all faults, wait for the replicas to converge, and verify the cluster's guarantees.

        Args:
            timeout: Virtual seconds to wait for convergence.

        Raises:
            Violation: A guarantee was broken, or the replicas did not converge.
        """
        if self._is_started and self._guarantees is not None:
            self.heal()
            self._guarantees.settle(to_seconds(timeout))
            self._guarantees.check()

    def close(self) -> None:
        """Stop all running handlers and all clients, and then run the stop hooks.

        Raises:
            HandlerStuckError: A handler could not be stopped.
        """
        try:
            for workers in self._workers.values():
                workers.kill_all()
        finally:
            simulated_clusters[:] = [cluster for cluster in simulated_clusters if cluster is not self]
            self._host.loop.close()
            self._servers.close()
            self._hooks.stop()

    @property
    def digest(self) -> str:
        """A hash of all events so far, as 32 hexadecimal digits. Identical runs have identical digests."""
        return self._world.trace.digest

    def transcript(self) -> str:
        """Return a readable log of all submissions, attempts, steps, external calls, effects and faults so far."""
        return format_transcript(self._world.trace.events)

    def __repr__(self) -> str:
        return f"<simulated cluster of {len(self.peers)} peers, seed {self.seed}>"

    def __enter__(self) -> Self:
        simulated_clusters.append(self)
        return self

    def __exit__(self, kind: type[BaseException] | None, *_error: object) -> None:
        self.close()
        if kind is None:
            self.check_actions()

    def _make_workers(self, process: SimProcess) -> LockstepWorkers:
        workers = LockstepWorkers(
            process, self._registry, self._hooks.variables, self._crashes, self._workflows, self._activity
        )
        self._workers[process.host.id] = workers
        return workers


def list_builtin_handlers() -> list[Handler]:
    """Return the handlers that a simulated cluster has without registration."""
    return [*BUILTIN_HANDLERS, *ready_made_workflows()]


def _check_names(argument: str, names: Sequence[str], valid: Collection[str]) -> None:
    if (unknown := [name for name in names if name not in valid]) or not names:
        got = ", ".join(map(repr, unknown)) or "none"
        raise ValueError(f"{argument}: got {got}, expected one or more of {', '.join(sorted(valid))}")


def _add_handlers(registry: HandlerRegistry, handlers: Sequence[Definition | ModuleType]) -> HandlerRegistry:
    for handler in handlers:
        if isinstance(handler, ModuleType):
            registry.load(handler.__name__)
        else:
            registry.add(handler)
    return registry


def _start_ms(start: object) -> int:
    if not isinstance(start, datetime) or start.utcoffset() is None or start.year not in START_YEARS:
        raise ValueError(
            f"start: got {start!r}, expected a datetime with a time zone in the years {START_YEARS[0]} to "
            f"{START_YEARS[-1]}, such as datetime(2030, 1, 1, tzinfo=UTC)"
        )
    return round(start.timestamp() * 1000)
