"""Create, hash and reload bearer tokens for the HTTP API.

Invariants:
- The token file stores only SHA-256 hashes. Tokens have 256 random bits, so an unsalted hash is sufficient.
- Changes to the file apply within a second. An invalid file is ignored, and the previous tokens remain valid.
- An empty or deleted file leaves no valid tokens.
"""

import hashlib
import os
import secrets
import time
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from pathlib import Path

from quorate.node.config.tokens_file import NAME_DESCRIPTION, NAME_PATTERN, load
from quorate.node.security.watched_files import WatchedFiles
from quorate.node.system.private_files import create_private_directory, open_private
from quorate.platforms import flush_file

PREFIX = "quorate_"
"""Prefix of every bearer token, which lets people and secret scanners recognize one."""


class TokensError(Exception):
    """A token could not be created."""


def create(file: Path, name: str) -> str:
    """Generate a token, add its hash to the file (mode 0600) and return it. It cannot be retrieved later.

    Raises:
        TokensError: The name is invalid or already in use.
        ConfigError: The existing file is invalid.
    """
    if not NAME_PATTERN.fullmatch(name):
        raise TokensError(f"invalid token name {name!r}, expected {NAME_DESCRIPTION}")
    # The temporary file also acts as a lock against concurrent writers.
    temporary = file.with_name(file.name + ".new")
    create_private_directory(file.parent)
    try:
        descriptor = open_private(temporary, os.O_WRONLY | os.O_EXCL)
    except FileExistsError:
        raise TokensError(f"another process is adding a token; if not, delete the stale file {temporary}") from None
    try:
        with os.fdopen(descriptor, "w", encoding="utf-8") as stream:
            names = {known: digest for digest, known in load(file).items()}
            if name in names:
                raise TokensError(f"{file} already has a token named {name!r}; remove it or choose another name")
            token = PREFIX + secrets.token_urlsafe(32)
            stream.write("# name: SHA-256 hash of the token. Delete a line to reject its token on this peer.\n")
            stream.writelines(f"{known}: {digest}\n" for known, digest in {**names, name: hash_token(token)}.items())
            stream.flush()
            flush_file(descriptor)
        temporary.replace(file)
    finally:
        temporary.unlink(missing_ok=True)
    return token


def hash_token(token: str) -> str:
    return hashlib.sha256(token.encode("utf-8", "surrogateescape")).hexdigest()


class ReloadableTokens(Mapping[str, str]):
    """A mapping from hex digest to token name that follows changes to the file. It is not thread-safe."""

    def __init__(self, file: Path, monotonic: Callable[[], float] = time.monotonic) -> None:
        """Load the token file. Raises ConfigError if it is unreadable or invalid."""
        self._current = WatchedFiles("tokens", [file], partial(load, file), monotonic).current

    def __getitem__(self, digest: str) -> str:
        return self._current()[digest]

    def __iter__(self) -> Iterator[str]:
        return iter(self._current())

    def __len__(self) -> int:
        return len(self._current())
