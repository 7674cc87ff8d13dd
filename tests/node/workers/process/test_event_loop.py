"""Tests of the event loop that a worker's async handlers share."""

import contextvars
import gc
import threading
import weakref
from contextlib import closing

from quorate.node.workers.process.event_loop import HandlerLoop
from quorate.node.workers.protocol.shared_state import SharedState

_attempt = contextvars.ContextVar[object]("attempt")


class Attempt:
    pass


def test_loop_does_not_keep_the_context_variables_of_its_first_user() -> None:
    has_run = threading.Event()

    def use(loop: HandlerLoop) -> weakref.ref[Attempt]:
        attempt = Attempt()
        _attempt.set(attempt)
        loop.call_soon(has_run.set)
        return weakref.ref(attempt)

    with closing(HandlerLoop(1, SharedState())) as loop:
        reference = contextvars.Context().run(use, loop)
        assert has_run.wait(30)
        gc.collect()
        assert reference() is None
