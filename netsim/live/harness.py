"""What a chaos test and a drill share: the clock, the status samples, the record of events and the final evidence.

Invariants:
- A run has a time limit, and it cleans up before exiting on Ctrl-C or SIGTERM.
- A wait that times out raises no error. The problem is recorded as an incident, or the checks find it afterwards.
"""

import asyncio
import contextlib
import signal
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, Protocol, Self, TypeVar
from urllib.parse import quote

import msgspec

from quorate.netsim.live.checks import LiveCheckResult
from quorate.netsim.live.evidence import Evidence, Incident, ObservedTask, RecordedRequest, StatusSample
from quorate.netsim.live.http_client import PeerHttpClient
from quorate.netsim.live.workload import DEADLINE_S
from quorate.netsim.report.formatter import describe_fault
from quorate.netsim.scenario.scenario import Fault
from quorate.netsim.scenario.trace import TraceEvent

POLL_INTERVAL_S = 0.1
SAMPLE_INTERVAL_S = 0.5
MAX_SAMPLES = 200_000
RECOVERY_TIMEOUT_S = 90.0
"""Seconds to wait for peers to become ready or idle. It allows for several processes starting on a busy host."""
LIVE_STATES = ("held", "scheduled", "blocked", "ready", "running")
PAGE_SIZE = 1_000
REQUEST_TIMEOUT_S = 20.0
MAX_INCIDENT_CHARS = 300
"""Maximum length of a peer's failure message in the progress output. The check's result has the full text."""

T = TypeVar("T")


class LiveRunSettings(msgspec.Struct, frozen=True):
    """The duration, seed, requests per second and fault families (`plan.FAMILIES`) of a live run."""

    seconds: float
    seed: int
    rate: float
    families: Sequence[str]


class ClusterNotReadyError(Exception):
    """The cluster did not start, is unhealthy or is not the expected one. No fault was injected."""


class EvidenceUnavailableError(Exception):
    """A peer did not return its data."""


class FaultSkipped(Exception):
    """A scheduled fault could not be injected. The message gives the reason."""


class LiveWorkload(Protocol):
    async def run(self) -> None:
        """Run until stopped. On cancellation, in-flight requests are recorded with an unknown outcome."""

    def stop(self) -> None:
        """Let in-flight requests finish and start no new ones."""


async def poll(condition: Callable[[], Awaitable[bool]], timeout_s: float) -> bool:
    """Wait until the condition holds or the time is up, and return whether it holds."""
    deadline = time.monotonic() + timeout_s
    while not await condition():
        if time.monotonic() > deadline:
            return False
        await asyncio.sleep(POLL_INTERVAL_S)
    return True


@contextlib.asynccontextmanager
async def in_background(*coroutines: Coroutine[Any, Any, None]) -> AsyncIterator[None]:
    """Run the coroutines until the block ends. If one of them fails, the block is cancelled."""
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(coroutine) for coroutine in coroutines]
        yield
        for task in tasks:
            task.cancel()


def run_interruptibly(work: Coroutine[Any, Any, T]) -> T:
    """Run `work` on a new event loop. On Ctrl-C or SIGTERM, clean up and raise `KeyboardInterrupt`."""

    async def main() -> T:
        task = asyncio.ensure_future(work)
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
        return await task

    try:
        return asyncio.run(main())
    except asyncio.CancelledError:
        raise KeyboardInterrupt from None


