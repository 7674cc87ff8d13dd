"""A cluster for tests: real peers and the user's own handlers in a virtual world.

Laws:
- Time passes only in calls that say so (`run`, `run_until`, `submit`, `Handle.result`), and costs no real time but what
  is computed.
- Whatever happens is drawn from the seed: the same test on the same seed is the same run, with the same `digest`.
- Used by one thread, the one that made it. Handlers reach it through `effect`, `outside`, `ledger` and `random`.
"""

import random
from collections.abc import Callable, Iterable, Mapping, Sequence
from types import ModuleType, TracebackType
from typing import Any, ParamSpec, TypeVar

from quorate.client.protocol.responses import TaskInfo
from quorate.consensus.protocol.commands import PeerDescriptor
from quorate.consensus.protocol.ports import WorkerPort
from quorate.netsim.scenario.scenario import MAX_PEERS, Conditions
from quorate.netsim.scenario.scenario import Fault as FaultData
from quorate.netsim.scenario.trace import Trace
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.faults.registry import FAULT_KINDS, ActiveFault
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.workers import SLOTS, WorkObserver
from quorate.netsim.world.world import AttemptCallback, World
from quorate.node.handlers import builtin
from quorate.node.handlers.registry import HandlerRegistry
from quorate.scheduling.model.handler import Handler, HandlerDefinition
from quorate.scheduling.model.task import TaskId
from quorate.testing.chaos import DEFAULT_KINDS, ChaosInjector
from quorate.testing.client import FixtureClient
from quorate.testing.effects import Action, Effect, ExternalSystems
from quorate.testing.fault import InjectedFault
from quorate.testing.groups import SimulatedGroups
from quorate.testing.guarantees import GuaranteeChecker
from quorate.testing.handle import DEFAULT_TIMEOUT_S, Handle
from quorate.testing.ledger import Ledger
from quorate.testing.submitter import Submitter
from quorate.testing.transcript import format_transcript
from quorate.testing.workers import LockstepWorkers

P = ParamSpec("P")
R = TypeVar("R")

STARTUP_TIMEOUT_S = 15.0
CRASH_KINDS = frozenset({"kill", "power"})
RUN_MAX_S = 100_000.0
"""Of one call: longer is a mistake in the unit."""


