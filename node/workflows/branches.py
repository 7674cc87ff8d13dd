"""The asyncio tasks of a body, and the rule that ends them with the function or with a failed saga.

A *branch* is an asyncio task of the body. An *ending* cancels a set of branches and waits for them. A branch is
*cleaning up* while it handles a cancellation or is in a cleanup block (see `cleanups.py`). To *stop* a branch is to
cancel it for an ending. The stop is *due* while the ending waits for such a cleanup. If the function has returned, the
stopped branches *spare* the child tasks that they await, which run on. DESIGN.md explains the rule.

Invariants:
- An ending acts only when no callback is ready, and before the next event is delivered. It is thus deterministic, and
  the driver never submits a call that an ending is about to cancel.
- An ending cancels a branch once, and never during its cleanup, unless nothing else can wake the workflow.
- If the workflow's cancellation reaches a branch in a cleanup block, it becomes a due stop of that branch.
"""

import asyncio
import sys
import traceback
from collections.abc import Collection, Generator, Iterable
from dataclasses import dataclass, field
from types import FrameType
from typing import Any, NoReturn

from quorate.node.workflows.cleanups import is_running_cleanup, is_waiting_in_cleanup
from quorate.scheduling.workflows.calls import Call, Trigger
from quorate.scheduling.workflows.origins import Origin
from quorate.scheduling.workflows.replay import Replay

BUSY_CALLBACKS_MAX = 100_000
"""How many callbacks may run before an ending acts, although a branch such as a loop of `sleep(0)` is still ready."""
DEADLOCKS_MAX = 100
"""How often an ending cancels branches that nothing can wake, before it abandons them."""