@dataclass
class LiveHarness:
    """Observes the Raft group that `http` addresses, and records what happens to it.

    Attributes:
        write: Receives each line of progress.
        key_prefix: Selects the tasks of this run by their idempotency keys.
        namespace: The namespace of those tasks.
    """

    http: PeerHttpClient
    write: Callable[[str], None]
    key_prefix: str
    namespace: str = "default"
    started_at: float = field(default_factory=time.monotonic)
    lines: list[str] = field(default_factory=list)
    events: list[TraceEvent] = field(default_factory=list)
    incidents: list[Incident] = field(default_factory=list)
    injected: Counter[str] = field(default_factory=Counter)
    skipped: Counter[str] = field(default_factory=Counter)
    samples: list[StatusSample] = field(default_factory=list)
    _latest: dict[str, StatusSample] = field(default_factory=dict)

    # --- Recording

    def now(self) -> float:
        """Return the seconds since the run started."""
        return time.monotonic() - self.started_at

    def report(self, message: str) -> None:
        self.lines.append(f"{self.now():7.1f} s  {message}")
        self.write(self.lines[-1])

    def record(self, kind: str, peer: str = "", **fields: str | int | float) -> None:
        """Record an event in the format of the simulator's trace."""
        self.events.append(TraceEvent(self.now(), kind, peer, fields))

    def record_incident(self, peer: str, message: str, check: str = "peers_stay_up") -> None:
        self.incidents.append(Incident(self.now(), peer, check, message))
        self.record("violation", peer, check=check, text=message)
        self.report(f"{peer}: {message[:MAX_INCIDENT_CHARS]}")

    @contextlib.contextmanager
    def fault(self, fault: Fault, on: Sequence[str], to: Sequence[str] = ()) -> Iterator[None]:
        """Record that a fault is active on the given peers while the block runs."""
        self.injected[fault.do] += 1
        fields: dict[str, Any] = {"n": self.injected.total(), "do": fault.do, "on": ", ".join(on), "to": ", ".join(to)}
        fields |= {} if fault.amount is None else {"amount": fault.amount}
        self.record("fault", **fields)
        duration = f" for {fault.for_s:.1f} s" if fault.for_s else ""
        self.report(f"{describe_fault(fields)}{duration} (leader: {self.leader() or 'unknown'})")
        yield
        self.record("fault_over", **fields)

    # --- Running

    @contextlib.asynccontextmanager
    async def watch(self) -> AsyncIterator[Self]:
        """Start the clock, and sample the status of the peers while the block runs."""

        async def keep_sampling() -> None:
            while True:
                await asyncio.gather(self.sample(), asyncio.sleep(SAMPLE_INTERVAL_S))

        self.started_at = time.monotonic()
        for peer in self.http.peers:
            self.record("start", peer)
        async with in_background(keep_sampling()):
            yield self

    async def run_load(self, seconds: float, clients: LiveWorkload, *faults: Coroutine[Any, Any, None]) -> None:
        """Run the workload for `seconds`, and the faults until its last request has ended."""
        async with in_background(*faults), asyncio.TaskGroup() as group:
            group.create_task(clients.run())
            await asyncio.sleep(seconds)
            clients.stop()

    async def inject_faults(self, faults: Sequence[Fault], inject: Callable[[Fault], Awaitable[None]]) -> None:
        """Inject the faults one after another, none before its time."""
        for fault in faults:
            await asyncio.sleep(max(0.0, fault.at - self.now()))
            try:
                await inject(fault)
            except FaultSkipped as reason:
                self.skipped[fault.do] += 1
                self.report(f"skipped fault {fault.do}: {reason}")

    # --- Status

    async def sample(self) -> list[StatusSample]:
        """Record and return the status of the peers that respond."""
        return list(filter(None, await asyncio.gather(*map(self._sample, self.http.peers))))

    async def _sample(self, peer: str) -> StatusSample | None:
        response = await self.http.request(peer, "GET", "/v1/cluster?local", timeout_s=1.0)
        if response.status != 200:
            return None
        sample = msgspec.convert({**response.body, "peer": peer, "at": self.now()}, StatusSample)
        before = self._latest.get(peer)
        self._latest[peer] = sample
        if before is None or (before.role, before.term) != (sample.role, sample.term):
            self.record("role", peer, role=sample.role, term=sample.term)
        if len(self.samples) < MAX_SAMPLES:
            self.samples.append(sample)
        return sample

    def leader(self) -> str | None:
        """Return the current leader, as reported by the peer whose most recent status has the highest term."""
        samples = [sample for sample in self._latest.values() if sample.leader]
        return max(samples, key=lambda sample: (sample.term, sample.at)).leader if samples else None

    async def wait_until_ready(
        self, peers: Sequence[str], timeout_s: float, has_exited: Callable[[str], bool] = lambda _peer: False
    ) -> list[str]:
        """Wait until each peer has been ready or one has exited, and return those that have not been ready."""
        waiting = list(peers)

        async def is_over() -> bool:
            for peer in list(waiting):
                if (await self.http.request(peer, "GET", "/readyz", timeout_s=1.0)).status == 200:
                    waiting.remove(peer)
            return not waiting or any(map(has_exited, waiting))

        await poll(is_over, timeout_s)
        return waiting

    # --- Evidence

    async def wait_for_last_request(self) -> None:
        """Record that all faults have ended, and wait until the last request can no longer take effect."""
        self.record("heal")
        await asyncio.sleep(DEADLINE_S)

    async def is_idle(self) -> bool:
        """Return whether every peer reports that it has no unfinished task of this run."""
        with contextlib.suppress(EvidenceUnavailableError):
            queries = [(peer, f"&state={state}") for peer in self.http.peers for state in LIVE_STATES]
            return not any([await self._fetch_tasks(*query) for query in queries])
        return False

    async def collect_evidence(self, requests: list[RecordedRequest]) -> Evidence:
        """Wait for the submitted tasks to finish, up to a timeout, and collect the data that the checks examine."""
        await poll(self.is_idle, RECOVERY_TIMEOUT_S)
        tasks = {}
        for peer in self.http.peers:
            try:
                tasks[peer] = await self._fetch_tasks(peer)
            except EvidenceUnavailableError as error:
                self.record_incident(peer, str(error))
        self.record("settled")
        return Evidence(
            requests=requests, tasks=tasks, samples=self.samples, incidents=self.incidents, fault_counts=self.injected
        )

    async def _fetch_tasks(self, peer: str, query: str = "") -> dict[str, ObservedTask]:
        path = f"/v1/tasks?limit={PAGE_SIZE}&namespace={self.namespace}{query}"
        tasks = msgspec.convert(await fetch_items(self.http, peer, path, "tasks"), list[ObservedTask])
        return {task.id: task for task in tasks if (task.key or "").startswith(self.key_prefix)}


