"""The first state change of a cluster that was created by `quorate recover` or by a restore.

The old cluster may have issued fencing tokens that the surviving data does not know, and so may any other cluster that
was created from the same data. The new tokens are therefore derived from the time of the recovery, which all these
clusters have in common. `quorate docs operations/recovery` explains the margins.

Invariants:

- Fencing tokens and key-value versions continue above those of every cluster that was created earlier and issued fewer
  than `TOKENS_PER_MS` of them per millisecond. They stay below 2**53.
- The versions of published values follow that jump. The values of unfinished workflows, and all that are published
  later, get a higher version than a reader can have seen in such a cluster, if it issued less than one version per
  millisecond for the workflow.
- No client session of the old cluster is renewed, because its owner may hold locks that the surviving data lacks.
"""

from collections.abc import Mapping

from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands.entry import RecoveryEntry
from quorate.scheduling.model.hlc import EARLIEST_PLAUSIBLE_MS, wall_ms_of
from quorate.scheduling.model.published import VersionedValue

FIRST_TOKEN = 1 << 48
"""The lowest token after a recovery. A cluster that was never recovered counts from 1 and does not get this far."""
TOKENS_PER_MS = 1 << 12
LATEST_MS = 3_786_912_000_000
"""2090-01-01T00:00:00Z. A recovery at this time still leaves more than 2**48 tokens below 2**53."""
FALLBACK_JUMP = 1 << 40
"""The increase if the tokens are ahead of the clock, because a clock was wrong at this or an earlier recovery."""


def token_floor(wall_ms: int) -> int:
    """Return the number above which a cluster that is recovered at the given Unix time issues its tokens."""
    plausible_ms = min(max(wall_ms, EARLIEST_PLAUSIBLE_MS), LATEST_MS)
    return FIRST_TOKEN + TOKENS_PER_MS * (plausible_ms - EARLIEST_PLAUSIBLE_MS)


def start_recovered_cluster(store: Store, entry: RecoveryEntry) -> None:
    """Raise all tokens and versions above those that the old cluster can have issued."""
    now = store.now
    # The last entry's timestamp protects against a recovery on a host whose clock is behind.
    floor = token_floor(max(entry.wall_ms, wall_ms_of(now.stamp)))
    now.fence = _jump(now.fence, floor)
    now.version = _jump(now.version, floor)
    # Client sessions that were opened before this index belong to the old cluster, and cannot be renewed.
    now.recovered_index = now.index
    _raise_published_versions(store)


def next_published_version(store: Store, values: Mapping[str, VersionedValue]) -> int:
    """Return the version for the next change to a workflow's published values."""
    # After a recovery, a reader may know higher versions than the surviving data has. The recovery has set
    # `now.version` from the clock, so the division yields the time of the recovery in milliseconds, plus a constant.
    # That number exceeds every old version, unless the workflow has published more than once per millisecond.
    floor = store.now.version // TOKENS_PER_MS if store.now.recovered_index else 0
    versions = [each.version for each in values.values()]
    return max([floor, *versions]) + 1


def _raise_published_versions(store: Store) -> None:
    """Give all published values a new version, so that a reader who waits for a change gets them."""
    for task in store.tasks.records.values():
        if task.runtime is None or not (values := task.runtime.published):
            continue
        store.tasks.touch(task.id)
        version = next_published_version(store, values)
        task.runtime.published = {name: VersionedValue(each.value, version) for name, each in values.items()}


def _jump(last: int, floor: int) -> int:
    """Return the value at which a counter continues after a recovery.

    `last` is its last known value, and `floor` is the value that `token_floor` has derived from the clock.
    """
    if floor > last:
        return floor
    # The counter is ahead of the clock. It must still jump, but not beyond the range of tokens.
    return max(last, min(last + FALLBACK_JUMP, token_floor(LATEST_MS)))
