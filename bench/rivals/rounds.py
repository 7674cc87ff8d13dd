"""Measure the rows in interleaved rounds.

The speed of a machine drifts from minute to minute, so runs that follow each other can differ by a third. Here, all
systems of a row run at once and take turns with one burst of work each.

Invariants:
- Only one system works at a time, and the order is shuffled for each round.
- A row and its baseline are measured in the same rounds.
- A system starts for the first row that needs it and stops after the last one.
"""

import random
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack
from typing import NamedTuple

from bench.rivals.results import Samples
from bench.rivals.rows import FIRST_ROWS, ROWS, Setup

ROUNDS = 20
LONG_ROUNDS_MIN = 3
LONG_ROW_S = 30.0
"""By default, a row with long bursts starts no further round after this time, once it has `LONG_ROUNDS_MIN`."""

RunBurst = Callable[[str], float]
"""Runs one burst of the named workload on a system, and returns its value."""
StartSystem = Callable[[str, Setup], AbstractContextManager[RunBurst]]


class Turn(NamedTuple):
    """The part of one system in each round of a row."""

    row: str
    system: str

    @property
    def servers(self) -> tuple[str, Setup]:
        return self.system, ROWS[self.row].setup


def plan_series(systems_by_row: Mapping[str, Collection[str]]) -> list[list[Turn]]:
    """Group the turns that share their rounds, and return the groups in the order of measurement."""
    series: dict[str, list[Turn]] = {}
    for row in sorted(systems_by_row, key=lambda row: row not in FIRST_ROWS):
        series.setdefault(ROWS[row].baseline or row, []).extend(Turn(row, system) for system in systems_by_row[row])
    return list(series.values())


def measure_rows(
    systems_by_row: Mapping[str, Collection[str]], start: StartSystem, rounds: int | None, report: Callable[[str], None]
) -> Samples:
    """Measure each row on its systems. Without `rounds`, the rows with long bursts can end early."""
    samples: Samples = {row: {} for row in systems_by_row}
    plan = plan_series(systems_by_row)
    bursts: dict[tuple[str, Setup], RunBurst] = {}
    lifetimes: dict[tuple[str, Setup], ExitStack] = {}
    with ExitStack() as everything:
        for position, turns in enumerate(plan):
            started = time.monotonic()
            for turn in turns:
                if turn.servers not in bursts:
                    lifetimes[turn.servers] = lifetime = everything.enter_context(ExitStack())
                    bursts[turn.servers] = lifetime.enter_context(start(*turn.servers))
            for turn, values in _run_rounds(turns, bursts, rounds).items():
                samples[turn.row][turn.system] = values
            needed = {turn.servers for later in plan[position + 1 :] for turn in later}
            for servers in lifetimes.keys() - needed:
                lifetimes.pop(servers).close()
            names = ", ".join(dict.fromkeys(turn.row for turn in turns))
            report(f"Measured {names} in {time.monotonic() - started:.0f} s ({position + 1} of {len(plan)}).")
    return samples


def _run_rounds(
    turns: Sequence[Turn], bursts: Mapping[tuple[str, Setup], RunBurst], rounds: int | None
) -> dict[Turn, list[float]]:
    pace = ROWS[turns[0].row].pace
    may_end_early = pace == "long" and rounds is None
    values: dict[Turn, list[float]] = {turn: [] for turn in turns}
    started = time.monotonic()
    for completed in range(1 if pace == "once" else rounds or ROUNDS):
        if may_end_early and completed >= LONG_ROUNDS_MIN and time.monotonic() - started >= LONG_ROW_S:
            break
        for turn in random.sample(turns, len(turns)):
            values[turn].append(round(bursts[turn.servers](ROWS[turn.row].workload or turn.row), 4))
    return values
