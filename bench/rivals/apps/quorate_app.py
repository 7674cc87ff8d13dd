"""The Quorate application."""

from typing import Any

import quorate
from bench.rivals.apps.work import sum_squares


@quorate.task("bench.noop")
def noop(_argument: Any = None) -> int:
    return 1


@quorate.task("bench.cpu")
def cpu(_argument: Any = None) -> int:
    return sum_squares()
