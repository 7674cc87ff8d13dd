"""What runs of either kind share: load beside faults, the verdict, and an end in order.

Law: bounded in time; Ctrl-C and SIGTERM end what was begun before the program goes.
"""

import asyncio
import signal
from collections import Counter
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, Protocol

import msgspec

from quorate.netsim.live.checks import guarantees
from quorate.netsim.live.checks.evidence import Evidence, RecordedRequest, history_lines
from quorate.netsim.live.checks.linearizability import check_history
from quorate.netsim.live.events import build_events
from quorate.netsim.live.run_log import RunLog
from quorate.netsim.scenario.trace import TraceEvent


class LiveWorkload(Protocol):
    """Clients at work."""

    requests: list[RecordedRequest]

    async def run(self) -> None:
        """Until stopped. Cancelled, what is under way is kept as unknown."""

    def stop(self) -> None:
        """What is under way is brought to its end, nothing new is begun."""


class FaultRow(msgspec.Struct, frozen=True):
    kind: str
    struck: int
    left_out: int


class SummaryRow(msgspec.Struct, frozen=True):
    """cents: None where no money is spoken of."""

    what: str
    count: int
    cents: int | None = None


class LiveRunResult(msgspec.Struct, frozen=True, kw_only=True):
    """`attempts`: None where handlers leave no trace. `lines`: what was told while it ran."""

    seed: int
    seconds: float
    peers: tuple[str, ...]
    means: str
    faults: list[FaultRow]
    requests: dict[str, int]
    """By what was asked and what came of it."""
    tasks: int
    attempts: int | None
    account: list[SummaryRow] = []
    """For people: what it came to; none where only promises are at stake."""
    verdicts: list[guarantees.LiveCheckResult]
    events: list[TraceEvent]
    lines: list[str]

    @property
    def passed(self) -> bool:
        return not any(verdict.breaches for verdict in self.verdicts)


Reporter = Callable[[str], None]


def run_interruptibly(work: Coroutine[Any, Any, LiveRunResult]) -> LiveRunResult:
    """On a loop of its own. Raises KeyboardInterrupt when it was asked to stop, after everything has been ended."""
    with asyncio.Runner() as runner:
        return runner.run(_cancel_on_sigterm(work))


async def _cancel_on_sigterm(work: Coroutine[Any, Any, LiveRunResult]) -> LiveRunResult:
    """As Ctrl-C does, which the runner sees to."""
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
    """Load and faults side by side for so long."""
    striking = asyncio.ensure_future(faults)
    loading = asyncio.ensure_future(clients.run())
    try:
        done, _ = await asyncio.wait([striking, loading], timeout=seconds, return_when=asyncio.FIRST_EXCEPTION)
        for task in done:
            task.result()
        clients.stop()
        await loading
    finally:
        for task in (striking, loading):
            task.cancel()
        await asyncio.gather(striking, loading, return_exceptions=True)


def run_common_checks(evidence: Evidence) -> list[guarantees.LiveCheckResult]:
    """By all checks that every run has in common."""
    return [*guarantees.run_checks(evidence), check_history(history_lines(evidence))]


def build_result(
    seed: int,
    peers: tuple[str, ...],
    means: str,
    kinds: Sequence[str],
    evidence: Evidence,
    verdicts: list[guarantees.LiveCheckResult],
    tally: RunLog,
) -> LiveRunResult:
    requests = Counter(f"{request.do} {request.outcome}" for request in evidence.asked)
    known = {incident.words for incident in evidence.incidents}
    for verdict in verdicts:
        for breach in verdict.breaches:
            if not any(words in breach for words in known):  # those were noted when they happened
                tally.record_event("violation", "", check=verdict.check, text=breach)
    rows = [FaultRow(kind, tally.injected_counts[kind], tally.skipped_counts[kind]) for kind in kinds]
    return LiveRunResult(
        seed=seed,
        seconds=tally.now(),
        peers=peers,
        means=means,
        faults=rows,
        requests=dict(sorted(requests.items())),
        tasks=max((len(tasks) for tasks in evidence.tasks.values()), default=0),
        attempts=None if evidence.effects is None else len(evidence.effects),
        verdicts=verdicts,
        events=build_events(evidence, tally),
        lines=tally.lines,
    )