class Branch(asyncio.Task[Any]):
    """An asyncio task that knows whether it is cleaning up. It hashes by its number, which every replay agrees on.

    A branch can be cancelled by the application, for example through `task.cancel()` or a timeout, or by an ending. The
    second kind is a *stop*, and has these stages:

    1. The ending sets `is_stop_due`. If the branch is cleaning up, the ending waits.
    2. `stop` sets `is_stopped` and cancels the branch's wait.
    3. The `CancelledError` travels up the branch's stack. If the function has returned, `spare` keeps the child that
       the branch was awaiting from being cancelled.
    4. The branch waits again or starts something, which calls `update_state`. That ends stage 3, and goes back to
       stage 1 if asyncio has dropped the error before the application's code received it.

    The application may still cancel a stopped branch. `cancel_spared` then cancels the spared children after all.
    """

    def __init__(self, branches: "Branches", number: int, *args: Any, **kwargs: Any) -> None:
        self.number = number
        self.ended = Trigger()
        """Fires with the number of entries that had been delivered when the branch ended."""
        self.rank = 0
        """How many branches had ended before this one. It is valid once `ended` has fired."""
        creator = branches.current
        self.origin: Origin = Origin(None if creator is None else creator.origin, branches.replay.calls.request_count)
        self.is_stop_due = False
        """Whether an ending wants to cancel the branch, which it does as soon as the branch is not cleaning up.

        It stays true after the branch has been stopped.
        """
        self.is_stopped = False
        """Whether an ending has cancelled the branch. All that it does from then on is cleanup.

        It becomes false again only if asyncio drops that cancellation, so that the ending has to repeat it.
        """
        self.cleanup: list[Branch | Call] = []
        """The branches and calls that this branch has started during its current cleanup. No ending cancels them.

        The list is emptied when the cleanup is over. If the cleanup of another branch has started this one, all of its
        work counts as cleanup, so the list has every branch and call that it starts, and is never emptied.
        """
        self.group_owner: Branch | None = None
        """The branch that has added this one to a `TaskGroup`, or None if it is in no group."""
        self._branches = branches
        self._is_part_of_cleanup = False
        """Whether the cleanup of another branch has started this one, directly or not. It is set once, at the start."""
        self._handled_cancellations = 0
        """The value of `cancelling()` when the last cleanup was over. A higher value means that a new one has begun."""
        self._is_just_stopped = False
        """True from `stop` until the next `update_state`. A wait cancelled meanwhile is cancelled by the stop."""
        self._cancel_error: BaseException | None = None
        """The latest `CancelledError` of any origin that has interrupted a wait, until its cleanup is over."""
        self._stop_error: BaseException | None = None
        """The `CancelledError` of a stop, until `update_state` finds that the code got it or asyncio dropped it."""
        self._spares_children = False
        """Whether the stop leaves the awaited children running. Like `_is_just_stopped`, `update_state` resets it."""
        self._spared_children: list[Call] = []
        """The children that the stop has left running. They are kept for `cancel_spared`."""
        self._passed_stop_to: list[Branch] = []
        """The branches that this one has tried to cancel since it was stopped. `cancel_spared` continues with them."""
        self._is_cancelled_by_application = False
        """Whether `cancel_spared` has been applied to the stopped branch. From then on, it spares no child."""
        self._has_met_cancellation = False
        """Whether another branch has passed the workflow's cancellation on to this one."""
        # This comes last because asyncio adds the new task to a set, and the hash needs `number`.
        super().__init__(*args, **kwargs)

    def __hash__(self) -> int:
        return self.number

    def __await__(self) -> Generator[Any, None, Any]:
        self._branches.refresh_running_branch()
        return super().__await__()

    @property
    def is_cleaning_up(self) -> bool:
        return self.is_handling_cancellation or self.is_in_cleanup_block

    @property
    def is_handling_cancellation(self) -> bool:
        return self.is_stopped or self.cancelling() > self._handled_cancellations

    @property
    def is_in_cleanup_block(self) -> bool:
        return is_running_cleanup() if self is self._branches.current else is_waiting_in_cleanup(self.get_coro())

    def update_state(self) -> None:
        """Update the cancellation state of the running branch, which is about to wait or to start something.

        asyncio does not report that a task has caught a cancellation and gone on. The only evidence is whether the
        branch is still handling a `CancelledError`, and `sys.exception()` shows that only while the branch itself runs.
        """
        # If a stop was travelling up the branch's stack (stage 3), it has been caught by now.
        self._is_just_stopped = False
        self._spares_children = False
        if self._stop_error is not None:
            self._check_stop_error(self._stop_error)
        if not (_is_handling_cancellation() or _is_kept_by_asyncio(self._cancel_error)):
            # Neither the branch's code nor a `TaskGroup` in it is still handling a cancellation. The branch has gone
            # on, so its cleanup is over, and a later ending must cancel it again.
            self._handled_cancellations = self.cancelling()
            self._cancel_error = None
        if self.cleanup and not (self._is_part_of_cleanup or self.is_cleaning_up):
            # No cleanup is in progress, so an ending may cancel the work that an earlier cleanup has started.
            self.cleanup.clear()

    def add(self, started: "Branch | Call") -> None:
        """Note a branch or call that this branch has started. No ending cancels one that a cleanup has started."""
        belongs_to_cleanup = self.is_cleaning_up or self._is_part_of_cleanup
        if belongs_to_cleanup:
            self.cleanup.append(started)
        if isinstance(started, Branch):
            started._is_part_of_cleanup = belongs_to_cleanup
            # The new branch inherits a due stop, so that it cannot start work that its creator may no longer start.
            # A branch that was created for a cleanup must run, and does not inherit it.
            started.is_stop_due = self.is_stop_due and not self.is_cleaning_up

    def stop(self, *, spares_children: bool = False) -> None:
        """Cancel the branch for an ending. With `spares_children`, the child tasks that it awaits keep running."""
        self.is_stopped = True
        self._is_just_stopped = True
        self._spares_children = spares_children
        super().cancel()

    def raise_stop(self) -> NoReturn:
        """Stop the running branch by raising the error in it."""
        self.is_stopped = True
        # asyncio has not counted this cancellation. `uncancel` would take that of a timeout in the cleanup for it.
        self._handled_cancellations -= 1
        raise asyncio.CancelledError

    def on_cancelled(self, error: BaseException) -> None:
        """Note the error that has interrupted a wait."""
        self._cancel_error = error
        if self._is_just_stopped:
            self._stop_error = error

    def _check_stop_error(self, error: BaseException) -> None:
        """Find out what has become of the `CancelledError` of a stop, and make the stop due again if it was lost.

        There are three cases. If the application's code has caught the error, the stop has arrived. If asyncio has
        caught it and may still raise it, `update_state` checks again later. Otherwise, asyncio has dropped it, as a
        `TaskGroup` does if one of its tasks has failed, and the branch would run on as if it had never been stopped.
        """
        assert error.__traceback__ is not None
        catcher = error.__traceback__.tb_frame  # A traceback starts at the frame that has caught the exception.
        if not _is_in_asyncio(catcher):  # The application has received it.
            self._stop_error = None
        elif not _is_kept_by_asyncio(error):
            self._stop_error = None
            self.is_stopped = False
            self.is_stop_due = True

    def spare(self, call: Call) -> bool:
        """Return whether a call runs on although this branch's wait for it was cancelled, and remember it if so.

        That applies only to a child task, and only if the branch is being stopped because the function has returned.
        """
        is_spared = self._spares_children and not self._is_cancelled_by_application and call.record.kind == "task"
        if is_spared:
            self._spared_children.append(call)
        return is_spared

    def cancel_spared(self) -> None:
        """Cancel the children that a stop has spared, because the application has now cancelled the branch too.

        This includes the children of the branches to which the stop was passed on.
        """
        if self._is_cancelled_by_application or not self.is_stopped:
            return
        self._is_cancelled_by_application = True
        for call in self._spared_children:
            self._branches.replay.calls.cancel(call)
        for branch in self._passed_stop_to:
            branch.cancel_spared()

    def cancel(self, msg: Any = None) -> bool:
        """Cancel the branch, unless the request is only a copy of a stop that an ending has sent to another branch.

        If branch A awaits branch B, directly or through `gather` or a `TaskGroup`, asyncio passes a cancellation of A
        on to B. An ending that stops both would thus cancel B twice, and the second cancellation would interrupt B's
        cleanup. The branches for which the ending is responsible are therefore in `Branches.guarded`, and ignore such a
        copy.
        """
        # Find the branch that the request comes from. An ending runs outside any branch, so while it stops A, the
        # caller is A (`stopping`). Otherwise, the caller is the branch that is running, if any.
        caller = self._branches.stopping or self._branches.current
        if caller is None:  # This is a callback, such as that of a timeout in the branch's cleanup.
            return super().cancel(msg)
        if self._outlasts_cancellation():
            self._branches.stop_after_cleanup(self)
            return False  # asyncio then delays the cancellation of an awaiting branch until this branch has ended.
        if not caller.is_stopped:  # The application itself wants this branch to end.
            self.cancel_spared()
            return super().cancel(msg)
        # The caller is a stopped branch. If the application cancels the caller too, now or later, the children that
        # this branch has spared must be cancelled as well.
        caller._passed_stop_to.append(self)
        if caller._is_cancelled_by_application:
            self.cancel_spared()
        if self in self._branches.guarded:  # The ending stops this branch directly.
            return False
        return super().cancel(msg)

    def _outlasts_cancellation(self) -> bool:
        """Return whether another branch is passing on the workflow's cancellation, which must wait for a cleanup."""
        branches = self._branches
        if not branches.replay.cancellation.has_fired or self.done() or self is branches.current:
            return False
        # `await` and `gather` pass it on at once, and `TaskGroup` and `wait_for` while they handle it. Code that
        # cancels the branch a second time, or cancels one that a cleanup has started, does mean to interrupt it.
        is_deliberate = self._has_met_cancellation or self._is_part_of_cleanup or not _is_handling_cancellation()
        if branches.stopping is None and is_deliberate:
            return False
        self._has_met_cancellation = True
        return self.is_stopped or self.is_in_cleanup_block

    def add_done_callback(self, fn: Any, /, **options: Any) -> None:
        """Register a callback, and set `group_owner` if it is from a `TaskGroup`, which gives no other notice."""
        if isinstance(getattr(fn, "__self__", None), asyncio.TaskGroup):
            self.group_owner = self._branches.current
        super().add_done_callback(fn, **options)

    def uncancel(self) -> int:
        """Withdraw a cancellation request and return how many remain, but keep the last one if a stop is due.

        An expired `asyncio.timeout` calls this after the cleanup of its block. If its request is kept, the block raises
        `CancelledError` instead of `TimeoutError`, so the branch ends instead of going on in `except TimeoutError`.
        """
        if self.is_stop_due and not self.is_in_cleanup_block:  # A timeout inside such a block must work as usual.
            unhandled_cancellations = self.cancelling() - self._handled_cancellations
            # With 2 or more, another request remains anyway, and a timeout inside its cleanup must work as usual.
            # With 0, the branch has already caught the cancellation and gone on, so no cleanup is ending.
            if unhandled_cancellations == 1:
                return self.cancelling()  # Refuse the withdrawal: the count stays as it is.
        return super().uncancel()


