"""The random values of a workflow, which are the same in every replay.

Invariant: each saga has its own generators, so a retry can give it new values without changing those of other code.
"""

from random import Random
from typing import Any, Literal

import msgspec

from quorate.node.workflows.loop import SAGAS
from quorate.scheduling.model.journal import Observed
from quorate.scheduling.workflows.divergence import DivergenceError
from quorate.scheduling.workflows.replay import Replay


class RandomStream(Random):
    """Draws from the generator of the innermost saga, or else of the body, and detects that new code shifts the values.

    The generator is selected for each value, because the body may obtain this object before it enters a saga.
    """

    def __new__(cls, *_args: object) -> "RandomStream":
        return super().__new__(cls)

    def __init__(self, replay: Replay, kind: Literal["random", "uuid"]) -> None:
        self.gauss_next = None  # `Random.__init__` would set this, but would also call `seed`.
        self._replay = replay
        self._kind = kind
        self._outside_sagas = Random(replay.sagas.random_seed + kind.encode())
        self._used: dict[Random, None] = {}
        """The generators that the code has used since the latest `check`, in order."""

    def _select(self) -> Random:
        generator = self._outside_sagas
        if sagas := SAGAS.get():
            saga = sagas[-1]
            if self._kind not in saga.generators:
                saga.generators[self._kind] = Random(saga.block.random_seed + self._kind.encode())
            generator = saga.generators[self._kind]
        self._used[generator] = None
        self._replay.note_variable_read()
        return generator

    # All other methods of `Random` use these.

    def random(self) -> float:
        return self._select().random()

    def getrandbits(self, k: int, /) -> int:
        return self._select().getrandbits(k)

    def seed(self, a: Any = None, version: int = 2) -> None:
        self._select().seed(a, version)

    def getstate(self) -> tuple[Any, ...]:
        return self._select().getstate()

    def setstate(self, state: tuple[Any, ...]) -> None:
        self._select().setstate(state)

    def check(self) -> None:
        """Record how far the used generators have advanced when the body waits, or compare that with the journal.

        A different position raises `DivergenceError`, because the body no longer gets the values of earlier attempts.
        If the body has drawn no value since the last check, nothing happens.
        """
        if not self._used:
            return
        # A word of a generator's current block, and the position in that block, show how far it has advanced.
        states = [generator.getstate()[1] for generator in self._used]
        marks = [number for state in states for number in (state[0], state[-1])]
        self._used.clear()
        # The record is named after the current moment, so that a replay finds it at the same wait.
        cursor, events_since_entry = self._replay.moment
        observed = Observed(self._kind, f"{cursor}.{events_since_entry}", msgspec.json.encode(marks))
        recorded = self._replay.observations.find(observed.kind, observed.name)
        if not recorded:
            self._replay.observations.record(observed)
        elif msgspec.json.decode(recorded[0].value or b"null") != marks:
            use = "`uuid()`" if self._kind == "uuid" else "`random`"
            raise DivergenceError(
                f"the code uses {use} more or less often than before, or in another saga, "
                f"{self._replay.calls.describe_last_request()}, which changes the values that it gets"
            )
