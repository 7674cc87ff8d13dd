"""Decide what a manual retry does with each call of a workflow that has failed.

A place in the run is given by its *request count*: the number of calls and answers that the code had made by then. The
*error* is the place from which the code has known of its failure. The *retry point* is the start of the first saga that
has compensated since then, or the error itself if there is no such saga or it began later.

| Call | In the retry |
|---|---|
| Made after the error by code that handles it | It is *discarded*, so a new call takes its place. |
| In such a saga | It is discarded too, unless it ends the saga without a result and without a compensation. |
| A timer that was started after the error | It is discarded too. |
| Any other call without a result, unless the code had acted on that before the error | It is *repeated* with its ID. |
| The rest | It keeps its outcome. |

Invariant: the result is recorded once in the journal, so every replay of a retry follows the same plan.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Mapping, Sequence, Set
from dataclasses import dataclass, field
from typing import NamedTuple

from quorate.scheduling.model.journal import Raised
from quorate.scheduling.model.retries import RetryPoint, select_names
from quorate.scheduling.model.types import TaskId
from quorate.scheduling.workflows.arguments import list_argument_digests, list_result_digests
from quorate.scheduling.workflows.calls import Call


@dataclass(eq=False, slots=True)
class SagaBlock:
    """The calls that one `with quorate.saga()` block has made, and which of them its compensations undo."""

    number: int
    """How many blocks the code had entered, including this one."""
    entered_at: int
    """The request count at the start of the block."""
    random_marks: Mapping[str, bytes] = field(default_factory=dict)
    """How far the random generators had advanced by then."""
    calls: list[Call] = field(default_factory=list)
    """This includes the timers and the compensations."""
    paired: list[Call] = field(default_factory=list)
    """The calls for which a compensation was registered."""
    unpaired_compensations: int = 0
    """The registered compensations that no call has followed yet."""
    compensated_at: int = 0
    """The request count before the first compensation."""

    def add(self, call: Call) -> None:
        """Add a call, and pair it with a registered compensation if one is still unpaired.

        The code does not say which call a compensation undoes. It is expected to register the compensation first, as in
        `undo(refund); charge()`, so each compensation is paired with the next call that can take effect.
        """
        self.calls.append(call)
        if self.unpaired_compensations and call.record.can_take_effect:
            self.unpaired_compensations -= 1
            self.paired.append(call)

    def list_undone(self, succeeded: Set[TaskId]) -> list[Call]:
        """List the calls that the compensations have certainly undone. `succeeded` has the IDs of successful calls.

        The result is `paired`, the calls for which a compensation was registered. It is empty instead if a compensation
        has not succeeded, or if the pairing cannot be trusted.
        """
        if any(call.record.compensates and call.id not in succeeded for call in self.calls):
            return []  # An operator has skipped a compensation, and may not have undone its call by hand.
        # `paired` assumes that the code registers each compensation before its call. Code such as
        # `reserve(); undo(release); charge()` does the opposite, so `release` is wrongly paired with `charge`.
        # Such code is recognized by its first call, here `reserve`, which stays unpaired.
        first_call = next((call for call in self.calls if call.record.can_take_effect), None)
        registers_compensations_first = first_call in self.paired
        return self.paired if registers_compensations_first else []

    def list_uncompensated_failures(self, may_have_effect: Set[TaskId]) -> list[Call]:
        """List the calls without a compensation, provided that they end the block and that all of them have failed.

        In `undo(release); reserve(); ship()`, this is a failed `ship`. Any other arrangement gives an empty list,
        because a compensation may then be meant for one of these calls, or for several calls at once.
        """
        calls = [call for call in self.calls if call.record.can_take_effect]
        if self.unpaired_compensations or calls[: len(self.paired)] != self.paired:
            return []
        unpaired = calls[len(self.paired) :]
        return [] if any(call.id in may_have_effect for call in unpaired) else unpaired

    def is_after_paired(self, call: Call) -> bool:
        """Return whether a call has waited for all calls that have a compensation, in the code or as a dependency."""
        others = [each for each in self.paired if each.id not in call.dependencies]
        return all(each.observed_at is not None and each.observed_at < call.number for each in others)

    def list_unexplained_arguments(self, may_have_effect: Set[TaskId]) -> set[str]:
        """Return the digests of the compensations' arguments that may be meant for a call outside the block.

        The code does not say which call a compensation undoes, so a shared argument serves as evidence. An argument is
        *explained*, and left out, if one of the block's calls in `may_have_effect` has received it too. For example, if
        the block registers `refund(order)` and then calls `charge(order)`, a successful charge explains `order`.
        """
        digests: set[str] = set()
        for call in self.calls:
            if call.record.compensates:
                digests |= list_argument_digests(call.record.fingerprint)
        # With more compensations than calls, one of them may undo an earlier call, whatever its arguments are.
        if self.unpaired_compensations:
            return digests
        for call in self.calls:
            if call.record.can_take_effect and call.id in may_have_effect:
                digests -= list_argument_digests(call.record.fingerprint)
        return digests


class Sagas:
    """The saga blocks that the code has entered, and the random seed that a retry can change at the start of one."""

    def __init__(self) -> None:
        self.random_seed = b""
        """The current seed of the body's random generators. It begins as `Started.seed`, and `enter` may extend it."""
        self.compensated: list[SagaBlock] = []
        """The blocks that have begun to run their compensations."""
        self._entered = 0
        """The number of blocks that the code has entered, which is the `SagaBlock.number` of the latest one."""
        self._reseedings: Counter[int] = Counter()
        """How many retries have given each block new random values, by `SagaBlock.number`."""

    def on_started(self, seed: bytes) -> None:
        self.random_seed = seed

    def rewind(self, raised: Raised) -> None:
        if raised.reseeded_saga:
            self._reseedings[raised.reseeded_saga] += 1

    def enter(self, request_count: int) -> SagaBlock:
        """Begin a block. If retries have asked for new random values from this block on, change `random_seed`.

        The new seed includes the number of these retries, so it differs after each one and is the same in every replay.
        """
        self._entered += 1
        if retries := self._reseedings[self._entered]:
            self.random_seed += b"/%d.%d" % (self._entered, retries)
        return SagaBlock(self._entered, request_count)

    def begin_compensation(self, block: SagaBlock, request_count: int) -> None:
        block.compensated_at = request_count
        self.compensated.append(block)


