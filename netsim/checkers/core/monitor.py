"""Run the invariant checkers after each iteration of a peer's event loop.

Each checker's `CheckTrigger` selects the iterations after which it runs.

Invariant: a checker is skipped only after an iteration that changed nothing that it examines.
"""

from collections import Counter
from collections.abc import Sequence

from quorate.consensus.protocol import codec
from quorate.netsim.checkers.core.checker import Checker, CommitChecker, LedgerChecker, MessageChecker
from quorate.netsim.checkers.core.client_record import ClientRecord
from quorate.netsim.checkers.core.commits import CommitTracker, ProgressTracker
from quorate.netsim.checkers.core.durable_log import FIRST_INDEX, DurableLog
from quorate.netsim.checkers.core.event_log import MergedEventLog
from quorate.netsim.checkers.core.invariant import CheckTrigger
from quorate.netsim.checkers.core.ledger import Ledger, LedgerEntry
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.world import World

PERIOD_S = 0.1
"""Virtual seconds between two periodic checks of a host."""
IMPLIED = {CheckTrigger.ROLE_CHANGE: CheckTrigger.STATE_CHANGE, CheckTrigger.COORDINATION_EVENTS: CheckTrigger.EVENTS}
"""The more general trigger that fires together with a specific one."""


class InvariantMonitor:
    """Creates one checker of each given class, and runs them in that order. Create it before any peer starts."""

    def __init__(self, world: World, record: ClientRecord, classes: Sequence[type[Checker]]) -> None:
        self._world = world
        progress, event_log = self._progress, self._event_log = ProgressTracker(), MergedEventLog()
        logs = self._logs = {host.id: DurableLog(host) for host in world.hosts.values()}
        past = world.conditions.past
        commits = CommitTracker(progress, logs, first_index=past.index if past else FIRST_INDEX)
        checkers = [cls(world, record, progress, event_log, logs, commits) for cls in classes]
        on_commit = [checker.on_commit for checker in checkers if isinstance(checker, CommitChecker)]
        scheduled = [commits, *checkers, Ledger(progress, event_log, commits, self._on_entry, on_commit)]
        self.checkers = [progress, event_log, *scheduled]
        self._steps = {
            trigger: [checker.step for checker in scheduled if checker.trigger in (trigger, IMPLIED.get(trigger))]
            for trigger in CheckTrigger
        }
        self._ledger_checkers = [checker for checker in checkers if isinstance(checker, LedgerChecker)]
        self._message_checkers = [checker for checker in checkers if isinstance(checker, MessageChecker)]
        self._next_periodic_at = dict.fromkeys(world.ids, 0.0)
        self._fired: Counter[CheckTrigger] = Counter()
        world.host_watchers.append(self._add_host)
        world.start_watchers.append(event_log.watch)
        world.watchers.append(self._step)
        if self._message_checkers:
            world.network.send_watchers.append(self._on_send)

    def _add_host(self, host: SimHost) -> None:
        log = DurableLog(host)
        log.listeners = self._logs[self._world.ids[0]].listeners  # The checkers listen to all logs alike.
        self._logs[host.id] = log
        self._next_periodic_at[host.id] = 0.0

    def _step(self, host: SimHost) -> None:
        for step in self._steps[CheckTrigger.STEP]:
            step(host)
        progress = self._progress
        event_log = self._event_log
        if host.changed or event_log.pending:
            # These two record what the step changed, which selects the other checkers.
            progress.step(host)
            event_log.step(host)
            if event_log.new:
                is_coordination = event_log.has_coordination_events
                self._fire(CheckTrigger.COORDINATION_EVENTS if is_coordination else CheckTrigger.EVENTS, host)
            self._fire(CheckTrigger.ROLE_CHANGE if progress.current.role_changed else CheckTrigger.STATE_CHANGE, host)
        if self._world.now >= self._next_periodic_at[host.id]:
            self._next_periodic_at[host.id] = self._world.now + PERIOD_S
            self._fire(CheckTrigger.PERIODIC, host)

    def _fire(self, trigger: CheckTrigger, host: SimHost) -> None:
        self._fired[trigger] += 1
        for step in self._steps[trigger]:
            step(host)

    def _on_entry(self, entry: LedgerEntry) -> None:
        for checker in self._ledger_checkers:
            checker.index = entry.at
            checker.read(entry)

    def _on_send(self, source: str, target: str, frame: bytes) -> None:
        raft = self._world.all_hosts[source].live_peer.raft
        message = codec.decode_message(frame)
        for checker in self._message_checkers:
            checker.on_message(raft, target, message)

    def outstanding(self) -> str:
        """Describe the first liveness condition that does not hold yet, or return an empty string if all hold."""
        return next(filter(None, (checker.outstanding() for checker in self.checkers)), "")

    def end(self) -> None:
        """Run the final checks. Raises `Violation` on failure."""
        self._fired[CheckTrigger.END] += 1
        for checker in self.checkers:
            checker.end()

    def check_counts(self) -> dict[str, int]:
        """Return the number of times each checker has run, by name."""
        counts = self._fired + Counter({general: self._fired[specific] for specific, general in IMPLIED.items()})
        counts[CheckTrigger.STEP] = self._world.steps
        return {checker.name: counts[checker.trigger] for checker in self.checkers}
