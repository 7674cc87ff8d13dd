"""A fixture that starts supervisor processes and cleans them up."""

import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import IO

import pytest

from tests.quorate.supervise.processes import Candidate


@pytest.fixture
def candidate(tmp_path: Path) -> Iterator[Callable[..., Candidate]]:
    started: list[Candidate] = []

    def start(*command: str, kind: str = "once", stdin: int | IO[bytes] = subprocess.DEVNULL) -> Candidate:
        started.append(Candidate(tmp_path, *command, kind=kind, stdin=stdin))
        return started[-1]

    yield start
    for process in started:
        process.close()
