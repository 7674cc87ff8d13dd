"""The exception that checkers raise."""

from quorate.errors import QuorateError


class Violation(QuorateError, AssertionError):
    """An invariant was violated. `check` is the checker's name, and `at` is the time in virtual seconds."""

    def __init__(self, check: str, text: str, at: float = 0.0) -> None:
        super().__init__(f"{check}: {text}")
        self.check = check
        self.text = text
        self.at = at
