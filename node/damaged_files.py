"""Report the damaged files that a repair has kept, because they may hold the only copy of some data.

Invariant: each kept file is an error in the log of every process, and a health problem for as long as it exists.
"""

from contextlib import suppress
from pathlib import Path

import structlog

from quorate.consensus.islands import offline_log
from quorate.consensus.protocol.ports import Disk
from quorate.consensus.storage.files import DAMAGED_PREFIX

log = structlog.get_logger("quorate.peer")


class DamagedFiles:
    def __init__(self, data: Path, disk: Disk) -> None:
        self._data = data
        self._disk = disk
        self.names: tuple[str, ...] = ()
        """The kept files as of the last `refresh`."""

    def find(self) -> tuple[str, ...]:
        """Return the names of the kept files, or raise `OSError`."""
        # A storage plugin has all files except for the history.
        found = {*self._disk.names(), *[path.name for path in self._data.iterdir() if path.is_file()]}
        return tuple(sorted(name for name in found if name.startswith(DAMAGED_PREFIX)))

    def refresh(self) -> None:
        """List the files again, and log the new ones."""
        with suppress(OSError):  # The process may have no file descriptor left.
            names = self.find()
            for name in names:
                if name not in self.names:
                    log.error("damaged_file_kept", file=str(self._data / name), hint=_describe(name))
            self.names = names


def _describe(name: str) -> str:
    if name.startswith(DAMAGED_PREFIX + offline_log.PREFIX):
        return "results from a network partition could not be read and were given up, so their tasks run again"
    return "if the peers log `history_lost`, this file may have the only copy of those rows; otherwise delete it"
