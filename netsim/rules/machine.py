"""A state machine that shows each of its steps to the rules."""

from collections import defaultdict
from collections.abc import Callable, Iterable
from functools import partial
from typing import Self

from msgspec.structs import replace

from quorate.consensus.fsm import ApplyResult, SnapshotRestore, StateMachine
from quorate.consensus.fsm.codec import DecodedEntry, decode_command, decode_envelope
from quorate.consensus.fsm.proposal_dedup import ProposalDedup
from quorate.consensus.fsm.records.conflicts import NO_TASK
from quorate.consensus.fsm.records.keys import name_command
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol import commands as c
from quorate.consensus.protocol.commands.entry import RecoveryEntry
from quorate.netsim.rules.attempts import AttemptOutcomes, OperatorActions, PeerSessions
from quorate.netsim.rules.barriers import Barriers, Votes
from quorate.netsim.rules.blobs import Blobs
from quorate.netsim.rules.checkpoints import Checkpoints
from quorate.netsim.rules.claims import Claims
from quorate.netsim.rules.cluster import Administration, Proposals, Shards
from quorate.netsim.rules.conflicts import Conflicts
from quorate.netsim.rules.failures import Breakers, FailureReports, Rollouts
from quorate.netsim.rules.history import History
from quorate.netsim.rules.leases import ClientSessions, Recovery
from quorate.netsim.rules.lifecycle import TaskLifecycle
from quorate.netsim.rules.listings import Listings
from quorate.netsim.rules.locks import Locks
from quorate.netsim.rules.model import Model
from quorate.netsim.rules.queries import Queries
from quorate.netsim.rules.retries import ManualRetries
from quorate.netsim.rules.rule import Contract, Effects, Rejections, Rule, add_rejections, permitted_if
from quorate.netsim.rules.schedules import Schedules
from quorate.netsim.rules.signals import Signals
from quorate.netsim.rules.submissions import Submissions
from quorate.netsim.rules.values import Values
from quorate.netsim.rules.workflows import Workflows
from quorate.scheduling.model.history import HistoryRow

RULES: tuple[type[Rule], ...] = (
    Submissions,
    Schedules,
    TaskLifecycle,
    History,
    Claims,
    Signals,
    Workflows,
    AttemptOutcomes,
    OperatorActions,
    ManualRetries,
    PeerSessions,
    Checkpoints,
    ClientSessions,
    Recovery,
    Locks,
    Barriers,
    Votes,
    Values,
    Breakers,
    Rollouts,
    FailureReports,
    Conflicts,
    Blobs,
    Shards,
    Administration,
    Queries,
    Listings,
)
"""The rules in the order in which they see commands and events."""
GENERAL_REJECTIONS = frozenset({"unknown_blob", "cross_shard", "wrong_shard.group", "wrong_shard.new"})
"""The rejections that no contract lists, because almost any command can receive them."""
TASKS_PER_CHECK = 10
"""The whole state is checked after one settled entry for this many unfinished tasks."""

ApplyOperation = Callable[[Store, c.Op, c.Command], c.Applied]


