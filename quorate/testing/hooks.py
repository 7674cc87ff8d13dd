"""Run the worker start and stop hooks for a simulated cluster.

All simulated peers share the module globals of the test process. That process therefore counts as one worker, and each
hook runs once per cluster, not once per peer. Hooks run on the test's thread and take no virtual time.
"""

import asyncio
from contextlib import ExitStack

from quorate.node.invocation.calls import copy_variables
from quorate.node.invocation.event_loops import switch_loop
from quorate.scheduling.model.hooks import Hook, Hooks


class HookRunner:
    def __init__(self, hooks: Hooks) -> None:
        self._hooks = hooks
        self.variables = copy_variables()
        """The context variables of the hooks, which each attempt copies. What the test sets later is not included."""
        self._started = 0
        """The number of start hooks that have returned."""
        self._is_running = False
        self._runner: asyncio.Runner | None = None

    def start(self) -> None:
        """Run the start hooks that have not run yet. Their exceptions propagate."""
        for hook in self._hooks.on_worker_start[self._started :]:
            self._call(hook)
            self._started += 1
        self._is_running = True

    def stop(self) -> None:
        """Run the stop hooks in reverse order if the worker has started. An exception propagates after the last one."""
        was_running = self._is_running
        self._is_running = False
        with ExitStack() as stack:
            stack.callback(self._close_loop)
            for hook in self._hooks.on_worker_stop if was_running else ():
                stack.callback(self._call, hook)

    def _call(self, hook: Hook) -> None:
        result = self.variables.run(hook)
        if not asyncio.iscoroutine(result):
            return
        self._runner = self._runner or asyncio.Runner(loop_factory=asyncio.new_event_loop)
        with switch_loop(None):
            self._runner.run(result, context=self.variables)

    def _close_loop(self) -> None:
        runner = self._runner
        self._runner = None
        if runner is not None:
            with switch_loop(None):
                runner.close()