class Answer(NamedTuple):
    """An update that the code has answered."""

    number: int
    """The request count that includes the answer."""
    name: str


@dataclass(frozen=True, slots=True)
class FailedRun:
    """What a workflow's code had done when it ended with an exception."""

    calls: Sequence[Call]
    """The calls that the journal has or will have, in the order of their requests."""
    succeeded: Set[TaskId]
    may_have_effect: Set[TaskId]
    """Successful calls, detached tasks, and children that still run or have failed after a successful call."""
    answers: Mapping[int, Answer]
    """The answered updates, by their positions in the journal."""
    compensated: Sequence[SagaBlock]
    """The blocks that have run a compensation."""
    causes: Collection[TaskId]
    """The calls whose errors have led to the exception."""
    error_at: int
    """The request count from which the code has known of its failure."""
    random_marks: Mapping[str, bytes]
    """How far the random generators had advanced at the end."""


def plan_rewind(run: FailedRun) -> Raised:
    """Return the journal entry that tells a retry what to do with each call.

    See the table in the module's docstring. The calls that follow the retry point and are not discarded are also listed
    as `unordered`: the code may now have to wait for a repeated or new call first, so it may request them at another
    position. `replies` lists the updates that were answered after the retry point, whose answers remain valid. The
    entry's `point` is the preview of the retry for an operator, which names the calls that are risky to run again.
    """
    # A saga that compensated before the error belongs to an earlier failure, which the code has handled.
    sagas = [block for block in run.compensated if block.compensated_at >= run.error_at]
    first_saga = min(sagas, key=lambda block: block.number, default=None)
    # A saga in the cleanup begins after the error. The retry may omit the calls between the two, and must not diverge.
    point = run.error_at if first_saga is None else min(first_saga.entered_at, run.error_at)
    in_sagas = {call for block in sagas for call in block.calls}
    uncompensated = _find_uncompensated_failures(run, sagas)
    replaced = in_sagas - uncompensated
    discarded = {call for call in run.calls if call in replaced or _is_reaction(call, run.error_at)}
    later = [call for call in run.calls if call.number > point and call not in discarded]

    # If the code has used a random generator since the first saga began, the retry gives it new values from there on.
    # Otherwise, a service would receive the same random idempotency keys again, and would ignore the calls as
    # duplicates. The new values also reach the `later` calls outside the sagas, such as those of parallel branches.
    # Their arguments may then differ from their records, so these calls may run again too.
    needs_new_values = first_saga is not None and first_saga.random_marks != run.random_marks
    at_risk = in_sagas.union(later) if needs_new_values else in_sagas
    # A random argument may itself be the idempotency key, so the old ID would not prevent a repetition.
    recognizable = {} if needs_new_values else _select_recognizable(uncompensated, sagas)
    # The other calls keep their IDs only with the same arguments. Without new random values, nothing can change before
    # the first call after the retry point has ended.
    last_unchanged = point if needs_new_values else point + 1
    may_change = _select_changeable(uncompensated - recognizable.keys(), run, last_unchanged)

    return Raised(
        repeated=tuple([call.id for call in run.calls if call not in discarded and _must_repeat(call, run)]),
        discarded=tuple([call.id for call in run.calls if call in discarded]),
        unordered=tuple([call.id for call in later]),
        replies=tuple([position for position, answer in run.answers.items() if answer.number > point]),
        reseeded_saga=first_saga.number if first_saga is not None and needs_new_values else 0,
        point=_summarize(run, sagas, at_risk, replaced | may_change),
        uncompensated=tuple([(call.id, saga) for call, saga in recognizable.items() if call not in discarded]),
    )


