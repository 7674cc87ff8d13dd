"""Code shared by chaos tests of new and of existing clusters: running load with faults, shutdown and results.

Invariant: a run has a time limit, and it cleans up before exiting on Ctrl-C or SIGTERM.
"""

import asyncio
import signal
from collections import Counter
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, Protocol

import msgspec

from quorate.netsim.live.checks import LiveCheckResult
from quorate.netsim.live.evidence import Evidence, RecordedRequest
from quorate.netsim.live.run_log import RunLog, build_events
from quorate.netsim.scenario.trace import TraceEvent


class LiveWorkload(Protocol):
    """A set of clients that record their requests."""

    requests: list[RecordedRequest]

    async def run(self) -> None:
        """Run until stopped. On cancellation, in-flight requests are recorded with an unknown outcome."""

    def stop(self) -> None:
        """Let in-flight requests finish and start no new ones."""


class FaultRow(msgspec.Struct, frozen=True):
    kind: str
    injected: int
    skipped: int


class LiveRunResult(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a chaos test on real processes.

    `attempts` is the number of handler calls, or None if the test's handlers do not record their calls. `lines` is the
    progress output.
    """

    seed: int
    seconds: float
    peers: tuple[str, ...]
    mechanisms: str
    faults: list[FaultRow]
    requests: dict[str, int]
    """Request counts by operation and outcome."""
    tasks: int
    attempts: int | None
    verdicts: list[LiveCheckResult]
    events: list[TraceEvent]
    lines: list[str]

    @property
    def passed(self) -> bool:
        return not any(verdict.violations for verdict in self.verdicts)


Reporter = Callable[[str], None]


def run_interruptibly(work: Coroutine[Any, Any, LiveRunResult]) -> LiveRunResult:
    """Run `work` on a new event loop. On Ctrl-C or SIGTERM, clean up and raise `KeyboardInterrupt`."""
    with asyncio.Runner() as runner:
        return runner.run(_cancel_on_sigterm(work))


async def _cancel_on_sigterm(work: Coroutine[Any, Any, LiveRunResult]) -> LiveRunResult:
    """Treat SIGTERM as `asyncio.Runner` treats Ctrl-C."""
    task = asyncio.ensure_future(work)
    loop = asyncio.get_running_loop()
    loop.add_signal_handler(signal.SIGTERM, task.cancel)
    try:
        return await task
    except asyncio.CancelledError:
        raise KeyboardInterrupt from None
    finally:
        loop.remove_signal_handler(signal.SIGTERM)


async def run_with_faults(seconds: float, clients: LiveWorkload, faults: Coroutine[Any, Any, None]) -> None:
    """Run the workload and the faults concurrently for `seconds`."""
    fault_task = asyncio.ensure_future(faults)
    load_task = asyncio.ensure_future(clients.run())
    try:
        done, _ = await asyncio.wait([fault_task, load_task], timeout=seconds, return_when=asyncio.FIRST_EXCEPTION)
        for task in done:
            task.result()
        clients.stop()
        await load_task
    finally:
        for task in (fault_task, load_task):
            task.cancel()
        await asyncio.gather(fault_task, load_task, return_exceptions=True)


def build_result(
    seed: int,
    peers: tuple[str, ...],
    mechanisms: str,
    kinds: Sequence[str],
    evidence: Evidence,
    verdicts: list[LiveCheckResult],
    run_log: RunLog,
) -> LiveRunResult:
    requests = Counter(f"{request.action} {request.outcome}" for request in evidence.requests)
    known = {incident.message for incident in evidence.incidents}
    for verdict in verdicts:
        for violation in verdict.violations:
            if not any(message in violation for message in known):  # Incidents are already in the trace.
                run_log.record_event("violation", "", check=verdict.check, text=violation)
    rows = [FaultRow(kind, run_log.injected_counts[kind], run_log.skipped_counts[kind]) for kind in kinds]
    return LiveRunResult(
        seed=seed,
        seconds=run_log.now(),
        peers=peers,
        mechanisms=mechanisms,
        faults=rows,
        requests=dict(sorted(requests.items())),
        tasks=max((len(tasks) for tasks in evidence.tasks.values()), default=0),
        attempts=None if evidence.effects is None else len(evidence.effects),
        verdicts=verdicts,
        events=build_events(evidence, run_log),
        lines=run_log.lines,
    )
