"""Read a configuration file and map its keys to line numbers for error messages."""

from pathlib import Path

import msgspec

from quorate.conversion.strict_yaml import StrictYamlError, YamlValue, find_line, parse, read_text
from quorate.node.config.errors import ConfigError, ConfigProblem

MAX_FILE_BYTES = 1024 * 1024


class ConfigSource(msgspec.Struct, frozen=True):
    """The file that a configuration was loaded from. The defaults describe a configuration built in code."""

    file: str = "configuration"
    lines: dict[str, int] = {}
    """The line number of each key path, such as `peers[1].raft` or `peers[1]`."""

    def problem(self, key: str, message: str, fix: str) -> ConfigProblem:
        """Create a problem that points to the line of `key`."""
        return ConfigProblem(self.file, self.line_of(key), key, message, fix)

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
        data, lines = parse(read_text(path, MAX_FILE_BYTES), example="cluster.example.yaml", may_be_empty=optional)
    except OSError as error:
        if optional and isinstance(error, FileNotFoundError | NotADirectoryError):
            return {}, ConfigSource(name)
        problem = ConfigProblem(
            name, 0, "", f"the file cannot be read: {error.strerror}", "check the path and its permissions"
        )
        raise ConfigError([problem]) from error
    except StrictYamlError as error:
        raise ConfigError([ConfigProblem(name, *problem) for problem in error.problems]) from error
    return data, ConfigSource(name, lines)
