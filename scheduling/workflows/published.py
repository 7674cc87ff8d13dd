"""Decide which of the values that a workflow's code sets must be written.

Invariants:
- A value is written only if the code has set it at a later moment than the committed value of its name.
- A name is never removed, so every replay accepts and rejects the same names.
- The code receives no error because of a name that only earlier code has set in this journal.
"""

from collections import Counter
from collections.abc import Mapping

from quorate.scheduling.model.published import (
    BEFORE_START,
    MAX_PUBLISHED_BYTES,
    MAX_PUBLISHED_NAMES,
    Moment,
    Publication,
)


class ObsoleteNamesError(Exception):
    """A new name would fit the limit, were it not for the names that the code set before a deploy."""


class Publications:
    """The values that one replay publishes, and the moments of those that earlier attempts have committed.

    An *event* is here a value of `Replay.moment`: the cursor, and the number of timers and postponed entries that the
    code has seen since the cursor moved. The *moment* of a value identifies one call of `set`, and has four numbers:
    the two of the latest event, how often the name has been set since that event, and `_corrections`. The moments of a
    name ascend, and are the same in every replay between two manual retries.
    """

    def __init__(self) -> None:
        self.pending: dict[str, Publication] = {}
        """The latest value of each name, if it has yet to be committed."""
        self._corrections = 0
        """The number of manual retries after an error in the body itself, which only corrected code can get past."""
        self._committed: dict[str, Moment] = {}
        """The moment at which the committed value of each name was set."""
        self._names: set[str] = set()
        """The names that the code has set in this replay."""
        self._last_event = (0, 0)
        """The `Replay.moment` at which the code has last set a value."""
        self._counts_since_event: Counter[str] = Counter()
        """How often the code has set each name since that event."""

    def set(self, name: str, value: bytes, event: tuple[int, int]) -> None:
        """Queue a JSON value, unless an earlier attempt has committed this value of the name or a later one.

        `event` is the current `Replay.moment`.

        Raises:
            ValueError: The code exceeds a limit.
            ObsoleteNamesError: The code exceeds the limit on names, which include some that were set before a deploy.
        """
        if len(value) > MAX_PUBLISHED_BYTES:
            raise ValueError(
                f"the published value {name} is too large: got {len(value):,} bytes of JSON, expected at most "
                f"{MAX_PUBLISHED_BYTES:,}; publish a summary, and let a step store the rest"
            )
        if len({name, *self._committed, *self._names}) > MAX_PUBLISHED_NAMES:
            raise self._describe_excess(name, event)
        self._names.add(name)
        if event != self._last_event:
            self._last_event = event
            self._counts_since_event.clear()
        self._counts_since_event[name] += 1
        # Moments are compared as tuples. The count orders the values that are set after the same event. The number of
        # corrections comes last, so it decides only if corrected code sets a value at the very same place.
        moment = (*event, self._counts_since_event[name], self._corrections)
        if moment > self._committed.get(name, BEFORE_START):
            self.pending[name] = Publication(value, moment)

    def _describe_excess(self, name: str, event: tuple[int, int]) -> Exception:
        """Return the error for a new name that exceeds the limit on the number of names.

        `event` is the current `Replay.moment`. The error is `ObsoleteNamesError` if the committed names include one
        that the code no longer sets, and otherwise `ValueError`.
        """
        problem = f"cannot publish {name}: a workflow can publish at most {MAX_PUBLISHED_NAMES} names, including those"
        # A name from before a restart has the moment `BEFORE_START`, and the code need not set it again.
        since_restart = {each: moment for each, moment in self._committed.items() if moment != BEFORE_START}
        # A moment begins with the two numbers of the event after which its value was set.
        set_before_event = {each for each, moment in since_restart.items() if moment[:2] < event}
        # Unchanged code would have set all these names again by now, so a deploy has removed any that are missing.
        if obsolete := set_before_event - self._names:
            return ObsoleteNamesError(f"{problem} that it set before a deploy, such as {min(obsolete)}; reuse them")
        return ValueError(f"{problem} from before a restart; combine several values in a dataclass or a dictionary")

    def count_correction(self) -> None:
        """Note a retry after an error in the body itself."""
        self._corrections += 1

    def on_committed(self, moments: Mapping[str, Moment]) -> None:
        """Note the moments of committed values. A value that the code has set again since then stays pending."""
        self._committed.update(moments)
        for name, moment in moments.items():
            if name in self.pending and self.pending[name].moment <= moment:
                del self.pending[name]