def _find_uncompensated_failures(run: FailedRun, sagas: Sequence[SagaBlock]) -> set[Call]:
    """Return the failed calls in `sagas` that keep their IDs, because nothing has undone them.

    A payment at the end of a saga may have taken effect although its response was lost. With a new ID, a retry would
    pay again.
    """
    failures = {call for block in sagas for call in block.list_uncompensated_failures(run.may_have_effect)}
    # A call in nested blocks may have a compensation in only one of them.
    paired = {call for block in run.compensated for call in block.paired}
    return {call for call in failures - paired if _must_repeat(call, run)}


def _select_recognizable(uncompensated: Set[Call], sagas: Sequence[SagaBlock]) -> dict[Call, int]:
    """Return the `uncompensated` calls that keep their IDs with any arguments, each with the number of its saga.

    In `pay(reserve())`, a retry passes a new reservation, so it must recognize the payment by its name. Several calls
    of one name are told apart by their order. That order may depend on timing if the code has waited between them, or
    if another branch was still reserving, and one payment could then take the ID of another. A child workflow is left
    out too, because other arguments change its own calls.
    """
    by_name: defaultdict[str, dict[Call, SagaBlock]] = defaultdict(dict)
    paired = {call for block in sagas for call in block.paired}
    for block in sagas:
        for call in block.calls:
            if call.record.can_take_effect and call not in paired:
                by_name[call.record.name].setdefault(call, block)
    recognizable: dict[Call, int] = {}
    for calls in by_name.values():
        first = next(iter(calls))
        has_fixed_order = calls[first].is_after_paired(first) and all(call.moment == first.moment for call in calls)
        if has_fixed_order and all(call in uncompensated and not call.may_be_workflow for call in calls):
            recognizable |= {call: block.number for call, block in calls.items()}
    return recognizable


def _select_changeable(calls: Set[Call], run: FailedRun, last_unchanged: int) -> set[Call]:
    """Return the `calls` with an argument that no call up to the request count `last_unchanged` has received."""
    if not calls:
        return set()
    earlier = [call for call in run.calls if call.number <= last_unchanged]
    unchanged = {digest for call in earlier for digest in list_argument_digests(call.record.fingerprint)}
    return {call for call in calls if list_argument_digests(call.record.fingerprint) - unchanged}


def _is_reaction(call: Call, error_at: int) -> bool:
    """Return whether a call belongs to the handling of the error, so that a retry discards it.

    That applies to a call that was made after the error in an `except` or `finally` block, such as an alert. Any other
    call after the error keeps its result, like the later items of a loop that collects its errors. A compensation is
    never a reaction, because it is discarded or kept together with its saga.

    A timer after the error always counts as a reaction, and `handles_error` is not set for timers. Discarding a timer
    repeats no work, because it has neither an effect nor a result. The code starts a new one if it gets there again.
    """
    if call.number <= error_at or call.record.compensates:
        return False
    return call.handles_error or call.record.kind == "timer"