@dataclass(eq=False)
class _Ending:
    """The end of a function or of a failed saga, while it waits for its branches."""

    scope: Collection[object]
    """The branches to end, among other things. It gains those that they create."""
    calls: Iterable[Call]
    """The calls to cancel when the ending first acts."""
    spares_children: bool
    owner: Branch | None
    """The branch that waits for the ending, and is not cancelled by it."""
    ended: Trigger = field(default_factory=Trigger)
    deadlocks: int = 0
    """How often the ending has cancelled the cleanups of its branches, because nothing could wake them."""

    def list_branches(self) -> list[Branch]:
        return [each for each in self.scope if isinstance(each, Branch) and not each.done() and each is not self.owner]


class Branches:
    """The unfinished branches of one event loop, and the endings that wait for them."""

    def __init__(self, loop: Any, replay: Replay) -> None:
        self.replay = replay
        self.unfinished: dict[Branch, None] = {}
        self.stopping: Branch | None = None
        """The branch that an ending or the workflow's cancellation is cancelling at this moment."""
        self.guarded: set[Branch] = set()
        """The branches that ignore a cancellation from a stopped branch, because an ending stops them directly.

        `_stop` adds them, and `advance` empties the set once asyncio has passed the cancellations on.
        """
        self._loop = loop
        self._endings: list[_Ending] = []
        self._outlasting: dict[Branch, None] = {}
        """The branches that the workflow's cancellation has reached in a cleanup. They have an ending of their own."""
        self._ended_count = 0
        """How many branches have ended, which is the `rank` of the next one to end."""
        self._busy_callbacks = 0
        """How many callbacks have run while the endings were waiting for the loop to become idle."""

    @property
    def current(self) -> Branch | None:
        task = asyncio.current_task(self._loop)
        return task if isinstance(task, Branch) else None

    def refresh_running_branch(self) -> Branch | None:
        """Record whether the running branch is still cleaning up, and return it. Return None outside a branch.

        Call this whenever a branch is about to wait or to start something, because only the running branch can tell
        whether it is handling a cancellation.
        """
        branch = self.current
        if branch is not None:
            branch.update_state()
        return branch

    def raise_if_stop_due(self) -> None:
        """Raise `CancelledError` in the running branch if a stop is due and the branch is not cleaning up.

        An ending acts only when the loop is idle. Until then, the branch could start new work, such as a synchronous
        step. The body therefore calls this method before the branch requests a call.
        """
        branch = self.refresh_running_branch()
        if branch is not None and branch.is_stop_due and not branch.is_cleaning_up:
            branch.raise_stop()

    def cancel_function(self, main: Branch) -> bool:
        """Give the workflow's cancellation to the branch that runs its function. Return False if that has ended."""
        if main.is_in_cleanup_block:
            self.stop_after_cleanup(main)
            return True
        self.stopping = main
        is_cancelled = asyncio.Task.cancel(main)
        self.stopping = None
        return is_cancelled

    def stop_after_cleanup(self, branch: Branch) -> None:
        """Stop a branch as soon as its cleanup is over, unless an ending has already stopped it."""
        if branch.is_stopped:
            return
        branch.is_stop_due = True
        self._outlasting[branch] = None
        if not any(ending.scope is self._outlasting for ending in self._endings):
            self._endings.append(_Ending(self._outlasting, calls=(), spares_children=False, owner=None))

    def on_done(self, branch: Branch) -> None:
        """Note how and in which order a branch has ended, and wake whatever waits for that."""
        del self.unfinished[branch]
        # Calling `exception()` instead of reading `_exception` would suppress asyncio's warning about an unread error.
        branch.origin.state = "raised" if branch.cancelled() or branch._exception is not None else "returned"
        branch.rank = self._ended_count
        self._ended_count += 1
        branch.ended.fire(self.replay.cursor)

    def end(self, scope: Collection[object], calls: Iterable[Call], *, spares_children: bool = False) -> Trigger:
        """Start to end the branches in `scope`. Return a trigger that fires when they have ended.

        Items of `scope` that are not branches are ignored. The children and steps among `calls` are cancelled together
        with the branches, except for compensations and the calls of a cleanup. If `scope` has no branch to end, no call
        is cancelled either.

        With `spares_children`, the child tasks that the branches await keep running. The calling branch is never
        cancelled. Nothing happens until the loop calls `advance`.
        """
        ending = _Ending(scope, calls, spares_children, self.current)
        self._endings.append(ending)
        return ending.ended

    def advance(self, *, is_idle: bool) -> bool:
        """Let one ending stop its branches or complete, and return whether an ending has done so.

        The loop calls this before each callback. Endings normally wait for `is_idle`, when no callback is ready.
        """
        if not self._endings:
            return False
        self._busy_callbacks += 1
        # A branch that loops over `sleep(0)` never lets the loop become idle, so an ending does not wait forever.
        if not is_idle and self._busy_callbacks < BUSY_CALLBACKS_MAX:
            return False
        self._busy_callbacks = 0
        # asyncio has finished passing on the previous stops, so any further cancellation is a new request.
        self.guarded.clear()
        for ending in tuple(self._endings):
            if self._advance_ending(ending):
                return True
        if not is_idle or _can_wake(self.replay):
            return False
        # The remaining branches are all in cleanups, no callback is ready, and no journal entry can wake them. They are
        # deadlocked, for example on each other's locks, so their cleanups are cancelled too. The ending with the fewest
        # branches goes first, because it may be nested in the others.
        innermost = min(self._endings, key=lambda ending: len(ending.list_branches()))
        innermost.deadlocks += 1
        branches = innermost.list_branches()
        self._stop(targets=branches, guarded=branches)
        return True

    def _advance_ending(self, ending: _Ending) -> bool:
        """Complete an ending that has no branch left, or else stop those of its branches that are not cleaning up.

        The children and steps in `ending.calls` are cancelled too, except for compensations. A branch that is cleaning
        up is marked with `is_stop_due`, and is stopped when the ending advances after that cleanup. The branches and
        calls that a cleanup in progress has started are left alone.

        Return whether the ending has completed or has stopped a branch.
        """
        branches = ending.list_branches()
        # A deadlocked branch that catches every cancellation and waits again would keep the ending open forever.
        if not branches or ending.deadlocks >= DEADLOCKS_MAX:
            self._endings.remove(ending)
            ending.ended.fire(1)  # Any positive position marks a trigger as fired, and nothing reads this one.
            return True
        protected = _find_cleanup_work(branches)
        for call in ending.calls:
            if call.record.kind in ("task", "step") and not call.record.undoes and call not in protected:
                self.replay.calls.cancel(call)
        unprotected = [branch for branch in branches if branch not in protected]
        for branch in unprotected:
            branch.is_stop_due = True
        targets = [branch for branch in unprotected if not branch.is_cleaning_up]
        self._stop(targets, guarded=unprotected, spares_children=ending.spares_children)
        ending.calls = ()  # An ending cancels calls and spares children only the first time that it advances.
        ending.spares_children = False
        return bool(targets)

    def _stop(self, targets: list[Branch], guarded: list[Branch], *, spares_children: bool = False) -> None:
        """Cancel the `targets` for an ending. With `spares_children`, the child tasks that they await keep running.

        asyncio passes each cancellation on to the branches that the target awaits. The `guarded` branches ignore that
        copy, because a second cancellation would interrupt their cleanup. They are the `targets` and the branches that
        the ending will stop after their current cleanup.
        """
        if not targets:
            return
        self.guarded.update(guarded)
        # `unspared` has the targets whose child tasks are cancelled despite `spares_children`: the members of a
        # `TaskGroup` whose owner is already handling a cancellation, because that group would cancel them anyway. The
        # list is built before the stops, because `stop` makes an owner count as handling one.
        unspared = [each for each in targets if each.group_owner and each.group_owner.is_handling_cancellation]
        for branch in targets:
            self.stopping = branch  # This tells `Branch.cancel` in an awaited branch where the cancellation comes from.
            branch.stop(spares_children=spares_children)
        self.stopping = None
        for branch in unspared:  # This follows the stops, because `cancel_spared` affects only stopped branches.
            branch.cancel_spared()


