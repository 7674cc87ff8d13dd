"""Runs a command while a token is held, and only then.

Laws:
- `run` comes back, and gives the token up, when nothing of the command is left alive; also when it is interrupted.
- The watchdog enforces the end of trust, and this process only tells it how far trust reaches. An end that the watchdog
  knows of is one it answered for: where it should have acted and did not, it is killed with all it watched.
- The process that calls `run` exists for the command, like `env` or `timeout`: it becomes the parent of the command's
  orphans. Children it had before are left alone.
"""

import contextlib
import errno
import os
import select
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence

from quorate.supervise import watchdog
from quorate.supervise.lease import HeldLease, StopPolicy
from quorate.supervise.outcomes import CommandExited, CommandNotStarted, CommandOutcome, CommandStopped
from quorate.supervise.signals import SignalForwarder
from quorate.supervise.watchdog import PipeChannel, Terminal, boottime_ns, descendants

NS = 1_000_000_000
POLL_INTERVAL_S = 0.1
"""How soon a renewal or a loss reaches the watchdog."""
MIN_KILL_INTERVAL_S = 0.005
MAX_KILL_INTERVAL_S = 1.0
"""Between two rounds of killing. They grow rarer: what outlives many belongs to another user or hangs in the kernel."""

ReportCallback = Callable[[str], None]


def run(
    command: Sequence[str],
    hold: HeldLease,
    stopping: StopPolicy,
    signals: SignalForwarder,
    names: Mapping[str, str],
    tell: ReportCallback,
) -> CommandOutcome:
    """Call it in the main thread. names: for the command's environment, beside QUORATE_FENCE. tell: gets sentences for
    whoever looks after the command. Raises OSError where not even the watchdog starts."""
    supervision = _Supervision(hold, stopping, tell)
    signals.forward_to(supervision.forward)
    try:
        supervision.start(command, {**os.environ, **names, "QUORATE_FENCE": str(hold.fence)})
        return supervision.watch()
    finally:
        # Until nothing lives, signals are not heard here: they would end the killing and not the killed.
        supervision.kill_all()
        signals.forward_to(None)
        supervision.close()
        hold.release()


class _Supervision:
    def __init__(self, hold: HeldLease, stopping: StopPolicy, tell: ReportCallback) -> None:
        self._lease = hold
        self._grace = int(stopping.grace_s * NS)
        self._margin = int(stopping.margin_s * NS)
        self._report = tell
        self._existing_children = frozenset(descendants(os.getpid()))
        self._terminal = Terminal(os.getpgrp())
        self._watchdog: subprocess.Popen[bytes] | None = None
        self._watchdog_started = False
        self._all_exited = False
        """The watchdog said that nothing is left alive."""
        incoming, self._watchdog_outgoing = os.pipe()
        self._watchdog_incoming, outgoing = os.pipe()
        self._channel = PipeChannel(incoming, outgoing)
        self._sent_deadline = self._acked_deadline = int(hold.trusted_until() * NS)
        """The end of trust, as told to the watchdog and as answered by it."""

    def start(self, command: Sequence[str], environment: Mapping[str, str]) -> None:
        watchdog.prctl(watchdog.PR_SET_CHILD_SUBREAPER, 1)
        pipes = (self._watchdog_incoming, self._watchdog_outgoing)
        numbers = (*pipes, os.getpgrp(), os.getpid(), self._acked_deadline, self._grace, self._margin)
        for fd in pipes:
            os.set_inheritable(fd, True)
        try:
            # -I -S: an interpreter without anybody's modules starts several times as fast. Descriptors that were passed
            # to this process are passed on, as `exec` would; Python's own are closed by the kernel.
            self._watchdog = subprocess.Popen(
                [sys.executable, "-I", "-S", watchdog.__file__, *map(str, numbers), *command],
                env=environment,
                close_fds=False,
                process_group=0,
            )
        finally:
            for fd in pipes:
                os.close(fd)

    def forward(self, number: int) -> None:
        self._channel.send("signal", number)

    def watch(self) -> CommandOutcome:
        poll = select.poll()
        poll.register(self._channel.incoming, select.POLLIN)
        while True:
            self._send_deadline()
            poll.poll(POLL_INTERVAL_S * 1000)
            # Before hearing: if this process is frozen in between, what the watchdog did meanwhile is heard first.
            now = boottime_ns()
            words = self._channel.receive()
            if words is None and not self._watchdog_started:
                raise ChildProcessError(errno.ECHILD, "the process that watches the command did not start")
            if words is None:
                return self._stopped("its watchdog died")
            for word, number in words:
                ending = self._handle_message(word, number)
                if ending:
                    return ending
            if now > self._acked_deadline - self._margin // 2:
                return self._stopped("its watchdog did not act in time")

    def _stopped(self, why: str) -> CommandStopped:
        return CommandStopped("the token was lost" if self._lease.is_lost() else why)

    def _send_deadline(self) -> None:
        until = int(self._lease.trusted_until() * NS)
        if until != self._sent_deadline:
            self._channel.send("until", until)
            self._sent_deadline = until
        if self._lease.is_lost():
            self._channel.send("stop")

    def _handle_message(self, word: str, number: int) -> CommandOutcome | None:
        self._watchdog_started = True
        self._all_exited = word in watchdog.FINAL_MESSAGES
        match word:
            case "heard":
                self._acked_deadline = number
            case "suspended":
                self._suspend()
            case "beyond_reach":
                self._report(f"process {number} belongs to another user and cannot be stopped from here")
            case "failed":
                return CommandNotStarted(number)
            case "ended":
                return CommandExited(number)
            case "stopped":
                return self._stopped("the token was not renewed in time")
        return None

    def _suspend(self) -> None:
        """As a shell expects it of its job. The token is not renewed meanwhile: who sleeps too long loses it."""
        woken = False

        def wake(*_: object) -> None:
            nonlocal woken
            woken = True

        before = signal.signal(signal.SIGCONT, wake)
        # Nothing happens where no shell could ever wake this job again (an orphaned process group).
        os.kill(0, signal.SIGTSTP)
        signal.signal(signal.SIGCONT, before)
        self._terminal.refresh()
        if woken or self._terminal.is_foreground:
            self._channel.send("resume")

    # --- ending ------------------------------------------------------------------------------------------------------

    def kill_all(self) -> None:
        """The watchdog, and what it left where it did not get to its last word: orphans come to this process."""
        if self._watchdog:
            self._watchdog.kill()
            self._watchdog.wait()
        pause_s = MIN_KILL_INTERVAL_S
        while not self._all_exited and (left := descendants(os.getpid(), exclude=self._existing_children)):
            for pid in left:
                with contextlib.suppress(ProcessLookupError, PermissionError):
                    os.kill(pid, signal.SIGKILL)
                with contextlib.suppress(ChildProcessError):
                    os.waitpid(pid, os.WNOHANG)
            time.sleep(pause_s)
            pause_s = min(2 * pause_s, MAX_KILL_INTERVAL_S)
        self._terminal.reclaim()

    def close(self) -> None:
        self._channel.close()
        self._terminal.close()