class Outcomes(Rule):
    """Runs the other rules, and checks that each command is applied once, or rejected without any effect."""

    guarantee = "guarantees 6 and 7"

    def __init__(self, model: Model) -> None:
        super().__init__(model)
        self.rules = [rule(model) for rule in RULES]
        self._contracts: defaultdict[type, list[Callable[[object], Contract]]] = defaultdict(list)
        for rule in self.rules:
            for name, method in vars(type(rule)).items():
                for command in getattr(method, "commands", ()):
                    self._contracts[command].append(getattr(rule, name))
        self._on_event = [rule.on_event for rule in self.rules if "on_event" in vars(type(rule))]
        by_history = sorted(self.rules, key=lambda rule: not isinstance(rule, History))
        self._after_step = [rule.after_step for rule in by_history if "after_step" in vars(type(rule))]
        self._sessions = next(rule for rule in self.rules if isinstance(rule, PeerSessions))
        self._keys: dict[str, tuple[c.Command, list[str], HistoryRow]] = {}
        self._operations: dict[str, tuple[int, set[int]]] = {}
        """The latest incarnation of each proposer, and the numbers of its operations that were applied."""
        self.proposals = Proposals(model)
        self.read_events = 0
        self._countdown = 0

    def run_operation(self, op: c.Op, command: c.Command, apply: Callable[[], c.Applied]) -> c.Applied:
        incarnation, numbers = self._operations.get(op.peer, (0, set()))
        if op.incarnation > incarnation or op.peer not in self._operations:
            incarnation, numbers = self._operations[op.peer] = op.incarnation, set()
        is_new = op.incarnation == incarnation and op.number not in numbers
        self.require(is_new, "operation {} of peer {} is applied again, or after a restart", op.number, op.peer)
        numbers.add(op.number)
        if isinstance(command, c.ForgetPeer) and command.peer not in self.model.sessions:
            self._operations.pop(command.peer, None)
            self.proposals.forget(command.peer)
        self.end_step()
        self._sessions.note_activity(op.peer, op.incarnation)
        if isinstance(command, c.IdempotentCommand):
            return self._run_keyed(command, apply)
        return self.begin(command)(apply())

    def _run_keyed(self, wrapper: c.IdempotentCommand, apply: Callable[[], c.Applied]) -> c.Applied:
        """Check that a command whose key is in use returns the first result, for as long as the history keeps it."""
        model, command = self.model, decode_command(wrapper.command)
        request = _strip_lookups(command)
        known, result, row = self._keys.get(wrapper.key, (None, [], None))
        if model.machine.find_recent(name_command(wrapper.key)) is not None:
            outcome = self._finish([], {"key_reused": request != known}, apply())
            self.require(
                isinstance(outcome, c.Refused) or outcome.value == result, "a repeated command has another result"
            )
            return outcome
        if isinstance(command, c.SendSignal):
            command = replace(command, lookup_index=wrapper.lookup_index)
        task = model.tasks.get(getattr(command, "task", NO_TASK))
        namespace = getattr(getattr(command, "change", command), "namespace", task.request.namespace if task else "")
        first_row = model.next_row(namespace)
        is_stale = model.is_retained(row) or permitted_if(model.is_lookup_stale(wrapper.lookup_index))
        outcome = self.begin(command, {"stale_lookup": is_stale})(apply())
        if isinstance(outcome, c.Done):
            self._keys[wrapper.key] = request, outcome.value, first_row
        return outcome

    def begin(self, command: object, rejections: Rejections | None = None) -> Callable[[c.Applied], c.Applied]:
        """Start the contracts of a command, and return a function that completes them with its outcome."""
        self.model.is_reconciling |= isinstance(command, c.Reconcile | c.ResolveConflict)
        conditions, of_effects = rejections or {}, Rejections()
        effects = self._find_effects(command)
        effect_contracts = self._start(effects, of_effects) if effects else []
        contracts = self._start(command, conditions)
        is_specified = bool(contracts)

        def finish(outcome: c.Applied) -> c.Applied:
            if isinstance(command, c.Finish) and isinstance(outcome, c.Done) and outcome.value:
                reasons = {code.partition(".")[0] for code in {*of_effects, *GENERAL_REJECTIONS}}
                self.require(outcome.value[1] in reasons, "side effects were rejected with {}", outcome.value[1])
                return self._finish(contracts, conditions, outcome)
            add_rejections(conditions, of_effects)
            if isinstance(outcome, c.Refused) and not is_specified:
                conditions[outcome.code] = None
            return self._finish(effect_contracts + contracts, conditions, outcome)

        return finish

    def _find_effects(self, command: object) -> Effects | None:
        if not isinstance(command, c.Finish | c.AppendJournal):
            return None
        task = self.model.find_attempt(command.task, command.fence)
        if task is not None and isinstance(command, c.Finish):
            ops = [op for op in command.ops if not isinstance(op, c.OutcomeOp)]
            return Effects(task, ops, None) if ops else None
        if task is not None and isinstance(command, c.AppendJournal) and command.number >= task.journal.next_number:
            return Effects(task, list(command.effects), command.number) if command.effects else None
        return None

    def _start(self, command: object, rejections: Rejections) -> list[Contract]:
        started = []
        for begin in self._contracts.get(type(command), ()):
            contract = begin(command)
            if (conditions := next(contract, None)) is not None:
                add_rejections(rejections, conditions)
                started.append(contract)
        return started

    def _finish(self, contracts: list[Contract], rejections: Rejections, outcome: c.Applied) -> c.Applied:
        if isinstance(outcome, c.Refused):
            applies = rejections.get(outcome.code, False) is not False or outcome.code in GENERAL_REJECTIONS
            self.require(applies, "a command was rejected with {}, although that does not apply", outcome.code)
            self.require(len(self.model.store.output.events) == self.read_events, "a rejected command has had effects")
            return outcome
        required = [code for code, applies in rejections.items() if applies]
        self.require(not required, "a command was accepted, but must be rejected with one of {}", required)
        waiting = [contract for contract in contracts if _resume(contract, outcome)]
        self.end_step(is_forced=True)
        for contract in waiting:
            _resume(contract, outcome)
        return outcome

    def end_step(self, *, is_forced: bool = False) -> None:
        """Show the rules the new events, and let them check what has changed."""
        model, events = self.model, self.model.store.output.events
        if is_forced or len(events) > self.read_events:
            for event in events[self.read_events :]:
                for on_event in self._on_event:
                    on_event(event)
            self.read_events = len(events)
            for after_step in self._after_step:
                after_step()
            model.changed.clear()
        model.is_reconciling = False

    def end_entry(self) -> None:
        model, store = self.model, self.model.store
        model.is_reconciling = bool(store.reconciliation.conflicts.records)  # Housekeeping resolves the conflicts.
        self.end_step(is_forced=True)
        self.read_events = 0
        self._countdown -= TASKS_PER_CHECK
        elapsed, scheduling_ms = model.machine.next_due()
        is_due = (elapsed is not None and elapsed <= model.elapsed) or (
            scheduling_ms is not None and scheduling_ms <= store.scheduling_ms
        )
        if not is_due and self._countdown <= 0:
            self._countdown = len(model.live)
            for rule in self.rules:
                rule.when_settled()
            model.changed.clear()


