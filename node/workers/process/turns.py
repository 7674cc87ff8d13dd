"""Decides which thread may be in the execution of a workflow.

Here, the *turn* is a lock: the exclusive right to be in an execution. The function's own thread holds it during each
run of the body, which is also called a turn. While the function waits, the thread that has just finished a step may
*borrow* the turn to write the step's outcome, which saves a thread switch.

Invariants:
- At most one thread has the turn.
- After `wake`, some thread calls `begin`, or the function's thread continues from `WorkflowHost.block`.
"""

import enum
import threading


class TurnState(enum.Enum):
    IDLE = enum.auto()
    """The function waits without a thread."""
    BLOCKED = enum.auto()
    """The function waits in a synchronous call, on its thread."""
    RUNNING = enum.auto()
    """The function has a thread, is queued for one, or has ended."""
    BORROWED_WHILE_IDLE = enum.auto()
    BORROWED_WHILE_BLOCKED = enum.auto()


class Wakeup(enum.Enum):
    """What the caller must do so that the function continues."""

    NOTHING = enum.auto()
    QUEUE = enum.auto()
    """Queue the function for a thread."""
    UNBLOCK = enum.auto()
    """Release the function's thread."""


class Turn:
    """The turn of one execution. Any thread may call `wake` and `borrow`, and the holder calls the other methods."""

    def __init__(self) -> None:
        self.state = TurnState.IDLE
        self._has_unseen_event = False
        """Whether an event has arrived that the holder may not have seen."""
        self._lock = threading.Lock()

    def wake(self) -> Wakeup:
        """Record that an event has arrived."""
        with self._lock:
            return self._wake()

    def begin(self) -> None:
        """Record that the holder is about to handle all events that have arrived."""
        with self._lock:
            self._has_unseen_event = False

    def end(self) -> Wakeup:
        """Give up the turn, because the function waits without a thread."""
        with self._lock:
            self.state = TurnState.IDLE
            return self._wake() if self._has_unseen_event else Wakeup.NOTHING

    def release_to_block(self) -> bool:
        """Give up the turn and return True, after which the caller must block its thread. This method does not wait.

        If an event has already arrived, keep the turn and return False.
        """
        with self._lock:
            if self._has_unseen_event:
                self._has_unseen_event = False
                return False
            self.state = TurnState.BLOCKED
            return True

    def borrow(self) -> bool:
        """Take the turn if the function is waiting. After a result of True, the caller must call `give_back`."""
        with self._lock:
            if self.state is TurnState.IDLE:
                self.state = TurnState.BORROWED_WHILE_IDLE
            elif self.state is TurnState.BLOCKED:
                self.state = TurnState.BORROWED_WHILE_BLOCKED
            else:
                return False
            return True

    def give_back(self, *, must_wake: bool) -> Wakeup:
        """Return a borrowed turn. The function continues if `must_wake` is true or an event has arrived."""
        with self._lock:
            self.state = TurnState.IDLE if self.state is TurnState.BORROWED_WHILE_IDLE else TurnState.BLOCKED
            return self._wake() if must_wake or self._has_unseen_event else Wakeup.NOTHING

    def _wake(self) -> Wakeup:
        """Give the turn to the function because an event has arrived, and return what the caller must do to resume it.

        If a thread already has the turn, only note the event, so that the holder handles it.
        """
        if self.state is TurnState.IDLE:
            wakeup = Wakeup.QUEUE  # The function waits without a thread, so it needs one.
        elif self.state is TurnState.BLOCKED:
            wakeup = Wakeup.UNBLOCK  # The function waits on its own thread, which can continue.
        else:
            # The holder checks this flag when it gives the turn up.
            self._has_unseen_event = True
            return Wakeup.NOTHING
        self.state = TurnState.RUNNING
        self._has_unseen_event = False
        return wakeup
