"""Errors in a cluster file.

Each problem gives the file, line, key, offending value and a suggested fix. All problems in a file are reported
together.
"""

import msgspec

from quorate.errors import QuorateError


class ConfigProblem(msgspec.Struct, frozen=True):
    """One error or warning. `line` is 0 if it is unknown or the configuration was built in code."""

    file: str
    line: int
    key: str
    """Path of the key, such as `peers[1].raft`. Empty if the problem concerns the whole file."""
    message: str
    """Description of the problem, usually with the actual and the expected value."""
    fix: str

    def __str__(self) -> str:
        location = f"{self.file}:{self.line}" if self.line else self.file
        subject = f"{location}: {self.key}" if self.key else location
        return f"{subject}: {self.message}. Fix: {self.fix}."


class ConfigError(QuorateError):
    """The configuration is invalid. The message lists one problem per line."""

    def __init__(self, problems: list[ConfigProblem]) -> None:
        super().__init__("\n".join(str(problem) for problem in problems))
        self.problems = problems
