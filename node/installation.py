"""Check an installation of Quorate, Python and the conversion libraries when it first starts on a data directory.

The log does not show how a release encodes arguments, orders the calls of a workflow or derives a name, so a correct
replay of the log proves none of that. `quorate.selftest` compares samples of each. It runs in a child process, which
has none of the application's state.

Invariants:
- An installation that fails the self-test changes no file of an existing data directory.
- An installation is recorded only if it has passed the self-test, or has created the directory for its own build.
- An installation is recorded only after the workflows that the previous one has held have been released.
"""

import asyncio
import contextlib
import subprocess
import sys
from functools import partial
from importlib.metadata import distributions
from pathlib import Path

import structlog

from quorate.consensus.peer import Peer
from quorate.consensus.protocol.commands import Done, MakeReady, Outcome
from quorate.errors import QuorateError
from quorate.node.system.build import BUILD
from quorate.node.system.host import child_environment
from quorate.node.system.private_files import write_file
from quorate.scheduling.model.lifecycle import DIVERGED
from quorate.scheduling.model.task import TaskId

FILE_NAME = "installation"
LIBRARIES = ("msgspec", "pydantic", "attrs", "cronsim")
SELF_TEST_TIMEOUT_S = 300.0
SELF_TEST_FAILED = 7
"""The exit code of a self-test that has found a change. Any other failure means that the test could not run."""
SELF_TEST_RETRY_S = 5.0
MAX_ERROR_LENGTH = 300
RELEASE_BATCH = 256
RELEASE_TIMEOUT_S = 10.0

log = structlog.get_logger("quorate.peer")


class SelfTestError(QuorateError):
    """The installation stores or reads the samples of the self-test differently."""


class _NotRunError(Exception):
    """The self-test has reached no verdict."""


class InstallationCheck:
    def __init__(self, directory: Path) -> None:
        self.is_changed = False
        """Whether another installation has used the data directory, and its held workflows remain to be released."""
        self.is_untested = False
        """Whether the data directory is new, so that the self-test is needed only if the peer joins another build."""
        self.problem = ""
        """The reason why a required self-test has no result yet. The peer must start no attempt until it has."""
        self._path = directory / FILE_NAME
        self._libraries = _list_libraries(sys.path)
        self._current = _describe_installation(self._libraries)
        self._previous = ""
        self._unreleased: set[TaskId] | None = None
        self._proposals = 0

    async def verify(self, *, has_data: bool) -> None:
        """Run the self-test if the data was last used by another installation. Raises `SelfTestError`.

        A peer that cannot start any interpreter must still take part in Raft, so that case only sets `problem`.
        """
        self.is_untested = not has_data
        self._previous = self._read_previous() if has_data else ""
        if has_data and self._previous != self._current:
            log.info("self_test_started", hint="the installation has changed, so the peer checks it before it starts")
            await self.run_self_test()

    async def run_self_test(self) -> None:
        """Try the self-test once, and update `problem`. Raises `SelfTestError`."""
        try:
            changes = await _find_changes()
        except _NotRunError as error:
            problem = f"`{sys.executable} -m quorate.selftest` cannot check this installation: {error}"
            if problem != self.problem:
                log.error("self_test_not_run", problem=problem, hint="this peer runs no tasks and keeps trying")
            self.problem = problem
            return
        if changes:
            raise SelfTestError(
                f"{self._current} does not keep the stored formats, so it could misread existing data or running "
                f"workflows: {changes}. Roll back to {self._previous or 'the previous installation'}"
            )
        self.problem = ""
        self.is_changed = True

    def find_library_change(self, import_path: list[str]) -> str:
        """Describe how the conversion libraries on an import path differ from those at the start, or return ""."""
        found = _list_libraries(import_path)
        for library in LIBRARIES:
            before = self._libraries.get(library, "none")
            if (after := found.get(library, "none")) != before:
                return f"the version of {library} has changed from {before} to {after}"
        return ""

    def require_self_test(self) -> None:
        """Note that a new peer has met another build, so that it needs the self-test, also after a restart."""
        self.is_untested = False
        self._previous = ""
        self.problem = "the cluster runs another build, so this peer is running its self-test"
        with contextlib.suppress(OSError):
            self._path.unlink()

    def waive_self_test(self) -> None:
        """Note that a new peer is alone, or has met its own build."""
        if self.is_untested and self._previous != self._current:
            self._record()

    def release_diverged(self, peer: Peer) -> None:
        """Try the next held workflows again, because the previous installation may have made them diverge."""
        if self._proposals:
            return
        held = set(peer.machine.list_held(DIVERGED))
        self._unreleased = held if self._unreleased is None else self._unreleased & held
        if not self._unreleased:
            self.is_changed = False
            self._record()
            log.info("installation_changed", installation=self._current)
        for task in sorted(self._unreleased)[:RELEASE_BATCH]:
            self._proposals += 1
            peer.propose(MakeReady(task), peer.now() + RELEASE_TIMEOUT_S, partial(self._on_outcome, task))

    def _on_outcome(self, task: TaskId, outcome: Outcome, _index: int) -> None:
        assert self._unreleased is not None
        self._proposals -= 1
        if isinstance(outcome, Done):
            self._unreleased.discard(task)

    def _read_previous(self) -> str:
        try:
            return self._path.read_text("utf-8", "replace").strip()
        except OSError:
            return ""

    def _record(self) -> None:
        self._previous = self._current
        with contextlib.suppress(OSError):  # The next start then repeats the self-test.
            write_file(self._path, f"{self._current}\n".encode())


def _list_libraries(import_path: list[str]) -> dict[str, str]:
    """Return the version of each of the `LIBRARIES` that is installed."""
    found = {library: next(iter(distributions(name=library, path=import_path)), None) for library in LIBRARIES}
    return {library: installed.version for library, installed in found.items() if installed is not None}


def _describe_installation(libraries: dict[str, str]) -> str:
    parts = [f"Python {sys.version.split()[0]}", *(f"{library} {version}" for library, version in libraries.items())]
    return f"Quorate {BUILD} ({', '.join(parts)})"


async def _find_changes() -> str:
    """Run the self-test and return what has changed. Raises `_NotRunError`."""
    try:
        child = _start_self_test()
    except OSError as error:
        raise _NotRunError(error) from error
    try:
        output, errors = await asyncio.wait_for(asyncio.to_thread(child.communicate), SELF_TEST_TIMEOUT_S)
    except TimeoutError:
        return f"the samples did not finish within {SELF_TEST_TIMEOUT_S:g} s"
    finally:
        child.kill()
    if child.returncode == SELF_TEST_FAILED:
        return "; ".join(output.decode(errors="replace").splitlines())
    if child.returncode:
        last_line = errors.decode(errors="replace").strip().rpartition("\n")[2][:MAX_ERROR_LENGTH]
        raise _NotRunError(f"it ended with code {child.returncode} ({last_line or 'no error message'})")
    return ""


def _start_self_test() -> "subprocess.Popen[bytes]":
    # uvloop would fork this process, which runs the fork hooks of an application that embeds the peer.
    command = [sys.executable, "-P", "-m", "quorate.selftest"]
    pipe = subprocess.PIPE
    return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=pipe, stderr=pipe, env=child_environment())
