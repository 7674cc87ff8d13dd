"""Forward the supervisor's signals to its command.

While a command runs, it receives the signals, and the supervisor stays alive to report its outcome. At other times, a
termination signal interrupts the wait for the lease.
"""

import signal
from collections.abc import Callable
from types import FrameType

TERMINATION_SIGNALS = frozenset({signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM})
FORWARDED = TERMINATION_SIGNALS | {signal.SIGUSR1, signal.SIGUSR2, signal.SIGWINCH}


class Interrupted(BaseException):
    """A termination signal arrived while waiting for the lease. Like `KeyboardInterrupt`, it is not an `Exception`."""

    def __init__(self, number: int) -> None:
        self.number = number
        super().__init__(f"interrupted by {signal.Signals(number).name}")

    @property
    def exit_code(self) -> int:
        return 128 + self.number


class SignalForwarder:
    """A context manager that installs handlers in the main thread. Ignored signals (`nohup`) stay ignored."""

    def __init__(self) -> None:
        self.termination_requested = False
        """Whether a termination signal has arrived, in which case the command must not be restarted."""
        self._target: Callable[[int], None] | None = None
        self._previous_handlers: dict[signal.Signals, signal._HANDLER] = {}

    def __enter__(self) -> "SignalForwarder":
        for number in FORWARDED:
            previous = signal.getsignal(number)
            if previous != signal.SIG_IGN:
                self._previous_handlers[number] = previous
                signal.signal(number, self._handle)
        return self

    def __exit__(self, *_: object) -> None:
        for number, previous in self._previous_handlers.items():
            signal.signal(number, previous)

    def forward_to(self, target: Callable[[int], None] | None) -> None:
        """Set the function that receives signals, or None while no command is running."""
        self._target = target

    def _handle(self, number: int, _: FrameType | None) -> None:
        self.termination_requested |= number in TERMINATION_SIGNALS
        if self._target:
            self._target(number)
        elif number in TERMINATION_SIGNALS:
            raise Interrupted(number)