def _is_in_asyncio(frame: FrameType) -> bool:
    return frame.f_globals.get("__package__") == "asyncio"


def _is_kept_by_asyncio(error: BaseException | None) -> bool:
    """Return whether asyncio itself has caught `error`, a branch's `CancelledError`, and its cleanup continues.

    A `TaskGroup` catches the cancellation of its owner and waits for its tasks. It then raises the cancellation again
    or, if one of the tasks has failed, raises that error in its place. The branch counts as cleaning up both during
    that wait and while it handles the replacement, although `sys.exception()` may show no `CancelledError`.
    """
    if error is None or error.__traceback__ is None:
        return False
    catcher = error.__traceback__.tb_frame  # A traceback starts at the frame that has caught the exception.
    if not _is_in_asyncio(catcher):
        return False
    if sys.exception() is not None:  # The branch is handling the error that asyncio has raised instead.
        return True
    # asyncio may still raise the cancellation again as long as the frame that has caught it is running.
    return any(frame is catcher for frame, _ in traceback.walk_stack(sys._getframe()))


def _is_handling_cancellation() -> bool:
    """Return whether the running code handles a `CancelledError`, or an exception that was raised while it did."""
    error = sys.exception()
    seen: set[int] = set()
    while error is not None and id(error) not in seen:
        if isinstance(error, asyncio.CancelledError):
            return True
        seen.add(id(error))
        error = error.__context__
    return False


def _find_cleanup_work(branches: Iterable[Branch]) -> set[Branch | Call]:
    """Return the branches and calls that the current cleanups have started, directly or through other branches."""
    found: set[Branch | Call] = set()
    stack = [started for branch in branches if branch.cleanup and branch.is_cleaning_up for started in branch.cleanup]
    while stack:
        started = stack.pop()
        if isinstance(started, Branch) and started not in found:
            stack += started.cleanup  # For a branch that a cleanup has started, this lists everything that it starts.
        found.add(started)
    return found


def _can_wake(replay: Replay) -> bool:
    """Return whether the body waits for an operator's release, a signal or a call, which includes a timer."""
    return bool(replay.release.callbacks or replay.messages.list_awaited()) or replay.calls.is_any_awaited
