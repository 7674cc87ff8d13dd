"""Run a command only while a lease is held, once or repeatedly.

Invariants:
- `supervise` releases the lease only after every process of the command has exited, even if it is interrupted.
- The watchdog enforces the lease deadline; the supervisor only sends it updates. If the watchdog misses a deadline that
  it has acknowledged, the supervisor kills it and the command.
- The calling process becomes the parent of any orphaned processes of the command, so it should do nothing but
  supervise, like the `timeout` utility. Child processes that it had beforehand are left alone.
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
from types import FrameType
from typing import NamedTuple

from quorate.errors import QuorateError
from quorate.platforms import boottime_s, require_linux
from quorate.supervise import watchdog
from quorate.supervise.lease import HeldLease, StopPolicy
from quorate.supervise.watchdog import PipeChannel, Terminal, descendants

TERMINATION_SIGNALS = frozenset(each for each in signal.Signals if each.name[3:] in ("HUP", "INT", "QUIT", "TERM"))
FORWARDED = TERMINATION_SIGNALS | {each for each in signal.Signals if each.name[3:] in ("USR1", "USR2", "WINCH")}


class SignalForwarder:
    """A context manager that installs signal handlers, which forward signals to the supervised command.

    While no command is running, a termination signal raises `SystemExit` instead. Use it in the main thread.
    A signal that is already ignored, such as SIGHUP under `nohup`, stays ignored.
    """

    def __init__(self) -> None:
        self.termination_requested = False
        """Whether a termination signal has arrived, in which case the command must not be restarted."""
        self.target: Callable[[int], None] | None = None
        """Passes a signal on to the supervised command. It is None while no command is running."""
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

    def _handle(self, number: int, _: FrameType | None) -> None:
        self.termination_requested |= number in TERMINATION_SIGNALS
        if self.target:
            self.target(number)
        elif number in TERMINATION_SIGNALS:
            sys.exit(SIGNAL_BASE + number)


LEASE_LOST = 75
"""EX_TEMPFAIL in sysexits.h. The other exit codes are those of shells."""
CANNOT_RUN = 126
NOT_FOUND = 127
SIGNAL_BASE = 128


class _Outcome(NamedTuple):
    """How one run of the command ended. `problem` is empty if the command exited on its own."""

    exit_code: int
    problem: str = ""


NS = 1_000_000_000
POLL_INTERVAL_S = 0.1
"""Maximum delay before the watchdog learns of a renewal or a lost lease."""
MIN_KILL_INTERVAL_S = 0.005
MAX_KILL_INTERVAL_S = 1.0
"""The longest pause, in seconds, between attempts to kill the remaining processes of the supervised command.

