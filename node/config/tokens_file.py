"""Read the bearer token file, which maps each name to the SHA-256 hash of its token.

Invariants:
- An empty or missing file means that no token is valid.
- Error messages never include values from the file, in case one is a plaintext token.
"""

import re
from pathlib import Path

from quorate.conversion.strict_yaml import YamlValue
from quorate.node.config.source import ConfigError, ConfigProblem, ConfigSource, read

NAME_PATTERN = re.compile(r"[a-z0-9][a-z0-9-]{0,30}")
_HASH = re.compile(r"[0-9a-f]{64}")


def load(file: Path) -> dict[str, str]:
    """Return a mapping from lowercase hex digest to token name. Raises ConfigError if the file is invalid."""
    entries, source = read(file, optional=True)
    problems = [problem for name, value in entries.items() if (problem := _check_entry(name, value, source))]
    tokens = {str(value): name for name, value in entries.items()}
    if not problems and len(tokens) < len(entries):
        fix = "remove one of the two lines"
        problems.append(source.problem("", "two names have the same token hash", fix))
    if problems:
        raise ConfigError(problems)
    return tokens


def _check_entry(name: str, value: YamlValue, source: ConfigSource) -> ConfigProblem | None:
    if not NAME_PATTERN.fullmatch(name):
        fix = "choose another name"
        return source.problem(
            name, f"invalid token name {name!r}, expected 1 to 31 lowercase letters, digits or `-`", fix
        )
    if not isinstance(value, str) or not _HASH.fullmatch(value):
        # The value may be a plaintext token, so keep it out of the message.
        message = "the value is not a SHA-256 hash (64 lowercase hex digits)"
        fix = "create the token with `quorate tokens create CLUSTER_FILE NAME`; quote a hash that has only digits"
        return source.problem(name, message, fix)
    return None
