"""Divide the open-file limit of the process between connections and the files that a peer cannot work without.

The kernel gives each new file the lowest free descriptor number. If HTTP connections may hold only the numbers below a
ceiling, the numbers above it therefore stay available for everything else. This holds however many connections are
still closing, and however many files an application that embeds the peer has opened.
"""

import errno
from typing import Final

import msgspec

from quorate.consensus.protocol.bounds import MAX_MEMBERS
from quorate.platforms import IS_POSIX

if IS_POSIX:
    import resource

STARTUP_FILES: Final = 64
"""Descriptors that the process opens before it accepts connections, such as the event loop and the history database."""
STORAGE_FILES: Final = 48
"""Descriptors for WAL segments, snapshots, outbox entries, backups and SQLite's temporary files."""
FILES_PER_WORKER: Final = 3
FILES_PER_MEMBER: Final = 2
MAX_HANDSHAKES: Final = 320
CLOSING_HANDSHAKES: Final = 24
"""Evicted connections on the Raft port that the event loop has not closed yet."""
UNLIMITED: Final = 1 << 30
EXHAUSTED_ERRNOS: Final = frozenset({errno.EMFILE, errno.ENFILE})


def open_file_limit() -> int:
    """Return the current soft limit, which an operator can change while the process runs."""
    if not IS_POSIX:
        return UNLIMITED
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return UNLIMITED if soft == resource.RLIM_INFINITY else soft


def handshake_capacity(limit: int) -> int:
    """Return how many connections on the Raft port may wait for their handshake."""
    return min(MAX_HANDSHAKES, max(8, limit // 12))


class FileBudget(msgspec.Struct, frozen=True):
    """The descriptors that a peer needs for purposes other than HTTP connections."""

    members: int = 1
    worker_processes: int = 0

    def reserved(self, limit: int) -> int:
        # Peers can join later, so a generous limit reserves links for the largest possible cluster.
        members = max(self.members, min(MAX_MEMBERS, limit // 32))
        raft = FILES_PER_MEMBER * members + handshake_capacity(limit) + CLOSING_HANDSHAKES
        return STORAGE_FILES + raft + FILES_PER_WORKER * self.worker_processes

    def http_ceiling(self, limit: int) -> int:
        """Return the lowest descriptor number that an HTTP connection must not have.

        HTTP keeps a quarter of a limit that is too low for the configured workers, so that the peer stays reachable.
        """
        return max(limit - self.reserved(limit), limit // 4)

    def http_connections(self, limit: int) -> int:
        """Return the number of HTTP connections that certainly fit below the ceiling."""
        return max(0, self.http_ceiling(limit) - STARTUP_FILES)

    def required(self, connections: int) -> int:
        """Return the open-file limit at which the peer can hold the given number of HTTP connections."""
        return STARTUP_FILES + connections + self.reserved(UNLIMITED)
