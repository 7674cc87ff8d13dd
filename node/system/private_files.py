"""Creates the files and directories that hold secrets, backups and peer data.

Invariants:
- On POSIX systems, a private file has mode 0600 before its first byte is written, and a private directory has mode
  0700, whatever the umask.
- Nothing is written through a symbolic link in the place of a file.
- A pipe, a device or a standard stream is never replaced with a file.
"""

import errno
import os
import stat
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO, Final

from quorate.platforms import IS_POSIX, flush_directory, flush_file

PRIVATE_MODE: Final = 0o600
PUBLIC_MODE: Final = 0o644
"""Mode of the files that belong with secrets but contain none, such as certificates."""
DIRECTORY_MODE: Final = 0o700
_OPEN_FLAGS: Final = os.O_CREAT | getattr(os, "O_NOFOLLOW", 0) | getattr(os, "O_BINARY", 0)


def open_private(path: str | Path, flags: int) -> int:
    """Open a file with mode 0600, creating it if necessary, and return its descriptor.

    This function can be the `opener` of the built-in `open`.

    Raises:
        OSError: The file cannot be opened, or is a symbolic link.
    """
    descriptor = os.open(path, flags | _OPEN_FLAGS, PRIVATE_MODE)
    try:
        _set_mode(descriptor, PRIVATE_MODE)
    except OSError:
        os.close(descriptor)
        raise
    return descriptor


def restrict_file(path: Path) -> None:
    """Give a file mode 0600 if it exists. It is not opened, because closing it would release this process's locks."""
    with suppress(FileNotFoundError):
        _set_mode(path, PRIVATE_MODE)


def create_private_directory(path: Path) -> None:
    """Create a directory and its missing parents with mode 0700. Existing directories keep their mode."""
    if path.is_dir():
        return
    create_private_directory(path.parent)
    path.mkdir(mode=DIRECTORY_MODE, exist_ok=True)
    _set_mode(path, DIRECTORY_MODE)


def prepare_data_directory(path: Path) -> None:
    """Create a peer's data directory, or restrict an existing one to mode 0700 unless it is shared (sticky bit)."""
    create_private_directory(path)
    if not path.stat().st_mode & stat.S_ISVTX:
        _set_mode(path, DIRECTORY_MODE)


@contextmanager
def replace_file(path: Path, mode: int = PRIVATE_MODE) -> Iterator[IO[bytes]]:
    """Yield a new temporary file, which replaces `path` atomically and durably if the block succeeds.

    An existing file or symbolic link is replaced and never written to, so its mode and its readers do not matter.

    Raises:
        OSError: `path` is not a regular file, or the file cannot be written.
    """
    if _is_special(path):
        raise OSError(errno.EINVAL, "expected a regular file, not a pipe, a device or a standard stream", str(path))
    with tempfile.NamedTemporaryFile(dir=path.parent, prefix=f"{path.name}.", suffix=".part", delete=False) as stream:
        try:
            _set_mode(stream.fileno(), mode)
            yield stream
            commit_file(stream, path)
        finally:
            with suppress(OSError):
                stream.close()
            Path(stream.name).unlink(missing_ok=True)


def _is_special(path: Path) -> bool:
    if not path.exists():
        return False
    status = path.stat()
    for descriptor in (1, 2):  # `/dev/stdout` leads to a regular file if the output is redirected.
        with suppress(OSError):
            if os.path.samestat(status, os.fstat(descriptor)):
                return True
    return not stat.S_ISREG(status.st_mode)


def commit_file(stream: IO[bytes], path: Path) -> None:
    """Close a temporary file, and rename it to `path` atomically and durably."""
    stream.flush()
    flush_file(stream.fileno())
    stream.close()  # Windows can neither rename nor delete an open file.
    os.replace(stream.name, path)
    with suppress(PermissionError):  # A directory that is writable but not readable cannot be flushed.
        flush_directory(path.parent)


def write_file(path: Path, content: bytes, mode: int = PRIVATE_MODE) -> None:
    """Create or replace a file atomically and durably. Missing parent directories are created with mode 0700."""
    create_private_directory(path.parent)
    with replace_file(path, mode) as stream:
        stream.write(content)


def _set_mode(target: int | Path, mode: int) -> None:
    # Windows has no modes. A file inherits the access rights of its directory there.
    if IS_POSIX and stat.S_IMODE(os.stat(target).st_mode) != mode:
        # A container's volume may belong to another user, and some file systems have no modes.
        with suppress(PermissionError):
            os.chmod(target, mode)
