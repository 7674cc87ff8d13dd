"""Read the bearer token file, which maps each name to the SHA-256 hash of its token.

Invariants:
- An empty or missing file means that no token is valid.
- Error messages never include values from the file, in case one is a plaintext token.
"""

import re
from collections.abc import Iterator, Mapping
from pathlib import Path

from quorate.conversion.strict_yaml import YamlValue
from quorate.node.config.source import ConfigError, Finding, read

NAME_PATTERN = re.compile(r"[a-z0-9][a-z0-9-]{0,30}")
NAME_DESCRIPTION = "1 to 31 lowercase letters, digits or `-`"
_HASH = re.compile(r"[0-9a-f]{64}")


def load(file: Path) -> dict[str, str]:
    """Return a mapping from lowercase hex digest to token name. Raises ConfigError if the file is invalid."""
    entries, source = read(file, optional=True)
    if problems := source.locate(_check_entries(entries)):
        raise ConfigError(problems)
    return {str(digest): name for name, digest in entries.items()}


def _check_entries(entries: Mapping[str, YamlValue]) -> Iterator[Finding]:
    digests = set[str]()
    for name, digest in entries.items():
        if not NAME_PATTERN.fullmatch(name):
            yield name, f"invalid token name {name!r}, expected {NAME_DESCRIPTION}", "choose another name"
        elif not isinstance(digest, str) or not _HASH.fullmatch(digest):
            # The value may be a plaintext token, so keep it out of the message.
            fix = "create the token with `quorate tokens create CLUSTER_FILE NAME`; quote a hash that has only digits"
            yield name, "the value is not a SHA-256 hash (64 lowercase hex digits)", fix
        elif digest in digests:
            yield name, "two names have the same token hash", "remove one of the two lines"
        digests.add(str(digest))
