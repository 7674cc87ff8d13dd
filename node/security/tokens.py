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
from pathlib import Path

import structlog

from quorate.node.config.source import ConfigError
from quorate.node.config.tokens_file import NAME_PATTERN, load
from quorate.node.system.private_files import create_private_directory, open_private
from quorate.platforms import flush_file

RELOAD_INTERVAL_S = 1.0
PREFIX = "quorate_"
"""Prefix of every bearer token, which lets people and secret scanners recognize one."""

log = structlog.get_logger(__name__)


class TokensError(Exception):
    """A token could not be created."""


def create(file: Path, name: str) -> str:
    """Generate a token, add its hash to the file (mode 0600) and return it. It cannot be retrieved later.

    Raises:
        TokensError: The name is invalid or already in use.
        ConfigError: The existing file is invalid.
    """
    if not NAME_PATTERN.fullmatch(name):
        raise TokensError(f"invalid token name {name!r}, expected 1 to 31 lowercase letters, digits or `-`")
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
        self._file = file
        self._monotonic = monotonic
        self._checked_at = monotonic()
        self._file_version = _stat_file(file)
        self._failed_version = self._file_version
        self._tokens = load(file)

    def __getitem__(self, digest: str) -> str:
        return self._current()[digest]

    def __iter__(self) -> Iterator[str]:
        return iter(self._current())

    def __len__(self) -> int:
        return len(self._current())

    def _current(self) -> dict[str, str]:
        now = self._monotonic()
        if now - self._checked_at >= RELOAD_INTERVAL_S:
            self._checked_at = now
            self._reload_if_changed()
        return self._tokens

    def _reload_if_changed(self) -> None:
        version = _stat_file(self._file)
        if version == self._file_version:
            return
        try:
            self._tokens = load(self._file)
        except ConfigError as error:
            # The next check tries again, because the cause may be temporary, such as a lack of file descriptors.
            if version != self._failed_version:
                log.warning("tokens.reload_failed", file=str(self._file), reason=str(error))
            self._failed_version = version
        else:
            self._file_version = version
            log.info("tokens.reloaded", file=str(self._file), tokens=len(self._tokens))


def _stat_file(file: Path) -> tuple[int, int, int]:
    try:
        state = file.stat()
    except OSError:
        return (0, 0, 0)
    return (state.st_ino, state.st_mtime_ns, state.st_size)
