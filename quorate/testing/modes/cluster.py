"""The simulated cluster of a test mode: one peer, whose handlers run on the caller's thread.

Invariants:
- A handler is registered before the cluster accepts a task for it.
- The schedules that handlers declare do not exist, and finished tasks never expire.
"""

import contextvars
import itertools
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from msgspec.structs import replace

from quorate.api.tasks import TaskInfo
from quorate.client.default import list_configured_middleware
from quorate.connections.callers import FAILURE_LISTENERS
from quorate.consensus.protocol.commands import PeerDescriptor
from quorate.netsim.scenario.scenario import Conditions
from quorate.netsim.scenario.trace import Trace
from quorate.netsim.world.cluster import SimProcess
from quorate.netsim.world.world import World
from quorate.node.handlers.registry import HandlerRegistry
from quorate.node.handlers.threads import find_submitting_context
from quorate.scheduling.model.handler import Handler
from quorate.scheduling.model.hooks import submit_middleware
from quorate.testing.cluster import Cluster
from quorate.testing.driver import MAX_WAIT_S
from quorate.testing.idle.skipper import IdleSkipper
from quorate.testing.lockstep import WrongThreadError
from quorate.testing.modes.catalog import HandlerCatalog, list_module_hooks
from quorate.testing.modes.driver import ATTEMPT_LIMIT, ModeDriver
from quorate.testing.modes.failures import FailureLog
from quorate.testing.modes.flask_contexts import FlaskContexts
from quorate.testing.modes.workers import CallerWorkers

RETENTION_MS = round(10 * MAX_WAIT_S * 1000)

_seeds = itertools.count()
"""Each cluster has another seed, so that the tasks of a test and those of its class have different IDs."""


class ModeCluster(Cluster):
    """The cluster of one test or block.

    Args:
        modules: The modules that a peer would load.
        used: The latest handler of each name for which the test has built a task request. It continues to grow.
        connections: The Django connections of the test.
        is_inline: Whether tasks run inside the call that submits them.

    Attributes:
        attempt_limit: The number of attempts that one call of the test may run.
    """

    _checks_guarantees = False
    _driver: ModeDriver

    def __init__(
        self, modules: Iterable[str], used: Mapping[str, Handler], connections: Sequence[Any], *, is_inline: bool
    ) -> None:
        self.attempt_limit = ATTEMPT_LIMIT
        self._catalog = HandlerCatalog(modules, used)
        self._used = used
        self._connections = connections
        self._is_inline = is_inline
        self._flask_contexts = FlaskContexts()
        super().__init__(next(_seeds), peers=1)
        self._registry.add(self.failures.middleware)
        self._registry.add(self._flask_contexts.middleware)
        self.register(*self._catalog.list_hooks())
        self._core.middleware = (*list_configured_middleware(), submit_middleware(self._register_handlers_of))
        FAILURE_LISTENERS.append(self.failures.note_seen)

    def _create_world(self, peers: int) -> World:
        world = World(self.seed, conditions=Conditions(peers=peers), trace=Trace(keep=True))
        world.wall_start_ms = round(time.time() * 1000)  # The application computes its deadlines from this clock.
        settings = world.settings_of(world.ids[0])
        limits = replace(settings.limits, history_ms=RETENTION_MS, failure_ms=RETENTION_MS, peer_breaker=None)
        world.settings_of = lambda _peer: replace(settings, limits=limits)
        return world

    def _create_registry(self) -> HandlerRegistry:
        return HandlerRegistry()

    def _create_driver(self, skipper: IdleSkipper) -> ModeDriver:
        self._hooks.variables = contextvars.Context()  # Those of the first caller must not reach later attempts.
        self.failures = FailureLog(self._world.hosts[self.peers[0]], self._workflows)
        return ModeDriver(
            self._world,
            self._external,
            self._crashes,
            self._workflows,
            skipper,
            self._ensure_started,
            is_inline=self._is_inline,
            failures=self.failures,
            hook_variables=self._hooks.variables,
            find_attempt_limit=lambda: self.attempt_limit,
            require_handler=self._require_handler,
        )

    def _make_workers(self, process: SimProcess) -> CallerWorkers:
        workers = self._workers[process.host.id] = CallerWorkers(
            process,
            self._registry,
            self._hooks.variables,
            self._crashes,
            self._workflows,
            self._activity,
            skipper=self._driver.skipper,
            failures=self.failures,
            require_handler=self._require_handler,
            connections=self._connections,
        )
        return workers

    def _describe_peer(self) -> PeerDescriptor:
        info = super()._describe_peer()
        return replace(info, slots=1, declared=tuple(replace(each, schedules=()) for each in info.declared))

    def _register_handlers_of(self, request: dict[str, Any]) -> Iterator[None]:
        """Register the handlers that a submission needs, which include the members of a ready-made workflow."""
        self._flask_contexts.note_submission()
        named = [each.get("handler") for each in (request, request.get("on_failure")) if isinstance(each, Mapping)]
        with self._driver.lock_out_other_threads():
            for name in (*named, *self._used):
                if isinstance(name, str):
                    self._require_handler(name)
            if self._is_started:
                self._driver.await_registration()
        yield

    def _require_handler(self, name: str) -> None:
        """Register a handler, unless one has that name. The test can therefore register a fake in its place."""
        if self._registry.get(name) is not None:
            return
        handlers = self._catalog.find(name)
        if handlers:
            self.register(*handlers, *(hook for each in handlers for hook in list_module_hooks(each)))
        for options in (each.options for each in handlers):
            if options is not None and options.on_failure is not None:
                self._require_handler(options.on_failure.handler)

    def list_submitted(self, handler: str | None) -> list[TaskInfo]:
        return list(self.tasks() if handler is None else self.tasks(handler=handler))[::-1]

    def run_tasks(self, for_s: float | None) -> None:
        if for_s is not None and not 0 <= for_s <= MAX_WAIT_S:
            raise ValueError(f"for_s: got {for_s!r}, expected 0 to {MAX_WAIT_S:,.0f} virtual seconds")
        if find_submitting_context() is not None:
            raise WrongThreadError("run_tasks cannot be called inside a handler; call it from the test")
        with self._driver.take_turn():
            self._driver.run_tasks(for_s)

    def close(self) -> None:
        if self.failures.note_seen in FAILURE_LISTENERS:
            FAILURE_LISTENERS.remove(self.failures.note_seen)
        with self._driver.lock_out_other_threads():  # A live server may still be answering a request.
            super().close()
