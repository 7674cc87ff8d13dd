"""Record which builds of Quorate the cluster has run, and decide which of two builds is older.

Invariant: two peers never both consider their own build the older one, however far each has applied the log.
"""

import re
from collections.abc import Sequence

from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.bounds import MAX_MEMBERS

MAX_UNUSED_BUILDS = 8
_RELEASE = re.compile(r"[0-9]+(\.[0-9]+)*")


def record_build(store: Store, peer: str, build: str) -> None:
    """Record the build with which a peer opens its session.

    A new build is also appended to `builds`, from whose order `rank_build` tells which of two builds of one release is
    older. Of the builds that no peer runs, only the latest `MAX_UNUSED_BUILDS` are then kept.
    """
    now = store.now
    if now.peer_builds.get(peer, "") == build:
        return
    if len(now.peer_builds) > MAX_MEMBERS:  # Peers that have left the cluster would otherwise stay forever.
        now.peer_builds = {name: known for name, known in now.peer_builds.items() if name in store.sessions.records}
    now.peer_builds = {**now.peer_builds, peer: build}
    if build not in now.builds:
        unused = [known for known in now.builds if known not in now.peer_builds.values()]
        forgotten = unused[:-MAX_UNUSED_BUILDS]
        now.builds = (*[known for known in now.builds if known not in forgotten], build)


def rank_build(build: str, history: Sequence[str]) -> tuple[list[int], int]:
    """Return a key that sorts builds from old to new: by release number, then by when the cluster first ran them."""
    return _parse_release(build), history.index(build) if build in history else len(history)


def skips_release(build: str, other: str) -> bool:
    """Return whether two builds of one major version have a minor release between them."""
    first = _parse_release(build)
    second = _parse_release(other)
    return min(len(first), len(second)) > 1 and first[0] == second[0] and abs(first[1] - second[1]) > 1


def _parse_release(build: str) -> list[int]:
    """Return the numbers at the start of a build's name, such as `[1, 2, 0]` for `1.2.0+abc`."""
    release = _RELEASE.match(build)
    return [int(part) for part in release[0].split(".")] if release else []
