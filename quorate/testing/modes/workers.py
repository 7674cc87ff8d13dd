"""The workers of a test mode, which run each attempt on the thread that advances the simulation.

A handler that pauses does not give up that thread. It advances the simulation itself, until it is resumed.

Invariants:
- An attempt ends before the next one starts, so two handlers never interleave their use of the test's transaction.
- A handler has a copy of the caller's context variables, and the simulation has none of the handler's.
"""

import contextvars
import math
import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

from msgspec.structs import replace

from quorate.consensus.protocol.handler_rpc import DefaultsReply, GetDefaults, RpcRequest, RpcResponse
from quorate.node.invocation.event_loops import switch_loop
from quorate.scheduling.model.handler import Handler
from quorate.scheduling.model.task import Attempt
from quorate.testing.driver import MAX_WAIT_S
from quorate.testing.idle.skipper import IdleSkipper
from quorate.testing.lockstep import PeerDied
from quorate.testing.modes.django_connections import share_transactions
from quorate.testing.modes.failures import FailureLog
from quorate.testing.modes.loop import PacedLoop
from quorate.testing.workers import LockstepWorkers, TaskRun, WorkflowRun

RETRY_S = 0.001
"""Virtual seconds after which an attempt checks again for something that the simulation does not announce."""


@dataclass(eq=False, kw_only=True)
class CallerWorkers(LockstepWorkers):
    """The worker pool of the only peer.

    Attributes:
        require_handler: Registers the handler that has a name, if it can be found.
        connections: The Django connections of the test.
        started: The number of attempts since the outermost call of the test began.
        active: The attempt that has the thread, whether it is running or paused.
    """

    skipper: IdleSkipper
    failures: FailureLog
    require_handler: Callable[[str], None]
    connections: Sequence[Any]
    started: int = 0
    active: TaskRun | None = field(default=None, init=False)

    def create_run(self, attempt: Attempt, handler: Handler) -> TaskRun:
        self.started += 1
        run = (_CallerWorkflowRun if handler.is_workflow else _CallerRun)(self, attempt, handler)
        run.context.is_in_test_mode = True
        return run

    @property
    def are_handlers_advertised(self) -> bool:
        host = self.process.host
        session = host.live_peer.machine.sessions.get(host.id)
        return session is not None and session.info.handlers == self.process.world.info.handlers


class _CallerRun(TaskRun):
    _pool: CallerWorkers
    loop_class = PacedLoop
    _running_on: int | None = None
    """The thread on which the handler is running, or None if it is paused."""
    _is_resumed = False

    @property
    def is_current(self) -> bool:
        return threading.get_ident() == self._running_on

    def _continue(self, pause: int) -> None:
        if self._pool.active in (None, self):
            super()._continue(pause)
        else:  # A handler that has timed out no longer occupies its slot, but has not returned yet.
            self.resume_after(RETRY_S)

    def resume(self) -> None:
        if self._pool.active is self:
            self._is_resumed = True
            return
        self._pool.active = self
        self._running_on = threading.get_ident()
        try:
            with switch_loop(None), share_transactions(self._pool.connections):
                self.run_body()
        except PeerDied:
            return
        finally:
            self._pool.active = None
            self._running_on = None
            self.ended = True

    def park(self) -> None:
        self.check_may_act()
        skipper = self._pool.skipper
        self._running_on = None
        self._is_resumed = False
        try:
            with switch_loop(None):
                limits = skipper.limits(MAX_WAIT_S, math.inf)
                contextvars.Context().run(skipper.run_until, lambda: self._is_resumed, limits, None)
        except BaseException as error:  # noqa: BLE001 - the test gets it, because the handler is not the cause
            self._pool.failures.interruption = error
        finally:
            self._running_on = threading.get_ident()
        self.is_dead |= not self._is_resumed
        self.check_may_act()

    def kill(self) -> None:
        self.is_dead = self._is_resumed = True

    def send_request(self, request: RpcRequest, reply: Callable[[RpcResponse], None]) -> None:
        """Register a handler before another one submits a task to it."""
        if not isinstance(request, GetDefaults):
            super().send_request(request, reply)
            return
        self._pool.require_handler(request.handler)
        while self.is_current and not self._pool.are_handlers_advertised:
            self.pause(RETRY_S)

        def add_declaration(response: RpcResponse) -> None:
            # A thread that the handler has started cannot wait until the peer has advertised the new handler.
            if isinstance(response, DefaultsReply) and response.declared is None:
                declared = {each.name: each for each in self._world.info.declared}
                response = replace(response, declared=declared.get(request.handler))
            reply(response)

        super().send_request(request, add_declaration)


class _CallerWorkflowRun(_CallerRun, WorkflowRun):
    @property
    def may_cache(self) -> bool:
        return False  # A cached workflow would keep the thread.
