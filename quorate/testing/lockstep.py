"""Handler threads that run in lockstep with the simulation.

Invariants:
- Exactly one thread runs at a time: the simulation's or one handler's.
- A handler yields only in `park`, when it uses its context or makes an external call. Once it has been killed, every
  yield point raises `PeerDied`.
- A handler that does not yield within a real-time limit causes an error that shows its stack.
"""

import ctypes
import sys
import threading
import traceback
from abc import ABC, abstractmethod

from quorate.errors import QuorateError

STUCK_TIMEOUT_S = 10.0
"""Real seconds for which a handler may run without yielding to the simulation before it counts as stuck."""
STOP_TIMEOUT_S = 1.0


class PeerDied(BaseException):
    """Raised inside a handler to stop it when its simulated peer is killed.

    Do not catch it. Unlike a real `kill -9`, it lets `finally` blocks run.
    """


class HandlerStuckError(QuorateError, AssertionError):
    """A handler computed or blocked for too long in real time without yielding to the simulation."""


class WrongThreadError(QuorateError, RuntimeError):
    """The simulated cluster was used from an unrelated thread, or a handler called a method reserved for the test."""


class LockstepThread(ABC):
    """A handler thread that takes turns with the simulation's thread. The first `resume` call starts it."""

    def __init__(self, name: str) -> None:
        self.ended = False
        self.is_dead = False
        """Whether the handler's peer was killed."""
        self.is_abandoned = False
        """Whether the thread could not be stopped because it is blocked outside the simulation, as in `time.sleep`."""
        self._resumed = threading.Semaphore(0)
        self._yielded = threading.Semaphore(0)
        # A handler that never returns must not prevent the interpreter from exiting.
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)

    @abstractmethod
    def run_body(self) -> None: ...

    def resume(self) -> None:
        """Run the handler's thread until it yields or ends. Raise `HandlerStuckError` if that takes too long."""
        if self._thread.ident is None:
            self._thread.start()
        else:
            self._resumed.release()
        if not self._yielded.acquire(timeout=STUCK_TIMEOUT_S):
            raise HandlerStuckError(self._interrupt())
        if self.ended:
            self._thread.join()

    def kill(self) -> None:
        """Stop the handler's thread by raising `PeerDied` in it. Raise `HandlerStuckError` if it does not stop."""
        self.is_dead = True
        if self._thread.ident is not None and not self.ended and not self.is_abandoned:
            self.resume()

    def _interrupt(self) -> str:
        """Try to stop a stuck thread, and return an error message with its stack."""
        frame = sys._current_frames().get(self._thread.ident or 0)
        stack = "".join(traceback.format_stack(frame)[-4:]) if frame is not None else ""
        self.is_dead = True
        # This interrupts Python code. A thread in a system call sees the exception when the call returns.
        ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(self._thread.ident or 0), ctypes.py_object(PeerDied))
        if self._yielded.acquire(timeout=STOP_TIMEOUT_S):
            self._thread.join()
        else:
            self.is_abandoned = True
        return (
            f"{self._thread.name} ran for {STUCK_TIMEOUT_S:g} real seconds without yielding to the "
            "simulation. Use quorate.current().sleep(...) instead of time.sleep(...), and call fakes "
            f"through cluster.call_external(...) instead of doing real I/O. Stack:\n{stack}"
        )

    def park(self) -> None:
        """Yield to the simulation until the next `resume`. Raise `PeerDied` if the peer was killed."""
        self.check_may_act()
        self._yielded.release()
        self._resumed.acquire()
        self.check_may_act()

    @property
    def is_current(self) -> bool:
        return threading.get_ident() == self._thread.ident

    def check_may_act(self) -> None:
        """Raise `WrongThreadError` if called from another thread, or `PeerDied` if the handler's peer was killed."""
        if not self.is_current:
            raise WrongThreadError(
                f"thread {threading.current_thread().name} used the context of {self._thread.name}; in a "
                "simulated cluster, only the handler's own thread may use it"
            )
        if self.is_dead:
            raise PeerDied

    def _run(self) -> None:
        try:
            self.run_body()
        except PeerDied:
            return
        finally:
            self.ended = True
            self._yielded.release()
