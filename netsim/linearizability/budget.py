"""How much a check may cost.

Law: who runs out says so; a verdict that would have needed more is `unknown`, never a guess.
"""

import time

MAX_STEPS = 4_000_000
"""Arrangements that are remembered: some 500 MB."""
STEPS_PER_CLOCK_CHECK = 256
"""Steps between two looks at the clock."""


class BudgetExhaustedError(Exception):
    """The budget is spent."""


class SearchBudget:
    """`steps`: arrangements tried. `seconds`: of real time from now on; None: no limit, so that a verdict is the same
    on every machine.
    """

    def __init__(self, steps: int = MAX_STEPS, seconds: float | None = None) -> None:
        self._steps = self._remaining = steps
        self._seconds = seconds
        self._deadline = None if seconds is None else time.monotonic() + seconds

    def grant(self) -> int:
        """So many steps, at least one. Raises Exhausted."""
        if self._remaining <= 0 or (self._deadline is not None and time.monotonic() >= self._deadline):
            raise BudgetExhaustedError
        granted = min(self._remaining, STEPS_PER_CLOCK_CHECK)
        self._remaining -= granted
        return granted

    def renewed(self) -> "SearchBudget":
        """As much as this one had, from now on."""
        return SearchBudget(self._steps, self._seconds)

    def sub_budget(self, steps: int) -> "SearchBudget":
        """At most so many steps, until the same moment; what it spends is not taken from this one."""
        lent = SearchBudget(min(steps, self._remaining))
        lent._deadline = self._deadline
        return lent

    def has_remaining(self) -> bool:
        return self._remaining > 0 and (self._deadline is None or time.monotonic() < self._deadline)
