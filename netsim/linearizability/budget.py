"""Step and time limits for a linearizability check.

Invariant: a check that exceeds its budget reports `unknown` and never guesses.
"""

import time

MAX_STEPS = 4_000_000
"""Maximum number of states that the search may visit. Remembering this many takes about 500 MB."""
STEPS_PER_CLOCK_CHECK = 256


class BudgetExhaustedError(Exception):
    """The search used up its steps or its time."""


class SearchBudget:
    """Limits the work of a check.

    Args:
        steps: Maximum number of search configurations to visit.
        seconds: Wall-clock limit, counted from now. The default, None, keeps the verdict independent of machine speed.
    """

    def __init__(self, steps: int = MAX_STEPS, seconds: float | None = None) -> None:
        self._steps = self._remaining = steps
        self._seconds = seconds
        self._deadline = None if seconds is None else time.monotonic() + seconds

    def grant(self) -> int:
        """Take a batch of search steps out of the budget, and return how many steps the caller may now run.

        Raises `BudgetExhaustedError` if the budget is used up.
        """
        if self._remaining <= 0 or (self._deadline is not None and time.monotonic() >= self._deadline):
            raise BudgetExhaustedError
        granted = min(self._remaining, STEPS_PER_CLOCK_CHECK)
        self._remaining -= granted
        return granted

    def renewed(self) -> "SearchBudget":
        """Return a new, unused budget with the step and time limits that this budget started with."""
        return SearchBudget(self._steps, self._seconds)

    def sub_budget(self, steps: int) -> "SearchBudget":
        """Return a separate budget of at most `steps` search steps that expires when this budget does.

        Using the new budget does not reduce the steps that remain in this one.
        """
        child = SearchBudget(min(steps, self._remaining))
        child._deadline = self._deadline
        return child

    def has_remaining(self) -> bool:
        return self._remaining > 0 and (self._deadline is None or time.monotonic() < self._deadline)
