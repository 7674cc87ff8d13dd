"""Index the calls that a journal has, and find the record that belongs to a request of the code.

Invariants:
- The state covers every loaded entry, whether or not the code has seen it. The code must therefore learn of an outcome
  only through `RequestedCalls`.
- A request matches the oldest unmatched record with its kind, name and arguments, whatever the position of that record.
- A compensation matches the record that undoes the same call, whatever its name and arguments are.
- Each record is matched at most once.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Set

from msgspec.structs import replace

from quorate.scheduling.model.journal import Called, CallKind, Ended, Observed, Raised
from quorate.scheduling.model.types import TaskId
from quorate.scheduling.workflows.arguments import CallArguments, FingerprintIndex
from quorate.scheduling.workflows.calls import Call
from quorate.scheduling.workflows.kept_calls import KeptCalls
from quorate.scheduling.workflows.observations import Observations

_COMPENSATION = "compensation"


class RecordedCalls:
    """What the journal says about calls. Other objects may read the public sets, but not change them."""

    def __init__(self, observations: Observations) -> None:
        self.unfinished_children: set[TaskId] = set()
        """The children that are recorded and have no outcome yet. Detached tasks are not included."""
        self.succeeded: set[TaskId] = set()
        self.discarded: set[TaskId] = set()
        """The calls that retries have discarded. See `Raised.discarded`."""
        self._observations = observations
        """The journal's observations, which record the differences in arguments that an operator has accepted."""
        self._last_rounds: dict[TaskId, int] = {}
        """The highest `Called.round` of each call that has ever been recorded."""
        self._unmatched: defaultdict[tuple[str, str], dict[TaskId, Called]] = defaultdict(dict)
        """The records that the code has not requested yet, by kind and name, oldest first.

        A compensation is listed under `_COMPENSATION` and the ID of the call that it undoes.
        """
        self._indexes: dict[tuple[str, str], FingerprintIndex] = {}
        """An index of `_unmatched`, for the names whose calls the code has not repeated in the recorded order."""
        self._partly_completed: set[TaskId] = set()
        """The child workflows that have failed after a successful call of their own."""
        self.rejections: dict[TaskId, Ended] = {}
        """The outcome of each child that the cluster did not create in the child's latest round."""
        self.cancelled: set[TaskId] = set()
        """The calls that have a `CallCancelled` entry. A retry removes those that it repeats."""
        self._unordered: set[TaskId] = set()
        """The calls after the retry point that were not discarded. The code may request them later, or never."""
        self._ended_rounds: dict[TaskId, int] = {}
        """The highest round of each call that has a final outcome."""
        self.kept = KeptCalls()

    # --- Loading ---

    def load_call(self, record: Called, *, is_requested: bool) -> None:
        """Add the record of a call.

        `is_requested` means that the running code has already requested the call, and is reading its own record back.
        Any other record waits for a matching request. If a call has several rounds, its first record is the one that
        waits.
        """
        self._last_rounds[record.call] = record.round
        if not is_requested:
            group = (_COMPENSATION, record.undoes) if record.undoes else (record.kind, record.name)
            self._unmatched[group].setdefault(record.call, record)
            self._indexes.pop(group, None)  # It lacks this record, and is rebuilt on demand.
        if record.kind == "task":
            self.unfinished_children.add(record.call)

    def load_outcome(self, outcome: Ended) -> None:
        """Record that a call has ended, and whether it has succeeded, may have had a partial effect or was rejected.

        A rejection means that the cluster did not create the child. A manual retry may repeat the call, so a later
        outcome replaces the rejection.
        """
        self.unfinished_children.discard(outcome.call)
        if outcome.retry_ms is None:
            self._ended_rounds[outcome.call] = self._last_rounds.get(outcome.call, 0)
        if outcome.result is not None:
            self.succeeded.add(outcome.call)
        elif outcome.has_completed_calls:
            self._partly_completed.add(outcome.call)
        if outcome.rejection:
            self.rejections[outcome.call] = outcome
        else:
            self.rejections.pop(outcome.call, None)

    def load_cancellation(self, call: TaskId) -> None:
        self.cancelled.add(call)

    def rewind(self, raised: Raised, resume_timer: Callable[[Called], Called]) -> Set[TaskId]:
        """Apply a retry: forget the calls that it discards, and prepare those that it repeats. Return the latter.

        `raised` is the journal entry that was written when the function failed. It lists the calls that a retry
        discards, repeats or keeps as unordered. A repeated call keeps its ID and gets the next round. The journal has
        no record of that round, so the call is made again. A repeated timer only gets a new due time from
        `resume_timer`.
        """
        self.discarded.update(raised.discarded)
        self._unordered.update(raised.unordered)
        # The children that have no outcome are repeated too, even if `raised` does not list them. A child that was
        # still running at the failure may have succeeded since, and then it keeps its result.
        repeated = self.unfinished_children.union(raised.repeated) - self.succeeded - self.discarded
        for records in self._unmatched.values():
            for call in records.keys() & self.discarded:
                del records[call]
            for call in records.keys() & repeated:
                record = records[call]
                next_round = self._last_rounds[call] + 1
                records[call] = resume_timer(record) if record.kind == "timer" else replace(record, round=next_round)
        self.unfinished_children.difference_update(repeated, self.discarded)
        self.cancelled.difference_update(repeated)
        self.rejections = {call: ended for call, ended in self.rejections.items() if call not in repeated}
        return repeated

    # --- Queries ---

    def has_current_round(self, call: Call) -> bool:
        """Return whether the journal has the round of a call that the code is now requesting.

        If a failed call is being repeated, this is false until the new round is recorded, whereas `has_any_round` is
        already true because of the earlier round.
        """
        return call.record.round <= self._last_rounds.get(call.record.call, -1)

    def has_any_round(self, call: Call) -> bool:
        return call.id in self._last_rounds

    def has_final_outcome(self, call: Call) -> bool:
        """Return whether the journal has the end of the round of a call that the code is now requesting."""
        return call.record.round <= self._ended_rounds.get(call.id, -1)

    def list_records(self) -> list[Called]:
        """List the records that the code has not requested yet."""
        return [record for records in self._unmatched.values() for record in records.values()]

    def find_effective(self) -> set[TaskId]:
        """Return the calls that may have changed something outside the workflow, apart from detached tasks."""
        return self.succeeded | self._partly_completed | self.unfinished_children

    def list_unmatched(self, kind: CallKind, name: str) -> Collection[TaskId]:
        return self._unmatched[kind, name]

    # --- Matching ---

    def has_match(self, name: str, arguments: CallArguments) -> bool:
        """Return whether the journal has a call that a request would match."""
        return any(self._find_match(kind, name, arguments) for kind in ("step", "task", "detached", "send"))

    def take_match(
        self, kind: CallKind, name: str, arguments: CallArguments, *, is_rewound: bool = False
    ) -> Called | None:
        """Remove and return the record of a request, or return None if the call is new.

        An operator who releases a diverged workflow can accept a name, so that its calls match with any arguments. If
        the request matches only for that reason, the fingerprint of its new arguments is added to the journal.

        Raises:
            ChangedCallError: The request may be a call that a retry has kept, but has other arguments.
        """
        record = self._find_match(kind, name, arguments)
        is_accepted = name in self._observations.accepted_names
        if (group := (kind, name)) in self.kept.expected:
            if call := self.kept.find_accepted(group, arguments, record, is_rewound=is_rewound):
                record = self._unmatched[group][call]
                is_accepted = True
            self.kept.on_requested(group, record)
        if record is None:
            return None
        del self._unmatched[group][record.call]
        if is_accepted and not self._has_arguments(record, arguments):
            # The operator's acceptance does not last, but later replays must still match this call.
            self._observations.record(Observed("difference", record.call, arguments.fingerprint.encode()))
            return replace(record, arguments=arguments.preview)  # A further round shows what it really passes.
        return record

    def take_compensation(self, undone: TaskId) -> Called | None:
        """Remove and return the record of the compensation of a call, or return None if the journal has none."""
        return next(iter(self._unmatched.pop((_COMPENSATION, undone), {}).values()), None)

    def take_timer(self, call: TaskId) -> Called | None:
        """Remove and return the record of a requested timer, or return None if the timer is new.

        A timer's ID is derived from its due time. If a deploy has changed the duration, no record has the ID `call`,
        and the oldest unmatched timer is taken instead.
        """
        unmatched = self._unmatched["timer", "timer"]
        if call in unmatched:
            return unmatched.pop(call)
        # Skip the `_unordered` timers, such as that of a parallel branch. A new timer of the retried code would
        # otherwise take such a record, whose due time may have passed, and fire too early.
        oldest = next((each for each in unmatched if each not in self._unordered), None)
        return None if oldest is None else unmatched.pop(oldest)

    def _find_match(self, kind: str, name: str, arguments: CallArguments) -> Called | None:
        """Return the oldest unmatched record that has these arguments, or None.

        Any arguments match if an operator has accepted a difference for the name.
        """
        unmatched = self._unmatched[kind, name]
        oldest = next(iter(unmatched.values()), None)
        if oldest is None or name in self._observations.accepted_names or self._has_arguments(oldest, arguments):
            return oldest
        # Without an index, a deploy that reorders or changes 1,000 calls would make the replay take quadratic time.
        if (kind, name) not in self._indexes:
            calls = [(each.call, text) for each in unmatched.values() for text in self._list_fingerprints(each)]
            self._indexes[kind, name] = FingerprintIndex(calls)
        call = self._indexes[kind, name].find_oldest(arguments, unmatched)
        return None if call is None else unmatched[call]

    def _has_arguments(self, record: Called, arguments: CallArguments) -> bool:
        if not arguments.is_compared:
            return True
        return any(arguments.find_difference(fingerprint) is None for fingerprint in self._list_fingerprints(record))

    def _list_fingerprints(self, record: Called) -> list[str]:
        """List the fingerprint of a call, and those of the other arguments that an operator has accepted for it."""
        accepted = self._observations.find("difference", record.call)
        return [record.fingerprint, *[each.value.decode() for each in accepted if each.value]]
