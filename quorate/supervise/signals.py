"""Forward the signals that the supervisor receives to the command that it runs.

While the command is running, the supervisor passes signals on and stays alive to report how the command ended. While
the supervisor is still waiting to acquire the lease, a termination signal ends that wait.
"""

import signal
from collections.abc import Callable
from types import FrameType

TERMINATION_SIGNALS = frozenset(each for each in signal.Signals if each.name[3:] in ("HUP", "INT", "QUIT", "TERM"))
FORWARDED = TERMINATION_SIGNALS | {each for each in signal.Signals if each.name[3:] in ("USR1", "USR2", "WINCH")}


class TerminationRequested(BaseException):
    """A termination signal arrived while waiting for the lease. Like `KeyboardInterrupt`, it is not an `Exception`."""

    def __init__(self, number: int) -> None:
        self.number = number
        super().__init__(f"interrupted by {signal.Signals(number).name}")

    @property
    def exit_code(self) -> int:
        return 128 + self.number


class SignalForwarder:
    """A context manager that installs signal handlers, which forward signals to the supervised command.

    Use it in the main thread. A signal that is already ignored, such as SIGHUP under `nohup`, stays ignored.
    """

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
        """Set the function that passes signals on to the supervised command. Pass None when no command is running."""
        self._target = target

    def _handle(self, number: int, _: FrameType | None) -> None:
        self.termination_requested |= number in TERMINATION_SIGNALS
        if self._target:
            self._target(number)
        elif number in TERMINATION_SIGNALS:
            raise TerminationRequested(number)