def _resume(contract: Contract, outcome: c.Done) -> bool:
    """Continue a contract, and return whether it has more to do."""
    try:
        contract.send(outcome)
    except StopIteration:
        return False
    return True


def _strip_lookups(command: c.Command) -> c.Command:
    """Return what the client has asked for, without what the proposing peer has added."""
    if isinstance(command, c.RetryTask):
        return c.RetryTask(command.task, choice=command.choice)
    return replace(command, task="", priority_offset_ms=None) if isinstance(command, c.TriggerSchedule) else command


class _CheckedDedup(ProposalDedup):
    outcomes: Outcomes

    def apply_once(self, op: c.Op, command: c.Command, apply_op: ApplyOperation) -> c.Applied:
        def apply_checked(store: Store, op: c.Op, command: c.Command) -> c.Applied:
            return self.outcomes.run_operation(op, command, lambda: apply_op(store, op, command))

        return self.outcomes.proposals.run(op, partial(super().apply_once, op, command, apply_checked))


class CheckedMachine(StateMachine):
    """A state machine whose `apply` raises `Violation` if it breaks a rule. It must begin without any records."""

    def __init__(self, store: Store | None = None, outcomes: Outcomes | None = None) -> None:
        super().__init__(store)
        self._outcomes = outcomes or Outcomes(Model())
        self.model = self._outcomes.model
        self.model.machine, self.model.store = self, self._store
        self._dedup = dedup = _CheckedDedup(self._store)
        self.recorded, dedup.outcomes = dedup.recorded, self._outcomes
        self._finish_expiry: Callable[[c.Applied], c.Applied] | None = None

    @classmethod
    def copy(cls, machine: StateMachine) -> Self:
        """Restore a snapshot of a state machine. If that is being checked, the copy takes its place."""
        restore, snapshot = SnapshotRestore(), machine.begin_snapshot()
        while (chunk := snapshot.chunk(1 << 16)) is not None:
            restore.feed(chunk)
        return cls(restore.verified_store(), machine._outcomes if isinstance(machine, CheckedMachine) else None)

    def apply(self, index: int, term: int, entry: bytes) -> ApplyResult:
        result = super().apply(index, term, entry)
        if isinstance(envelope := decode_envelope(entry), RecoveryEntry):
            self.model.is_reconciling = bool(self._store.reconciliation.conflicts.records)  # Housekeeping has run.
            self._outcomes.begin(envelope)(c.Done())
        self._outcomes.end_entry()
        return result

    def _advance_time(self, batch: DecodedEntry) -> None:
        super()._advance_time(batch)
        self._finish_expiry = None if batch.expiry is None else self._outcomes.begin(batch.expiry)

    def _apply_ops(self, ops: Iterable[c.Op], commands: Iterable[c.Command]) -> None:
        if self._finish_expiry is not None:
            self._finish_expiry(c.Done())
        super()._apply_ops(ops, commands)
