"""Detect that the code changes or omits a call that a retry has kept.

A saga's new results, other random values or a later time may reach the arguments of a kept call, or lead the code past
it. Neither its old ID nor a new one is then certainly right, so the workflow is held for an operator.

Invariant: the operator's decisions are used in the order of their entries, so every replay applies them alike.
"""

from collections import defaultdict, deque
from collections.abc import Collection, Iterable

from quorate.scheduling.model.journal import CHANGED_CALL, Called, CancelRequested, Raised, Released
from quorate.scheduling.model.types import TaskId
from quorate.scheduling.workflows.arguments import CallArguments
from quorate.scheduling.workflows.calls import describe_call
from quorate.scheduling.workflows.divergence import DivergenceError

CallGroup = tuple[str, str]
"""The kind and the name of some calls."""


class ChangedCallError(DivergenceError):
    """The retried code has changed the arguments of a kept call, or has ended without making it."""


class KeptCalls:
    """The calls in `Raised.watched` of the latest retry, and what an operator has decided about them."""

    def __init__(self) -> None:
        self.expected: dict[CallGroup, dict[TaskId, Called | None]] = {}
        """The calls of each group that the code has yet to make again, in their order. None is a discarded call."""
        self._discarded: defaultdict[CallGroup, set[str]] = defaultdict(set)
        """The fingerprints of the calls that any retry has discarded."""
        self._in_failed_sagas: set[TaskId] = set()
        self._before_retry: Collection[TaskId] = ()
        """The calls that were recorded before the latest retry."""
        self._releases: deque[Released] = deque()
        """The decisions that no call has needed so far in this replay."""
        self._is_accepted: dict[str, bool] = {}
        """For each name that has a decision, whether its calls keep their IDs (`accept`) or get new ones (`skip`)."""
        self.is_cancelling = False
        """Whether the journal has a cancellation since the latest retry. A hold would keep its sagas from compensating.

        A changed call then counts as new, and the cancellation reaches the code before that call starts.
        """

    def rewind(self, raised: Raised, records: Iterable[Called]) -> None:
        """Apply a retry. `records` has the calls that no earlier retry has discarded, in order within each group."""
        self._in_failed_sagas.update(raised.reopened)
        watched = set(raised.watched)
        discarded = set(raised.discarded)
        groups: defaultdict[CallGroup, dict[TaskId, Called | None]] = defaultdict(dict)
        self._before_retry = before_retry = set[TaskId]()
        for record in records:
            before_retry.add(record.call)
            if record.call in watched:
                groups[record.kind, record.name][record.call] = record
            elif record.call in discarded and record.can_take_effect:
                groups[record.kind, record.name][record.call] = None
                self._discarded[record.kind, record.name].add(record.fingerprint)
        self.expected = {group: calls for group, calls in groups.items() if any(calls.values())}
        self._releases.clear()

    def load_decision(self, event: Released | CancelRequested) -> None:
        if isinstance(event, CancelRequested):
            self.is_cancelling = True
        elif event.hold == CHANGED_CALL and (event.accept or event.skip):
            self._releases.append(event)

    def find_accepted(
        self, group: CallGroup, arguments: CallArguments, record: Called | None, *, is_rewound: bool
    ) -> TaskId | None:
        """Return the kept call that a request stands for although its arguments differ, or None if there is none.

        `record` is the record that the request matches, if any. `is_rewound` says that the request is made in a saga
        that a retry runs again. It then cannot be a call that a parallel branch has made outside the failed sagas.

        Raises:
            ChangedCallError: It may be a kept call with other arguments, and no operator has decided that.
        """
        if record is not None and record.call in self._before_retry:
            return None
        calls = [
            expected
            for call, expected in self.expected[group].items()
            if expected is None or not is_rewound or call in self._in_failed_sagas
        ]
        kept = next(filter(None, calls), None)
        if kept is None or arguments.fingerprint in self._discarded[group]:
            return None
        while kept.name not in self._is_accepted and self._releases:
            release = self._releases.popleft()
            self._is_accepted.setdefault(release.accept or kept.name, bool(release.accept))
        # An earlier replay has made this call. It still uses up its `skip`, which would otherwise decide the next name.
        if record is not None:
            return None
        if kept.name not in self._is_accepted:
            if self.is_cancelling:
                return None
            difference = arguments.find_difference(kept.fingerprint)
            raise ChangedCallError(
                f"the retry has kept {describe_call(kept)}, but the code now passes {arguments.preview}"
                + ("" if difference is None else f"; the argument `{difference.name}` differs")
            )
        # Accepted calls are matched by their order. In a loop whose first item was undone and whose second has failed,
        # the first request must not take the ID of the second.
        return kept.call if calls[0] is kept and self._is_accepted[kept.name] else None

    def on_requested(self, group: CallGroup, record: Called | None) -> None:
        """Note a request of a group in `expected`. `record` is None if the journal does not have the call."""
        calls = self.expected[group]
        if record is not None and record.call in self._before_retry:
            calls.pop(record.call, None)
        elif replaced := next((call for call, kept in calls.items() if kept is None), None):
            del calls[replaced]

    def list_omitted(self) -> list[Called]:
        """List the kept calls that the code has not made so far, unless an operator has skipped their name."""
        records = [record for calls in self.expected.values() for record in calls.values() if record is not None]
        return [record for record in records if self._is_accepted.get(record.name, True)]

    def check_complete(self) -> None:
        """Raise `ChangedCallError` if a function that has returned or restarted has omitted a kept call."""
        omitted = self.list_omitted()
        if omitted and not self.is_cancelling and not any(release.skip for release in self._releases):
            others = f" and {len(omitted) - 1} more" if omitted[1:] else ""
            raise ChangedCallError(f"the retry has kept {describe_call(omitted[0])}{others}, which the code now omits")
