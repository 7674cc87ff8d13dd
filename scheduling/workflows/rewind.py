"""Decide what a manual retry does with each call of a workflow that has failed.

A place in the run is given by its *request count*: the number of calls and answers that the code had made by then. The
*error* is the place from which the code has known of its failure. The *retry point* is the start of the first saga that
has compensated since then, or the error itself if there is no such saga or it began later.

| Call | In the retry |
|---|---|
| Made after the error by code that handles it | It is *discarded*, so a new call takes its place. |
| In such a saga, and undone by its compensation | It is discarded too, as are the signals to it. |
| A compensation, timer or lookup in such a saga | It is discarded too. |
| A timer that was started after the error | It is discarded too. |
| Any other call without a result, unless the code had acted on that before the error | It is *repeated* with its ID. |
| The rest | It keeps its outcome. |

Invariant: the result is recorded once in the journal, so every replay of a retry follows the same plan.
"""

import itertools
import math
from collections import Counter
from collections.abc import Collection, Mapping, Sequence, Set
from dataclasses import dataclass, field
from hashlib import blake2b
from typing import NamedTuple

from quorate.scheduling.model.journal import Raised
from quorate.scheduling.model.retries import RetryPoint, select_names
from quorate.scheduling.model.types import TaskId
from quorate.scheduling.workflows.calls import Call


@dataclass(eq=False, slots=True)
class SagaBlock:
    """What the code has done in one `with quorate.saga()` block, including the blocks inside it."""

    key: str
    """Identifies the block in every replay. See `Sagas.enter`."""
    random_seed: bytes
    entered_at: int
    """The request count at the start of the block."""
    is_rewound: bool
    """Whether a retry runs this block, or one around it, again because it has undone a call."""
    calls: list[Call] = field(default_factory=list)
    """This includes the timers and the compensations."""
    messages: list[tuple[int, str]] = field(default_factory=list)
    """The request count at which the block has read each signal or update, and its name."""
    started_by: str = ""
    """The name of the message that the code has last read before the block, outside any saga."""
    failed_at: int = 0
    """The request count before the first compensation."""

    def list_to_undo(self) -> list[Call]:
        """List the tasks and steps for which a failure of the block may run a compensation, newest first."""
        return [call for call in self.calls[::-1] if call.record.kind in ("task", "step") and not call.record.undoes]


class Sagas:
    """The saga blocks that the code has entered, and the seeds of their random values."""

    def __init__(self) -> None:
        self.random_seed = b""
        """The seed of the random values outside any saga, which is `Started.seed`."""
        self.failed: list[SagaBlock] = []
        """The blocks that have ended with an exception."""
        self._successors: Counter[str] = Counter()
        """How many blocks the code has entered after each predecessor."""
        self._reseedings: Counter[str] = Counter()
        """How many retries have given each block new random values, by its key."""

    def on_started(self, seed: bytes) -> None:
        self.random_seed = seed

    def rewind(self, raised: Raised) -> None:
        self._reseedings.update(raised.reseeded_sagas)

    def enter(self, predecessor: str, enclosing: SagaBlock | None, request_count: int) -> SagaBlock:
        """Begin a block. Its seed changes with each retry that undoes a call in it or in an enclosing block.

        The key derives from `predecessor`, which names the block that the same branch has last entered or left. A count
        of all blocks would not do: a retry delays one branch, whose blocks would then get the seeds of another.
        """
        self._successors[predecessor] += 1
        key = blake2b(f"{predecessor}/{self._successors[predecessor]}".encode(), digest_size=8).hexdigest()
        outer_seed = self.random_seed if enclosing is None else enclosing.random_seed
        is_rewound = key in self._reseedings or (enclosing is not None and enclosing.is_rewound)
        return SagaBlock(key, outer_seed + f"/{key}.{self._reseedings[key]}".encode(), request_count, is_rewound)

    def on_failed(self, block: SagaBlock, request_count: int) -> None:
        block.failed_at = request_count
        self.failed.append(block)


class Answer(NamedTuple):
    """An update that the code has answered."""

    number: int
    """The request count that includes the answer."""
    name: str


class Arrival(NamedTuple):
    """A signal or update that a retry delivers again, whether or not the code has read it."""

    request_count: float
    """The request count at its delivery, or infinity if the code has ended before that."""
    name: str
    child: str
    """See `Signalled.child`."""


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
    arrivals: Sequence[Arrival]
    failed_sagas: Sequence[SagaBlock]
    causes: Collection[TaskId]
    """The calls whose errors have led to the exception."""
    error_at: int
    """The request count from which the code has known of its failure."""
    variable_read_at: int
    """See `Replay.note_variable_read`."""
    omitted: Sequence[TaskId]
    """The calls that an earlier retry has watched, and that the code has not reached since."""

    def is_undone(self, call: Call) -> bool:
        return call.compensation is not None and call.compensation.id in self.succeeded