async def fetch_items(http: PeerHttpClient, peer: str, path: str, name: str) -> list[Any]:
    """Return the field `name` of all pages of a listing. `path` has a query. May raise `EvidenceUnavailableError`."""
    items = []
    cursor = ""
    while True:
        response = await http.request(peer, "GET", path + cursor, timeout_s=REQUEST_TIMEOUT_S)
        if response.status != 200:
            raise EvidenceUnavailableError(f"cannot list the {name} of peer {peer}: {response.error_text}")
        items += response.body[name]
        if response.body["cursor"] is None:
            return items
        cursor = f"&cursor={quote(response.body['cursor'])}"


class LiveRunResult(msgspec.Struct, frozen=True):
    """The result of a live run. `mechanisms` says how its faults were injected."""

    harness: LiveHarness
    mechanisms: str
    evidence: Evidence
    verdicts: list[LiveCheckResult]

    @property
    def passed(self) -> bool:
        return not any(verdict.violations for verdict in self.verdicts)

    def trace(self) -> list[TraceEvent]:
        """Return the faults, requests, handler runs and violations in time order."""
        events = list(self.harness.events)

        def add(at_ns: int, kind: str, peer: str, **fields: str | int | float) -> None:
            events.append(TraceEvent(at_ns / 1e9 - self.harness.started_at, kind, peer, fields))

        for n, request in enumerate(self.evidence.requests):
            add(request.invoked_ns, "invoke", request.via, n=n, do=request.action, key=request.key)
            add(request.ended_ns, "response", request.via, n=n, outcome=request.outcome, detail=request.error)
        for run in self.evidence.effects or ():
            add(run.at_ns, "attempt", run.peer, task=run.task, fence=run.fence)
            if run.ended_ns:
                add(run.ended_ns, "attempt_over", run.peer, task=run.task, fence=run.fence, how=run.outcome)
        recorded = {incident.check for incident in self.evidence.incidents}
        for verdict in self.verdicts:
            for text in () if verdict.check in recorded else verdict.violations:
                add(time.monotonic_ns(), "violation", "", check=verdict.check, text=text)
        return sorted(events, key=lambda event: event.at)