class Cluster(Submitter):
    """In pytest it is the fixture `cluster`; elsewhere `with Cluster(seed=7, peers=5) as cluster:`.

    Its peers start when they are first needed.
    """

    def __init__(self, seed: int = 0, *, peers: int = 3) -> None:
        if not 1 <= peers <= MAX_PEERS:
            raise ValueError(f"peers: got {peers}, expected 1 to {MAX_PEERS}")
        self.seed = seed
        self.random = random.Random(f"{seed} test")
        """For tests and handlers that want chance."""
        self._trace = Trace(keep=True)
        self._world = World(seed, conditions=Conditions(peers=peers), trace=self._trace)
        self._registry = HandlerRegistry(_builtin_handlers())
        self._workers: list[LockstepWorkers] = []
        self._world.make_work = self._make_workers
        self._advertise_handlers()
        self._external = ExternalSystems(self._world, self._record)
        self._ledgers: dict[str, Ledger] = {}
        self._client = FixtureClient(self._world, self._registry)
        self.groups = SimulatedGroups(self._world, self._client, self._advance_for_groups)
        """As `client.groups`: tasks that belong together, sagas among them."""
        self._guarantees = GuaranteeChecker(self._world)
        self._down: dict[str, list[ActiveFault]] = {}
        """What keeps a peer down."""
        self._chaos: list[ChaosInjector] = []
        self._is_started = False
        super().__init__(self, {}, None)

    # --- handlers

    def register(self, *handlers: HandlerDefinition | Handler | ModuleType) -> None:
        """What every peer serves, besides `builtin.echo`, `.noop`, `.sleep` and `.fail`: functions under
        `@quorate.task`, or whole modules of them. Raises DuplicateHandler, UnusableModule."""
        for handler in handlers:
            if isinstance(handler, ModuleType):
                self._registry.load(handler.__name__)
            else:
                self._registry.add(handler)
        self._advertise_handlers()

    def _advertise_handlers(self) -> None:
        self._world.info = PeerDescriptor(
            http="",
            slots=SLOTS,
            handlers=self._registry.names(),
            declared=self._registry.declarations(),
            versions=self._registry.versions(),
        )
        for machine in self._world.hosts.values():
            if machine.peer is not None:
                machine.peer.describe(self._world.info)
                self._world.wake(machine.id)

    # --- tasks (and `submit`, `submit_many`, `options`, `via` of Submitter)

    def submit_tasks(self, tasks: Iterable[Mapping[str, Any]], via: str | None) -> list[Handle[Any]]:
        """As `submit_many`, through one peer, or any (None)."""
        self._external.require_test_thread("submit")
        self._ensure_started()
        if via is not None:
            self._check_peers((via,))
        made = self._client.submit(tasks, via)
        for task in made:
            self._trace.record(self.now, "submit", via or "", task=task.id, key=task.key, handler=task.handler)
        return [Handle(self, task.id, task.key) for task in made]

    def info(self, task: str) -> TaskInfo:
        """As the best informed running peer knows it; no time passes. Raises NotFound."""
        return self._client.info(TaskId(task))

    def value(self, key: str, namespace: str = "default") -> Any:
        """What is kept under `key`, as the best informed running peer knows it; None if nothing is. No time passes."""
        return self._client.value(namespace, key)

    def checkpoints(self, task: str) -> list[Any]:
        """The states that a task has saved and that are kept, newest first. No time passes."""
        return self._client.checkpoints(TaskId(task))

    def cancel(self, task: str, reason: str = "") -> None:
        """Raises Conflict if it has ended, NotFound, and as `submit`."""
        self._external.require_test_thread("cancel")
        self._client.cancel(TaskId(task), reason)

    def wait(self, task: str, timeout: float = DEFAULT_TIMEOUT_S) -> bool:
        """Whether it ended within so many virtual seconds."""
        self._external.require_test_thread("wait")
        return self._advance(lambda: self._client.has_ended(TaskId(task)), timeout)

    # --- time

    @property
    def now(self) -> float:
        """Virtual seconds since the world began."""
        return self._world.now

    def run(self, seconds: float) -> None:
        """Let so much virtual time pass. Raises HandlerStuck, or Violation should the cluster itself be wrong."""
        self._external.require_test_thread("run")
        if not 0 <= seconds <= RUN_MAX_S:
            raise ValueError(f"seconds: got {seconds!r}, expected 0 to {RUN_MAX_S:g} virtual seconds")
        self._advance(_never, seconds)

    def run_until(self, condition: Callable[[], bool], timeout: float = DEFAULT_TIMEOUT_S) -> None:
        """Let time pass until `condition()`, which may look at anything and do nothing. Raises TimeoutError when it is
        not so within `timeout` virtual seconds."""
        self._external.require_test_thread("run_until")
        if not self._advance(condition, timeout):
            raise TimeoutError(f"it did not come true within {timeout:g} virtual seconds")

    def _advance_for_groups(self, condition: Callable[[], bool], seconds: float) -> bool:
        self._external.require_test_thread("groups")
        return self._advance(condition, seconds)

    def _advance(self, condition: Callable[[], bool], seconds: float) -> bool:
        self._ensure_started()
        came_true = self._world.run_until(condition, seconds)
        self._reap_workers()
        return came_true

    def _ensure_started(self) -> None:
        if self._is_started:
            return
        self._is_started = True
        for peer in self._world.ids:
            self._world.start(peer)
        if not self._world.run_until(self._guarantees.all_peers_ready, STARTUP_TIMEOUT_S):
            raise Violation("comes_up", f"no cluster within {STARTUP_TIMEOUT_S:g} s", self.now)

    # --- peers and what goes wrong

    @property
    def peers(self) -> tuple[str, ...]:
        """Their names: a, b, c ..."""
        return self._world.ids

    @property
    def leader(self) -> str:
        """Who leads now. Raises LookupError while nobody does."""
        self._ensure_started()
        leader = self._world.leader()
        if leader is None:
            raise LookupError("nobody leads at this moment; let some time pass: cluster.run(2)")
        return leader.id

    def partition(self, *peers: str, for_s: float | None = None) -> InjectedFault:
        """Cut these from all others, both ways. The outside (`effect`, `outside`, ledgers) stays within their reach."""
        return self._inject("partition", peers, for_s)

    def freeze(self, *peers: str, for_s: float | None = None) -> InjectedFault:
        """SIGSTOP: a peer and its handlers stand still, and go on where they were."""
        return self._inject("freeze", peers, for_s)

    def kill(self, *peers: str, for_s: float | None = None) -> InjectedFault:
        """kill -9: handlers are unwound where they wait. Back when it ends, or by `restart`."""
        return self._inject("kill", peers, for_s)

    def lose_power(self, *peers: str, for_s: float | None = None) -> InjectedFault:
        """As `kill`, and what was not flushed is on the disk or not, sector by sector."""
        return self._inject("power", peers, for_s)

    def fault(
        self, kind: str, *peers: str, for_s: float | None = None, amount: float | str | None = None
    ) -> InjectedFault:
        """Any kind the simulator knows: `quorate.netsim.world.faults.registry.KINDS`. Raises ValueError."""
        return self._inject(kind, peers, for_s, amount)

    def restart(self, *peers: str) -> None:
        """Start what was killed. Raises ValueError for a peer that runs."""
        self._external.require_test_thread("restart")
        self._ensure_started()
        self._check_peers(peers)
        for peer in peers:
            if self._world.running(peer) is not None:
                raise ValueError(f"peer {peer!r} runs")
            for rule in self._down.pop(peer, []):
                rule.end()
            if self._world.running(peer) is None:
                self._world.try_start(peer)

    def heal(self) -> None:
        """No fault is left, every peer runs."""
        self._external.require_test_thread("heal")
        self._ensure_started()
        for chaos in self._chaos:
            chaos.stop()
        self._chaos.clear()
        self._world.heal_everything()
        self._reap_workers()

    def chaos(self, seconds: float, *, kinds: Sequence[str] = DEFAULT_KINDS) -> None:
        """For the next `seconds`, faults of a mix that the seed chooses among `kinds`; each ends by itself. Returns at
        once: what the test does next happens in the midst of it."""
        self._external.require_test_thread("chaos")
        self._ensure_started()
        self._check_kinds(kinds)
        self._chaos.append(ChaosInjector(self._world, self._external, seconds, kinds))

    def _inject(
        self, kind: str, peers: Sequence[str], for_s: float | None, amount: float | str | None = None
    ) -> InjectedFault:
        self._check_kinds((kind,))
        if expected := FAULT_KINDS[kind].check_amount(amount):
            raise ValueError(f"amount of {kind}: got {amount!r}, expected {expected}")
        self._external.require_test_thread(kind)
        self._ensure_started()
        self._check_peers(peers)
        # Peers that go down together come back one by one.
        groups = [(peer,) for peer in peers] if kind in CRASH_KINDS else [tuple(peers)]
        rules: list[ActiveFault] = []
        for group in groups:
            rule = self._world.inject(FaultData(at=self.now, do=kind, on=group, for_s=for_s, amount=amount))
            if rule is None:
                raise ValueError(f"{kind} of {', '.join(group)}: there is nothing to strike; does it run?")
            rules.append(rule)
            if kind in CRASH_KINDS:
                self._down.setdefault(group[0], []).append(rule)
        self._reap_workers()
        return InjectedFault(f"{kind} of {', '.join(peers)}", rules)

    def _check_kinds(self, kinds: Sequence[str]) -> None:
        wrong = [kind for kind in kinds if kind not in FAULT_KINDS]
        if wrong or not kinds:
            got = ", ".join(map(repr, wrong)) or "none"
            raise ValueError(f"fault: got {got}, expected some of {', '.join(sorted(FAULT_KINDS))}")

    def _check_peers(self, peers: Sequence[str]) -> None:
        wrong = [peer for peer in peers if peer not in self._world.ids]
        if wrong or not peers:
            got = ", ".join(map(repr, wrong)) or "none"
            raise ValueError(f"peers: got {got}, expected some of {', '.join(self._world.ids)}")

    # --- the outside

    def effect(self, name: str, **facts: Any) -> None:
        """In a handler: something happens outside, once, and takes as long as a call takes."""
        self._external.call(self._external.effect, name, facts)

    def effects(self, name: str | None = None, **facts: Any) -> list[Effect]:
        """What happened, in order: of that name, with these facts among its own."""
        return [
            effect
            for effect in self._external.effects
            if name in (None, effect.name) and facts.items() <= effect.data.items()
        ]

    def call_external(self, do: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
        """In a handler: call something outside, a fake of yours. The call travels, happens once at one moment (even if
        the caller has died meanwhile), and the answer travels back. Raises what `do` raises."""
        return self._external.call(do, *args, **kwargs)

    def ledger(self, name: str) -> Ledger:
        """Something outside that keeps entries and can refuse stale fences; the same name is the same ledger."""
        return self._ledgers.setdefault(name, Ledger(name, self._external))

    def when(self, name: str | None, action: Action) -> None:
        """At the moment the next effect of that name (None: of any) has happened, before its caller hears of it:
        `cluster.when("charge", lambda effect: cluster.kill(effect.peer))`. A name that no effect turns out to have is
        refused, or warned of, by `check_actions`, which the fixture calls at the end of a test."""
        self._external.when(name, action)

    @property
    def unmet_actions(self) -> list[str]:
        """Names given to `when` that no effect of this run had so far."""
        return self._external.unmet()

    def check_actions(self) -> None:
        """Whether what actions wait for has happened: raises UnknownEffect for a misspelt name, and warns NeverHappened
        for one that nothing was called."""
        self._external.check_actions()

    @property
    def latency(self) -> tuple[float, float]:
        """Virtual seconds, least and most, of each way of a call outside; drawn evenly between. May be set."""
        return self._external.latency_s

    @latency.setter
    def latency(self, bounds: tuple[float, float]) -> None:
        low, high = bounds
        if not 0 <= low <= high:
            raise ValueError(f"latency: got {bounds!r}, expected (least, most) in virtual seconds")
        self._external.latency_s = bounds

    # --- the end, and looking back

    def check(self, timeout: float = DEFAULT_TIMEOUT_S) -> None:
        """Heal, let everything settle, and hold the cluster to its own promises. Raises Violation."""
        if self._is_started:
            self.heal()
            self._guarantees.settle(timeout)
            self._reap_workers()
            self._guarantees.check()

    def close(self) -> None:
        """Unwind what still runs. Raises HandlerStuck."""
        works, self._workers = self._workers, []
        for work in works:
            work.kill_all()

    @property
    def digest(self) -> str:
        """32 hexadecimal digits: the identity of everything that has happened so far."""
        return self._trace.digest

    def transcript(self) -> str:
        """What happened so far, in words."""
        return format_transcript(self._trace.events)

    def __enter__(self) -> "Cluster":
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, where: TracebackType | None
    ) -> None:
        self.close()
        if error is None:
            self.check_actions()

    def _make_workers(self, machine: SimHost, done: AttemptCallback, watching: WorkObserver) -> WorkerPort:
        entropy = self._world.stream(f"work {machine.id} {machine.boot_id}")
        work = LockstepWorkers(self._world, machine, self._registry, done, watching, entropy)
        self._workers.append(work)
        return work

    def _reap_workers(self) -> None:
        dead, self._workers = (
            [work for work in self._workers if work.is_over],
            [work for work in self._workers if not work.is_over],
        )
        for work in dead:
            work.kill_all()

    def _record(self, effect: Effect) -> None:
        what = " ".join(f"{name}={value!r}" for name, value in effect.data.items())
        self._trace.record(
            effect.at, "effect", effect.peer, name=effect.name, what=what, task=effect.task, fence=effect.fence
        )


def _never() -> bool:
    return False


def _builtin_handlers() -> list[Handler]:
    """Those that touch nothing outside."""
    return [
        Handler("builtin.echo", builtin.echo),
        Handler("builtin.noop", builtin.noop),
        Handler("builtin.sleep", builtin.sleep),
        Handler("builtin.fail", builtin.fail),
    ]
