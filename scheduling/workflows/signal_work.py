"""Decide which signals a workflow has finished with, so that a rerun neither loses nor repeats a message.

A signal's *work* is the calls that the code makes after reading it and before reading another. A signal without work
of its own shares that of the next one, as the items of a cart share that of the checkout. The code has *finished* with
a signal if the failure has not interrupted its work, and the code has come back for another signal: one of the same
name, or of a name that it had begun to read earlier and that therefore belongs to an enclosing loop. If work was
cancelled or compensated, the code must have come back after that.

Invariant: the result depends only on what the code does, so every replay agrees on it.
"""

import itertools
from collections.abc import Set
from dataclasses import dataclass, field

from quorate.scheduling.model.types import TaskId


@dataclass(eq=False, slots=True)
class SignalRead:
    """A signal that the code has read."""

    name: str
    position: int
    moment: int
    reader: object
    """The asyncio task that has read it, if any."""
    calls: list[TaskId] = field(default_factory=list)


class SignalWork:
    """The signals that the code has read, and the calls that it has made for each."""

    def __init__(self) -> None:
        self._moments = itertools.count(1)
        self._reads: list[SignalRead] = []
        self._looked_at: dict[str, int] = {}
        self._undone_at: dict[TaskId, int] = {}

    def note_look(self, name: str) -> None:
        """Note that the code asks for the next signal of a name, whether or not one has arrived."""
        self._looked_at[name] = next(self._moments)

    def note_read(self, name: str, position: int, reader: object) -> SignalRead:
        self._reads.append(SignalRead(name, position, next(self._moments), reader))
        return self._reads[-1]

    def note_call(self, call: TaskId, inherited: SignalRead | None) -> None:
        """Add a call to the work of a signal. `inherited` is the latest that its asyncio task or a creator has read."""
        if not self._reads:
            return
        owner = self._reads[-1]
        if inherited is not None and inherited.reader is owner.reader:
            owner = inherited  # The reader starts a task for each signal, and may have gone on since.
        owner.calls.append(call)

    def note_undo(self, call: TaskId) -> None:
        """Note that a call was cancelled, or that its saga is being compensated."""
        if self._reads:
            self._undone_at[call] = next(self._moments)

    def list_unfinished(self, interrupted: Set[TaskId]) -> tuple[int, ...]:
        """List the positions of the unfinished signals. The `interrupted` calls caused the failure or still run."""
        names = list(dict.fromkeys([read.name for read in self._reads]))
        came_back_at = dict(zip(names, itertools.accumulate(map(self._looked_at.__getitem__, names), max), strict=True))
        unfinished, is_complete, undone_at = list[int](), False, 0
        for read in reversed(self._reads):
            if read.calls:
                is_complete = interrupted.isdisjoint(read.calls)
                undone_at = max([self._undone_at.get(call, 0) for call in read.calls])
            if not is_complete or came_back_at[read.name] < max(read.moment, undone_at):
                unfinished.append(read.position)
        return tuple(reversed(unfinished))