def plan_rewind(run: FailedRun) -> Raised:
    """Return the journal entry that tells a retry what to do with each call.

    See the table in the module's docstring. The calls that follow the retry point and are not discarded are also listed
    as `unordered`: the code may now have to wait for a repeated or new call first, so it may request them at another
    position. `replies` lists the updates that were answered after the retry point, whose answers remain valid. The
    entry's `point` is the preview of the retry for an operator, which names the calls that are risky to run again.
    """
    # A saga that failed before the error belongs to an earlier failure, which the code has handled.
    failed = [block for block in run.failed_sagas if block.failed_at >= run.error_at]
    sagas = [
        block for block in failed if any(call.record.undoes and call.number > run.error_at for call in block.calls)
    ]
    discarded = _find_discarded(run, sagas)
    # A saga in the cleanup begins after the error. The retry may omit the calls between the two, and must not diverge.
    point = min([run.error_at, *[block.entered_at for block in sagas]])
    later = [call for call in run.calls if call.number > point and call not in discarded]
    watched_from = min([block.entered_at for block in sagas], default=math.inf)
    # Once a repeated call has succeeded, a loop that collects its errors gets other random values and a later time. Its
    # successful calls would then match no record, and run again.
    if run.variable_read_at >= point:
        watched_from = point
    watched = [call.id for call in later if call.number > watched_from and call.record.can_take_effect]
    reopened = [call.id for block in failed for call in block.calls if call not in discarded]
    return Raised(
        repeated=tuple([call.id for call in run.calls if call not in discarded and _must_repeat(call, run)]),
        discarded=tuple([call.id for call in run.calls if call in discarded]),
        unordered=tuple([call.id for call in later]),
        replies=tuple([position for position, answer in run.answers.items() if answer.number > point]),
        watched=(*watched, *run.omitted),
        reopened=tuple(dict.fromkeys(reopened)),
        # With the old random values, a service would receive the same idempotency keys again, and ignore the calls.
        reseeded_sagas=tuple([block.key for block in sagas if any(map(run.is_undone, block.calls))]),
        point=_summarize(run, sagas, discarded),
    )


def _find_discarded(run: FailedRun, sagas: Sequence[SagaBlock]) -> set[Call]:
    """Return the calls that a retry forgets. `sagas` are the blocks that have compensated because of the error."""
    in_sagas = [call for block in sagas for call in block.calls]
    undone = {call.id for call in in_sagas if run.is_undone(call)}
    # A call that never started, such as `ship.submit(failed_handle)`, is free to get the new handle and a new ID.
    without_effect = {call for call in in_sagas if call.has_not_run or not call.record.can_take_effect}
    return {
        call
        for call in run.calls
        if call.id in undone or call.recipient in undone or call in without_effect or _is_reaction(call, run.error_at)
    }


def _is_reaction(call: Call, error_at: int) -> bool:
    """Return whether a call belongs to the handling of the error, so that a retry discards it.

    That applies to a call that was made after the error in an `except` or `finally` block, such as an alert. Any other
    call after the error keeps its result, like the later items of a loop that collects its errors. A compensation is
    never a reaction, because it is discarded or kept together with its saga.

    A timer after the error always counts as a reaction, and `handles_error` is not set for timers. Discarding a timer
    repeats no work, because it has neither an effect nor a result. The code starts a new one if it gets there again.
    """
    if call.number <= error_at or call.record.undoes:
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
    if call.record.undoes:  # The code gets past a failed compensation only if an operator has skipped it.
        return False
    if call.record.kind == "timer" and call.has_fired:
        return call.id in run.causes  # Only the timeout that has failed the workflow starts again.
    # If the code has seen the failure and has gone on, as with a fallback, its later calls depend on that failure.
    return call.observed_at is None or call.observed_at >= run.error_at


def _summarize(run: FailedRun, sagas: Sequence[SagaBlock], discarded: Set[Call]) -> RetryPoint:
    """Name the calls that decide whether a retry is safe, for the preview that an operator sees."""
    calls = [call for call in run.calls if call.record.can_take_effect]
    # `is_undone` also covers the sagas of earlier failures, which the code has handled.
    completed = [call for call in calls if call.id in run.may_have_effect and not run.is_undone(call)]
    after_error = [call.record.name for call in calls if call.number > run.error_at]
    after_error += [answer.name for answer in run.answers.values() if answer.number > run.error_at]
    # The preview names the call from which the retry continues: the first that was undone or has caused the error. If
    # there is none, as when the body itself has raised the error, it is the first that the retry repeats.
    undone_or_causes = [call for call in calls if (call in discarded and run.is_undone(call)) or call.id in run.causes]
    first_calls = undone_or_causes or [call for call in run.calls if _must_repeat(call, run)]
    return RetryPoint(
        call=first_calls[0].record.name if first_calls else "",
        after_error=select_names(after_error),
        completed=select_names([call.record.name for call in completed if call not in discarded]),
        kept=select_names([name for block in sagas for name in _list_kept(block, run, discarded)]),
    )


def _list_kept(block: SagaBlock, run: FailedRun, discarded: Set[Call]) -> list[str]:
    """Name what a retry keeps of a saga, although it may depend on an undone call or may have been undone by hand.

    For example, an email may name the refunded payment, and a webhook may confirm it. The saga need not have read that
    webhook: it may have failed first, or a branch outside it may pass the value on.
    """
    skipped = [call for call in block.calls if call.compensation is not None and not run.is_undone(call)]
    later = list(itertools.dropwhile(lambda call: not run.is_undone(call), block.calls))
    successful = [call for call in later if call.id in run.may_have_effect and call not in discarded]
    discarded_ids = {call.id for call in discarded}
    # A workflow that runs a saga for each message receives further ones meanwhile, which confirm nothing.
    arrivals = [each[:2] for each in run.arrivals if each.name != block.started_by and each.child not in discarded_ids]
    messages = [name for count, name in (*block.messages, *arrivals) if later and count >= later[0].number]
    return [call.record.name for call in skipped + successful] + messages
