"""The oracle's model of the guide's section "Unfinished branches"."""

import asyncio
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Protocol


class Work(Protocol):
    """A call or a branch."""

    started: list[Any]

    def cancel(self) -> object: ...


class Branch(asyncio.Task[Any]):
    """An asyncio task of a workflow. It cleans up in `finally`, and after a cancellation that no timeout withdraws."""

    is_stopping = False
    """Whether asyncio is passing on a cancellation that the application has not requested."""

    def __init__(self, number: int, *arguments: Any, **options: Any) -> None:
        self._number = number
        self.started: list[Work] = []
        """What the current cleanup has started or, if a cleanup has started this branch, what it has started."""
        self.is_part_of_cleanup = False
        self.is_ending = False
        self.is_guarded = False
        """Whether an ending has just reached the branch, so that asyncio must not pass it a second cancellation."""
        self.spares_children = False
        self.has_survived = False
        """Whether it has caught an error during a cancellation or lost it, so that it may not be cleaning up."""
        self.finally_depth = 0
        self.is_stopped = False
        self.has_raised_stop = False
        self.intercept: Callable[[Branch], bool] = lambda _branch: False
        """Returns True if a cancellation is that of the workflow, and has to wait for the cleanup."""
        self.has_met_cancellation = False
        super().__init__(*arguments, **options)

    def __hash__(self) -> int:
        return self._number

    @property
    def is_cleaning_up(self) -> bool:
        return bool(self.cancelling() or self.finally_depth or self.has_raised_stop)

    def forget_cleanup(self) -> None:
        if not (self.is_cleaning_up or self.is_part_of_cleanup):
            self.started.clear()

    def adopt(self, work: Work) -> None:
        self.forget_cleanup()
        if self.is_cleaning_up or self.is_part_of_cleanup:
            self.started.append(work)
            if isinstance(work, Branch):
                work.is_part_of_cleanup = True
        elif isinstance(work, Branch):
            work.is_ending = self.is_ending

    def raise_if_due(self) -> None:
        if self.is_ending and not self.is_cleaning_up:
            self.has_raised_stop = self.is_stopped = True
            raise asyncio.CancelledError

    def stop(self) -> bool:
        Branch.is_stopping = True
        is_cancelled = super().cancel()
        Branch.is_stopping = False
        return is_cancelled

    def cancel(self, msg: Any = None) -> bool:
        return not self.is_guarded and not self.intercept(self) and super().cancel(msg)

    def uncancel(self) -> int:
        if self.cancelling() > 1 or self.finally_depth or self.has_raised_stop:
            return super().uncancel()
        if self.is_ending:
            return 1  # A timeout then raises `CancelledError`.
        if not self.is_part_of_cleanup:
            self.started.clear()
        return super().uncancel()


def find_branch() -> Branch | None:
    """Return the running branch, or None in a synchronous body."""
    task = asyncio.current_task() if asyncio._get_running_loop() else None
    return task if isinstance(task, Branch) else None


class Ending:
    """Ends the branches of a function or saga. `calls` are cancelled with them, unless a cleanup has started them."""

    def __init__(self, branches: list[Branch], calls: Sequence[Work], *, spares_children: bool = False) -> None:
        self.finished: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._branches = branches
        self._calls = calls
        self._spares_children = spares_children

    def act(self) -> bool:
        """Do what is due now that no branch is ready, and return whether there was anything."""
        remaining = [branch for branch in self._branches if not branch.done()]
        if not remaining:
            self.finished.set_result(None)
            return True
        protected = [work for branch in remaining if branch.is_cleaning_up for work in _list_started(branch)]
        for call in self._calls:
            if call not in protected:
                call.cancel()
        reached = [branch for branch in remaining if branch not in protected]
        targets = [branch for branch in reached if not branch.is_cleaning_up]
        for branch in reached:
            branch.is_ending, branch.is_guarded = True, bool(targets)
        for branch in targets:
            branch.spares_children, branch.is_stopped = self._spares_children, True
            branch.stop()
        self._calls, self._spares_children = (), False
        return bool(targets)


def _list_started(work: Work) -> Iterator[Work]:
    for each in work.started:
        yield each
        yield from _list_started(each)