Retrying faster would not help: a process that survives SIGKILL belongs to another user or is stuck in the kernel.
"""

ReportCallback = Callable[[str], None]


def supervise(
    campaign: Callable[[], HeldLease],
    command: Sequence[str],
    policy: StopPolicy,
    env: Mapping[str, str],
    report: ReportCallback,
    *,
    restart: bool = False,
) -> int:
    """Acquire a lease, run a command while it is held, and return the exit code. Call this from the main thread.

    Args:
        campaign: Blocks until it has acquired the lease. If a signal interrupts it, it must withdraw its request.
        command: The program and its arguments.
        policy: The timing for stopping the command.
        env: Variables to add to the command's environment, in addition to `QUORATE_FENCE`.
        report: Receives messages for the operator.
        restart: If the command had to be stopped, campaign again and restart it.

    Raises:
        SystemExit: A termination signal arrived while no command was running.
        OSError: The watchdog could not be started.
    """
    # On other systems, the child processes of a command could escape and outlive the lease.
    require_linux("Supervising a command", "use `client.lock()` or `quorate.standby()` in Python")
    with SignalForwarder() as signals:
        while True:
            exit_code, problem = _Supervision(campaign(), policy, report).run(command, env, signals)
            must_restart = restart and problem and exit_code == LEASE_LOST and not signals.termination_requested
            if problem:
                report(f"{problem}; returning to standby" if must_restart else problem)
            if not must_restart:
                return exit_code


class _Supervision:
    def __init__(self, lease: HeldLease, policy: StopPolicy, report: ReportCallback) -> None:
        self._lease = lease
        self._grace = int(policy.grace_s * NS)
        self._margin = int(policy.margin_s * NS)
        self._report = report
        self._existing_children = frozenset(descendants(os.getpid()))
        self._terminal = Terminal(os.getpgrp())
        self._watchdog: subprocess.Popen[bytes] | None = None
        self._watchdog_started = False
        self._all_exited = False
        """Whether the watchdog has reported that all processes of the supervised command have exited."""
        incoming, self._watchdog_outgoing = os.pipe()
        self._watchdog_incoming, outgoing = os.pipe()
        self._channel = PipeChannel(incoming, outgoing)
        self._sent_deadline = self._acked_deadline = int(lease.trusted_until * NS)
        """The last lease deadline sent to the watchdog, and the last one that it acknowledged."""

    def run(self, command: Sequence[str], env: Mapping[str, str], signals: SignalForwarder) -> _Outcome:
        """Supervise the command until it ends, and then release the lease."""
        signals.target = self.forward
        try:
            self.start(command, {**os.environ, **env, "QUORATE_FENCE": str(self._lease.fence)})
            return self.watch()
        finally:
            # Keep forwarding signals until every process is dead, so that a signal cannot interrupt the cleanup.
            self.kill_all()
            signals.target = None
            self._channel.close()
            self._terminal.close()
            # Errors are harmless: an unreleased lock expires with its session, and a lost lock is reported anyway.
            with contextlib.suppress(QuorateError):
                self._lease.release()

    def start(self, command: Sequence[str], environment: Mapping[str, str]) -> None:
        watchdog.prctl(watchdog.PR_SET_CHILD_SUBREAPER, 1)
        pipes = (self._watchdog_incoming, self._watchdog_outgoing)
        numbers = (*pipes, os.getpgrp(), os.getpid(), self._acked_deadline, self._grace, self._margin)
        for fd in pipes:
            os.set_inheritable(fd, True)
        try:
            # -I -S skips site-packages, which starts the interpreter several times faster. Inherited descriptors are
            # passed on, as with `exec`. Those that Python opened are close-on-exec.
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
        self._channel.send("terminate" if number in (signal.SIGTERM, signal.SIGINT) else "signal", number)

    def watch(self) -> _Outcome:
        poll = select.poll()
        poll.register(self._channel.incoming, select.POLLIN)
        while True:
            self._send_deadline()
            poll.poll(POLL_INTERVAL_S * 1000)
            # Read the clock before the messages. Otherwise, if this process were frozen between the two reads, it would
            # compare a new time with old messages and wrongly conclude that the watchdog had missed its deadline.
            now = int(boottime_s() * NS)
            messages = self._channel.receive()
            if messages is None and not self._watchdog_started:
                raise ChildProcessError(errno.ECHILD, "the watchdog process did not start")
            if messages is None:
                return self._stopped("the watchdog died")
            for message, number in messages:
                if outcome := self._handle_message(message, number):
                    return outcome
            if now > self._acked_deadline - self._margin // 2:
                return self._stopped("the watchdog missed its deadline")

    def _stopped(self, reason: str) -> _Outcome:
        reason = "the lease was lost" if self._lease.has_ended else reason
        return _Outcome(LEASE_LOST, f"the command was stopped: {reason}")

    def _send_deadline(self) -> None:
        deadline = int(self._lease.trusted_until * NS)
        if deadline != self._sent_deadline:
            self._channel.send("until", deadline)
            self._sent_deadline = deadline
        if self._lease.has_ended:
            self._channel.send("stop")

    def _handle_message(self, message: str, number: int) -> _Outcome | None:
        self._watchdog_started = True
        self._all_exited = message in watchdog.FINAL_MESSAGES
        match message:
            case "ack":
                self._acked_deadline = number
            case "suspended":
                self._suspend()
            case "unkillable":
                self._report(f"cannot stop process {number}, which belongs to another user")
            case "failed":
                code = NOT_FOUND if number == errno.ENOENT else CANNOT_RUN
                return _Outcome(code, f"the command could not be started: {os.strerror(number)}")
            case "ended":
                code = os.waitstatus_to_exitcode(number)
                return _Outcome(code if code >= 0 else SIGNAL_BASE - code)
            case "stopped":
                return self._stopped("the lease was not renewed in time")
        return None

    def _suspend(self) -> None:
        """Suspend the supervisor after its command was suspended (Ctrl-Z), so that the shell sees a stopped job.

        The lease is not renewed meanwhile and may expire.
        """
        continued: list[int] = []
        before = signal.signal(signal.SIGCONT, lambda number, _: continued.append(number))
        # The kernel ignores this in an orphaned process group, where no shell could resume the job.
        os.kill(0, signal.SIGTSTP)
        signal.signal(signal.SIGCONT, before)
        self._terminal.refresh()
        if continued or self._terminal.is_foreground:
            self._channel.send("resume")

    def kill_all(self) -> None:
        """Kill the watchdog process, and any processes of the command that the watchdog left behind."""
        if self._watchdog:
            self._watchdog.kill()
            self._watchdog.wait()
        pause_s = MIN_KILL_INTERVAL_S
        while not self._all_exited and (remaining := descendants(os.getpid(), exclude=self._existing_children)):
            for pid in remaining:
                with contextlib.suppress(ProcessLookupError, PermissionError):
                    os.kill(pid, signal.SIGKILL)
                with contextlib.suppress(ChildProcessError):
                    os.waitpid(pid, os.WNOHANG)
            time.sleep(pause_s)
            pause_s = min(2 * pause_s, MAX_KILL_INTERVAL_S)
        self._terminal.reclaim()
