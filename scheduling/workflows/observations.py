"""What the attempts of a workflow have seen and decided about its values, so that no replay decides it again.

Invariant: a decision applies to the whole replay, wherever its entry is in the journal.
"""

from collections.abc import Callable, Iterable, Sequence

from quorate.scheduling.model.journal import (
    CHANGED_CALL,
    TEXT_MAX,
    Called,
    JournalEvent,
    Observed,
    ObservedKind,
    Patched,
    Record,
    Released,
    Retried,
    SignalSkipped,
)


class Observations:
    """The decisions in a journal, and those of the current attempt, which `write` queues for the journal."""

    def __init__(self, write: Callable[[Record], None]) -> None:
        self.skipped_signals: set[int] = set()
        """The positions of the signals that the body never receives.

        Either the value could not be converted, or a manual retry has discarded the child that sent the signal.
        """
        self.accepted_names: set[str] = set()
        """The names of the steps and tasks whose recorded calls match a request with any arguments.

        An operator adds a name when releasing a workflow that has diverged. The next recorded call clears the set.
        """
        self.has_progress = False
        """Whether the journal shows that the body has started, which proves that its arguments were accepted."""
        self._write = write
        self._records: dict[tuple[ObservedKind, str], list[Observed]] = {}
        """The observations of each value, oldest first, by the kind and name of the value."""

    def load(self, event: JournalEvent) -> None:
        """Index the decision in the next committed entry, and note whether it proves that the code has run."""
        match event:
            case Called():
                self.has_progress = True
                self.accepted_names.clear()  # The workflow has got past the divergence that the operator accepted.
            case Observed():
                # The arguments are converted and recorded one by one before the code starts, so their records and those
                # of their types do not prove that it has started. A later argument may have been rejected.
                self.has_progress |= event.kind not in ("argument", "types")
                self._add(event)
            case Patched():
                self.has_progress = True
            case SignalSkipped():
                self.has_progress = True
                self.skipped_signals.add(event.position)
            case Released() if event.accept and event.hold != CHANGED_CALL:  # `KeptCalls` applies the others.
                self.accepted_names.add(event.accept)
            # Forget how far the random generators had advanced. The failed run may have used random values in a cleanup
            # that the retry omits, and the difference must not be reported as a divergence.
            case Retried():
                self._records = {
                    (kind, name): records
                    for (kind, name), records in self._records.items()
                    if kind not in ("random", "uuid")
                }

    def find(self, kind: ObservedKind, name: str) -> Sequence[Observed]:
        """Return the records of one value, oldest first."""
        return self._records.get((kind, name), ())

    def forget(self, kind: ObservedKind, names: Iterable[str]) -> None:
        for name in names:
            self._records.pop((kind, name), None)

    def record(self, observed: Observed) -> None:
        self._add(observed)
        self._write(observed)

    def _add(self, observed: Observed) -> None:
        known = self._records.setdefault((observed.kind, observed.name), [])
        if observed not in known:  # An attempt reads its own records back.
            known.append(observed)

    def ignore_signal(self, position: int) -> None:
        """Skip a signal without a record, because every replay makes the same decision."""
        self.skipped_signals.add(position)

    def skip_signal(self, position: int, problem: str) -> None:
        self.skipped_signals.add(position)
        self._write(SignalSkipped(position, problem[:TEXT_MAX]))
