"""Signals to the supervisor are meant for its command.

Law: a signal that comes while a command runs goes to it, and the supervisor lives on to tell how it ended. One that
asks a program to end and comes while there is no command ends the waiting for the token.
"""

import signal
from collections.abc import Callable
from types import FrameType

TERMINATION_SIGNALS = frozenset({signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM})
FORWARDED = TERMINATION_SIGNALS | {signal.SIGUSR1, signal.SIGUSR2, signal.SIGWINCH}


class Interrupted(BaseException):
    """Asked to end while waiting. No Exception, like KeyboardInterrupt: whoever waits shall clean up and not go on."""

    def __init__(self, number: int) -> None:
        self.number = number
        super().__init__(f"interrupted by {signal.Signals(number).name}")

    @property
    def exit_code(self) -> int:
        return 128 + self.number


class SignalForwarder:
    """A context manager, for the main thread. What was ignored when it began (`nohup`) stays ignored."""

    def __init__(self) -> None:
        self.termination_requested = False
        """Since the beginning, by any signal: a command that is stopped now is not started again."""
        self._target: Callable[[int], None] | None = None
        self._previous_handlers: dict[signal.Signals, signal._HANDLER] = {}

    def __enter__(self) -> "SignalForwarder":
        for number in FORWARDED:
            before = signal.getsignal(number)
            if before != signal.SIG_IGN:
                self._previous_handlers[number] = before
                signal.signal(number, self._handle)
        return self

    def __exit__(self, *_: object) -> None:
        for number, before in self._previous_handlers.items():
            signal.signal(number, before)

    def forward_to(self, command: Callable[[int], None] | None) -> None:
        """None: there is no command now."""
        self._target = command

    def _handle(self, number: int, _: FrameType | None) -> None:
        self.termination_requested |= number in TERMINATION_SIGNALS
        if self._target:
            self._target(number)
        elif number in TERMINATION_SIGNALS:
            raise Interrupted(number)