def _must_repeat(call: Call, run: FailedRun) -> bool:
    """Return whether a retry makes a call again with the same ID, provided that it does not discard the call.

    A call is repeated if it has failed, was cancelled or is unfinished, and the code had not seen that outcome before
    the error. Detached tasks and compensations are never repeated, and a fired timer only if it has caused the error.
    """
    # The workflow never receives the result of a detached task, so the lack of one is no failure.
    if call.record.kind == "detached" or call.id in run.succeeded:
        return False
    if call.record.compensates:  # The code gets past a failed compensation only if an operator has skipped it.
        return False
    if call.record.kind == "timer" and call.has_fired:
        return call.id in run.causes  # Only the timeout that has failed the workflow starts again.
    # If the code has seen the failure and has gone on, as with a fallback, its later calls depend on that failure.
    return call.observed_at is None or call.observed_at >= run.error_at


def _summarize(run: FailedRun, sagas: Sequence[SagaBlock], at_risk: Set[Call], replaced: Set[Call]) -> RetryPoint:
    """Name the calls that decide whether a retry is safe, for the preview that an operator sees.

    `sagas` are the blocks that the retry runs again. The calls `at_risk` may run again even if they have succeeded.
    `replaced` has the calls of `sagas` that get new IDs, or may get them.

    A call counts as `completed` if it may have taken effect and no compensation has certainly undone it. `repeats`
    names the completed calls that are `at_risk`, and the `replaced` calls that were not undone, even if they failed.
    `maybe_undone` names the completed calls that the retry keeps although a compensation may have undone them.
    `after_error` lists the calls and the answers to updates that came after the error.
    """
    calls = [call for call in run.calls if call.record.can_take_effect]
    # This covers every compensated saga, including those of earlier failures that the code has handled.
    undone = {call for block in run.compensated for call in block.list_undone(run.succeeded)}
    completed = [call for call in calls if call.id in run.may_have_effect and call not in undone]
    after_error = [call.record.name for call in calls if call.number > run.error_at]
    after_error += [answer.name for answer in run.answers.values() if answer.number > run.error_at]

    in_sagas = {call for block in sagas for call in block.calls}
    # The preview names the call from which the retry continues: the first that is in such a saga or has caused the
    # error. If there is none, as when the body itself has raised the error, it is the first that the retry repeats.
    in_sagas_or_causes = [call for call in calls if call in in_sagas or call.id in run.causes]
    first_calls = in_sagas_or_causes or [call for call in run.calls if _must_repeat(call, run)]
    repeats = [call.record.name for call in completed if call in at_risk]
    # A failed call may have taken effect too, and a service cannot recognize it under a new ID.
    repeats += [call.record.name for call in calls if call in replaced and call not in undone]
    kept = [call for call in completed if call not in in_sagas]
    maybe_undone = _list_maybe_undone(run, sagas, kept)
    # Only a shared argument, such as an order's ID, suggests which compensation has undone a call. Several
    # compensations often have that argument, so `undone_by` names all compensations of `sagas`.
    compensations = [call.record.name for call in in_sagas if call.record.compensates]
    return RetryPoint(
        call=first_calls[0].record.name if first_calls else "",
        repeats=select_names(repeats),
        maybe_undone=select_names([call.record.name for call in maybe_undone]),
        undone_by=select_names(compensations) if maybe_undone else (),
        after_error=select_names(after_error),
        completed=select_names([call.record.name for call in completed]),
    )


def _list_maybe_undone(run: FailedRun, sagas: Sequence[SagaBlock], kept: Sequence[Call]) -> list[Call]:
    """List the `kept` calls that precede a saga, and that one of its compensations may have undone.

    With `charge(order)`, followed by a saga with `undo(refund, order); ship(order)`, a retry would ship a refunded
    order. The code does not say which call a compensation undoes, so the evidence is an argument of the compensation
    that an earlier call has received or returned, and that the saga's own calls do not explain (see
    `SagaBlock.list_unexplained_arguments`).

    If the list is not empty, the retry needs an explicit choice (see `RetryPoint.is_safe`).
    """
    # This maps the digest of each such argument to the request count at the start of the last saga that uses it.
    saga_starts: dict[str, int] = {}
    for block in sorted(sagas, key=lambda block: block.entered_at):
        saga_starts |= dict.fromkeys(block.list_unexplained_arguments(run.may_have_effect), block.entered_at)
    if not saga_starts:
        return []
    maybe_undone = []
    for call in kept:
        digests = list_argument_digests(call.record.fingerprint)
        if call.outcome is not None and call.outcome.result:
            digests |= list_result_digests(call.outcome.result)
        if any(call.number <= saga_starts[digest] for digest in digests if digest in saga_starts):
            maybe_undone.append(call)
    return maybe_undone
