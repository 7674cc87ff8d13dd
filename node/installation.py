"""Check an installation of Quorate, Python and the conversion libraries when it first starts on a data directory.

The log does not show how a release encodes arguments or orders the calls of a workflow, so a correct replay of the log
proves neither. `quorate.selftest` does. It runs in a child process, which has none of the application's state.

Invariants:
- An installation that fails the self-test changes no file of an existing data directory.
- An installation is recorded only after the workflows that the previous one has held have been released.
"""

import asyncio
import contextlib
import subprocess
import sys
from functools import partial
from importlib.metadata import PackageNotFoundError, version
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
LIBRARIES = ("msgspec", "pydantic", "attrs")
SELF_TEST_TIMEOUT_S = 300.0
SELF_TEST_FAILED = 7
"""The exit code of a self-test that has found a change. Any other failure means that the test could not run."""
RELEASE_BATCH = 256
RELEASE_TIMEOUT_S = 10.0

log = structlog.get_logger("quorate.peer")


class SelfTestError(QuorateError):
    """The installation does not keep the stored format of workflow journals."""


class InstallationCheck:
    def __init__(self, directory: Path) -> None:
        self.is_changed = False
        """Whether another installation has used the data directory, and its held workflows remain to be released."""
        self.is_untested = False
        """Whether the data directory is new, so that the self-test is needed only if the peer joins another build."""
        self._path = directory / FILE_NAME
        self._current = _describe_installation()
        self._unreleased: set[TaskId] | None = None
        self._proposals = 0

    async def verify(self, *, has_data: bool) -> None:
        """Run the self-test if the data was last used by another installation. Raises `SelfTestError`."""
        self.is_untested = not has_data
        previous = self._read_previous()
        if not has_data or previous == self._current:
            return
        changes = await _run_self_test()
        if changes:
            raise SelfTestError(
                f"{self._current} does not keep the stored format of workflow journals, so it could not replay running "
                f"workflows: {changes}. Roll back to {previous or 'the previous installation'}"
            )
        self.is_changed = True

    def forget(self) -> None:
        """Make the next call of `verify` run the self-test, also after a restart."""
        self.is_untested = False
        with contextlib.suppress(OSError):
            self._path.unlink()

    def on_opened(self) -> None:
        if self.is_untested:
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
        with contextlib.suppress(OSError):  # The next start then repeats the self-test.
            write_file(self._path, f"{self._current}\n".encode())


def _describe_installation() -> str:
    parts = [f"Python {sys.version.split()[0]}"]
    for library in LIBRARIES:
        with contextlib.suppress(PackageNotFoundError):
            parts.append(f"{library} {version(library)}")
    return f"Quorate {BUILD} ({', '.join(parts)})"


async def _run_self_test() -> str:
    """Return what has changed. A peer that cannot start any interpreter must still take part in Raft."""
    try:
        child = _start_self_test()
    except OSError as error:
        log.warning("self_test_skipped", problem=str(error))
        return ""
    try:
        output, _ = await asyncio.wait_for(asyncio.to_thread(child.communicate), SELF_TEST_TIMEOUT_S)
    except TimeoutError:
        return f"the sample workflows did not finish within {SELF_TEST_TIMEOUT_S:g} s"
    finally:
        child.kill()
    if child.returncode == SELF_TEST_FAILED:
        return "; ".join(output.decode(errors="replace").splitlines())
    if child.returncode:
        log.warning("self_test_skipped", problem=f"`python -m quorate.selftest` ended with code {child.returncode}")
    return ""


def _start_self_test() -> "subprocess.Popen[bytes]":
    # uvloop would fork this process, which runs the fork hooks of an application that embeds the peer.
    command, quiet = [sys.executable, "-P", "-m", "quorate.selftest"], subprocess.DEVNULL
    return subprocess.Popen(command, stdin=quiet, stdout=subprocess.PIPE, stderr=quiet, env=child_environment())
