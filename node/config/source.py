"""Read a configuration file and map its keys to line numbers for error messages.

Each problem gives the file, line, key, offending value and a suggested fix. All problems in a file are reported
together.
"""

from collections.abc import Iterable
from pathlib import Path

import msgspec

from quorate.conversion.strict_yaml import StrictYamlError, YamlValue, find_line, parse, read_text
from quorate.errors import QuorateError

EXAMPLE = "the example in `quorate docs operations/deployment`"
"""Where a user finds a cluster file to start from."""

Finding = tuple[str, str, str]
"""The key, message and fix of a `ConfigProblem`."""


class ConfigProblem(msgspec.Struct, frozen=True):
    """One error or warning. `line` is 0 if it is unknown or the configuration was built in code."""

    file: str
    line: int
    key: str
    """Path of the key, such as `peers[1].raft`. Empty if the problem concerns the whole file."""
    message: str
    """Description of the problem, usually with the actual and the expected value."""
    fix: str

    @property
    def location(self) -> str:
        return f"{self.file}:{self.line}" if self.line else self.file

    def __str__(self) -> str:
        subject = f"{self.location}: {self.key}" if self.key else self.location
        return f"{subject}: {self.message}. Fix: {self.fix}."


class ConfigError(QuorateError):
    """The configuration is invalid. The message lists one problem per line."""

    def __init__(self, problems: list[ConfigProblem]) -> None:
        super().__init__("\n".join(str(problem) for problem in problems))
        self.problems = problems


MAX_FILE_BYTES = 1024 * 1024


class ConfigSource(msgspec.Struct, frozen=True):
    """The file that a configuration was loaded from. The defaults describe a configuration built in code."""

    file: str = "configuration"
    lines: dict[str, int] = {}
    """The line number of each key path, such as `peers[1].raft` or `peers[1]`."""

    def problem(self, key: str, message: str, fix: str) -> ConfigProblem:
        """Create a problem that points to the line of `key`."""
        return ConfigProblem(self.file, self.line_of(key), key, message, fix)

    def locate(self, findings: Iterable[Finding]) -> list[ConfigProblem]:
        return [self.problem(*finding) for finding in findings]

    def line_of(self, key: str) -> int:
        """Return the line of a key path or of its nearest ancestor, or 0 if neither is known."""
        return find_line(self.lines, key)


def read(path: Path, *, optional: bool = False) -> tuple[dict[str, YamlValue], ConfigSource]:
    """Return the content of a YAML file and the locations of its keys. An `optional` file may be empty or missing.

    Raises:
        ConfigError: The file cannot be read or is not valid YAML.
    """
    name = str(path)
    try:
        data, lines = parse(read_text(path, MAX_FILE_BYTES), example=EXAMPLE, may_be_empty=optional)
    except OSError as error:
        if optional and isinstance(error, FileNotFoundError | NotADirectoryError):
            return {}, ConfigSource(name)
        message = f"the file cannot be read: {error.strerror}"
        raise ConfigError([ConfigProblem(name, 0, "", message, "check the path and its permissions")]) from error
    except StrictYamlError as error:
        raise ConfigError([ConfigProblem(name, *problem) for problem in error.problems]) from error
    return data, ConfigSource(name, lines)
