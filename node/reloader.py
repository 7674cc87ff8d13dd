"""Load new code into the workers of a running peer.

A reload starts a new *generation* of workers beside the current one. When those have imported the application and run
its start hooks, they get all new attempts. The old workers finish their attempts and exit.

Invariants:
- A reload that fails changes nothing.
- One reload runs at a time. All requests that arrive meanwhile share the next one, so every request is answered by an
  import that has begun after it.
- At most `MAX_OLD_GENERATIONS` generations are finishing their attempts.
"""

import asyncio
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass

import structlog

from quorate.api.cluster import RELOAD_S
from quorate.node.installation import InstallationCheck
from quorate.node.system.import_path import CodeLocation, CodeLocator
from quorate.node.workers.pool.candidate import Candidate
from quorate.node.workers.pool.generation import Generation
from quorate.node.workers.pool.pool import WorkerPool
from quorate.node.workers.pool.supervisor import EXIT_WAIT_S

MAX_OLD_GENERATIONS = 8
"""Each generation has its own copy of the application in memory."""
ADVERTISE_WAIT_S = 2.0
"""How long a reload waits until the cluster knows the new handlers. Without a quorum, that happens later."""
POLL_S = 0.02
STOPPING = "the peer is stopping"

log = structlog.get_logger("quorate.peer")


class _ReloadError(Exception):
    """The new code cannot serve."""


@dataclass(eq=False, repr=False)
class Reloader:
    """Performs the reloads of one standalone peer."""

    _pool: WorkerPool
    _locator: CodeLocator
    _installation: InstallationCheck
    _is_advertised: Callable[[], bool]
    """Returns whether the cluster has the peer's current handlers and schedules."""

    def __post_init__(self) -> None:
        self._supervisor = self._pool.supervisor
        self.on_finished: Callable[[str], None] = lambda _problem: None
        """Receives the problem of each reload, or "" after a success."""
        self._running = asyncio.Lock()
        self._next: asyncio.Task[str] | None = None
        """The reload that has been requested and has not begun."""
        self._next_timeout_s = 0.0

    def request(self, timeout_s: float = RELOAD_S) -> asyncio.Future[str]:
        """Request a reload. The future has the problem, or "" after a success. Cancelling it stops no reload."""
        if self._next is None:
            self._next = asyncio.create_task(self._run_next())
            self._next_timeout_s = 0.0
        self._next_timeout_s = max(self._next_timeout_s, timeout_s)
        return asyncio.shield(self._next)

    async def wait_until_idle(self) -> None:
        """Wait for the requested reloads, which fail promptly once the pool is stopping."""
        async with self._running:
            return

    async def _run_next(self) -> str:
        async with self._running:
            self._next = None
            began_at = time.monotonic()
            log.info("reload_started")
            try:
                await self._reload(self._next_timeout_s)
            except _ReloadError as error:
                log.error("reload_failed", problem=str(error), hint="the peer keeps its previous code")
                self.on_finished(str(error))
                return str(error)
            log.info("reloaded", duration_s=round(time.monotonic() - began_at, 1))
            self.on_finished("")
            return ""

    async def _reload(self, timeout_s: float) -> None:
        """Replace the current generation. Raises `_ReloadError`."""
        deadline = time.monotonic() + timeout_s
        await self._wait_for_room(deadline)
        location = await asyncio.to_thread(self._locate_code)
        # If the peer has an isolated worker ready, the next isolated attempt must not have to wait for a start either.
        kinds = [True, False] if self._supervisor.serving(isolated=True) else [False]
        candidate = Candidate(Generation(self._pool.sources, self._pool.settings, location), kinds)
        await _poll(lambda: candidate.is_ready or bool(candidate.problem) or self._supervisor.is_stopping, deadline)
        if self._supervisor.is_stopping:
            candidate.abort(STOPPING)
        elif not candidate.is_ready:
            candidate.abort(f"the new worker was still {candidate.step} after {timeout_s:g} s")
        if candidate.problem:
            await _poll(lambda: not candidate.generation.list_all_processes(), time.monotonic() + EXIT_WAIT_S)
            raise _ReloadError(candidate.problem)
        self._pool.adopt(candidate)
        await _poll(lambda: self._is_advertised() or self._supervisor.is_stopping, time.monotonic() + ADVERTISE_WAIT_S)

    async def _wait_for_room(self, deadline: float) -> None:
        supervisor = self._supervisor
        await _poll(lambda: len(supervisor.old_generations) < MAX_OLD_GENERATIONS or supervisor.is_stopping, deadline)
        if supervisor.is_stopping:
            raise _ReloadError(STOPPING)
        if len(supervisor.old_generations) >= MAX_OLD_GENERATIONS:
            raise _ReloadError(
                f"the workers from before each of the last {MAX_OLD_GENERATIONS} reloads are still running tasks; "
                "reload again when the oldest of those tasks have finished, or cancel them"
            )

    def _locate_code(self) -> CodeLocation:
        """Follow the links to the application again. Raise `_ReloadError` if the new code needs a restart.

        A new interpreter reports another build of Quorate itself, when it greets the peer.
        """
        if self._locator.has_left_environment():
            raise _ReloadError(f"the peer's environment {sys.prefix} belongs to an earlier release; restart the peer")
        location = self._locator.locate()
        if change := self._installation.find_library_change(location.import_path):
            raise _ReloadError(f"{change}, which needs the peer's self-test; restart the peer")
        return location


async def _poll(is_done: Callable[[], bool], deadline: float) -> None:
    while not is_done() and time.monotonic() < deadline:  # noqa: ASYNC110 - the conditions have several sources
        await asyncio.sleep(POLL_S)
