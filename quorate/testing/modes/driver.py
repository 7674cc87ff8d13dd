"""Decide when the peer of a test mode runs tasks, and how far virtual time advances for them.

Invariants:
- The peer has a free slot only while the test runs tasks or waits, so no other client call starts a task.
- No attempt is running when a call returns to the test.
- Callers on different threads take turns.
"""

import contextvars
import math
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass, field

from quorate.consensus.fsm.resources.breakers import CIRCUIT_OPEN
from quorate.consensus.peer import Peer
from quorate.node.handlers.threads import find_submitting_context
from quorate.node.invocation.calls import copy_variables
from quorate.scheduling.model.task import State, Task
from quorate.testing.driver import MAX_WAIT_S, WAIT_LIMIT_S, Driver, WaitLimitError
from quorate.testing.modes.failures import FailureLog
from quorate.testing.modes.workers import CallerWorkers

ATTEMPT_LIMIT = 1_000
"""The default of `current_cluster().attempt_limit`."""
REQUEST_S = 0.05
"""A call that takes more virtual seconds than these is waiting for a task. Any other request is much faster."""


@dataclass(eq=False, kw_only=True)
class ModeDriver(Driver):
    """Waits in virtual time, and runs tasks while it does.

    Attributes:
        is_inline: Whether every call of the test ends by running all tasks.
        find_attempt_limit: Returns how many attempts one call may run.
        require_handler: Registers the handler that has a name, if it can be found.
    """

    is_inline: bool
    failures: FailureLog
    hook_variables: contextvars.Context
    find_attempt_limit: Callable[[], int]
    require_handler: Callable[[str], None]
    _lock: AbstractContextManager[object] = field(default_factory=threading.RLock)
    _has_turn: bool = False

    @property
    def _peer(self) -> Peer:
        return self.world.hosts[self.world.ids[0]].live_peer

    @property
    def _workers(self) -> CallerWorkers:
        workers = self.world.hosts[self.world.ids[0]].work
        assert isinstance(workers, CallerWorkers)
        return workers

    def lock_out_other_threads(self) -> AbstractContextManager[object]:
        # The call that runs a handler already has the lock, and may be waiting for a thread of that handler.
        return self._lock if find_submitting_context() is None else nullcontext()

    @contextmanager
    def take_turn(self) -> Iterator[None]:
        with self.lock_out_other_threads():
            if self._has_turn:
                yield
                return
            self._has_turn = True
            try:
                self.ensure_started()
                self._workers.started = 0
                self._workers.variables = self._copy_variables()
                self._set_slots(0)
                yield
                if self.is_inline:
                    self.run_tasks(None)
            finally:
                self._has_turn = False

    def _copy_variables(self) -> contextvars.Context:
        """Combine the context variables of the worker start hooks with those of the caller."""
        variables = copy_variables()
        for variable, value in self.hook_variables.items():
            if variable not in variables:
                variables.run(variable.set, value)
        return variables

    def wait(
        self,
        condition: Callable[[], bool],
        timeout_s: float,
        busy_timeout_s: float = math.inf,
        unmet_until: Callable[[float], float] | None = None,
    ) -> bool:
        if find_submitting_context() is not None:
            return super().wait(condition, timeout_s, busy_timeout_s, unmet_until)
        with self.take_turn():
            request_s = min(timeout_s, REQUEST_S)
            if super().wait(condition, request_s) or timeout_s == request_s:
                return condition()
            return self._wait_with_slot(condition, timeout_s - request_s, busy_timeout_s, unmet_until)

    def await_registration(self) -> None:
        """Wait until the cluster knows the registered handlers."""
        if not self._workers.are_handlers_advertised:
            self.wait(lambda: self._workers.are_handlers_advertised, REQUEST_S)

    def run_tasks(self, for_s: float | None) -> None:
        """Run the tasks that are due within a time, or by default all that can end without the test."""
        if for_s is not None:
            self._wait_with_slot(lambda: False, for_s)
        is_settled = self._is_finished if for_s is None else self._is_quiet
        if not is_settled():
            self._wait_with_slot(is_settled, MAX_WAIT_S, WAIT_LIMIT_S)

    def _wait_with_slot(
        self,
        condition: Callable[[], bool],
        timeout_s: float,
        busy_timeout_s: float = math.inf,
        unmet_until: Callable[[float], float] | None = None,
    ) -> bool:
        workers = self._workers
        limit = self.find_attempt_limit()

        def is_over() -> bool:
            return condition() or workers.started > limit or self.failures.interruption is not None

        self._set_slots(1)
        try:
            super().wait(is_over, timeout_s, busy_timeout_s, unmet_until)
        finally:
            self._set_slots(0)
        self.failures.raise_interruption()
        super().wait(lambda: not self._has_attempts(), MAX_WAIT_S, WAIT_LIMIT_S)
        if workers.started > limit and not condition():
            names = ", ".join(sorted({task.current_handler for task in self._peer.machine.tasks.values()}))
            raise WaitLimitError(
                f"one call has run {limit:,} attempts, and the tasks of {names} have still not ended; to test a task "
                "that repeats forever, use the manual mode and `run_tasks(for_s=...)`, and for more tasks, increase "
                "`quorate.testing.current_cluster().attempt_limit`"
            )
        return condition()

    def _set_slots(self, slots: int) -> None:
        """Limit the peer's own claims. Its session keeps one slot, so a change needs no log entry."""
        self._peer.attempts.slots = slots
        if slots:
            self.world.wake(self._peer.id)

    def _has_attempts(self) -> bool:
        attempts = self._peer.attempts
        return bool(self._workers.runs or attempts.held or attempts.finishing or attempts.planner.claiming)

    def _is_quiet(self) -> bool:
        """Return whether nothing more happens until a timer is due."""
        peer = self._peer
        if self._has_attempts() or peer.replica.proposer.pending:
            return False
        for name in {task.current_handler for task in peer.machine.tasks.values()}:
            self.require_handler(name)  # A task may name one as its failure handler.
        if not self._workers.are_handlers_advertised or peer.machine.ready_for(peer.machine.sessions[peer.id], 1):
            return False
        elapsed_due, wall_due = peer.machine.next_due()
        is_due = elapsed_due is not None and elapsed_due <= peer.replica.cluster_time.elapsed()
        return not is_due and (wall_due is None or wall_due > peer.leader.scheduling_ms())

    def _is_finished(self) -> bool:
        if self._has_attempts() or any(map(self._waits_for_time, self._peer.machine.tasks.values())):
            return False
        return self._is_quiet()

    def _waits_for_time(self, task: Task) -> bool:
        """Return whether a task continues after a delay. The timeout of a wait for something else does not count."""
        if task.state is State.READY:
            is_rate_limited = task.throttle is not None and task.throttle.starts > 0
            reason = self._peer.machine.blocking_reason(task)
            return reason == CIRCUIT_OPEN or (reason == "throttled" and is_rate_limited)
        if task.state is not State.SCHEDULED or task.id not in self.workflows.waits:
            return task.state is State.SCHEDULED
        _, wait = self.workflows.waits[task.id]
        needs_event = wait.reason.startswith(("signal ", "update ", "task ")) and "a retry of step" not in wait.reason
        return not wait.hold and not needs_event
