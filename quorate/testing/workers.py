"""The workers of a simulated peer: the user's own handlers, run for real, one at a time, in virtual time.

Laws:
- As the port `Work` asks: each started attempt is reported exactly once, later.
- As in the pool of a real peer: what is told to stop before it began is returned; what is out of time is reported at
  once, and what it returns later is discarded.
- A frozen peer's handlers stand still; a killed peer's are unwound.
"""

from collections.abc import Callable

from quorate.consensus.protocol import commands
from quorate.consensus.protocol.commands import TakeItem
from quorate.consensus.protocol.handler_rpc import RpcRequest, RpcResponse
from quorate.consensus.protocol.ports import Entropy
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.workers import SLOTS, WorkObserver
from quorate.netsim.world.world import AttemptCallback, World
from quorate.node.handlers.registry import HandlerRegistry
from quorate.node.workers.invocation import invoke_handler
from quorate.scheduling.model.task import Attempt, AttemptOutcome, Failed, Returned, TaskError, TaskId
from quorate.testing.attempt import VirtualAttempt

RESULT_MAX_BYTES = 256 * 1024
START_S = (0.0001, 0.003)
"""From the grant of an attempt to the first line of its handler."""
STEP_S = (0.00001, 0.0002)
"""What a touch takes."""


class LockstepWorkers:
    """`ports.Work` of one life of one machine."""

    def __init__(
        self,
        world: World,
        machine: SimHost,
        registry: HandlerRegistry,
        done: AttemptCallback,
        watching: WorkObserver,
        entropy: Entropy,
    ) -> None:
        self.runs: dict[tuple[TaskId, int], VirtualAttempt] = {}
        """Whose thread may still run, reported or not."""
        self._world = world
        self._host = machine
        self._incarnation = machine.boot_id
        self._registry = registry
        self._done = done
        self._observer = watching
        self._entropy = entropy

    @property
    def is_over(self) -> bool:
        """The process it belongs to has died."""
        return self._host.boot_id != self._incarnation

    # --- the port

    def start(self, attempt: Attempt) -> None:
        handler = self._registry.get(attempt.handler, attempt.version)
        if handler is None:
            error = TaskError("UnknownHandler", f"the cluster fixture has no handler {attempt.handler!r}; register it")
            self._world.after(0.0, self._deliver, attempt, Failed(error))
            return
        run = VirtualAttempt(
            attempt, self._host.id, self._host.clock, self._body, self._wake_after, self._step_s, self._send_request
        )
        self.runs[(attempt.task, attempt.fence)] = run
        self._observer.on_start(attempt)
        self._wake_after(run, self._between(START_S))
        if attempt.timeout_ms:
            self._world.after(self._world_s(attempt.timeout_ms / 1000), self._on_timeout, run)

    def cancel(self, task: TaskId, fence: int) -> None:
        run = self.runs.get((task, fence))
        if run is not None:
            run.context.cancelled.set("cancelled")

    def slots_for(self, _handler: str) -> int:
        return SLOTS

    def notify_lease_lost(self) -> None:
        for run in list(self.runs.values()):
            run.context.lost.set("lost")

    # --- lives and deaths

    def kill_all(self) -> None:
        """Unwind every handler: the process is gone. Raises HandlerStuck."""
        while self.runs:
            _, run = self.runs.popitem()
            run.thread.kill()

    def _wake_after(self, run: VirtualAttempt, delay_s: float) -> None:
        self._world.after(self._world_s(delay_s), self._resume, run, run.pause_count)

    def _world_s(self, own_s: float) -> float:
        """What so much time on this machine's clock is in the world."""
        clock = self._host.clock
        return clock.world_time(clock.monotonic() + own_s) - self._world.now

    def _resume(self, run: VirtualAttempt, number: int) -> None:
        if run.pause_count != number or run.thread.ended:
            return
        if self.is_over:
            self.kill_all()
        elif self._host.frozen:
            self._host.held_inputs.append((lambda _peer: self._resume(run, number), self._incarnation))
        else:
            self._run(run)

    def _run(self, run: VirtualAttempt) -> None:
        if not run.has_started:
            run.has_started = True
            stop = run.context.stop_reason
            if stop:
                self._finish(run, Returned(stop))
                return
        run.thread.resume()
        if run.thread.ended and run.outcome is not None:
            self._finish(run, run.outcome)

    def _body(self, run: VirtualAttempt) -> None:
        handler = self._registry.get(run.attempt.handler, run.attempt.version)
        assert handler is not None  # it was there at the start, and nothing is ever taken out
        run.context.started_at = run.clock.monotonic()
        run.outcome = invoke_handler(handler, run.attempt, run.context, RESULT_MAX_BYTES)

    def _finish(self, run: VirtualAttempt, ending: AttemptOutcome) -> None:
        self.runs.pop((run.attempt.task, run.attempt.fence), None)
        self._report(run, ending)

    def _on_timeout(self, run: VirtualAttempt) -> None:
        if self.is_over or run.is_reported:
            return
        if self._host.frozen:
            self._host.held_inputs.append((lambda _peer: self._on_timeout(run), self._incarnation))
            return
        timeout_s = run.attempt.timeout_ms / 1000
        run.context.cancelled.set("timeout")
        error = TaskError("TimeoutError", f"{run.attempt.handler} did not end within its {timeout_s:g} s")
        self._report(run, Failed(error, run.attempt.timeout_ms))

    def _report(self, run: VirtualAttempt, ending: AttemptOutcome) -> None:
        if run.is_reported:
            return
        run.is_reported = True
        self._deliver(run.attempt, ending)

    def _deliver(self, attempt: Attempt, ending: AttemptOutcome) -> None:
        if self.is_over:
            return
        self._observer.on_finish(attempt, _describe_outcome(ending))
        self._done(attempt.task, attempt.fence, ending)

    def _send_request(self, run: VirtualAttempt, question: RpcRequest, reply: Callable[[RpcResponse], None]) -> None:
        """In the peer's next turn; a frozen peer hears it when it thaws, a dead one never."""

        def answered(answer: RpcResponse) -> None:
            if isinstance(question, TakeItem) and question.done and isinstance(answer, commands.Done):
                self._observer.on_item_acknowledged(run.attempt, question.done)
            reply(answer)
            run.wake()

        def send() -> None:
            if not self.is_over:
                self._observer.call_peer(question, answered)

        self._world.after(0.0, send)

    # --- chance

    def _step_s(self) -> float:
        return self._between(STEP_S)

    def _between(self, bounds: tuple[float, float]) -> float:
        low, high = bounds
        return low + (high - low) * self._entropy.random()


def _describe_outcome(ending: AttemptOutcome) -> str:
    """In a word or two, for the story of a test."""
    if isinstance(ending, Failed):
        return f"failed: {ending.error.type}: {ending.error.message}"
    return f"returned: {ending.why}" if isinstance(ending, Returned) else "succeeded"
