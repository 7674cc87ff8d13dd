"""Watch the process-wide state that a handler can leave behind for all later attempts of its worker."""

import os
from contextlib import suppress

from quorate.node.system.open_files import open_file_limit

PROBED_DESCRIPTORS = 8
"""Several numbers are tested, because a file that was closed again leaves a gap."""


class ProcessState:
    """Compares a worker process with its state after the imports and the start hooks."""

    def __init__(self) -> None:
        self._directory = os.curdir
        with suppress(OSError):  # The directory may have been deleted.
            self._directory = os.getcwd()
        self._directory_identity = _identify_working_directory()
        self._began_short_of_descriptors = _is_short_of_descriptors()
        """Whether the imports and start hooks alone nearly reach the open-file limit, as they would in any worker."""

    def restore_working_directory(self) -> None:
        """Return to the first working directory. This would disturb any handler that is running."""
        with suppress(OSError):
            os.chdir(self._directory)

    @property
    def has_changed_directory(self) -> bool:
        return _identify_working_directory() != self._directory_identity

    @property
    def has_used_up_descriptors(self) -> bool:
        """Whether nine tenths of the open-file limit are in use, and a new worker would have more room."""
        return not self._began_short_of_descriptors and _is_short_of_descriptors()


def _identify_working_directory() -> tuple[int, int] | None:
    """Return the device and inode numbers of the working directory, or None if they cannot be read.

    Unlike the path, they stay the same if the directory is renamed or deleted.
    """
    try:
        status = os.stat(os.curdir)
    except OSError:
        return None
    return status.st_dev, status.st_ino


def _is_short_of_descriptors() -> bool:
    # The kernel gives each new file the lowest free number, so a high number shows that all lower ones were in use.
    first = open_file_limit() * 9 // 10
    return any(map(_is_open, range(first, first + PROBED_DESCRIPTORS)))


def _is_open(descriptor: int) -> bool:
    try:
        os.get_inheritable(descriptor)  # Unlike `fstat`, this does not release the GIL.
    except OSError:
        return False
    return True
